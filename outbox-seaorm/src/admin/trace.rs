//! Looking for a message by its id.

use std::collections::BTreeMap;

use outbox_core::{
    error::StoreError,
    store::{ConsumerTrace, MessageTrace, WaitingMessage},
};
use sea_orm::Value;
use uuid::Uuid;

use super::journal;
use crate::{SeaOrm, db::dialect::binds, outbox::held, schema::tables::Tables};

const TRACE: &str = "look for a message";

pub(super) async fn trace(
    store: &SeaOrm,
    target: &str,
    id: Uuid,
    attempt_ids: &[Uuid],
) -> Result<MessageTrace, StoreError> {
    let outbox = store.outbox(target, TRACE)?;
    let Tables {
        held,
        queue,
        queue_message,
        journal,
        journal_letter,
        ..
    } = store.tables();
    let own = store.service.sees("service");

    // Neither table has an index on ids. One statement reads both, since rows move between them.
    let sql = format!(
        "SELECT NULL AS id, {} AS since FROM (SELECT message_id, occurred_at, service FROM {outbox} ORDER BY seq LIMIT 100000) AS w \
         WHERE message_id = ? AND {own} \
         UNION ALL SELECT id, NULL FROM (SELECT id, message_id FROM {held} WHERE target = ? ORDER BY id DESC LIMIT 100000) AS h \
         WHERE message_id = ? ORDER BY 1",
        store.micros("occurred_at")
    );
    let mut found = MessageTrace::default();
    let statement = store.sql(&sql, vec![id.into(), target.into(), id.into()]);
    let places = store.fetch(TRACE, statement, |row| {
        Ok((row.get("id")?, row.get("since")?))
    });
    for (held, since) in places.await? {
        match held {
            Some(held) => found.held.extend(held::row(store, target, held).await?),
            None => found.waiting_since = since,
        }
    }

    // Rather few messages wait, and there is no index on ids here either.
    let sql = format!(
        "SELECT consumer, {} AS since FROM (\
           SELECT q.consumer, m.stored_at, m.message_id FROM {queue} AS q JOIN {queue_message} AS m ON m.queue = q.name \
           WHERE {} LIMIT 100000\
         ) AS w WHERE message_id = ?",
        store.micros("stored_at"),
        store.service.owns("q.service")
    );
    let queued = store.fetch(TRACE, store.sql(&sql, vec![id.into()]), |row| {
        Ok((row.get("consumer")?, row.get("since")?))
    });
    found.queued = queued.await?;

    let sql = format!(
        "SELECT j.id, {} AS written, j.operator, j.action, l.letter AS subject, j.reason FROM {journal_letter} AS l \
         JOIN {journal} AS j ON j.id = l.entry WHERE l.message_id = ? AND {} ORDER BY j.id",
        store.micros("l.at"),
        store.service.owns("j.service")
    );
    found.changes = store
        .fetch(TRACE, store.sql(&sql, vec![id.into()]), journal::entry)
        .await?;
    found.consumers = consumers(store, id, attempt_ids).await?;
    Ok(found)
}

/// What the service's consumers did with a message.
async fn consumers(
    store: &SeaOrm,
    id: Uuid,
    attempt_ids: &[Uuid],
) -> Result<Vec<ConsumerTrace>, StoreError> {
    let Tables { inbox, attempt, .. } = store.tables();
    let mut consumers = BTreeMap::<String, ConsumerTrace>::new();
    let sql = format!(
        "SELECT consumer, {} AS handled_at FROM {inbox} WHERE message_id = ? AND discarded = 0",
        store.micros("processed_at")
    );
    let handled = store.fetch(TRACE, store.sql(&sql, vec![id.into()]), |row| {
        consumers
            .entry(row.get("consumer")?)
            .or_default()
            .handled_at = row.get("handled_at")?;
        Ok(())
    });
    handled.await?;
    let sql = format!(
        "SELECT consumer, attempts, last_error, {} AS failed_at FROM {attempt} WHERE message_id IN ({}) AND attempts > 0",
        store.micros("last_failed_at"),
        binds(attempt_ids.len().max(1))
    );
    let mut ids: Vec<Value> = attempt_ids.iter().map(|id| (*id).into()).collect();
    if ids.is_empty() {
        ids.push(id.into());
    }
    let failed = store.fetch(TRACE, store.sql(&sql, ids), |row| {
        let consumer = consumers.entry(row.get("consumer")?).or_default();
        consumer.attempts = row.get("attempts")?;
        consumer.last_error = row.get("last_error")?;
        consumer.failed_at = row.get("failed_at")?;
        Ok(())
    });
    failed.await?;
    let own = |(consumer, trace): (String, _)| {
        let consumer = store.service.unqualify(&consumer)?.to_owned();
        Some(ConsumerTrace { consumer, ..trace })
    };
    Ok(consumers.into_iter().filter_map(own).collect())
}

/// Only the held table has an index on keys.
pub(super) async fn with_key(
    store: &SeaOrm,
    target: &str,
    key: &str,
) -> Result<Vec<WaitingMessage>, StoreError> {
    let (outbox, held) = (store.outbox(target, TRACE)?, &store.tables().held);
    let columns = format!(
        "message_id, event_type, {} AS since",
        store.micros("occurred_at")
    );
    let wanted = format!(
        "ordering_key = {} AND {}",
        store.dialect().key("?"),
        store.service.sees("service")
    );
    let in_outbox = format!(
        "SELECT {columns}, NULL AS reason FROM (\
           SELECT message_id, event_type, occurred_at, ordering_key, service FROM {outbox} ORDER BY seq LIMIT 100000\
         ) AS w WHERE {wanted}"
    );
    let in_held = format!(
        "SELECT {columns}, reason FROM {held} WHERE target = ? AND blocks_key IN (0, 1) AND {wanted} LIMIT 1000"
    );
    let mut found = Vec::new();
    for statement in [
        store.sql(&in_outbox, vec![key.into()]),
        store.sql(&in_held, vec![target.into(), key.into()]),
    ] {
        let messages = store.fetch(TRACE, statement, |row| {
            Ok(WaitingMessage {
                id: row.get("message_id")?,
                event_type: row.get("event_type")?,
                since: row.get("since")?,
                held: row
                    .get::<Option<String>>("reason")?
                    .and_then(|reason| reason.parse().ok()),
            })
        });
        found.extend(messages.await?);
    }
    Ok(found)
}
