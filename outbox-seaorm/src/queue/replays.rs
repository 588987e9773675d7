//! Replayed dead letters in the queue of an ordered consumer. There they pass the chain of their key, like each new message.
//!
//! The row of such a message has the stream [`LETTERS`] as its origin, and the letter's number as its position.

use std::{collections::HashMap, time::SystemTime};

use outbox_core::{
    broker::{DeadReason, Replayed, WireMessage},
    error::StoreError,
};
use sea_orm::{DbErr, Value};

use super::{
    consumer_queue::Queue,
    enqueue::{self, Copy},
    message,
    message::LETTERS,
    queue_row::{self, QueueRow},
};
use crate::{
    SeaOrm,
    db::{
        dialect::{binds, padded},
        rows::{Row, signed},
        system_transaction::SystemTransaction,
    },
    state::stored::{ClaimedMessage, StoredMessage},
};

const READ: &str = "read the dead letters of replays";

/// The columns of a dead letter that [`replayed`] reads.
pub(crate) const COLUMNS: &str = "number, replays, reason, fingerprint";

/// A dead letter on its way into the queue.
pub(crate) struct Replay {
    pub(crate) number: u64,
    pub(crate) message: WireMessage,
    /// Its number in the queue, if it blocks its key there.
    pub(crate) blocking_seq: Option<i64>,
}

pub(crate) fn replayed(row: Row<'_>) -> Result<Replayed, DbErr> {
    let reason = DeadReason::from_name(&row.get::<String>("reason")?);
    Ok(Replayed {
        number: row.get("number")?,
        count: row.get("replays")?,
        reason: reason.unwrap_or(DeadReason::Rejected),
        fingerprint: row.get("fingerprint")?,
    })
}

/// Adds replays to a locked queue. A letter that blocks its key keeps its place. The others come last, in their order.
pub(crate) async fn add(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    head: &QueueRow,
    replays: &[Replay],
    now: SystemTime,
) -> Result<(), StoreError> {
    let store = &queue.store;
    let blocking: Vec<_> = replays.iter().filter_map(|it| it.blocking_seq).collect();
    let mut places = revive(queue, tx, &blocking).await?;
    let mut last_seq = head.last_seq;
    let mut copies = Vec::new();
    for replay in replays {
        let place = places
            .iter()
            .position(|seq| Some(*seq) == replay.blocking_seq);
        let seq = place.map(|it| places.swap_remove(it)).unwrap_or_else(|| {
            last_seq += 1;
            last_seq
        });
        copies.push(Copy {
            queue: Some(&queue.name),
            seq,
            stream: LETTERS,
            number: replay.number.cast_signed(),
            stored_at: now,
            message: &replay.message,
        });
    }
    let mut statements = enqueue::insert(tx, &copies).await?;
    let numbers = (&*queue.name, last_seq, head.delivered_seq);
    statements.push(queue_row::set_numbers(store, &[numbers]));
    tx.execute_all(statements).await
}

/// Makes dead claims due, and deletes their messages. Returns their numbers.
async fn revive(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    seqs: &[i64],
) -> Result<Vec<i64>, StoreError> {
    if seqs.is_empty() {
        return Ok(Vec::new());
    }
    let store = &queue.store;
    let claims = &store.tables().queue_claim;
    let (these, values) = queue.these(seqs);
    let select = format!("SELECT seq FROM {claims} WHERE {these} AND state = 'dead'");
    let dead = tx.fetch(store.sql(&select, values), |row| row.get("seq"));
    let dead: Vec<i64> = dead.await?;
    if !dead.is_empty() {
        let (these, values) = queue.these(&dead);
        let update = format!(
            "UPDATE {claims} SET state = 'active', deliveries = 0, due_at = {} WHERE {these}",
            store.now()
        );
        let delete = format!("DELETE FROM {} WHERE {these}", store.tables().queue_message);
        let delete = store.sql(&delete, values.clone());
        tx.execute_all(vec![delete, store.sql(&update, values)])
            .await?;
    }
    Ok(dead)
}

/// Gives the replays among these messages their dead letters and their origins. A replay without a letter stays a plain message.
pub(super) async fn identify(
    store: &SeaOrm,
    messages: &mut [ClaimedMessage],
) -> Result<(), StoreError> {
    let messages = messages.iter_mut().map(|claimed| &mut claimed.stored);
    let replays: Vec<&mut StoredMessage> =
        messages.filter(|it| it.origin.stream == LETTERS).collect();
    if replays.is_empty() {
        return Ok(());
    }
    let numbers: Vec<Value> = padded(&replays)
        .map(|it| signed(it.origin.sequence))
        .collect();
    let sql = format!(
        "SELECT {COLUMNS}, origin_stream, origin_seq, {} AS stored_micros FROM {} WHERE number IN ({})",
        store.micros("stored_at"),
        store.tables().dead_letter,
        binds(numbers.len())
    );
    let letters = store.fetch(READ, store.sql(&sql, numbers), |row| {
        let replay = replayed(row)?;
        Ok((replay.number, (replay, message::origin(row)?)))
    });
    let letters: HashMap<_, _> = letters.await?.into_iter().collect();
    for stored in replays {
        if let Some((replay, origin)) = letters.get(&stored.origin.sequence) {
            stored.replay = Some(*replay);
            stored.origin = origin.clone();
        }
    }
    Ok(())
}
