//! Stores and lists the dead letters of a service.

use outbox_core::{
    broker::{DeadLetter, DeadReason, MessageQuery},
    error::{StoreError, StoreErrorKind},
    store::Backlog,
};
use sea_orm::Value;

use super::message::{self, lines};
use crate::{
    SeaOrm,
    db::{clock::time_micros, error::refused},
};

const STORE: &str = "store a dead letter";
const LIST: &str = "list dead letters";
/// Letters that are read at a time, since they may be large.
const PAGE: usize = 32;

pub(super) fn signed(number: u64) -> Value {
    i64::try_from(number).unwrap_or(i64::MAX).into()
}

/// Stores a letter, unless it is there.
pub(super) async fn store(store: &SeaOrm, letter: &DeadLetter) -> Result<u64, StoreError> {
    let (table, time) = (&store.tables().dead_letter, store.time_parameter());
    let DeadLetter {
        message, origin, ..
    } = letter;
    let mut values = vec![
        store.service.qualify(&letter.consumer).into(),
        signed(origin.sequence),
        time_micros(origin.stored_at).into(),
    ];
    let select = format!(
        "SELECT number FROM {table} WHERE consumer = ? AND origin_seq = ? AND stored_at = {time}"
    );
    let select = store.sql(&select, values.clone());
    let text = |text: &str| text.replace('\0', "");
    values.extend([
        text(&origin.stream).into(),
        message.id.into(),
        text(&message.subject).into(),
        lines(&message.headers).into(),
        message.payload.to_vec().into(),
        signed(letter.replays.into()),
        letter.reason.as_str().into(),
        text(&letter.error).into(),
        letter.first_error.as_deref().map(text).into(),
        signed(letter.attempts.into()),
        signed(letter.deliveries),
        letter.first_failed_at.map(time_micros).into(),
        time_micros(letter.dead_at).into(),
    ]);
    let insert = format!(
        "INSERT INTO {table} (consumer, origin_seq, stored_at, origin_stream, message_id, subject, headers, payload, replays, \
         reason, error, first_error, attempts, deliveries, first_failed_at, dead_at, service) \
         VALUES (?, ?, {time}, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, {time}, {time}, {})",
        store.service.literal()
    );
    let find = || store.fetch_one(STORE, select.clone(), |row| row.get("number"));
    if let Some(number) = find().await? {
        return Ok(number);
    }
    store.insert_new(STORE, store.sql(&insert, values)).await?;
    find().await?.ok_or_else(|| {
        refused(
            StoreErrorKind::Busy,
            STORE,
            "the dead letter was removed meanwhile",
        )
    })
}

/// The service's letters that meet `condition`, which can be followed by an order and a limit.
async fn select(
    store: &SeaOrm,
    condition: &str,
    values: Vec<Value>,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let sql = format!(
        "SELECT {}, number, consumer, reason, error, first_error, attempts, deliveries, {} AS first_failed, {} AS died \
         FROM {} WHERE {} AND {condition}",
        message::columns(store),
        store.micros("first_failed_at"),
        store.micros("dead_at"),
        store.tables().dead_letter,
        store.service.owns("service")
    );
    let letters = store.fetch(LIST, store.sql(&sql, values), |row| {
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
            replays: stored.replays,
            first_failed_at: row.get("first_failed")?,
            dead_at: row.get("died")?,
        };
        Ok((row.get("number")?, letter))
    });
    letters.await
}

/// Letters above a number, in the order of their numbers.
pub(super) async fn list(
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
    select(store, &condition, values).await
}

/// Letters with this message or key.
pub(super) async fn with(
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
        &format!("{condition} ORDER BY number DESC LIMIT 1000"),
        vec![value],
    )
    .await
}

pub(super) async fn get(store: &SeaOrm, number: u64) -> Result<Option<DeadLetter>, StoreError> {
    let mut found = select(store, "number = ?", vec![signed(number)]).await?;
    Ok(found.pop().map(|(_, letter)| letter))
}

/// The latest letters first.
pub(super) async fn latest(
    store: &SeaOrm,
    limit: usize,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let condition = format!("number > 0 ORDER BY number DESC LIMIT {}", limit.min(PAGE));
    select(store, &condition, vec![]).await
}

/// Each runtime counts every few seconds, so the count stops at a limit.
pub(super) async fn count(store: &SeaOrm) -> Result<u64, StoreError> {
    count_where(
        store,
        &format!(
            "number > 0 ORDER BY number DESC LIMIT {}",
            Backlog::COUNT_LIMIT
        ),
        vec![],
    )
    .await
}

pub(super) async fn blocks(store: &SeaOrm, number: u64) -> Result<bool, StoreError> {
    let condition = "number = ? AND blocking_seq IS NOT NULL";
    Ok(count_where(store, condition, vec![signed(number)]).await? > 0)
}

async fn count_where(
    store: &SeaOrm,
    condition: &str,
    values: Vec<Value>,
) -> Result<u64, StoreError> {
    let sql = format!(
        "SELECT COUNT(*) AS count FROM (SELECT number FROM {} WHERE {} AND {condition}) AS d",
        store.tables().dead_letter,
        store.service.owns("service")
    );
    let count = store.fetch_one(LIST, store.sql(&sql, values), |row| row.get("count"));
    Ok(count.await?.unwrap_or(0))
}
