//! Discards messages that an operator has marked for cancellation, before their consumer reaches them.
//!
//! Such a message gets an inbox row, so its delivery has no effect. It also gets a discarded letter, from which it can be
//! restored. A message that is left out here keeps its mark, and its consumer cancels it.

use std::collections::{HashMap, HashSet};

use outbox_core::{
    broker::DeadLetter,
    error::{StoreError, StoreErrorKind},
    store::MessageKey,
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        error::{DatabaseError, cause},
        index_scan::unindexed,
        system_transaction::SystemTransaction,
    },
    dead_letter::{read, write},
    inbox::discard,
    outbox::cancellation,
};

const DISCARD: &str = "discard cancelled messages";
/// How often the discard begins again, after a consumer has written one of the inbox rows first.
const ROUNDS: usize = 3;

/// A message that is to be discarded.
struct CancelledLetter {
    key: MessageKey,
    letter: DeadLetter,
}

/// Discards those of `letters` that have not started. Their marks must have committed. `entry` is the id of the operator's
/// action in the audit log.
pub(crate) async fn discard_marked(
    store: &SeaOrm,
    consumer: &str,
    letters: Vec<DeadLetter>,
    entry: i64,
) -> Result<(), StoreError> {
    let with_key = |letter| {
        let key = MessageKey::of(&read::envelope(&letter)?);
        Some(CancelledLetter { key, letter })
    };
    let mut messages = Vec::from_iter(letters.into_iter().filter_map(with_key));
    // The inbox rows go in ascending order, as those of handlers do. That prevents deadlocks.
    messages.sort_by_key(|message| message.key.id());

    // A handler without a transaction opens its attempt before it looks for a mark. So it is either found here, or stops.
    let open_attempts = open_attempts(store, consumer, &messages).await?;
    messages.retain(|message| {
        open_attempts
            .get(&message.key.id_in_source())
            .is_none_or(|open| *open == 0)
    });
    for _ in 0..ROUNDS {
        let recorded = recorded_ids(store, consumer, &messages).await?;
        messages.retain(|message| !recorded.contains(&message.key.id()));
        if messages.is_empty() {
            break;
        }
        // The mark of a retrying message still has to end the retry's delay, so that its key is freed.
        let has_not_failed = |key: &MessageKey| !open_attempts.contains_key(&key.id_in_source());
        let keys = messages.iter().map(|message| message.key);
        let needless_marks = Vec::from_iter(keys.filter(has_not_failed).map(|key| key.id()));
        match write_rows(store, consumer, &messages, &needless_marks, entry).await {
            Err(error) if is_conflict(&error) => {}
            written => return written,
        }
    }
    Ok(())
}

fn is_conflict(error: &StoreError) -> bool {
    error.kind() == StoreErrorKind::Busy || cause(error).is_some_and(DatabaseError::is_duplicate)
}

/// Writes the inbox rows and the letters in one transaction. An inbox row waits for a handler that has the same row.
async fn write_rows(
    store: &SeaOrm,
    consumer: &str,
    messages: &[CancelledLetter],
    needless_marks: &[Uuid],
    entry: i64,
) -> Result<(), StoreError> {
    let keys = Vec::from_iter(messages.iter().map(|message| message.key));
    let mut statements = discard::insert_all(store, consumer, &keys, discard::DISCARDED);
    let letters = Vec::from_iter(
        messages
            .iter()
            .map(|message| (message.key, &message.letter)),
    );
    statements.extend(write::insert_discarded(store, &letters, entry));
    if !needless_marks.is_empty() {
        statements.push(cancellation::unmark(store, consumer, needless_marks));
    }
    let tx = SystemTransaction::begin(store, DISCARD).await?;
    for statement in statements {
        tx.execute(statement).await?;
    }
    tx.commit().await
}

/// Returns the number of open attempts for each of `messages` that the attempt log has, by its id in that log.
async fn open_attempts(
    store: &SeaOrm,
    consumer: &str,
    messages: &[CancelledLetter],
) -> Result<HashMap<Uuid, u32>, StoreError> {
    if messages.is_empty() {
        return Ok(HashMap::new());
    }
    let ids = Vec::from_iter(messages.iter().map(|message| message.key.id_in_source()));
    let select = sql!(
        "SELECT message_id, open_starts FROM {store.tables().attempt} WHERE {is_among(store, consumer, &ids)}"
    );
    let rows = store.fetch(DISCARD, store.statement(select), |row| {
        Ok((row.get("message_id")?, row.get("open_starts")?))
    });
    Ok(rows.await?.into_iter().collect())
}

/// Returns the ids of those of `messages` that have an inbox row or a letter. The message of a letter is a replay.
async fn recorded_ids(
    store: &SeaOrm,
    consumer: &str,
    messages: &[CancelledLetter],
) -> Result<HashSet<Uuid>, StoreError> {
    if messages.is_empty() {
        return Ok(HashSet::new());
    }
    let tables = store.tables();
    let ids = Vec::from_iter(messages.iter().map(|message| message.key.id()));
    let is_wanted = is_among(store, consumer, &ids);
    let select = sql!(
        "SELECT message_id FROM {tables.inbox} WHERE {is_wanted} UNION ALL SELECT message_id FROM {tables.dead_letter} WHERE {is_wanted}"
    );
    let ids = store.fetch(DISCARD, store.statement(select), |row| {
        row.get("message_id")
    });
    Ok(ids.await?.into_iter().collect())
}

fn is_among(store: &SeaOrm, consumer: &str, ids: &[Uuid]) -> Fragment {
    let is_own = unindexed(&sql!("consumer = ${store.service.qualify(consumer)}"));
    sql!("message_id IN ({Fragment::list(padded(ids))}) AND {is_own}")
}
