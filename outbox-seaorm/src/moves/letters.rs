//! Settles the dead letters of subjects that two consumers share during a move.

use std::collections::BTreeSet;

use outbox_core::{
    broker::{DeadLetter, DeadReason},
    error::StoreError,
    store::{Process, SubjectRecord},
    subject::matches,
};

use crate::{
    SeaOrm,
    db::dialect::{Fragment, sql},
    dead_letter::resolve,
    queue::{consumer_queue::Queue, delivery::aside},
    registry::{self, Statuses},
    service_record::subscriptions,
};

const SETTLE: &str = "settle the dead letters of a moved handler";
const PAGE: usize = 500;

struct SharedLetter {
    number: u64,
    subject: String,
    blocker: Option<(i64, i64)>,
}

/// Returns the letters of `consumer` that meet `condition`, and whose subject a partner takes.
async fn shared_letters(
    store: &SeaOrm,
    recorded: &SubjectRecord,
    consumer: &str,
    condition: &Fragment,
) -> Result<Vec<SharedLetter>, StoreError> {
    let mut letters = Vec::new();
    let mut after = 0;
    loop {
        let select = sql!(
            "SELECT number, subject, blocking_seq, chain FROM {store.tables().dead_letter} AS letter \
             WHERE consumer = ${store.service.qualify(consumer)} AND number > ${after} AND {condition} ORDER BY number LIMIT {PAGE}"
        );
        let page = store.fetch(SETTLE, store.statement(select), |row| {
            Ok(SharedLetter {
                number: row.get("number")?,
                subject: row.get("subject")?,
                blocker: row
                    .get::<Option<i64>>("blocking_seq")?
                    .zip(row.get("chain")?),
            })
        });
        let page = page.await?;
        let is_last = page.len() < PAGE;
        after = page.last().map_or(after, |letter| letter.number);
        letters.extend(
            page.into_iter()
                .filter(|letter| recorded.is_shared(consumer, &letter.subject)),
        );
        if is_last {
            return Ok(letters);
        }
    }
}

/// Deletes the letters whose message a partner has handled or discarded. Frees the keys that the other letters block in a
/// consumer whose running processes lack the handler.
pub(super) async fn settle(store: &SeaOrm, recorded: &SubjectRecord) -> Result<(), StoreError> {
    let names = BTreeSet::from_iter(recorded.current().map(|entry| &entry.consumer));
    for consumer in names
        .into_iter()
        .filter(|name| !recorded.shared_subjects(name).is_empty())
    {
        for inbox in recorded.inboxes(consumer) {
            // The letter of an ended transaction needs an operator, also if a copy has succeeded.
            let has_ended = sql!(
                "state = 'dead' AND reason <> '{DeadReason::TransactionEnded}' AND EXISTS (\
                   SELECT 1 FROM {store.tables().inbox} AS ended WHERE ended.message_id = letter.message_id \
                   AND ended.consumer = ${store.service.qualify(inbox)} AND ended.fingerprint = letter.fingerprint AND ended.unfinished = 0)"
            );
            for letter in shared_letters(store, recorded, consumer, &has_ended).await? {
                if recorded.inbox(consumer, &letter.subject) == inbox {
                    resolve::delete_twin(store, consumer, letter.number).await?;
                }
            }
        }
        free_keys(store, recorded, consumer).await?;
    }
    Ok(())
}

/// Returns the subjects for which a running process of `consumer` has a handler.
async fn running_subjects(store: &SeaOrm, consumer: &str) -> Result<Vec<String>, StoreError> {
    let processes = registry::list(store, Statuses::Omitted).await?;
    let is_live =
        |process: &&Process| process.is_live() && store.service.name() == Some(&process.service);
    let running = processes
        .iter()
        .filter(is_live)
        .filter_map(|process| process.consumer(consumer));
    Ok(running
        .flat_map(|described| described.subjects.clone())
        .collect())
}

/// Returns whether the letter's consumer runs without its handler, and a partner has its twin. An operator can take such a
/// letter for a needless copy, so its discard must not end the message.
pub(crate) async fn is_spare(
    store: &SeaOrm,
    number: u64,
    letter: &DeadLetter,
) -> Result<bool, StoreError> {
    let subject = &letter.message.subject;
    let table = &store.tables().dead_letter;
    for partner in subscriptions::read(store)
        .await?
        .partners(&letter.consumer, subject)
    {
        let twin = sql!(
            "SELECT number FROM {table} WHERE consumer = ${store.service.qualify(&partner.consumer)} \
             AND fingerprint = (SELECT fingerprint FROM {table} WHERE number = ${number}) AND state IN ('dead', 'replaying')"
        );
        if !store.query(SETTLE, store.statement(twin)).await?.is_empty() {
            let taken = running_subjects(store, &letter.consumer).await?;
            return Ok(!taken.iter().any(|filter| matches(filter, subject)));
        }
    }
    Ok(false)
}

async fn free_keys(
    store: &SeaOrm,
    recorded: &SubjectRecord,
    consumer: &str,
) -> Result<(), StoreError> {
    let blocks = sql!(
        "state = 'dead' AND EXISTS (SELECT 1 FROM {store.tables().queue_claim} AS claim \
         WHERE claim.queue = letter.consumer AND claim.seq = letter.blocking_seq AND claim.chain = letter.chain)"
    );
    let letters = shared_letters(store, recorded, consumer, &blocks).await?;
    if letters.is_empty() {
        return Ok(());
    }
    let taken = running_subjects(store, consumer).await?;
    let queue = Queue::named(store, store.service.qualify(consumer));
    for letter in letters {
        let has_handler = taken.iter().any(|filter| matches(filter, &letter.subject));
        if let Some((seq, chain)) = letter.blocker.filter(|_| !taken.is_empty() && !has_handler) {
            aside::leave_chain(&queue, seq, chain, None).await?;
        }
    }
    Ok(())
}

/// Deletes the letters that `consumer` has for removed subjects, if a partner takes them. The partner has its own
/// letters, and a later discard of these would also stop the partner's copies.
pub(crate) async fn delete_shared(
    store: &SeaOrm,
    consumer: &str,
    is_removed: impl Fn(&str) -> bool,
) -> Result<(), StoreError> {
    let recorded = subscriptions::read(store).await?;
    let is_open = sql!("state IN ('dead', 'replaying')");
    for letter in shared_letters(store, &recorded, consumer, &is_open).await? {
        if is_removed(&letter.subject) {
            resolve::delete_twin(store, consumer, letter.number).await?;
        }
    }
    Ok(())
}
