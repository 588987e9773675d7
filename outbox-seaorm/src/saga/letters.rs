//! Connects the dead letters of a saga's consumers with their sagas, by the header `outbox-saga`.

use std::collections::HashSet;

use outbox_core::{
    broker::{DeadReason, WireMessage},
    error::StoreError,
    internal::{SagaAddress, SagaCall},
    store::SagaRows,
    wire,
};
use uuid::Uuid;

use super::read;
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, sql},
        header_facts::HeaderFact,
        id_pages::MAX_IDS,
        index_scan::unindexed,
    },
    dead_letter::replay::{schedule, unhandled::make_due},
    inbox::read_beside::read_beside,
    outbox::{caller_transaction::CallerTransaction, requests::own_request_id},
    queue::message,
};

const READ: &str = "read the dead letters of sagas";

/// A dead letter without its payload.
struct LetterHeaders {
    number: i64,
    reason: Option<DeadReason>,
    message: WireMessage,
}

impl LetterHeaders {
    /// Returns the key of the saga that a replay of the letter would need.
    fn saga_key(&self) -> Option<String> {
        let saga = SagaAddress::of_letter(&self.message)
            .or_else(|| SagaAddress::of_recipient(&self.message));
        match saga {
            Some(saga) => Some(saga.key),
            // A build without the message's handler could not name the saga.
            None if self.reason.is_none_or(is_due_to_build) => {
                wire::ordering_key(&self.message).ok().flatten()
            }
            None => None,
        }
    }
}

/// Returns whether no handler has refused the message, because its build could not take the message.
const fn is_due_to_build(reason: DeadReason) -> bool {
    reason.awaits_build() || reason.is_missing_handler()
}

/// Reads the next page of the letters that meet `condition`, after the number `after`.
async fn next_page(
    store: &SeaOrm,
    condition: &Fragment,
    after: i64,
) -> Result<Vec<LetterHeaders>, StoreError> {
    let select = sql!(
        "SELECT number, reason, subject, headers FROM {store.tables().dead_letter} \
         WHERE {condition} AND number > ${after} ORDER BY number LIMIT {MAX_IDS}"
    );
    let page = store.fetch(READ, store.statement(select), |row| {
        Ok(LetterHeaders {
            number: row.get("number")?,
            reason: DeadReason::from_name(&row.get::<String>("reason")?),
            message: WireMessage {
                subject: row.get("subject")?,
                headers: message::headers(&row.get::<String>("headers")?),
                ..WireMessage::default()
            },
        })
    });
    page.await
}

/// Returns the keys of the sagas that a replay of one of the service's dead letters would need. The letter's consumer can
/// be in another runtime.
pub(super) async fn needed_keys(store: &SeaOrm) -> Result<HashSet<String>, StoreError> {
    let is_own = store.service.owns("service");
    let can_return = sql!("{is_own} AND state IN ('dead', 'replaying', 'discarded')");
    let mut keys = HashSet::new();
    let mut page = next_page(store, &can_return, 0).await?;
    while let Some(last) = page.last() {
        keys.extend(page.iter().filter_map(LetterHeaders::saga_key));
        page = next_page(store, &can_return, last.number).await?;
    }
    Ok(keys)
}

/// Returns the rows of the callers' requests that have a dead letter in this database. A repetition of such a request
/// would neither run nor fail again, so it needs the first outcome.
pub(super) async fn needed_requests(store: &SeaOrm) -> Result<HashSet<Uuid>, StoreError> {
    let service = store.service.name().unwrap_or_default();
    let is_own = HeaderFact::IsRequestOf(service).condition();
    let select = sql!(
        "SELECT message_id FROM {store.tables().dead_letter} WHERE message_id IS NOT NULL AND {is_own}"
    );
    let rows = store.fetch(READ, store.statement(select), |row| {
        Ok(own_request_id(store, row.get("message_id")?))
    });
    Ok(HashSet::from_iter(rows.await?))
}

/// Returns whether another consumer has taken the call's message for `saga`, and has given the message up. A letter that
/// only waits for another build does not count.
pub(super) async fn is_given_up_elsewhere(
    tx: CallerTransaction<'_>,
    call: SagaCall<'_>,
    saga: &SagaAddress,
) -> Result<bool, StoreError> {
    let store = tx.store;
    let id = call.0.envelope().id;
    let consumer = store.service.qualify(call.0.context().consumer());
    let is_copy = sql!("fingerprint = ${call.fingerprint()} AND consumer <> ${consumer}");
    // The table is usually empty. With a plain `=`, PostgreSQL then prefers a plan that reads all letters.
    let select = sql!(
        "SELECT reason, headers FROM {store.tables().dead_letter} \
         WHERE message_id BETWEEN ${id} AND ${id} AND {unindexed(&is_copy)} ORDER BY message_id"
    );
    let letters = read_beside(store, Some(tx.tx), READ, select, |row| {
        let letter = WireMessage {
            headers: message::headers(&row.get::<String>("headers")?),
            ..WireMessage::default()
        };
        let reason = DeadReason::from_name(&row.get::<String>("reason")?);
        let is_final = !reason.is_some_and(is_due_to_build);
        Ok(is_final && SagaAddress::of_letter(&letter).as_ref() == Some(saga))
    });
    Ok(letters.await?.contains(&true))
}

/// Replays the letters that died because a build could not read their saga, if this build can. Returns their number.
pub(crate) async fn replay_readable(store: &SeaOrm, rows: &SagaRows) -> Result<u64, StoreError> {
    let is_unreadable = sql!("state = 'dead' AND reason = '{DeadReason::UnreadableState}'");
    let mut replayed = 0;
    for consumer in &rows.consumers {
        let condition = sql!("consumer = ${store.service.qualify(consumer)} AND {is_unreadable}");
        let mut page = next_page(store, &condition, 0).await?;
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
            page = next_page(store, &condition, last.number).await?;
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
