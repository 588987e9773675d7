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
        header_facts::{HeaderFact, like_pattern},
        id_pages::MAX_IDS,
        index_scan::unindexed,
    },
    dead_letter::copies,
    queue::message,
};

const REPLAY: &str = "replay the dead letters of a missing handler";

/// The most numbers of letters that one search returns. Each search reads all letters of missing handlers.
const MAX_FOUND: usize = 64 * MAX_IDS;

/// Replays the letters that died for lack of a handler, if one of `consumers` now has that handler.
///
/// Letters that are older than `max_age` stay dead. Returns the number of replayed letters.
pub(crate) async fn replay(
    store: &SeaOrm,
    consumers: &[ConsumerDescription],
    max_age: Duration,
) -> Result<u64, StoreError> {
    let is_own = store.service.owns("service");
    // Only the index on `reason` can serve this query.
    let select = sql!(
        "SELECT DISTINCT CASE WHEN {is_own} AND state = 'dead' THEN consumer END AS affected \
         FROM {store.tables().dead_letter} WHERE {lacks_handler()}"
    );
    let affected = store.fetch(REPLAY, store.statement(select), |row| {
        row.get::<Option<String>>("affected")
    });
    let affected = Vec::from_iter(affected.await?.into_iter().flatten());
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

fn lacks_handler() -> Fragment {
    let removed = DeadReason::HandlerRemoved;
    let unknown = DeadReason::UnknownType;
    sql!("reason IN ('{removed}', '{unknown}')")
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
        let is_candidate = sql!(
            "consumer = ${name} AND state = 'dead' AND number > ${after} AND stored_at > {oldest} AND ({candidates(consumer)})"
        );
        // Without `+ 0`, the planner could read all letters by their primary key.
        let select = sql!(
            "SELECT number FROM {store.tables().dead_letter} WHERE {lacks_handler()} AND {unindexed(&is_candidate)} \
             ORDER BY number + 0 LIMIT {MAX_FOUND}"
        );
        let found = store.fetch(REPLAY, store.statement(select), |row| row.get("number"));
        let found: Vec<i64> = found.await?;
        let Some(&last) = found.last() else {
            return Ok(count);
        };
        after = last;
        for page in found.chunks(MAX_IDS) {
            count += replay_page(store, consumer, page).await?;
        }
    }
}

/// Replays the letters among `numbers` for which the consumer has a handler. Returns their number.
async fn replay_page(
    store: &SeaOrm,
    consumer: &ConsumerDescription,
    numbers: &[i64],
) -> Result<u64, StoreError> {
    let select = sql!(
        "SELECT number, subject, headers FROM {store.tables().dead_letter} WHERE number IN ({Fragment::list(padded(numbers))})"
    );
    let with_handler = store.fetch(REPLAY, store.statement(select), |row| {
        let message = WireMessage {
            subject: row.get("subject")?,
            headers: message::headers(&row.get::<String>("headers")?),
            ..WireMessage::default()
        };
        Ok(has_handler(consumer, &message).then_some(row.get::<i64>("number")?))
    });
    let with_handler = Vec::from_iter(with_handler.await?.into_iter().flatten());
    if with_handler.is_empty() {
        return Ok(0);
    }
    let is_unhandled = sql!("state = 'dead' AND {lacks_handler()}");
    let count = make_due(store, &with_handler, &is_unhandled).await?;
    schedule::notify(store, &consumer.name);
    Ok(count)
}

/// Returns a filter that matches at least the letters for which the consumer has a handler.
///
/// Without the filter, a process that still lacks the handler would read all those letters each time. [`has_handler`]
/// makes the exact decision.
fn candidates(consumer: &ConsumerDescription) -> Fragment {
    let by_subject = consumer
        .subjects
        .iter()
        .map(|subject| sql!("subject LIKE ${like_pattern(subject)}"));
    // The event's type is searched too, because a stream can store a message under another subject.
    let by_type = consumer
        .handlers
        .iter()
        .filter_map(|handler| handler.event_type.as_deref())
        .map(|event_type| HeaderFact::HasType(event_type).condition());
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
    condition: &Fragment,
) -> Result<u64, StoreError> {
    let condition = unindexed(&sql!("{condition}"));
    let update = sql!(
        "UPDATE {store.tables().dead_letter} SET state = 'replaying', replays = replays + 1, replay_deliveries = 0, \
         paced_by = 0, replay_at = {store.statement_time()}, {copies::outdate(store)} \
         WHERE number IN ({Fragment::list(padded(numbers))}) AND {condition}"
    );
    let done = store.execute(REPLAY, store.statement(update)).await?;
    Ok(done.rows_affected())
}
