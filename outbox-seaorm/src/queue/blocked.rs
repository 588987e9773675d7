//! Lists the messages that wait for an earlier message of their key.

use std::time::SystemTime;

use outbox_core::{broker::WireMessage, error::StoreError};
use uuid::Uuid;

use super::{message::headers, prefilter};
use crate::{SeaOrm, db::dialect::sql};

const LIST: &str = "list blocked messages";

/// The messages that a list of the consumers' messages needs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ListScope<'a> {
    All,
    Consumer(&'a str),
    /// The list can have further messages.
    Message(Uuid),
}

impl<'a> From<Option<&'a str>> for ListScope<'a> {
    fn from(consumer: Option<&'a str>) -> Self {
        consumer.map_or(Self::All, Self::Consumer)
    }
}

/// Lists up to `limit` blocked messages, each with the message that it waits for.
pub(crate) async fn list(
    store: &SeaOrm,
    scope: ListScope<'_>,
    limit: u32,
) -> Result<Vec<BlockedMessage>, StoreError> {
    let tables = store.tables();
    let claims = &tables.queue_claim;
    let messages = &tables.queue_message;
    let stored_micros = store.micros("message.stored_at");
    let is_own = store.service.owns("queues.service");
    let in_scope = match scope {
        ListScope::All => sql!(""),
        ListScope::Consumer(consumer) => sql!(" AND queues.consumer = ${consumer}"),
        ListScope::Message(id) => sql!(
            " AND (SELECT 1 FROM {messages} WHERE queue = claim.queue AND seq = claim.seq AND {prefilter::with_ids(&[id])}) = 1"
        ),
    };
    let by_chain = store.dialect().by_index(claims, "chain");
    // The search runs only for the listed claims. By the primary key, MySQL would read the whole queue for each.
    let first_seq = sql!(
        "(SELECT peer.seq FROM {claims} AS peer{by_chain} \
         WHERE peer.chain = page.chain AND peer.seq >= page.low_seq ORDER BY peer.chain, peer.seq LIMIT 1)"
    );
    let sql = sql!(
        "SELECT blocked.consumer, message.message_id, message.subject, message.headers, {stored_micros} AS stored_micros, \
           head.message_id AS first_id, head.subject AS first_subject, head.headers AS first_headers, letter.number \
         FROM (SELECT page.*, {first_seq} AS first_seq FROM (\
           SELECT queues.consumer, queues.low_seq, claim.queue, claim.seq, claim.chain \
           FROM {tables.queue} AS queues \
           JOIN {claims} AS claim ON claim.queue = queues.name AND claim.seq >= queues.low_seq \
           WHERE {is_own}{in_scope} AND claim.state = 'blocked' \
           ORDER BY claim.queue, claim.seq LIMIT ${i64::from(limit)}\
         ) AS page LIMIT ${i64::from(limit)}) AS blocked \
         JOIN {messages} AS message ON message.queue = blocked.queue AND message.seq = blocked.seq \
         JOIN {messages} AS head ON head.queue = blocked.queue AND head.seq = blocked.first_seq \
         LEFT JOIN {tables.dead_letter} AS letter \
           ON letter.chain = blocked.chain AND letter.state = 'dead' AND letter.blocking_seq = blocked.first_seq \
         ORDER BY blocked.queue, blocked.seq"
    );
    store
        .fetch(LIST, store.statement(sql), |row| {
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
    let sql = sql!(
        "SELECT message_id, subject, headers FROM {store.tables().queue_message} \
         WHERE queue = ${queue} AND seq = (SELECT MIN(seq) FROM {store.tables().queue_claim} WHERE chain = ${chain})"
    );
    let statement = store.statement(sql);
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
