//! Keeps the failures of a handled message in its inbox row, for its history. Its attempts and its dead letter are deleted.

use std::collections::BTreeMap;

use outbox_core::{error::StoreError, store::MessageKey};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        index_scan::unindexed,
        text::clip,
    },
};

const NOTE: &str = "note the failures of a handled message";

pub(super) async fn note(
    store: &SeaOrm,
    inbox: &str,
    message: MessageKey,
    attempts: u32,
    error: &str,
) -> Result<(), StoreError> {
    let update = sql!(
        "UPDATE {store.tables().inbox} SET failed_attempts = ${attempts}, last_failure = ${clip(Some(error))} \
         WHERE message_id = ${message.id()} AND consumer = ${store.service.qualify(inbox)} AND fingerprint = ${message.fingerprint()}"
    );
    store.execute(NOTE, store.statement(update)).await.map(drop)
}

struct FailedLetter {
    message_id: Uuid,
    attempts: u32,
    error: String,
}

/// Copies the failures from the letters `numbers`, whose replays were handled. The failures of a replay itself stay.
pub(crate) async fn copy_from_letters(store: &SeaOrm, numbers: &[u64]) -> Result<(), StoreError> {
    // A cancelled message has a letter without a failure. The inbox row of a reused id is that of another message.
    let has_failed = unindexed(&sql!(
        "state = 'replaying' AND deliveries > 0 AND reason NOT IN ('reused-id', 'second-run') AND message_id IS NOT NULL"
    ));
    let select = sql!(
        "SELECT consumer, message_id, attempts, error FROM {store.tables().dead_letter} \
         WHERE number IN ({Fragment::list(padded(numbers))}) AND {has_failed}"
    );
    let mut by_consumer: BTreeMap<String, Vec<_>> = BTreeMap::new();
    let read = store.fetch(NOTE, store.statement(select), |row| {
        let letter = FailedLetter {
            message_id: row.get("message_id")?,
            attempts: row.get("attempts")?,
            error: row.get("error")?,
        };
        by_consumer
            .entry(row.get("consumer")?)
            .or_default()
            .push(letter);
        Ok(())
    });
    read.await?;

    for (consumer, letters) in by_consumer {
        let by_id = |value: fn(&FailedLetter) -> Fragment| {
            Fragment::join(
                padded(&letters)
                    .map(|letter| sql!("WHEN ${letter.message_id} THEN {value(letter)}")),
                " ",
            )
        };
        let attempts = by_id(|letter| sql!("${letter.attempts}"));
        let errors = by_id(|letter| sql!("${letter.error}"));
        let ids = Fragment::list(padded(&letters).map(|letter| letter.message_id));
        let update = sql!(
            "UPDATE {store.tables().inbox}{store.dialect().by_primary_key()} SET failed_attempts = CASE message_id {attempts} END, \
             last_failure = CASE message_id {errors} END WHERE message_id IN ({ids}) AND consumer = ${consumer} AND last_failure IS NULL"
        );
        store.execute(NOTE, store.statement(update)).await?;
    }
    Ok(())
}

/// Deletes the errors of a message in the consumer `inbox`, because an error can quote the payload.
pub(crate) async fn erase(store: &SeaOrm, inbox: &str, id: Uuid) -> Result<(), StoreError> {
    let update = sql!(
        "UPDATE {store.tables().inbox} SET last_failure = NULL WHERE message_id = ${id} AND consumer = ${store.service.qualify(inbox)}"
    );
    store.execute(NOTE, store.statement(update)).await.map(drop)
}
