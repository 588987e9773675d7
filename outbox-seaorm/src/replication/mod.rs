//! Receives new events by PostgreSQL's logical replication, so that the relay need not poll the table.
//!
//! The table stays the source of truth. A new leader reads the table until no row is left, and then takes later commits
//! from the replication stream. It still reads the table every few seconds, and whenever no stream is open. So no event
//! depends on the replication slot, and the slot is temporary: it ends with its connection, and operators need not
//! manage it.

pub(crate) mod feed;
mod pgoutput;
mod state;
pub(crate) mod stream;

pub(crate) use self::{state::Replication, stream::ReplicationSource};

/// Runs this module's parsers for the fuzzer: on `messages` as the output of `pgoutput`, and on `text` as a snapshot
/// and as a URL.
#[cfg(fuzzing)]
pub fn parse(messages: &[Vec<u8>], text: &str) {
    let mut columns = Vec::new();
    for message in messages {
        match pgoutput::read(message.clone().into()) {
            Some(pgoutput::PgOutput::Table { columns: new, .. }) => columns = new,
            Some(pgoutput::PgOutput::Insert { values, .. }) => {
                pgoutput::row(&columns, &values);
            }
            _ => {}
        }
    }
    feed::Snapshot::parse(text, 0);
    let _ = ReplicationSource::parse(text);
}
