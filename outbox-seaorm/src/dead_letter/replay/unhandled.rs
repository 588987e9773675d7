//! Replays the dead letters of a missing handler, when a process has that handler.

use std::time::Duration;

use outbox_core::{
    broker::{DeadReason, WireMessage},
    error::StoreError,
    store::ConsumerDescription,
    wire,
};
use sea_orm::Value;

use super::schedule;
use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{binds, padded},
    },
    dead_letter::copies,
    queue::message,
};

const REPLAY: &str = "replay the dead letters of a missing handler";

const PAGE: usize = 512;

/// Returns the number of replayed letters.
pub(crate) async fn replay(
    store: &SeaOrm,
    consumers: &[ConsumerDescription],
    max_age: Duration,
) -> Result<u64, StoreError> {
    let sql = format!(
        "SELECT DISTINCT consumer FROM {} WHERE {} AND {}",
        store.tables().dead_letter,
        store.service.owns("service"),
        is_unhandled()
    );
    let affected = store.fetch(REPLAY, store.sql(&sql, vec![]), |row| row.get("consumer"));
    let affected: Vec<String> = affected.await?;
    let mut total = 0;
    for consumer in consumers {
        if affected.contains(&store.service.qualify(&consumer.name)) {
            let count = replay_of(store, consumer, max_age).await?;
            if count > 0 {
                tracing::info!(
                    consumer = consumer.name,
                    count,
                    "dead letters have a handler again, and are replayed"
                );
            }
            total += count;
        }
    }
    Ok(total)
}

fn is_unhandled() -> String {
    let removed = DeadReason::HandlerRemoved;
    let unknown = DeadReason::UnknownType;
    format!("state = 'dead' AND reason IN ('{removed}', '{unknown}')")
}

/// Replays in the order of the numbers. The messages of one key have died in their order.
async fn replay_of(
    store: &SeaOrm,
    consumer: &ConsumerDescription,
    max_age: Duration,
) -> Result<u64, StoreError> {
    let (candidates, patterns) = candidates(consumer);
    let select = format!(
        "SELECT number, subject, headers FROM {} WHERE consumer = ? AND {} AND number > ? AND stored_at > {} AND ({candidates}) \
         ORDER BY number LIMIT {PAGE}",
        store.tables().dead_letter,
        is_unhandled(),
        store.later()
    );
    let mut after = 0_i64;
    let mut count = 0;
    loop {
        let mut values: Vec<Value> = vec![
            store.service.qualify(&consumer.name).into(),
            after.into(),
            (-duration_micros(max_age)).into(),
        ];
        values.extend(patterns.iter().map(Value::from));
        let page = store.fetch(REPLAY, store.sql(&select, values), |row| {
            let message = WireMessage {
                subject: row.get("subject")?,
                headers: message::headers(&row.get::<String>("headers")?),
                ..WireMessage::default()
            };
            Ok((row.get::<i64>("number")?, is_taken(consumer, &message)))
        });
        let page = page.await?;
        let Some(&(last, _)) = page.last() else {
            return Ok(count);
        };
        after = last;
        let numbers: Vec<_> = page
            .iter()
            .filter(|(_, is_taken)| *is_taken)
            .map(|(number, _)| *number)
            .collect();
        if !numbers.is_empty() {
            count += make_due(store, &numbers).await?;
            schedule::notify(store, &consumer.name);
        }
    }
}

/// A condition that all letters of the consumer's handlers meet, and its patterns. So a build without the handler reads few rows.
fn candidates(consumer: &ConsumerDescription) -> (String, Vec<String>) {
    // A wildcard can only find too many rows, never too few.
    let pattern = |text: &str| text.replace(['*', '>', '\\'], "%");
    let subjects = consumer
        .subjects
        .iter()
        .map(|it| ("subject LIKE ?", pattern(it)));
    // A stream can store a message under another subject.
    let types = consumer
        .handlers
        .iter()
        .filter_map(|it| it.event_type.as_deref());
    let types = types.map(|it| ("headers LIKE ?", format!("%: {}\n%", pattern(it))));
    let (conditions, patterns): (Vec<_>, Vec<_>) = subjects.chain(types).unzip();
    (conditions.join(" OR "), patterns)
}

fn is_taken(consumer: &ConsumerDescription, message: &WireMessage) -> bool {
    let envelope = wire::incoming(message, std::time::UNIX_EPOCH);
    envelope.is_ok_and(|it| consumer.takes(&it.event_type, &it.subject))
}

async fn make_due(store: &SeaOrm, numbers: &[i64]) -> Result<u64, StoreError> {
    let numbers: Vec<Value> = padded(numbers).map(|number| (*number).into()).collect();
    let sql = format!(
        "UPDATE {} SET state = 'replaying', replays = replays + 1, replay_deliveries = 0, paced_by = 0, replay_at = {}, {} \
         WHERE number IN ({}) AND {}",
        store.tables().dead_letter,
        store.statement_time(),
        copies::outdate(store),
        binds(numbers.len()),
        is_unhandled()
    );
    let done = store.execute(REPLAY, store.sql(&sql, numbers)).await?;
    Ok(done.rows_affected())
}
