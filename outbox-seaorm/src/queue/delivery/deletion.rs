//! Deletes the messages that a consumer has finished with, in batches.
//!
//! A deletion also unblocks the next message of the same [chain](super::chain), and frees the message's slot.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use outbox_core::{
    broker::{DeliveryMode, ServerMark},
    error::StoreError,
};
use tokio::time::Instant;

use super::{key_limit, ordering, path, read::read_claimed, saga_start};
use crate::{
    db::{batches::Batches, system_transaction::SystemTransaction},
    queue::{
        claims,
        consumer_queue::{Queue, SETTLE},
        queue_row,
    },
    state::prefetch::{ClaimedFor, PrefetchBuffer},
};

/// The largest number of messages that one commit deletes.
const MAX_BATCH: usize = 500;
/// The pause between two commits, in which the next batch grows. An acknowledgement waits for its batch, but
/// the executor has released its permits by then, so the next handler can run.
const PAUSE: Duration = Duration::from_millis(20);

/// Returns the shortest time from the start of one deletion to the start of the next, for a consumer with slots.
/// `messages` is the size of the first of those batches.
///
/// A waiting message gets its slot only with the deletion, so a small batch has no pause. The interval of a larger
/// batch allows 1,000 messages per second. Above that rate, the batches grow until the interval is [`PAUSE`].
fn interval_with_slots(messages: usize) -> Duration {
    match messages {
        0..4 | MAX_BATCH.. => Duration::ZERO,
        _ => Duration::from_millis(messages as u64).min(PAUSE),
    }
}

/// The position of a message in its queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueueEntry {
    pub(super) seq: i64,
    /// The message's chain. It is `None` if the message has no chain, or was replaced and so has no slot to pass on.
    pub(super) chain: Option<i64>,
    /// The message can start a saga, so an earlier message of its chain may wait for it.
    pub(super) can_start: bool,
    /// The server of the database on which `seq` is the number of this message.
    pub(super) server: Option<ServerMark>,
}

/// The task that deletes the settled messages of one queue. It answers `false` if a deletion has failed.
pub(super) type Deletions = Batches<QueueEntry, bool>;

/// The messages that a deletion unblocks, and how those messages reach a handler.
enum Successors {
    /// No chain had a blocked message.
    None,
    /// The messages are due, and any process can fetch them.
    Released { seqs: Vec<i64> },
    /// The messages are claimed for a pull that waits in this process.
    Claimed {
        seqs: Vec<i64>,
        buffer: Arc<PrefetchBuffer>,
        claimed_at: Instant,
    },
}

impl Queue {
    /// Starts the task that deletes the settled messages of this queue.
    pub(super) fn start_deletions(&self) -> Deletions {
        let queue = self.clone();
        let chains_continued = Arc::<AtomicBool>::default();
        let delete = move |settled: Vec<QueueEntry>| {
            let queue = queue.clone();
            let chains_continued = Arc::clone(&chains_continued);
            async move {
                let deleted = queue.delete_or_redeliver(&settled, &chains_continued).await;
                if let Err(error) = &deleted {
                    tracing::debug!(queue = %queue.name, %error, "settled messages could not be deleted");
                }
                vec![deleted.is_ok(); settled.len()]
            }
        };
        match self.mode {
            // An ordered consumer does not pause, because the next message of a key waits for the deletion.
            DeliveryMode::Ordered | DeliveryMode::OrderedWithGlobalLimit => {
                Batches::new(MAX_BATCH, Duration::ZERO, delete)
            }
            DeliveryMode::GlobalLimit | DeliveryMode::KeyLimit => {
                Batches::paced(MAX_BATCH, interval_with_slots, delete)
            }
            DeliveryMode::Plain => Batches::new(MAX_BATCH, PAUSE, delete),
        }
    }

    /// Deletes the messages that were claimed on the present server. Redelivers the others, because a
    /// [failover](crate::db::failover) can have lost their effects.
    async fn delete_or_redeliver(
        &self,
        settled: &[QueueEntry],
        chains_continued: &AtomicBool,
    ) -> Result<(), StoreError> {
        let server = self.store.known_server();
        let (current, mut outdated): (Vec<QueueEntry>, Vec<_>) =
            settled.iter().partition(|entry| entry.server == server);
        if !current.is_empty() {
            match self
                .delete_settled(&current, server, chains_continued)
                .await
            {
                Err(error) if self.store.has_left_server(server, &error).await => {
                    outdated.extend(current)
                }
                deleted => deleted?,
            }
        }
        if outdated.is_empty() {
            return Ok(());
        }
        let seqs = Vec::from_iter(outdated.iter().map(|entry| entry.seq));
        self.redeliver_after(&seqs, Duration::ZERO).await
    }

    /// Deletes one batch of messages. The messages that this unblocks go to a pull that waits in this process, or
    /// become due for all processes.
    async fn delete_settled(
        &self,
        settled: &[QueueEntry],
        server: Option<ServerMark>,
        chains_continued: &AtomicBool,
    ) -> Result<(), StoreError> {
        let seqs: Vec<_> = settled.iter().map(|entry| entry.seq).collect();
        let chains: Vec<_> = settled.iter().filter_map(|entry| entry.chain).collect();
        for entry in settled {
            if let Some(chain) = entry.chain {
                self.chain_watermarks.lock().check(chain, entry.seq);
            }
        }
        let _in_flight = self.store.inner.in_flight.clone();
        let successors = if chains.is_empty() {
            path::settle(self, &seqs, server).await?;
            Successors::None
        } else {
            let starts = settled.iter().filter(|entry| entry.can_start);
            let started = Vec::from_iter(starts.filter_map(|entry| entry.chain));
            self.delete_from_chains(&seqs, server, &chains, &started, chains_continued)
                .await?
        };
        match successors {
            // Any process can wait for the slot that is now free.
            Successors::None if self.limits.global_concurrency.is_some() => self.notify(),
            Successors::None => {}
            Successors::Released { .. } => self.notify(),
            Successors::Claimed {
                seqs,
                buffer,
                claimed_at,
            } => {
                let deliveries = seqs.iter().map(|seq| (*seq, 1)).collect();
                let undelivered = match read_claimed(self, &deliveries).await {
                    Ok(messages) => buffer.add(messages, claimed_at, ClaimedFor::WaitingPull),
                    Err(_) => seqs,
                };
                self.unclaim_in_background(undelivered);
            }
        }
        Ok(())
    }

    /// Deletes messages, and unblocks the next message of each chain in the same transaction.
    ///
    /// The queue's row must be locked only if a chain ends, which means that the last claimed message of a key is
    /// deleted. Without the lock, a concurrent fetch could block a new message behind the deleted one.
    /// `chains_continued` remembers whether all chains of the last batch had a next message. If they had, this batch
    /// tries without the lock, and is repeated with the lock if one of its chains ends.
    ///
    /// `started` has the chains in which a deleted message can have started a saga.
    async fn delete_from_chains(
        &self,
        seqs: &[i64],
        server: Option<ServerMark>,
        chains: &[i64],
        started: &[i64],
        chains_continued: &AtomicBool,
    ) -> Result<Successors, StoreError> {
        loop {
            // The commit need not be durable. If a crash of the database loses it, the messages are redelivered, and
            // the inbox drops the copies.
            let tx = SystemTransaction::begin_volatile(&self.store, SETTLE).await?;
            let takes_lock = !chains_continued.load(Ordering::Relaxed);
            if takes_lock {
                queue_row::lock(&tx, &self.name).await?;
            }
            let releasable = self
                .delete_and_find_next(&tx, seqs, server, chains.to_vec())
                .await?;
            let successors = self.choose_successors(releasable);
            let unblocked = match &successors {
                Successors::None => 0,
                Successors::Released { seqs } => tx.execute(claims::release(self, seqs)).await?,
                Successors::Claimed { seqs, .. } => {
                    tx.execute(claims::deliver_blocked(self, seqs)).await?
                }
            };
            let all_continue = unblocked == chains.len() as u64;
            chains_continued.store(all_continue, Ordering::Relaxed);
            if takes_lock || all_continue {
                let has_ended_wait = saga_start::end_waits(self, &tx, started.to_vec()).await?;
                tx.commit().await?;
                if has_ended_wait {
                    self.notify();
                }
                return Ok(successors);
            }
            tx.rollback().await;
        }
    }

    /// Decides how the unblocked messages `releasable` reach a handler. If a pull waits in this process and has room
    /// for all of them, that pull gets them without a fetch. Otherwise any process can fetch them. Only a fetch can take
    /// a slot.
    fn choose_successors(&self, releasable: Vec<i64>) -> Successors {
        if releasable.is_empty() {
            return Successors::None;
        }
        match self.store.inner.subscriptions.waiting_pull(&self.name) {
            Some(pull) if pull.room >= releasable.len() && self.mode == DeliveryMode::Ordered => {
                Successors::Claimed {
                    seqs: releasable,
                    buffer: pull.buffer,
                    claimed_at: Instant::now(),
                }
            }
            _ => Successors::Released { seqs: releasable },
        }
    }

    /// Deletes the messages `seqs`, and returns the numbers of the blocked messages that are next in `chains`. The
    /// caller must unblock those messages, for example with [`claims::release`].
    ///
    /// If one of the chains has no next message, the caller may commit only if it has locked the queue's row. Otherwise
    /// a concurrent fetch could block a new message behind a deleted one.
    pub(crate) async fn delete_and_find_next(
        &self,
        tx: &SystemTransaction<'_>,
        seqs: &[i64],
        server: Option<ServerMark>,
        chains: Vec<i64>,
    ) -> Result<Vec<i64>, StoreError> {
        self.delete(tx, seqs, server).await?;
        match self.mode {
            DeliveryMode::KeyLimit => key_limit::next_blocked(self, tx, chains).await,
            _ => ordering::releasable(self, tx, chains).await,
        }
    }
}
