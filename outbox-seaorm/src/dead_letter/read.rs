//! Lists and counts the dead letters of a service.

use outbox_core::{
    Bytes, Envelope,
    broker::{DeadLetter, DeadReason, MessageQuery},
    error::StoreError,
    store::Backlog,
    wire,
};
use sea_orm::{DbErr, Value};

use crate::{
    SeaOrm,
    db::rows::{Row, signed},
    queue::message,
};

const LIST: &str = "list dead letters";
/// Letters that are read at a time, since they may be large.
const PAGE: usize = 32;

/// The columns that [`letter`] reads.
pub(crate) fn columns(store: &SeaOrm) -> String {
    format!(
        "{}, number, consumer, reason, error, first_error, attempts, deliveries, replays, {} AS first_failed, {} AS died",
        message::columns(store),
        store.micros("first_failed_at"),
        store.micros("dead_at")
    )
}

/// Reads a letter and its number.
pub(crate) fn letter(store: &SeaOrm, row: Row<'_>) -> Result<(u64, DeadLetter), DbErr> {
    let (stored, consumer) = (message::read(row)?, row.get::<String>("consumer")?);
    let letter = DeadLetter {
        consumer: store
            .service
            .unqualify(&consumer)
            .unwrap_or(&consumer)
            .to_owned(),
        origin: stored.origin,
        message: stored.message,
        reason: DeadReason::from_name(&row.get::<String>("reason")?)
            .unwrap_or(DeadReason::Rejected),
        error: row.get("error")?,
        first_error: row.get("first_error")?,
        attempts: row.get("attempts")?,
        deliveries: row.get("deliveries")?,
        replays: row.get("replays")?,
        first_failed_at: row.get("first_failed")?,
        dead_at: row.get("died")?,
    };
    Ok((row.get("number")?, letter))
}

/// The service's letters in `state` that meet `condition`, which can be followed by an order and a limit.
pub(crate) async fn select(
    store: &SeaOrm,
    state: &str,
    condition: &str,
    values: Vec<Value>,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let sql = format!(
        "SELECT {} FROM {} WHERE {} AND state = '{state}' AND {condition}",
        columns(store),
        store.tables().dead_letter,
        store.service.owns("service")
    );
    store
        .fetch(LIST, store.sql(&sql, values), |row| letter(store, row))
        .await
}

/// Letters above a number, in the order of their numbers.
pub(crate) async fn list(
    store: &SeaOrm,
    consumer: Option<&str>,
    after: u64,
    limit: usize,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let mut values = vec![signed(after)];
    values.extend(consumer.map(|consumer| store.service.qualify(consumer).into()));
    let of_consumer = consumer.map_or("", |_| " AND consumer = ?");
    let condition = format!(
        "number > ?{of_consumer} ORDER BY number LIMIT {}",
        limit.min(PAGE)
    );
    select(store, "dead", &condition, values).await
}

/// Letters with this message or key.
pub(crate) async fn with(
    store: &SeaOrm,
    wanted: &MessageQuery,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let (condition, value): (_, Value) = match (wanted, wanted.header()) {
        (MessageQuery::Id(id), _) => ("message_id = ?", (*id).into()),
        (_, header) => {
            let (name, value) = header.unwrap_or_default();
            // A wildcard in the value can only find too many rows, never too few.
            let line = format!("%{name}: {}\n%", value.replace('\\', "_"));
            ("headers LIKE ?", line.into())
        }
    };
    select(
        store,
        "dead",
        &format!("{condition} ORDER BY number DESC LIMIT 1000"),
        vec![value],
    )
    .await
}

pub(crate) async fn get(store: &SeaOrm, number: u64) -> Result<Option<DeadLetter>, StoreError> {
    let mut found = select(store, "dead", "number = ?", vec![signed(number)]).await?;
    Ok(found.pop().map(|(_, letter)| letter))
}

/// The latest letters first.
pub(crate) async fn latest(
    store: &SeaOrm,
    limit: usize,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let condition = format!("number > 0 ORDER BY number DESC LIMIT {}", limit.min(PAGE));
    select(store, "dead", &condition, vec![]).await
}

/// Each runtime counts every few seconds, so the count stops at a limit.
pub(crate) async fn count(store: &SeaOrm) -> Result<u64, StoreError> {
    let table = &store.tables().dead_letter;
    let sql = format!(
        "SELECT COUNT(*) AS count FROM (\
           SELECT number FROM {table}{} WHERE {} AND state = 'dead' ORDER BY number DESC LIMIT {}\
         ) AS d",
        store.dialect().by_index(table, "service"),
        store.service.owns("service"),
        Backlog::COUNT_LIMIT
    );
    let count = store.fetch_one(LIST, store.sql(&sql, vec![]), |row| row.get("count"));
    Ok(count.await?.unwrap_or(0))
}

pub(crate) async fn blocks(store: &SeaOrm, number: u64) -> Result<bool, StoreError> {
    let sql = format!(
        "SELECT 1 FROM {} WHERE number = ? AND state = 'dead' AND blocking_seq IS NOT NULL",
        store.tables().dead_letter
    );
    let found = store.query(LIST, store.sql(&sql, vec![signed(number)]));
    Ok(!found.await?.is_empty())
}

/// The message of a letter. It has the stored id, because the `id` function of its handler can have replaced that of a CloudEvent.
pub(crate) fn envelope(letter: &DeadLetter) -> Option<Envelope<Bytes>> {
    let mut envelope = wire::incoming(&letter.message, letter.origin.stored_at).ok()?;
    envelope.id = letter.message.id.unwrap_or(envelope.id);
    Some(envelope)
}
