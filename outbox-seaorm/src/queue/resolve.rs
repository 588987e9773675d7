//! Ends dead letters: replays and discards them, or lets later messages of their keys pass.

use outbox_core::{
    broker::DeadLetter,
    error::{StoreError, StoreErrorKind},
    store::MessageKey,
    wire,
};
use sea_orm::Statement;

use super::{
    consumer_queue::Queue,
    consumers::register_replays,
    dead_letters::{self, signed},
    head,
    message::CONTENT,
};
use crate::{
    SeaOrm,
    db::{error::refused, system_transaction::SystemTransaction},
    inbox::discard,
};

const REPLAY: &str = "replay a dead letter";
const DISCARD: &str = "discard a dead letter";
const RELEASE: &str = "let later messages pass a dead letter";

/// A locked letter.
struct Locked<'a> {
    tx: SystemTransaction<'a>,
    queue: Queue,
    /// The number of its message in the queue, and the chain that this message blocks.
    blocks: Option<(i64, i64)>,
}

/// Locks the consumer's queue, `other_queue` and the letter, in this order. `None` if the letter is gone.
async fn lock<'a>(
    store: &'a SeaOrm,
    operation: &'static str,
    (number, letter): (u64, &DeadLetter),
    other_queue: Option<&str>,
) -> Result<Option<Locked<'a>>, StoreError> {
    let (tables, queue) = (
        store.tables(),
        Queue::named(store, store.service.qualify(&letter.consumer)),
    );
    let tx = SystemTransaction::begin(store, operation).await?;
    for name in [queue.name.as_ref()].into_iter().chain(other_queue) {
        head::lock(&tx, name).await?;
    }
    let sql = format!(
        "SELECT blocking_seq FROM {} WHERE number = ?{}",
        tables.dead_letter,
        store.dialect().for_update()
    );
    let found = tx.fetch(store.sql(&sql, vec![signed(number)]), |row| {
        row.get::<Option<i64>>("blocking_seq")
    });
    let Some(blocking_seq) = found.await?.pop() else {
        tx.rollback().await;
        return Ok(None);
    };
    let mut blocks = None;
    if let Some(seq) = blocking_seq {
        let sql = format!(
            "SELECT chain FROM {} WHERE queue = ? AND seq = ? AND state = 'dead'",
            tables.queue_claim
        );
        let statement = store.sql(&sql, vec![queue.name.as_ref().into(), seq.into()]);
        blocks = tx
            .fetch(statement, |row| Ok((seq, row.get("chain")?)))
            .await?
            .pop();
    }
    Ok(Some(Locked { tx, queue, blocks }))
}

impl Locked<'_> {
    /// Deletes the letter's message if it blocks its key, and releases the next one.
    async fn unblock(&self) -> Result<(), StoreError> {
        let Some((seq, chain)) = self.blocks else {
            return Ok(());
        };
        let next = self.queue.remove(&self.tx, &[seq], vec![chain]).await?;
        if !next.is_empty() {
            self.tx.execute(self.queue.release(&next)).await?;
        }
        Ok(())
    }

    async fn commit_with(self, last: Statement) -> Result<bool, StoreError> {
        self.tx.execute(last).await?;
        self.tx.commit().await?;
        let Queue { store, name, .. } = &self.queue;
        store.notify_queues(&[name, &head::replays_of(name)]);
        Ok(true)
    }
}

fn delete(store: &SeaOrm, number: u64) -> Statement {
    let sql = format!(
        "DELETE FROM {} WHERE number = ?",
        store.tables().dead_letter
    );
    store.sql(&sql, vec![signed(number)])
}

/// Sends a letter back to its consumer: if its message blocks its key, in the old place, and otherwise beside the new messages.
pub(super) async fn replay(store: &SeaOrm, number: u64) -> Result<bool, StoreError> {
    let Some(letter) = dead_letters::get(store, number).await? else {
        return Ok(false);
    };
    let replays = register_replays(store, &letter.consumer).await?;
    let Some(locked) = lock(store, REPLAY, (number, &letter), Some(&replays)).await? else {
        return Ok(false);
    };
    match locked.blocks {
        Some((seq, _)) => locked.queue.deliver_again(&locked.tx, seq).await?,
        None => add_replay(&locked.tx, number, &replays).await?,
    }
    locked.commit_with(delete(store, number)).await
}

async fn add_replay(
    tx: &SystemTransaction<'_>,
    number: u64,
    queue: &str,
) -> Result<(), StoreError> {
    let (store, tables) = (tx.db, tx.db.tables());
    let head = head::lock(tx, queue).await?;
    let mut head = head.ok_or_else(|| {
        refused(
            StoreErrorKind::Busy,
            REPLAY,
            "the consumer was removed meanwhile",
        )
    })?;
    head.last_seq += 1;
    let sql = format!(
        "INSERT INTO {} (queue, seq, replays, origin_stream, origin_seq, {CONTENT}) \
         SELECT ?, ?, replays + 1, origin_stream, origin_seq, {CONTENT} FROM {} WHERE number = ?",
        tables.queue_message, tables.dead_letter
    );
    let insert = store.sql(
        &sql,
        vec![queue.into(), head.last_seq.into(), signed(number)],
    );
    tx.execute_all(vec![insert, head.update(store)]).await
}

/// Removes a letter, and its message if that blocks its key.
pub(super) async fn discard(store: &SeaOrm, number: u64) -> Result<bool, StoreError> {
    let Some(letter) = dead_letters::get(store, number).await? else {
        return Ok(false);
    };
    let Some(locked) = lock(store, DISCARD, (number, &letter), None).await? else {
        return Ok(false);
    };
    // The next message of the key can be a copy of this one, and runs right after the commit.
    if locked.blocks.is_some()
        && let Ok(message) = wire::incoming(&letter.message, letter.origin.stored_at)
    {
        for insert in discard::statements(store, &letter.consumer, MessageKey::of(&message)) {
            locked.tx.execute(insert).await?;
        }
    }
    locked.unblock().await?;
    locked.commit_with(delete(store, number)).await
}

/// Removes the message of a letter that blocks its key, and keeps the letter.
pub(super) async fn release(store: &SeaOrm, number: u64) -> Result<bool, StoreError> {
    let Some(letter) = dead_letters::get(store, number).await? else {
        return Ok(false);
    };
    let Some(locked) = lock(store, RELEASE, (number, &letter), None).await? else {
        return Ok(false);
    };
    if locked.blocks.is_none() {
        locked.tx.rollback().await;
        return Ok(false);
    }
    locked.unblock().await?;
    let sql = format!(
        "UPDATE {} SET blocking_seq = NULL WHERE number = ?",
        store.tables().dead_letter
    );
    locked
        .commit_with(store.sql(&sql, vec![signed(number)]))
        .await
}
