//! Parses the messages with which PostgreSQL's output plugin `pgoutput` reports inserted rows.

use bytes::{Buf, Bytes};
use outbox_core::store::OutboxRow;
use uuid::Uuid;

use crate::db::clock::moment;

/// The start of the year 2000, in microseconds since 1970. PostgreSQL's binary timestamps count from there.
const YEAR_2000: i64 = 946_684_800_000_000;

/// A message of the plugin.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PgOutput {
    /// The names of a table's columns. This message precedes the table's first row.
    Table {
        id: u32,
        columns: Vec<String>,
    },
    Insert {
        table: u32,
        values: Vec<Option<Bytes>>,
    },
    Other,
}

/// Parses a message. Returns `None` if the message is cut off or malformed.
pub(super) fn read(mut data: Bytes) -> Option<PgOutput> {
    match data.try_get_u8().ok()? {
        b'R' => {
            let id = data.try_get_u32().ok()?;
            let _schema = text(&mut data)?;
            let _name = text(&mut data)?;
            let _identity = data.try_get_u8().ok()?;
            let columns = (0..data.try_get_u16().ok()?).map(|_| {
                let _key = data.try_get_u8().ok()?;
                let name = text(&mut data)?;
                let _type = data.try_get_u64().ok()?;
                Some(name)
            });
            Some(PgOutput::Table {
                id,
                columns: columns.collect::<Option<_>>()?,
            })
        }
        b'I' => {
            let table = data.try_get_u32().ok()?;
            let _new = data.try_get_u8().ok()?;
            let values = (0..data.try_get_u16().ok()?).map(|_| match data.try_get_u8().ok()? {
                // The value is NULL, or is unchanged and not sent.
                b'n' | b'u' => Some(None),
                _ => {
                    let length = data.try_get_u32().ok()? as usize;
                    (length <= data.len()).then(|| Some(data.split_to(length)))
                }
            });
            Some(PgOutput::Insert {
                table,
                values: values.collect::<Option<_>>()?,
            })
        }
        _ => Some(PgOutput::Other),
    }
}

/// Takes a text that ends with a NUL byte from the front of `data`.
fn text(data: &mut Bytes) -> Option<String> {
    let end = data.iter().position(|byte| *byte == 0)?;
    let text = data.split_to(end);
    data.advance(1);
    String::from_utf8(text.to_vec()).ok()
}

/// Builds a row of the outbox from its binary values. As in a read of the table, a column that cannot be decoded
/// becomes empty.
pub(super) fn row(columns: &[String], values: &[Option<Bytes>]) -> OutboxRow {
    let value = |name: &str| {
        let index = columns.iter().position(|column| column == name)?;
        values.get(index)?.clone()
    };
    let text = |name: &str| Some(String::from_utf8_lossy(&value(name)?).into_owned());
    let long = |name: &str| Some(i64::from_be_bytes(value(name)?.as_ref().try_into().ok()?));
    let int = |name: &str| Some(i32::from_be_bytes(value(name)?.as_ref().try_into().ok()?));
    OutboxRow {
        seq: long("seq").unwrap_or_default(),
        id: value("message_id")
            .and_then(|id| Uuid::from_slice(&id).ok())
            .unwrap_or_default(),
        event_type: text("event_type").unwrap_or_default(),
        version: int("event_version").unwrap_or(-1),
        subject: text("subject").unwrap_or_default(),
        key: text("ordering_key"),
        headers: text("headers").unwrap_or_default(),
        payload: value("payload").unwrap_or_default(),
        occurred_at: moment(
            long("occurred_at")
                .unwrap_or_default()
                .saturating_add(YEAR_2000),
        ),
        attempts: int("attempts")
            .and_then(|attempts| attempts.try_into().ok())
            .unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_are_cut_off_are_refused() {
        let table = b"R\0\0\0\x07public\0outbox\0d\0\x01\x01seq\0\0\0\0\x14\xff\xff\xff\xff";
        let insert = b"I\0\0\0\x07N\0\x02b\0\0\0\x02abn";
        assert_eq!(
            read(Bytes::from_static(table)),
            Some(PgOutput::Table {
                id: 7,
                columns: vec!["seq".to_owned()],
            })
        );
        assert_eq!(
            read(Bytes::from_static(insert)),
            Some(PgOutput::Insert {
                table: 7,
                values: vec![Some(Bytes::from_static(b"ab")), None],
            })
        );
        for whole in [&table[..], insert] {
            for length in 0..whole.len() {
                assert_eq!(read(Bytes::copy_from_slice(&whole[..length])), None);
            }
        }
        assert_eq!(read(Bytes::from_static(b"Y")), Some(PgOutput::Other));
    }
}
