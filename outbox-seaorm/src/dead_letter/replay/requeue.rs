//! Moves the due replays of a consumer with order or slots into its queue. A letter in the queue has no due time.

use std::{collections::HashMap, time::SystemTime};

use outbox_core::{
    broker::{ConsumerSpec, Replayed},
    error::StoreError,
};

use super::claim;
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        page,
        system_transaction::SystemTransaction,
    },
    queue::{
        consumer_queue::Queue,
        message,
        queue_row::{self, QueueState},
        replays::{self, RequeuedLetter},
    },
    state::stored::StoredMessage,
};

const REQUEUE: &str = "move replayed dead letters into their queue";

/// The largest number of letters that one transaction moves.
const PAGE: usize = 32;

struct DueLetter {
    replay: Replayed,
    stored: StoredMessage,
    read_at: SystemTime,
}

/// Moves up to [`PAGE`] due letters into the consumer's queue. Returns whether at least one letter was moved.
pub(super) async fn requeue(store: &SeaOrm, spec: &ConsumerSpec) -> Result<bool, StoreError> {
    let queue = Queue::named(store, store.service.qualify(&spec.name));
    // The letters are read before the queue is locked, because their payloads can be large.
    let due = read_due(&queue).await?;
    let Some(now) = due.first().map(|letter| letter.read_at) else {
        return Ok(false);
    };
    let tx = SystemTransaction::begin_volatile(store, REQUEUE).await?;
    let locked = queue_row::lock(&tx, &queue.name).await?;
    // A rewinding queue is removing its unread messages for a backfill. It would remove these replays too, so they
    // wait.
    let Some(row) = locked.filter(|row| row.state != QueueState::Rewinding) else {
        tx.rollback().await;
        return Ok(false);
    };
    let letters = mark_queued(&tx, due, spec).await?;
    if letters.is_empty() {
        tx.rollback().await;
        return Ok(false);
    }

    replays::add(&queue, &tx, &row, &letters, now).await?;
    tx.commit().await?;
    queue.notify();
    Ok(true)
}

/// Finds the letters whose rows say that they are in the queue, although the queue has no message for them. Makes those
/// letters due again.
///
/// A replay can take over the number of its dead message in the queue. A late acknowledgement for that number, from a
/// process that was frozen, then deletes the replay's message.
pub(super) async fn repair(store: &SeaOrm, consumer: &str) -> Result<(), StoreError> {
    let tables = store.tables();
    let is_queued = "paced_by = 0 AND replay_at IS NULL";
    let select = sql!(
        "SELECT number FROM {tables.dead_letter} WHERE consumer = ${consumer} AND {is_queued} AND number NOT IN (\
         SELECT origin_seq FROM {tables.queue_message} WHERE queue = ${consumer} AND origin_stream = '{message::LETTERS}')"
    );
    let missing = store.fetch(REQUEUE, store.statement(select), |row| {
        row.get::<u64>("number")
    });
    for number in missing.await? {
        let update = sql!(
            "UPDATE {tables.dead_letter} SET replay_at = {store.now()} WHERE number = ${number} AND {is_queued}"
        );
        store.execute(REQUEUE, store.statement(update)).await?;
    }
    Ok(())
}

/// Reads one page of due letters, and sorts them into the order in which their messages were first stored.
async fn read_due(queue: &Queue) -> Result<Vec<DueLetter>, StoreError> {
    let store = &queue.store;
    let due = claim::due_letters(store, &queue.name);
    let limit = page::limit(store, REQUEUE, &due, PAGE).await?;
    let statement = store.statement(sql!(
        "SELECT {message::columns(store)}, {replays::COLUMNS}, {store.now_micros()} AS read_at \
         FROM {due} LIMIT {limit}"
    ));
    let due = store.fetch(REQUEUE, statement, |row| {
        Ok(DueLetter {
            replay: replays::replayed(row)?,
            stored: message::read(row)?,
            read_at: row.get("read_at")?,
        })
    });
    let mut due = due.await?;
    due.sort_by_key(|letter| {
        let origin = &letter.stored.origin;
        (origin.stored_at, origin.sequence, letter.replay.number)
    });
    Ok(due)
}

/// Marks letters as queued by clearing their due time, and returns them. A letter that has changed since it was read is
/// left out.
async fn mark_queued(
    tx: &SystemTransaction<'_>,
    due: Vec<DueLetter>,
    spec: &ConsumerSpec,
) -> Result<Vec<RequeuedLetter>, StoreError> {
    let db = tx.db;
    let table = &db.tables().dead_letter;
    let numbers = Fragment::list(padded(&due).map(|letter| letter.replay.number));
    let select = sql!(
        "SELECT number, replays, blocking_seq FROM {table} WHERE number IN ({numbers}) AND {claim::is_due(db)} \
         ORDER BY number{db.dialect().for_update()}"
    );
    let locked = tx.fetch(db.statement(select), |row| {
        let replay: (u64, u32) = (row.get("number")?, row.get("replays")?);
        Ok((replay, row.get("blocking_seq")?))
    });
    let locked: HashMap<_, _> = locked.await?.into_iter().collect();
    let mut queued = Vec::new();
    for DueLetter {
        replay, mut stored, ..
    } in due
    {
        let Some(&blocking_seq) = locked.get(&(replay.number, replay.count)) else {
            continue;
        };
        // The consumer's `key` function computes the ordering key again, because the version of the program that stored
        // the letter may not have had that function.
        spec.keys.apply(&mut stored.message, &stored.origin);
        queued.push(RequeuedLetter {
            number: replay.number,
            message: stored.message,
            blocking_seq,
        });
    }
    if !queued.is_empty() {
        let numbers = Fragment::list(padded(&queued).map(|letter| letter.number));
        let update = sql!(
            "UPDATE {table} SET replay_at = NULL, blocking_seq = NULL WHERE number IN ({numbers})"
        );
        tx.execute(db.statement(update)).await?;
    }
    Ok(queued)
}
