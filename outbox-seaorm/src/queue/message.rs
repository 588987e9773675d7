//! Messages as rows.

use std::time::SystemTime;

use outbox_core::{
    Headers,
    broker::{StreamPosition, WireMessage},
};
use sea_orm::DbErr;
use uuid::Uuid;

use crate::{
    db::{
        Db,
        clock::time_micros,
        dialect::{Column, Items, literal},
        rows::Row,
    },
    state::stored::StoredMessage,
};

/// The name of the broker's one stream.
pub(crate) const STREAM: &str = "database";

/// The origin of a replayed dead letter in a queue. No stream of a broker has a space in its name.
pub(crate) const LETTERS: &str = "dead letters";

/// The columns that the stream, the queues and the dead letters have in common.
pub(crate) const CONTENT: &str = "message_id, subject, headers, payload, stored_at";

/// Headers, one per line. PostgreSQL has no NUL character in texts.
pub(crate) fn lines(headers: &Headers) -> String {
    let line = |(name, value): (&str, &str)| format!("{name}: {value}\n");
    headers
        .iter()
        .map(line)
        .collect::<String>()
        .replace('\0', "")
}

pub(crate) fn headers(lines: &str) -> Headers {
    let pairs = lines.lines().filter_map(|line| line.split_once(": "));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// The values of [`CONTENT`].
pub(crate) fn content(store: &Db, messages: &[(&WireMessage, SystemTime)]) -> Vec<Column> {
    let times = messages
        .iter()
        .map(|(_, stored_at)| time_micros(*stored_at));
    let messages = messages.iter().map(|(message, _)| *message);
    let text =
        |text: fn(&WireMessage) -> String| Items::Texts(messages.clone().map(text).collect());
    let ids = messages
        .clone()
        .map(|message| message.id.unwrap_or_default());
    let id = format!(
        "NULLIF(?, {})",
        literal::id(store.dialect().backend(), Uuid::nil())
    );
    let payloads = messages.clone().map(|message| message.payload.to_vec());
    vec![
        Column::with("message_id", id, Items::Ids(ids.collect())),
        Column::new("subject", text(|message| message.subject.replace('\0', ""))),
        Column::new("headers", text(|message| lines(&message.headers))),
        Column::new("payload", Items::Bytes(payloads.collect())),
        Column::with(
            "stored_at",
            store.time_parameter(),
            Items::Numbers(times.collect()),
        ),
    ]
}

/// The columns for [`read`] in a queue or in the dead letters.
pub(crate) fn columns(store: &Db) -> String {
    let stored = store.dialect().micros("stored_at");
    format!(
        "message_id, subject, headers, payload, origin_stream, origin_seq, {stored} AS stored_micros"
    )
}

/// The same in the stream.
pub(crate) fn stream_columns(store: &Db) -> String {
    let origin = format!("'{STREAM}' AS origin_stream, seq AS origin_seq");
    columns(store).replace("origin_stream, origin_seq", &origin)
}

pub(crate) fn read(row: Row<'_>) -> Result<StoredMessage, DbErr> {
    Ok(StoredMessage {
        message: WireMessage {
            id: row.get("message_id")?,
            subject: row.get("subject")?,
            headers: headers(&row.get::<String>("headers")?),
            payload: row.get("payload")?,
        },
        origin: origin(row)?,
        replay: None,
    })
}

pub(crate) fn origin(row: Row<'_>) -> Result<StreamPosition, DbErr> {
    Ok(StreamPosition::new(
        row.get("origin_stream")?,
        row.get("origin_seq")?,
        row.get("stored_micros")?,
    ))
}
