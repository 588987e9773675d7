//! This module records how far each consumer has read its streams, and returns a consumer to that position when the
//! database may have lost commits.
//!
//! A record states that the database has the effect of each earlier message. So a process advances it only in *custody*:
//! while the process knows that no commit was lost since the last record.
//!
//! | the broker is ahead of the record, and | the process |
//! |---|---|
//! | the database's server has changed, or the record has gone back | rewinds |
//! | the process has custody | advances the record |
//! | another process may run the consumer | waits until that process advances the record, and then has custody |
//! | no other process runs the consumer | rewinds |
//!
//! A rewind gets an id in the database first. The broker then replaces each durable without that id, so that any number of
//! processes can do the same rewind.

pub(crate) mod baseline;
mod keeper;
pub mod notices;
mod observation;

pub(crate) use self::keeper::PositionKeeper;
pub use self::observation::MAX_REREAD;
