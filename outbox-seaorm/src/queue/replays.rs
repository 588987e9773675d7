//! Puts replayed dead letters into the queue of a consumer with order or slots, where they wait like new messages.
//!
//! In the queue's row for such a message, `origin_stream` is [`LETTERS`], and `origin_seq` is the dead letter's number.

use std::{collections::HashMap, time::SystemTime};

use outbox_core::{
    broker::{DeadReason, Replayed, WireMessage},
    error::StoreError,
};
use sea_orm::DbErr;

use super::{
    consumer_queue::Queue,
    insert::{NewMessageRow, insert_rows},
    message::LETTERS,
    queue_row::{self, QueuePosition, QueueRow},
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        rows::SqlRow,
        system_transaction::SystemTransaction,
    },
    state::stored::{ClaimedMessage, StoredMessage},
};

const READ: &str = "read the dead letters of replays";

/// The columns of a dead letter that [`replayed`] reads.
pub(crate) const COLUMNS: &str = "number, replays, reason, fingerprint";

/// A dead letter on its way into the queue.
pub(crate) struct RequeuedLetter {
    pub(crate) number: u64,
    pub(crate) message: WireMessage,
    /// The number of the letter's dead message in the queue, if that message blocks its key.
    pub(crate) blocking_seq: Option<i64>,
}

pub(crate) fn replayed(row: SqlRow<'_>) -> Result<Replayed, DbErr> {
    let reason = DeadReason::from_name(&row.get::<String>("reason")?);
    Ok(Replayed {
        number: row.get("number")?,
        count: row.get("replays")?,
        reason: reason.unwrap_or(DeadReason::Rejected),
        fingerprint: row.get("fingerprint")?,
    })
}

/// Adds replays to a locked queue. A letter that blocks its key keeps its position. The others come last, in their order.
pub(crate) async fn add(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    row: &QueueRow,
    letters: &[RequeuedLetter],
    now: SystemTime,
) -> Result<(), StoreError> {
    let store = &queue.store;
    let blocking: Vec<_> = letters
        .iter()
        .filter_map(|letter| letter.blocking_seq)
        .collect();
    let mut vacated_seqs = revive(queue, tx, &blocking).await?;
    let mut last_seq = row.last_seq;
    let mut rows = Vec::new();
    for letter in letters {
        let own_index = vacated_seqs
            .iter()
            .position(|seq| Some(*seq) == letter.blocking_seq);
        let seq = if let Some(index) = own_index {
            vacated_seqs.swap_remove(index)
        } else {
            last_seq += 1;
            last_seq
        };
        rows.push(NewMessageRow {
            queue: Some(&queue.name),
            seq,
            origin_stream: LETTERS,
            origin_seq: letter.number.cast_signed(),
            stored_at: now,
            message: &letter.message,
        });
    }
    let position = QueuePosition {
        name: &queue.name,
        last_seq,
        delivered_seq: row.delivered_seq,
    };
    let mut statements = insert_rows(tx, &rows).await?;
    statements.push(queue_row::set_positions(store, &[position]));
    tx.execute_all(statements).await
}

/// Makes the dead claims among `seqs` due, and deletes their messages. Returns their numbers, under which the caller
/// inserts the replays.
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
    let has_seq = queue.has_seq(seqs);
    let select = sql!("SELECT seq FROM {claims} WHERE {has_seq} AND state = 'dead'");
    let dead: Vec<i64> = tx
        .fetch(store.statement(select), |row| row.get("seq"))
        .await?;
    if !dead.is_empty() {
        let has_seq = queue.has_seq(&dead);
        let update = sql!(
            "UPDATE {claims} SET state = 'active', deliveries = 0, due_at = {store.now()} WHERE {has_seq}"
        );
        let delete = sql!("DELETE FROM {store.tables().queue_message} WHERE {has_seq}");
        tx.execute_all(vec![store.statement(delete), store.statement(update)])
            .await?;
    }
    Ok(dead)
}

/// Finds the replays among `messages`, and looks up their dead letters. Sets the field `replay` of each, and sets
/// `origin` back to the position at which a broker first stored the message.
///
/// A replay whose letter no longer exists is delivered as a plain message.
pub(super) async fn identify(
    store: &SeaOrm,
    messages: &mut [ClaimedMessage],
) -> Result<(), StoreError> {
    let replays: Vec<&mut StoredMessage> = messages
        .iter_mut()
        .map(|claimed| &mut claimed.stored)
        .filter(|stored| stored.origin.stream == LETTERS)
        .collect();
    if replays.is_empty() {
        return Ok(());
    }
    let numbers =
        Fragment::list(padded(&replays).map(|stored| stored.origin.sequence.cast_signed()));
    let stored_micros = store.micros("stored_at");
    let sql = sql!(
        "SELECT {COLUMNS}, origin_stream, origin_seq, {stored_micros} AS stored_micros \
         FROM {store.tables().dead_letter} WHERE number IN ({numbers})"
    );
    let letters = store.fetch(READ, store.statement(sql), |row| {
        let replay = replayed(row)?;
        Ok((replay.number, (replay, row.origin()?)))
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
