//! New events from PostgreSQL's logical replication, so that the relay need not ask the table for them.
//!
//! The table stays the truth. The relay reads it when it starts, until nothing is left, and takes what is committed from
//! then on from the replication stream. It still reads the table every few seconds, and whenever the stream is not there.
//! So the replication slot is temporary: it ends with its connection, and operators do not have to manage it.

pub(crate) mod feed;
mod pgoutput;
mod state;
pub(crate) mod stream;

pub(crate) use self::{state::Replication, stream::Source};

/// Parses the bytes that PostgreSQL sends, and the text of their position.
#[cfg(fuzzing)]
pub fn parse(messages: &[Vec<u8>], text: &str) {
    let mut columns = Vec::new();
    for message in messages {
        match pgoutput::read(message.clone().into()) {
            Some(pgoutput::Message::Table { columns: new, .. }) => columns = new,
            Some(pgoutput::Message::Insert { values, .. }) => {
                pgoutput::row(&columns, &values);
            }
            _ => {}
        }
    }
    feed::Snapshot::parse(text, 0);
    let _ = Source::parse(text);
}
