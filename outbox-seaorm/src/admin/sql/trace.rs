//! Looking for a message by its id.

use std::time::SystemTime;

use outbox_core::{
    error::StoreError,
    store::{HeldReason, HeldRow},
};
use sea_orm::{DbErr, Value};
use uuid::Uuid;

use crate::{
    SeaOrm,
    admin::AuditEntry,
    audit::log,
    db::{dialect::binds, rows::Row, tables::Tables},
    dead_letter::read,
    outbox::held,
};

const TRACE: &str = "look for a message";

/// Selects the events that meet `condition` from each outbox, and from `held`, which selects rows of the held table. Neither has
/// an index on ids. One statement reads all, because rows move between them.
fn waiting(store: &SeaOrm, condition: &str, held: &str) -> (String, usize) {
    const COLUMNS: &str = "message_id, event_type, ordering_key, occurred_at, service";
    let select = |own: &str, rows: String| {
        format!(
            "SELECT {own}, message_id, event_type, ordering_key, {} AS since FROM (SELECT {rows} LIMIT 100000) AS w \
             WHERE {condition} AND {}",
            store.micros("occurred_at"),
            store.service.sees("service")
        )
    };
    let mut parts = vec![select(
        "id, reason",
        format!("id, reason, {COLUMNS} FROM {} {held}", store.tables().held),
    )];
    let outboxes = store.tables().outboxes();
    parts
        .extend(outboxes.map(|(_, table)| {
            select("NULL, NULL", format!("{COLUMNS} FROM {table} ORDER BY seq"))
        }));
    (parts.join(" UNION ALL "), parts.len())
}

fn read_waiting(row: Row<'_>) -> Result<WaitingMessage, DbErr> {
    let reason: Option<String> = row.get("reason")?;
    Ok(WaitingMessage {
        id: row.get("message_id")?,
        event_type: row.get("event_type")?,
        key: row.get("ordering_key")?,
        since: row.get("since")?,
        held: reason.and_then(|reason| reason.parse().ok()),
    })
}

pub(crate) async fn trace(store: &SeaOrm, id: Uuid) -> Result<MessageTrace, StoreError> {
    let Tables {
        queue,
        queue_message,
        inbox,
        ..
    } = store.tables();
    let mut found = MessageTrace::default();
    let (sql, tables) = waiting(store, "message_id = ?", "ORDER BY id DESC");
    let statement = store.sql(&sql, vec![id.into(); tables]);
    let places = store.fetch(TRACE, statement, |row| {
        Ok((row.get("id")?, read_waiting(row)?))
    });
    for (held, message) in places.await? {
        match held {
            Some(held) => found.held.extend(held::row(store, held).await?),
            None => found.waiting = Some(message),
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
    let replays = read::select(store, "replaying", "message_id = ?", vec![id.into()]).await?;
    found
        .queued
        .extend(replays.into_iter().map(|(_, it)| (it.consumer, it.dead_at)));

    let sql = format!(
        "SELECT {} FROM {} WHERE m.message_id = ? AND m.state = 'changed' ORDER BY j.id",
        log::entry_columns(store, "m.at"),
        store.own_audited_messages()
    );
    found.changes = store
        .fetch(TRACE, store.sql(&sql, vec![id.into()]), log::entry)
        .await?;

    let sql = format!(
        "SELECT consumer, {} AS handled_at FROM {inbox} WHERE message_id = ? AND discarded = 0 ORDER BY consumer",
        store.micros("processed_at")
    );
    let handled = store.fetch(TRACE, store.sql(&sql, vec![id.into()]), |row| {
        let (consumer, handled_at) = (row.get::<String>("consumer")?, row.get("handled_at")?);
        let own = store.service.unqualify(&consumer).map(str::to_owned);
        Ok(own.map(|consumer| ConsumerTrace {
            consumer,
            handled_at,
        }))
    });
    found.consumers = handled.await?.into_iter().flatten().collect();
    Ok(found)
}

/// Only the held table has an index on keys.
pub(crate) async fn with_key(store: &SeaOrm, key: &str) -> Result<Vec<WaitingMessage>, StoreError> {
    let targets = store.tables().outboxes();
    let mut values: Vec<Value> = targets.map(|(target, _)| target.into()).collect();
    let has_key = format!("ordering_key = {}", store.dialect().ordering_key("?"));
    let held = format!(
        "WHERE target IN ({}) AND blocks_key IN (0, 1) AND reason NOT IN ('discarded', 'superseded') AND {has_key}",
        binds(values.len())
    );
    let (sql, tables) = waiting(store, &has_key, &held);
    values.extend(vec![Value::from(key); 1 + tables]);
    store
        .fetch(
            TRACE,
            store.sql(&format!("{sql} LIMIT 1000"), values),
            read_waiting,
        )
        .await
}

/// The rows of a message in a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MessageTrace {
    /// Its row in an outbox.
    pub(crate) waiting: Option<WaitingMessage>,
    /// Its held rows.
    pub(crate) held: Vec<HeldRow>,
    /// The consumers for which it waits in this database, and since when.
    pub(crate) queued: Vec<(String, SystemTime)>,
    /// The result of each consumer.
    pub(crate) consumers: Vec<ConsumerTrace>,
    /// The actions of operators that have changed or read it.
    pub(crate) changes: Vec<AuditEntry>,
}

/// The result of one consumer for a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ConsumerTrace {
    /// The consumer.
    pub(crate) consumer: String,
    /// When it handled the message.
    pub(crate) handled_at: Option<SystemTime>,
}

/// A message in the outbox, or a held one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WaitingMessage {
    /// Its id.
    pub(crate) id: Uuid,
    /// The event's stable name.
    pub(crate) event_type: String,
    /// The ordering key.
    pub(crate) key: Option<String>,
    /// When it was written.
    pub(crate) since: SystemTime,
    /// Why it is held. `None` if it is in the outbox.
    pub(crate) held: Option<HeldReason>,
}
