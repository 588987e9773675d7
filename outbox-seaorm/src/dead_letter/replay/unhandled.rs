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

/// Replays the letters that died for lack of a handler, if one of `consumers` now has that handler.
///
/// Letters that are older than `max_age` stay dead. Returns the number of replayed letters.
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

/// Replays the letters of one consumer in the order of their numbers. That keeps the order of each key, because the
/// messages of a key have died in their order.
async fn replay_of(
    store: &SeaOrm,
    consumer: &ConsumerDescription,
    max_age: Duration,
) -> Result<u64, StoreError> {
    let CandidateFilter {
        condition,
        patterns,
    } = candidates(consumer);
    let select = format!(
        "SELECT number, subject, headers FROM {} WHERE consumer = ? AND {} AND number > ? \
         AND stored_at > {} AND ({condition}) ORDER BY number LIMIT {PAGE}",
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
            Ok((row.get::<i64>("number")?, has_handler(consumer, &message)))
        });
        let page = page.await?;
        let Some(&(last, _)) = page.last() else {
            return Ok(count);
        };
        after = last;
        let numbers: Vec<_> = page
            .iter()
            .filter(|(_, has_handler)| *has_handler)
            .map(|(number, _)| *number)
            .collect();
        if !numbers.is_empty() {
            count += make_due(store, &numbers, &is_unhandled()).await?;
            schedule::notify(store, &consumer.name);
        }
    }
}

/// An SQL condition, with the `LIKE` patterns that are its parameters.
struct CandidateFilter {
    condition: String,
    patterns: Vec<String>,
}

/// Returns a filter that matches at least the letters for which the consumer has a handler.
///
/// Without the filter, a process that still lacks the handler would read all those letters each time. [`has_handler`]
/// makes the exact decision.
fn candidates(consumer: &ConsumerDescription) -> CandidateFilter {
    // The wildcards of subjects, and the escape character of `LIKE`, become `%`. That can only find too many rows,
    // never too few.
    let pattern = |text: &str| text.replace(['*', '>', '\\'], "%");
    let by_subject = consumer
        .subjects
        .iter()
        .map(|subject| ("subject LIKE ?", pattern(subject)));
    // The event's type is searched too, because a stream can store a message under another subject.
    let by_type = consumer
        .handlers
        .iter()
        .filter_map(|handler| handler.event_type.as_deref())
        .map(|event_type| ("headers LIKE ?", format!("%: {}\n%", pattern(event_type))));
    let (conditions, patterns): (Vec<_>, Vec<_>) = by_subject.chain(by_type).unzip();
    CandidateFilter {
        condition: conditions.join(" OR "),
        patterns,
    }
}

fn has_handler(consumer: &ConsumerDescription, message: &WireMessage) -> bool {
    wire::incoming(message, std::time::UNIX_EPOCH)
        .is_ok_and(|envelope| consumer.takes(&envelope.event_type, &envelope.subject))
}

/// Replays the letters among `numbers` that still meet `condition`. Returns their number.
pub(crate) async fn make_due(
    store: &SeaOrm,
    numbers: &[i64],
    condition: &str,
) -> Result<u64, StoreError> {
    let numbers: Vec<Value> = padded(numbers).map(|number| (*number).into()).collect();
    let sql = format!(
        "UPDATE {} SET state = 'replaying', replays = replays + 1, replay_deliveries = 0, paced_by = 0, replay_at = {}, {} \
         WHERE number IN ({}) AND {condition}",
        store.tables().dead_letter,
        store.statement_time(),
        copies::outdate(store),
        binds(numbers.len())
    );
    let done = store.execute(REPLAY, store.sql(&sql, numbers)).await?;
    Ok(done.rows_affected())
}
