//! Converts between messages and the columns that store them.

use outbox_core::{
    Headers,
    broker::{FoundMessage, WireMessage},
};
use sea_orm::DbErr;

use crate::{
    db::{
        Db,
        dialect::{Fragment, sql},
        rows::SqlRow,
    },
    state::stored::StoredMessage,
};

/// The name of the broker's one stream.
pub(crate) const STREAM: &str = "database";

/// The `origin_stream` of a replayed dead letter in a queue. It cannot collide with a real stream, because no stream
/// has a space in its name.
pub(crate) const LETTERS: &str = "dead letters";

/// The columns that the stream, the queues and the dead letters have in common.
pub(crate) const CONTENT: &str = "message_id, subject, headers, payload, stored_at";

/// Formats headers for the column `headers`, one per line. NUL characters are dropped, because PostgreSQL refuses them.
pub(crate) fn lines(headers: &Headers) -> String {
    let line = |(name, value): (&str, &str)| format!("{name}: {value}\n");
    headers
        .iter()
        .map(line)
        .collect::<String>()
        .replace('\0', "")
}

/// Parses the column `headers`, which [`lines`] has written.
pub(crate) fn headers(lines: &str) -> Headers {
    let pairs = lines.lines().filter_map(|line| line.split_once(": "));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Returns the columns that [`read`] needs, for a query on the queues' messages or on the dead letters.
pub(crate) fn columns(store: &Db) -> Fragment {
    let stored = store.micros_or_zero("stored_at");
    sql!(
        "message_id, subject, headers, payload, origin_stream, origin_seq, {stored} AS stored_micros"
    )
}

/// Returns the columns that [`read`] needs, for a query on the stream. There, a message is its own origin.
pub(crate) fn stream_columns(store: &Db) -> Fragment {
    let origin = sql!("'{STREAM}' AS origin_stream, seq AS origin_seq");
    columns(store).replace("origin_stream, origin_seq", origin)
}

pub(crate) fn read(row: SqlRow<'_>) -> Result<StoredMessage, DbErr> {
    Ok(StoredMessage {
        message: WireMessage {
            id: row.get("message_id")?,
            subject: row.get("subject")?,
            headers: headers(&row.get::<String>("headers")?),
            payload: row.get("payload")?,
        },
        origin: row.origin()?,
        replay: None,
    })
}

/// Changes a list of columns so that the query returns empty payloads.
pub(crate) fn without_payload(columns: Fragment) -> Fragment {
    // In SQLite, a part of an empty payload is NULL.
    columns.replace(
        "payload",
        "COALESCE(SUBSTR(payload, 1, 0), payload) AS payload",
    )
}

/// Reads a message for an operator's search. Returns `None` if the message's headers cannot be read.
pub(crate) fn describe(row: SqlRow<'_>) -> Result<Option<FoundMessage>, DbErr> {
    let stored = read(row)?;
    Ok(FoundMessage::new(stored.message, stored.origin))
}
