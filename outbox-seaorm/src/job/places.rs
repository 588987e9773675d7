//! Finds a message that has not reached a handler: in the outbox, among the held and the confirmed events, and in the queues.
//!
//! An index on the ids of these rows would slow each message down. So the search covers a limited number of rows.

use outbox_core::{error::StoreError, store::in_source};
use uuid::Uuid;

use super::{
    rows::{Failures, READ},
    state::MessageState,
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, sql},
        tenant::differs_in,
    },
    outbox::{held, rows::reason},
    queue::message,
};

/// The most rows that are searched per table and reason, and at each end of a queue.
const SEARCHED: u32 = 10_000;

/// The row of an event that is not published, or that the relay still keeps.
pub(super) struct EventRow {
    /// `Published` stands for a confirmed event.
    pub(super) state: MessageState,
    pub(super) event_type: String,
    pub(super) subject: String,
    pub(super) failures: Failures,
}

/// A message in the backlog of a consumer.
pub(crate) struct BacklogEntry {
    pub(crate) consumer: String,
    /// This is `Waiting` or `Blocked`.
    pub(crate) state: MessageState,
    /// The message's id in the attempt log, which depends on its publisher.
    pub(crate) log_id: Option<Uuid>,
}

/// One statement reads all tables, because separate statements could miss a row that moves between two of them.
pub(super) async fn of_event(
    store: &SeaOrm,
    id: Uuid,
    tenant: Option<Uuid>,
) -> Result<Vec<EventRow>, StoreError> {
    const COLUMNS: &str = "message_id, event_type, subject, headers";
    let tables = store.tables();
    let limit = store.dialect().scan_limit(&sql!("{SEARCHED}"));
    let is_visible = store.service.sees("service");
    let due_at = store.micros("due_at");
    let held = sql!("reason, attempts, last_error, {due_at} AS due, {COLUMNS} FROM {tables.held}");

    let mut parts = vec![sql!(
        "{held} WHERE message_id = ${id} AND reason = 'scheduled' AND {is_visible}"
    )];
    for reason in ["dead", "retrying", "blocked", "discarded"] {
        parts.push(sql!(
            "{held} WHERE {held::own(store)} AND reason = '{reason}' {limit}"
        ));
    }
    let mut parts = Vec::from_iter(
        parts
            .iter()
            .map(|rows| sql!("SELECT * FROM (SELECT {rows}) AS w WHERE message_id = ${id}")),
    );
    let latest = |place: &'static str, rows: Fragment| {
        sql!(
            "SELECT '{place}', 0, NULL, NULL, {COLUMNS} FROM (SELECT {COLUMNS}, service FROM {rows} DESC {limit}) AS w WHERE message_id = ${id} AND {is_visible}"
        )
    };
    parts.extend(
        tables
            .outboxes()
            .map(|(_, table)| latest("outbox", sql!("{table} ORDER BY seq"))),
    );
    parts.push(latest("confirmed", sql!("{tables.confirmed} ORDER BY id")));

    let select = store.statement(Fragment::join(parts, " UNION ALL "));
    let rows = store.fetch(READ, select, |row| {
        let state = match row.get::<String>("reason")?.as_str() {
            "outbox" => MessageState::Waiting,
            "confirmed" => MessageState::Published,
            _ => MessageState::of_held(reason(row)?),
        };
        let has_due_time = matches!(state, MessageState::Scheduled | MessageState::Retrying);
        let event = EventRow {
            state,
            event_type: row.get("event_type")?,
            subject: row.get("subject")?,
            failures: Failures {
                attempts: row.get("attempts")?,
                last_error: row.get("last_error")?,
                due_at: row.get::<Option<_>>("due")?.filter(|_| has_due_time),
            },
        };
        Ok((!differs_in(&row.get::<String>("headers")?, tenant)).then_some(event))
    });
    Ok(rows.await?.into_iter().flatten().collect())
}

pub(super) async fn in_queues(
    store: &SeaOrm,
    id: Uuid,
    tenant: Option<Uuid>,
) -> Result<Vec<BacklogEntry>, StoreError> {
    let tables = store.tables();
    let is_own = store.service.owns("service");
    let columns = message::without_payload(message::columns(store));
    let filled = sql!(
        "SELECT name, low_seq, last_seq FROM {tables.queue} WHERE {is_own} AND last_seq >= low_seq"
    );
    let ranges = store.fetch(READ, store.statement(filled), |row| {
        let name: String = row.get("name")?;
        let [low, last]: [i64; 2] = [row.get("low_seq")?, row.get("last_seq")?];
        let oldest_end = low.saturating_add(SEARCHED.into());
        let newest_start = oldest_end.max(last - i64::from(SEARCHED));
        Ok([(low, oldest_end), (newest_start, i64::MAX)].map(|(start, end)| {
            sql!(
                "SELECT queue, {columns}, \
                 (SELECT state FROM {tables.queue_claim} AS c WHERE c.queue = m.queue AND c.seq = m.seq) AS claim \
                 FROM {tables.queue_message} AS m WHERE queue = ${name} AND seq >= ${start} AND seq < ${end} AND message_id = ${id}"
            )
        }))
    });

    let mut entries = Vec::new();
    // SQLite limits the number of a union's parts.
    for queues in ranges.await?.chunks(64) {
        let select = store.statement(Fragment::join(queues.concat(), " UNION ALL "));
        let found = store.fetch(READ, select, |row| {
            let state = MessageState::of_claim(row.get::<Option<String>>("claim")?.as_deref());
            let queue: String = row.get("queue")?;
            let is_own = !differs_in(&row.get::<String>("headers")?, tenant);
            let consumer = store.service.unqualify(&queue).filter(|_| is_own);
            let log_id = message::describe(row)?.map(|found| in_source(&found.source, id));
            Ok(consumer.map(|name| BacklogEntry {
                consumer: name.to_owned(),
                state,
                log_id,
            }))
        });
        entries.extend(found.await?.into_iter().flatten());
    }
    Ok(entries)
}
