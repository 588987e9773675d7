//! Stores, lists and replays the dead letters of consumers. With every broker, a letter is a row of `outbox_dead_letter`.
//!
//! | `state` | the row |
//! |---|---|
//! | `dead` | waits for an operator |
//! | `replaying` | is delivered at `replay_at`. Without that time, its message is in the queue of its ordered consumer |
//! | `discarded` | can be restored for some days. `entry` is the operator's action in the audit log |
//! | `superseded` | has the payload that another row had before an edit |
//! | `deleted` | has no content, and stays until its copy has left the DLQ |
//!
//! A replaying row is deleted when its message is handled, and becomes `dead` again when the message fails.
//!
//! - `fingerprint` identifies the message, so all copies of a message share one row. While the letter exists, the inbox
//!   does not prune its own row with this fingerprint, so a late replay repeats no effect.
//! - `headers` has `outbox-announcement` if an event has announced the letter.
//! - `headers` has `outbox-saga` if the consumer has taken the message for a saga.
//! - `chain` is the hash of the ordering key, or of the key of the saga that the message is addressed to.
//! - `blocking_seq` is the message's number in its queue, while the message blocks its key there.
//! - `paced_by` is positive while the row waits for its release in a rate-limited replay. It is then the id of that
//!   replay's entry in the audit log. It is 0 for any other replaying row, and NULL unless the row is replaying.
//! - `copy_outdated_at` is set from a change of the row until the DLQ has followed that change.

mod announce;
pub(crate) mod copies;
pub(crate) mod earlier;
pub(crate) mod read;
pub(crate) mod replay;
pub(crate) mod resolve;
pub(crate) mod retention;
pub(crate) mod tolerated;
pub(crate) mod write;
