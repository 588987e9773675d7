//! Connects the dead letters of a saga's consumers with their sagas, by the header `outbox-saga`.

use std::collections::{BTreeSet, HashSet};

use outbox_core::{
    broker::{DeadReason, WireMessage},
    error::StoreError,
    internal::SagaAddress,
    store::SagaRows,
    wire,
};
use uuid::Uuid;

use super::read;
use crate::{
    SeaOrm,
    db::dialect::sql,
    dead_letter::replay::{schedule, unhandled::make_due},
    inbox::letter,
    outbox::{caller_transaction::CallerTransaction, requests::own_request_id},
    queue::message,
};

const READ: &str = "read the dead letters of sagas";
const PAGE: usize = 512;

/// A dead letter without its payload.
struct LetterHeaders {
    number: i64,
    message: WireMessage,
}

/// Reads the next page of a consumer's letters that meet `condition`, after the number `after`.
async fn next_page(
    store: &SeaOrm,
    consumer: &str,
    condition: &str,
    after: i64,
) -> Result<Vec<LetterHeaders>, StoreError> {
    let select = sql!(
        "SELECT number, subject, headers FROM {store.tables().dead_letter} \
         WHERE consumer = ${store.service.qualify(consumer)} AND {condition} AND number > ${after} \
         ORDER BY number LIMIT {PAGE}"
    );
    let page = store.fetch(READ, store.statement(select), |row| {
        let message = WireMessage {
            subject: row.get("subject")?,
            headers: message::headers(&row.get::<String>("headers")?),
            ..WireMessage::default()
        };
        let number = row.get("number")?;
        Ok(LetterHeaders { number, message })
    });
    page.await
}

/// Returns the keys of the sagas that a replay of a dead letter in one of `consumers` would need.
pub(super) async fn needed_keys(
    store: &SeaOrm,
    consumers: &[String],
) -> Result<HashSet<String>, StoreError> {
    let mut keys = HashSet::new();
    for consumer in consumers {
        let can_return = "state IN ('dead', 'replaying', 'discarded')";
        let mut page = next_page(store, consumer, can_return, 0).await?;
        while let Some(last) = page.last() {
            keys.extend(page.iter().filter_map(|letter| {
                // A build without the message's handler could not name the saga.
                let ordering_key = || wire::ordering_key(&letter.message).ok().flatten();
                let saga = SagaAddress::of_letter(&letter.message)
                    .or_else(|| SagaAddress::of_recipient(&letter.message));
                saga.map(|saga| saga.key).or_else(ordering_key)
            }));
            page = next_page(store, consumer, can_return, last.number).await?;
        }
    }
    Ok(keys)
}

/// Returns the rows of the callers' requests that have a dead letter in this database. A repetition of such a request
/// would neither run nor fail again, so it needs the first outcome.
pub(super) async fn needed_requests(store: &SeaOrm) -> Result<HashSet<Uuid>, StoreError> {
    let service = store.service.name().unwrap_or_default();
    let asker = format!("%ce-replyto: {service}\n%");
    let select = sql!(
        "SELECT message_id FROM {store.tables().dead_letter} WHERE message_id IS NOT NULL AND headers LIKE ${asker}"
    );
    let rows = store.fetch(READ, store.statement(select), |row| {
        Ok(own_request_id(store, row.get("message_id")?))
    });
    Ok(HashSet::from_iter(rows.await?))
}

/// Returns whether one of `consumers` has given up the message with this fingerprint. A letter that only waits for
/// another build does not count.
pub(super) async fn is_given_up(
    tx: CallerTransaction<'_>,
    consumers: BTreeSet<&str>,
    fingerprint: Uuid,
) -> Result<bool, StoreError> {
    let store = tx.store;
    for consumer in consumers {
        let letter = letter::find(store, Some(tx.tx), consumer, fingerprint).await?;
        let waits_for_build = |reason: DeadReason| {
            reason.is_missing_handler() || reason == DeadReason::UnreadableState
        };
        if letter.is_some_and(|letter| !letter.reason.is_some_and(waits_for_build)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Replays the letters that died because a build could not read their saga, if this build can. Returns their number.
pub(crate) async fn replay_readable(store: &SeaOrm, rows: &SagaRows) -> Result<u64, StoreError> {
    let is_unreadable = format!(
        "state = 'dead' AND reason = '{}'",
        DeadReason::UnreadableState
    );
    let mut replayed = 0;
    for consumer in &rows.consumers {
        let mut page = next_page(store, consumer, &is_unreadable, 0).await?;
        while let Some(last) = page.last() {
            let mut numbers = Vec::new();
            for letter in &page {
                if can_read(store, rows, &letter.message).await? {
                    numbers.push(letter.number);
                }
            }
            if !numbers.is_empty() {
                replayed += make_due(store, &numbers, &is_unreadable).await?;
                schedule::notify(store, consumer);
            }
            page = next_page(store, consumer, &is_unreadable, last.number).await?;
        }
    }
    Ok(replayed)
}

async fn can_read(
    store: &SeaOrm,
    rows: &SagaRows,
    letter: &WireMessage,
) -> Result<bool, StoreError> {
    let Some(saga) = SagaAddress::of_letter(letter) else {
        return Ok(false);
    };
    let Some(can_read) = rows.sagas.get(saga.name.as_str()) else {
        return Ok(false);
    };
    let stored = read::find(store, &saga.name, &saga.key).await?;
    let state = stored.and_then(|stored| stored.state);
    Ok(state.is_some_and(|state| can_read(&state)))
}
