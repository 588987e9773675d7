//! Searches the tables for a message, by its id, its ordering key or its cause.

use std::time::SystemTime;

use outbox_core::{
    Headers,
    broker::{Causality, MessageQuery, SearchResult},
    error::StoreError,
    store::{HeldReason, HeldRow},
};
use sea_orm::DbErr;
use uuid::Uuid;

use super::extent::has_more_rows;
use crate::{
    SeaOrm,
    admin::AuditEntry,
    audit::log,
    db::{
        dialect::{Fragment, sql},
        rows::SqlRow,
        tables::Tables,
    },
    dead_letter::read,
    inbox::outcome::InboxOutcome,
    outbox::held,
    queue::{message, prefilter},
};

const TRACE: &str = "look for a message";
/// The most rows per table that a search covers.
const SEARCHED: usize = 100_000;
/// The most events that a search returns.
const MAX_FOUND: usize = 10_000;

/// Returns the query for the events that meet `condition`, in the held table and in each outbox. `held` is a `WHERE` or
/// `ORDER BY` clause that chooses which rows of `outbox_held` are searched.
///
/// No table has an index on message ids, so the query limits the rows that it searches. One statement reads all tables,
/// because separate statements could miss a row that moves between two tables.
fn waiting_events(store: &SeaOrm, condition: &Fragment, held: &Fragment) -> Fragment {
    const COLUMNS: &str =
        "message_id, event_type, subject, ordering_key, headers, occurred_at, service";
    let select = |own: &'static str, rows: Fragment| {
        let since = store.micros("occurred_at");
        let is_visible = store.service.sees("service");
        sql!(
            "SELECT {own}, message_id, event_type, subject, ordering_key, headers, {since} AS since \
             FROM (SELECT {rows} LIMIT {SEARCHED}) AS w \
             WHERE {condition} AND {is_visible}"
        )
    };
    let mut parts = vec![select(
        "id, reason",
        sql!("id, reason, {COLUMNS} FROM {store.tables().held} {held}"),
    )];
    let outboxes = store.tables().outboxes();
    parts.extend(
        outboxes
            .map(|(_, table)| select("NULL, NULL", sql!("{COLUMNS} FROM {table} ORDER BY seq"))),
    );
    Fragment::join(parts, " UNION ALL ")
}

fn read_waiting(row: SqlRow<'_>) -> Result<WaitingMessage, DbErr> {
    let reason: Option<String> = row.get("reason")?;
    let id = row.get("message_id")?;
    let headers = message::headers(&row.get::<String>("headers")?);
    Ok(WaitingMessage {
        id,
        causality: Causality::from_headers(id, &headers),
        headers,
        event_type: row.get("event_type")?,
        subject: row.get("subject")?,
        key: row.get("ordering_key")?,
        since: row.get("since")?,
        held: reason.and_then(|reason| reason.parse().ok()),
    })
}

/// Reads the rows of the message `id` in the outboxes, the queues, the audit log and the inbox.
pub(crate) async fn trace(store: &SeaOrm, id: Uuid) -> Result<MessageTrace, StoreError> {
    let mut found = MessageTrace::default();
    let sql = waiting_events(
        store,
        &sql!("message_id = ${id}"),
        &sql!("ORDER BY id DESC"),
    );
    let statement = store.statement(sql);
    let places = store.fetch(TRACE, statement, |row| {
        Ok((row.get("id")?, read_waiting(row)?))
    });
    for (held, message) in places.await? {
        match held {
            Some(held) => found.held.extend(held::row(store, held).await?),
            None => found.waiting = Some(message),
        }
    }

    found.queued = consumer_waits(store, id).await?;
    found.changes = operator_actions(store, id).await?;
    found.consumers = consumer_results(store, id).await?;
    Ok(found)
}

/// Finds the consumers for which the message `id` waits in a queue or as a replay.
async fn consumer_waits(store: &SeaOrm, id: Uuid) -> Result<Vec<ConsumerWait>, StoreError> {
    let Tables {
        queue,
        queue_message,
        ..
    } = store.tables();
    let stored_at = store.micros("stored_at");
    let is_own = store.service.owns("q.service");
    // The queues have no index on message ids. Usually few messages wait, and the limit bounds the search.
    let sql = sql!(
        "SELECT consumer, {stored_at} AS since FROM (\
           SELECT q.consumer, m.stored_at, m.message_id FROM {queue} AS q JOIN {queue_message} AS m ON m.queue = q.name \
           WHERE {is_own} LIMIT {SEARCHED}\
         ) AS w WHERE message_id = ${id}"
    );
    let queued = store.fetch(TRACE, store.statement(sql), |row| {
        Ok(ConsumerWait {
            consumer: row.get("consumer")?,
            since: row.get("since")?,
        })
    });
    let mut waits = queued.await?;
    let replays = read::heads_of_message(store, "replaying", id).await?;
    waits.extend(replays.into_iter().map(|(_, letter)| ConsumerWait {
        consumer: letter.consumer,
        since: letter.dead_at,
    }));
    Ok(waits)
}

/// Finds the actions of operators that have changed or read the message `id`.
pub(crate) async fn operator_actions(
    store: &SeaOrm,
    id: Uuid,
) -> Result<Vec<AuditEntry>, StoreError> {
    let columns = log::entry_columns(store, "m.at");
    let sql = sql!(
        "SELECT {columns} FROM {store.own_audited_messages()} WHERE m.message_id = ${id} AND m.state = 'changed' ORDER BY j.id"
    );
    store.fetch(TRACE, store.statement(sql), log::entry).await
}

/// Finds the consumers of this service that have handled or replaced the message `id`.
async fn consumer_results(store: &SeaOrm, id: Uuid) -> Result<Vec<ConsumerTrace>, StoreError> {
    let inbox = &store.tables().inbox;

    let processed_at = store.micros("processed_at");
    let sql = sql!(
        "SELECT consumer, {processed_at} AS handled_at, \
         CASE WHEN discarded = {InboxOutcome::Replaced} THEN 1 ELSE 0 END AS is_replaced, \
         CASE WHEN discarded = {InboxOutcome::Cancelled} THEN 1 ELSE 0 END AS is_cancelled, failed_attempts, last_failure \
         FROM {inbox} \
         WHERE message_id = ${id} AND (discarded = {InboxOutcome::Handled} \
         AND unfinished = 0 OR discarded IN ({InboxOutcome::Replaced}, {InboxOutcome::Cancelled})) \
         ORDER BY consumer"
    );
    let handled = store.fetch(TRACE, store.statement(sql), |row| {
        let consumer: String = row.get("consumer")?;
        let handled_at = row.get("handled_at")?;
        let is_replaced = row.get("is_replaced")?;
        let is_cancelled = row.get("is_cancelled")?;
        let failed_attempts: Option<u32> = row.get("failed_attempts")?;
        let failures = failed_attempts.zip(row.get("last_failure")?);
        let own = store.service.unqualify(&consumer).map(str::to_owned);
        Ok(own.map(|consumer| ConsumerTrace {
            consumer,
            handled_at,
            is_replaced,
            is_cancelled,
            failures,
        }))
    });
    Ok(handled.await?.into_iter().flatten().collect())
}

/// Finds the events that are held or wait in an outbox. Of an outbox, only the oldest rows are searched.
pub(crate) async fn unpublished(
    store: &SeaOrm,
    wanted: &MessageQuery,
) -> Result<SearchResult<WaitingMessage>, StoreError> {
    let prefilter = match wanted {
        MessageQuery::Key(key) => {
            let key = store.dialect().ordering_key(&sql!("${key}"));
            sql!("ordering_key = {key}")
        }
        _ => prefilter::of(wanted),
    };
    let targets = store.tables().outboxes();
    let targets = Fragment::list(targets.map(|(target, _)| target));
    let mut held =
        sql!("WHERE target IN ({targets}) AND blocks_key IN (0, 1) AND reason <> 'superseded'");
    let mut result = SearchResult::default();
    result.gaps = outbox_gaps(store).await?;
    // `outbox_held` has an index on keys, so its rows are filtered by the key before the limit applies.
    if let MessageQuery::Key(_) = wanted {
        held = sql!("{held} AND {prefilter}");
    } else {
        held = sql!("{held} ORDER BY id DESC");
        result.gaps.extend(held_gap(store).await?);
    }
    let events = waiting_events(store, &prefilter, &held);
    let statement = store.statement(sql!("{events} LIMIT {MAX_FOUND}"));
    result.messages = store.fetch(TRACE, statement, read_waiting).await?;
    if result.messages.len() == MAX_FOUND {
        let gap = format!("the search of the outbox has stopped after {MAX_FOUND} matches");
        result.gaps.push(gap);
    }
    Ok(result)
}

/// Describes the rows that [`trace`] leaves out.
pub(crate) async fn gaps(store: &SeaOrm) -> Result<Vec<String>, StoreError> {
    let mut gaps = outbox_gaps(store).await?;
    gaps.extend(held_gap(store).await?);
    if has_more_rows(store, &store.tables().queue_message, SEARCHED).await? {
        gaps.push(format!(
            "at most {SEARCHED} messages of the queues were searched"
        ));
    }
    Ok(gaps)
}

async fn outbox_gaps(store: &SeaOrm) -> Result<Vec<String>, StoreError> {
    let mut gaps = Vec::new();
    for (target, table) in store.tables().outboxes() {
        if has_more_rows(store, table, SEARCHED).await? {
            gaps.push(format!(
                "only the oldest {SEARCHED} events in the outbox of target `{target}` were searched"
            ));
        }
    }
    Ok(gaps)
}

async fn held_gap(store: &SeaOrm) -> Result<Option<String>, StoreError> {
    let has_more = has_more_rows(store, &store.tables().held, SEARCHED).await?;
    Ok(has_more.then(|| format!("only the latest {SEARCHED} held events were searched")))
}

/// Everything that the tables record about one message, as [`trace`] finds it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MessageTrace {
    /// The message's row in an outbox.
    pub(crate) waiting: Option<WaitingMessage>,
    /// The message's held rows.
    pub(crate) held: Vec<HeldRow>,
    /// The consumers for which the message waits in a queue or as a replay.
    pub(crate) queued: Vec<ConsumerWait>,
    /// The consumers that have handled the message.
    pub(crate) consumers: Vec<ConsumerTrace>,
    /// The actions of operators that have changed or read the message.
    pub(crate) changes: Vec<AuditEntry>,
}

/// The wait of a message for one consumer in this database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConsumerWait {
    pub(crate) consumer: String,
    pub(crate) since: SystemTime,
}

/// The inbox's record that one consumer has handled a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ConsumerTrace {
    /// The consumer's name.
    pub(crate) consumer: String,
    /// The time at which the consumer handled the message.
    pub(crate) handled_at: Option<SystemTime>,
    /// The consumer has dropped the message for a newer one, instead of calling the handler.
    pub(crate) is_replaced: bool,
    pub(crate) is_cancelled: bool,
    /// The number of failed attempts before the success, and the last error.
    pub(crate) failures: Option<(u32, String)>,
}

/// An event that is not published yet: a row of an outbox, or of `outbox_held`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WaitingMessage {
    /// The message's id.
    pub(crate) id: Uuid,
    /// The event's stable name.
    pub(crate) event_type: String,
    pub(crate) subject: String,
    /// The ordering key.
    pub(crate) key: Option<String>,
    /// The time at which the event was written to the outbox.
    pub(crate) since: SystemTime,
    /// The reason why the event is held. `None` if the event is in the outbox.
    pub(crate) held: Option<HeldReason>,
    pub(crate) headers: Headers,
    /// The ids that link the event to its cause.
    pub(crate) causality: Causality,
}
