//! The dead letters of consumers. Each is one row of `outbox_dead_letter`, with every broker.
//!
//! | `state` | the row |
//! |---|---|
//! | `dead` | waits for an operator |
//! | `replaying` | is delivered at `replay_at`, or is in its consumer's queue and has no such time. It is deleted when its message is handled, or becomes `dead` again |
//! | `discarded` | can be restored for some days. `entry` is the operator's action in the audit log |
//! | `superseded` | has the payload that another row had before an edit |
//! | `deleted` | has no content, and stays until its copy has left the DLQ |
//!
//! - `fingerprint` gives all copies of a message one row. The inbox keeps its row with this fingerprint, so a late replay repeats
//!   no effect.
//! - `chain` is the hash of the ordering key. `blocking_seq` is the message's number in its queue, while it blocks its key there.
//! - `paced_by` is the replay whose rate the row waits for. It is 0 if the row waits only for `replay_at`, and NULL in other states.
//! - `copy_outdated_at` is set from a change of the row until the DLQ has followed it.

pub(crate) mod copies;
pub(crate) mod read;
pub(crate) mod replay;
pub(crate) mod resolve;
pub(crate) mod retention;
pub(crate) mod write;
