//! Messages as rows.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use outbox_core::{
    Headers,
    broker::{Origin, WireMessage},
};
use sea_orm::QueryResult;
use uuid::Uuid;

use crate::{
    dialect::{Column, Items},
    in_flight::InFlight,
    rows,
};

/// The name of the broker's one stream.
pub(super) const STREAM: &str = "database";

/// The columns of a message, in the order in which they are read and written.
pub(super) const COLUMNS: &str =
    "message_id, subject, headers, payload, origin_stream, origin_seq, stored_at, replays";
/// How many they are.
pub(super) const WIDTH: usize = 8;

/// A message and where it comes from.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) message: WireMessage,
    pub(super) origin: Origin,
    /// Zero if it is no replay.
    pub(super) replays: u32,
}

/// A message with its number in a queue, and how often it was delivered.
pub(super) type Taken = (i64, u64, Stored, InFlight);

/// Headers, one a line. PostgreSQL has no NUL character in texts.
fn lines(headers: &Headers) -> String {
    let line = |(name, value): (&str, &str)| format!("{name}: {value}\n");
    headers
        .iter()
        .map(line)
        .collect::<String>()
        .replace('\0', "")
}

pub(super) fn headers(lines: &str) -> Headers {
    let pairs = lines.lines().filter_map(|line| line.split_once(": "));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Nanoseconds since 1970.
pub(crate) fn nanos(time: SystemTime) -> i64 {
    let since = time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

pub(super) fn time(nanos: i64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos.try_into().unwrap_or_default())
}

/// The columns of a message without its origin.
pub(super) fn content(messages: &[&WireMessage]) -> Vec<Column> {
    let id = |message: &WireMessage| message.id.unwrap_or_default();
    let text = |text: fn(&WireMessage) -> String| {
        Items::Texts(messages.iter().map(|message| text(message)).collect())
    };
    vec![
        Column::new(
            "message_id",
            Items::Ids(messages.iter().map(|message| id(message)).collect()),
        ),
        Column::new("subject", text(|message| message.subject.clone())),
        Column::new("headers", text(|message| lines(&message.headers))),
        Column::new(
            "payload",
            Items::Bytes(
                messages
                    .iter()
                    .map(|message| message.payload.to_vec())
                    .collect(),
            ),
        ),
    ]
}

/// Reads [`COLUMNS`] from `at` on.
pub(super) fn read(row: &QueryResult, at: usize) -> Stored {
    let text = |index| rows::text(row, at + index).unwrap_or_default();
    Stored {
        message: WireMessage {
            id: Some(rows::id(row, at)).filter(|id: &Uuid| !id.is_nil()),
            subject: text(1),
            headers: headers(&text(2)),
            payload: Bytes::from(rows::bytes(row, at + 3)),
        },
        origin: Origin {
            stream: rows::text(row, at + 4).unwrap_or_else(|| STREAM.to_owned()),
            sequence: rows::int(row, at + 5)
                .unwrap_or_default()
                .try_into()
                .unwrap_or_default(),
            stored_at: time(rows::int(row, at + 6).unwrap_or_default()),
        },
        replays: rows::int(row, at + 7)
            .unwrap_or_default()
            .try_into()
            .unwrap_or_default(),
    }
}
