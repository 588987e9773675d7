//! Replays the dead letters of a missing handler, when a process has that handler.

use std::time::Duration;

use outbox_core::{
    broker::{DeadReason, WireMessage},
    error::StoreError,
    store::ConsumerDescription,
    wire,
};

use super::schedule;
use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{Fragment, padded, sql},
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
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT DISTINCT consumer FROM {store.tables().dead_letter} WHERE {is_own} AND {is_unhandled()}"
    );
    let affected = store.fetch(REPLAY, store.statement(select), |row| row.get("consumer"));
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
    let name = store.service.qualify(&consumer.name);
    let oldest = store.shifted(&store.now(), -duration_micros(max_age));
    let mut after = 0_i64;
    let mut count = 0;
    loop {
        let select = sql!(
            "SELECT number, subject, headers FROM {store.tables().dead_letter} \
             WHERE consumer = ${name} AND {is_unhandled()} AND number > ${after} \
             AND stored_at > {oldest} AND ({candidates(consumer)}) ORDER BY number LIMIT {PAGE}"
        );
        let page = store.fetch(REPLAY, store.statement(select), |row| {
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

/// Returns a filter that matches at least the letters for which the consumer has a handler.
///
/// Without the filter, a process that still lacks the handler would read all those letters each time. [`has_handler`]
/// makes the exact decision.
fn candidates(consumer: &ConsumerDescription) -> Fragment {
    // The wildcards of subjects, and the escape character of `LIKE`, become `%`. That can only find too many rows,
    // never too few.
    let pattern = |text: &str| text.replace(['*', '>', '\\'], "%");
    let by_subject = consumer
        .subjects
        .iter()
        .map(|subject| sql!("subject LIKE ${pattern(subject)}"));
    // The event's type is searched too, because a stream can store a message under another subject.
    let by_type = consumer
        .handlers
        .iter()
        .filter_map(|handler| handler.event_type.as_deref())
        .map(|event_type| format!("%: {}\n%", pattern(event_type)))
        .map(|header| sql!("headers LIKE ${header}"));
    Fragment::join(by_subject.chain(by_type), " OR ")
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
    let update = sql!(
        "UPDATE {store.tables().dead_letter} SET state = 'replaying', replays = replays + 1, replay_deliveries = 0, \
         paced_by = 0, replay_at = {store.statement_time()}, {copies::outdate(store)} \
         WHERE number IN ({Fragment::list(padded(numbers))}) AND {condition}"
    );
    let done = store.execute(REPLAY, store.statement(update)).await?;
    Ok(done.rows_affected())
}
