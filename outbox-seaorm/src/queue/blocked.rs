//! Lists the messages that wait for an earlier message of their key.

use std::time::SystemTime;

use outbox_core::{broker::WireMessage, error::StoreError};
use sea_orm::Value;

use super::message::headers;
use crate::SeaOrm;

const LIST: &str = "list blocked messages";

/// Lists up to `limit` blocked messages of one consumer or of all, each with the message that it waits for.
pub(crate) async fn list(
    store: &SeaOrm,
    consumer: Option<&str>,
    limit: u32,
) -> Result<Vec<BlockedMessage>, StoreError> {
    let tables = store.tables();
    let claims = &tables.queue_claim;
    let messages = &tables.queue_message;
    let mut values: Vec<Value> = consumer.map(Value::from).into_iter().collect();
    values.push(i64::from(limit).into());
    let sql = format!(
        "SELECT b.consumer, m.message_id, m.subject, m.headers, {} AS stored_micros, \
         f.message_id AS first_id, f.subject AS first_subject, f.headers AS first_headers, \
         d.number FROM (\
           SELECT q.consumer, c.queue, c.seq, c.chain, \
             (SELECT MIN(o.seq) FROM {claims} AS o WHERE o.chain = c.chain AND o.queue = c.queue) AS first_seq \
           FROM {} AS q JOIN {claims} AS c ON c.queue = q.name AND c.seq >= q.low_seq \
           WHERE {}{} AND c.state = 'blocked' ORDER BY c.queue, c.seq LIMIT ?\
         ) AS b JOIN {messages} AS m ON m.queue = b.queue AND m.seq = b.seq \
         JOIN {messages} AS f ON f.queue = b.queue AND f.seq = b.first_seq \
         LEFT JOIN {} AS d ON d.chain = b.chain AND d.state = 'dead' AND d.blocking_seq = b.first_seq \
         ORDER BY b.queue, b.seq",
        store.micros("m.stored_at"),
        tables.queue,
        store.service.owns("q.service"),
        consumer.map_or("", |_| " AND q.consumer = ?"),
        tables.dead_letter,
    );
    store
        .fetch(LIST, store.sql(&sql, values), |row| {
            let message = |id, subject, lines| {
                Ok::<_, sea_orm::DbErr>(WireMessage {
                    id: row.get(id)?,
                    subject: row.get(subject)?,
                    headers: headers(&row.get::<String>(lines)?),
                    ..WireMessage::default()
                })
            };
            Ok(BlockedMessage {
                consumer: row.get("consumer")?,
                message: message("message_id", "subject", "headers")?,
                stored_at: row.get("stored_micros")?,
                first: message("first_id", "first_subject", "first_headers")?,
                dead_letter: row.get("number")?,
            })
        })
        .await
}

/// A message of an ordered consumer that waits for an earlier message of its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BlockedMessage {
    /// The name of the consumer in whose queue the message waits.
    pub(crate) consumer: String,
    /// The message, without its payload.
    pub(crate) message: WireMessage,
    /// The time at which the stream stored the message.
    pub(crate) stored_at: SystemTime,
    /// The earliest unsettled message with the same key, without its payload.
    pub(crate) first: WireMessage,
    /// The number of the dead letter of `first`, if that message is dead.
    pub(crate) dead_letter: Option<u64>,
}

/// Returns the first unsettled message of the saga with this key in a consumer's queue, without its payload.
#[cfg(feature = "sagas")]
pub(crate) async fn first_of_saga(
    store: &SeaOrm,
    consumer: &str,
    key: &str,
) -> Result<Option<WireMessage>, StoreError> {
    let queue = store.service.qualify(consumer);
    let chain = super::delivery::chain::of_saga(&queue, key);
    let sql = format!(
        "SELECT message_id, subject, headers FROM {} WHERE queue = ? AND seq = (SELECT MIN(seq) FROM {} WHERE chain = ?)",
        store.tables().queue_message,
        store.tables().queue_claim
    );
    let statement = store.sql(&sql, vec![queue.into(), chain.into()]);
    let first = store.fetch_one(LIST, statement, |row| {
        Ok(WireMessage {
            id: row.get("message_id")?,
            subject: row.get("subject")?,
            headers: headers(&row.get::<String>("headers")?),
            ..WireMessage::default()
        })
    });
    first.await
}
