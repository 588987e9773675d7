//! Settling deliveries.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use outbox_core::{
    DeadKeyPolicy,
    broker::{BrokerError, BrokerErrorKind, DeadReason, DeliveryHandle, Replayed},
    error::StoreError,
    subject::matches,
};
use sea_orm::{Statement, Value};
use tokio::time::Instant;

use super::{fetch::read, ordering, path};
use crate::{
    SeaOrm,
    db::{batches::Batches, clock::duration_micros, system_transaction::SystemTransaction},
    queue::{
        consumer_queue::{Queue, SETTLE},
        error::broker_error,
        message::LETTERS,
        queue_row,
    },
    state::{in_flight::InFlightToken, prefetch::ClaimedFor},
};

const BLOCK: &str = "let a dead message block its key";
const POSTPONE: &str = "change when a message is delivered again";
/// The beginning of a receipt. The queue's name and the message's number follow.
const RECEIPT: &str = "queue ";
/// Messages that are deleted with one commit, and the pause before the next commit. Handlers do not wait for the deletion.
const MESSAGES: usize = 500;
const PAUSE: Duration = Duration::from_millis(20);

/// Settles messages of one queue together, each with its chain. The answer is `false` if they could not be deleted.
pub(crate) type Settling = Batches<(i64, Option<i64>), bool>;

impl Queue {
    pub(crate) fn settling(&self) -> Settling {
        let (queue, is_chained) = (self.clone(), Arc::<AtomicBool>::default());
        // The next message of a key waits for the deletion.
        let pause = if self.order.is_some() {
            Duration::ZERO
        } else {
            PAUSE
        };
        Batches::new(MESSAGES, pause, move |settled: Vec<(i64, Option<i64>)>| {
            let (queue, is_chained) = (queue.clone(), Arc::clone(&is_chained));
            async move {
                let (seqs, chains): (Vec<_>, Vec<_>) = settled.into_iter().unzip();
                let chains = Vec::from_iter(chains.into_iter().flatten());
                let deleted = queue.settle(&seqs, &chains, &is_chained).await;
                if let Err(error) = &deleted {
                    tracing::debug!(queue = %queue.name, %error, "settled messages could not be deleted");
                }
                vec![deleted.is_ok(); seqs.len()]
            }
        })
    }

    /// Deletes messages, and releases the next one of each chain.
    ///
    /// `is_chained` says that each chain of the last call had a next message. This call then first tries without the queue's lock.
    async fn settle(
        &self,
        seqs: &[i64],
        chains: &[i64],
        is_chained: &AtomicBool,
    ) -> Result<(), StoreError> {
        let _in_flight = self.store.inner.in_flight.clone();
        if chains.is_empty() {
            return path::settle(self, seqs).await;
        }
        let (next, ready, claimed) = loop {
            // If a crash of the database loses this commit, the messages are redelivered, and the inbox finds the duplicates.
            let tx = SystemTransaction::begin_volatile(&self.store, SETTLE).await?;
            let locks = !is_chained.load(Ordering::Relaxed);
            if locks {
                queue_row::lock(&tx, &self.name).await?;
            }
            let next = self.remove(&tx, seqs, chains.to_vec()).await?;
            let asking = self.store.inner.subscriptions.waiting_pull(&self.name);
            let (ready, claimed) = (
                asking
                    .filter(|asking| asking.room >= next.len())
                    .map(|asking| asking.buffer),
                Instant::now(),
            );
            let released = match &ready {
                _ if next.is_empty() => 0,
                Some(_) => tx.execute(self.claim(&next)).await?,
                None => tx.execute(self.release(&next)).await?,
            };
            let all_continue = released == chains.len() as u64;
            is_chained.store(all_continue, Ordering::Relaxed);
            if locks || all_continue {
                tx.commit().await?;
                break (next, ready, claimed);
            }
            tx.rollback().await;
        };
        if next.is_empty() {
            return Ok(());
        }
        let Some(ready) = ready else {
            self.notify();
            return Ok(());
        };
        let deliveries = next.iter().map(|seq| (*seq, 1)).collect();
        let refused = match read(self, &deliveries).await {
            Ok(messages) => ready.add(messages, claimed, ClaimedFor::WaitingPull),
            Err(_) => next,
        };
        self.return_soon(refused);
        Ok(())
    }

    /// Deletes messages. Returns the next one of each chain, which the caller releases. If a chain ends, the queue must be locked.
    pub(crate) async fn remove(
        &self,
        tx: &SystemTransaction<'_>,
        seqs: &[i64],
        chains: Vec<i64>,
    ) -> Result<Vec<i64>, StoreError> {
        self.delete(tx, seqs).await?;
        ordering::blocked(self, tx, chains).await
    }

    /// Blocked messages are delivered to this process.
    fn claim(&self, seqs: &[i64]) -> Statement {
        let (these, mut values) = self.these(seqs);
        let sql = format!(
            "UPDATE {} SET state = 'active', deliveries = 1, due_at = {} WHERE {these}",
            self.store.tables().queue_claim,
            self.store.later(),
        );
        values.insert(0, duration_micros(self.ack_wait).into());
        self.store.sql(&sql, values)
    }

    /// Leaves a dead message in the queue, so that it blocks its chain.
    ///
    /// `false` if the dead letter was handled or discarded meanwhile, or has the origin of another copy.
    async fn block(&self, seq: i64, chain: i64) -> Result<bool, StoreError> {
        let tables = self.store.tables();
        let name: Value = self.name.as_ref().into();
        let tx = SystemTransaction::begin(&self.store, BLOCK).await?;
        queue_row::lock(&tx, &self.name).await?;
        let row = format!("FROM {} WHERE queue = ? AND seq = ?", tables.queue_message);
        // A letter that was replayed meanwhile is in the queue again. A due time brings it back to this place.
        let sql = format!(
            "UPDATE {} SET blocking_seq = ?, replay_at = COALESCE(replay_at, {}) WHERE chain = ? AND state IN ('dead', 'replaying') \
             AND ((origin_seq, stored_at) = (SELECT origin_seq, stored_at {row}) \
             OR number = (SELECT origin_seq {row} AND origin_stream = '{LETTERS}'))",
            tables.dead_letter,
            self.store.now()
        );
        let mut values = vec![seq.into(), chain.into()];
        values.extend([name.clone(), seq.into(), name.clone(), seq.into()]);
        let blocks = tx.execute(self.store.sql(&sql, values)).await? > 0;
        if blocks {
            let sql = format!(
                "UPDATE {} SET state = 'dead', due_at = NULL, chain = ? WHERE queue = ? AND seq = ?",
                tables.queue_claim
            );
            tx.execute(self.store.sql(&sql, vec![chain.into(), name, seq.into()]))
                .await?;
        }
        tx.commit().await.map(|()| blocks)
    }

    /// Whether an operator has removed the subject of a message from this queue.
    async fn has_removed_subject(&self, seq: i64) -> Result<bool, StoreError> {
        let store = &self.store;
        let sql = format!(
            "SELECT subject FROM {} WHERE queue = ? AND seq = ?",
            store.tables().queue_message
        );
        let statement = store.sql(&sql, vec![self.name.as_ref().into(), seq.into()]);
        let subject = store.fetch_one(BLOCK, statement, |row| row.get::<String>("subject"));
        let Some(subject) = subject.await? else {
            return Ok(false);
        };
        let head = queue_row::get(store, &self.name).await?;
        Ok(head.is_some_and(|it| !it.subjects.iter().any(|filter| matches(filter, &subject))))
    }

    /// Gives messages back: others get them after `delay`.
    pub(crate) async fn give_back(&self, seqs: &[i64], delay: Duration) -> Result<(), StoreError> {
        self.postpone(seqs, delay).await?;
        self.notify();
        Ok(())
    }

    /// Gives back messages that no handler has received. Does not wait for the database.
    pub(crate) fn return_soon(&self, seqs: Vec<i64>) {
        if seqs.is_empty() {
            return;
        }
        let queue = self.clone();
        tokio::spawn(async move {
            match queue.return_now(&seqs).await {
                Ok(()) => queue.notify(),
                Err(error) => {
                    tracing::debug!(queue = %queue.name, %error, "messages are delivered again after the ack wait");
                }
            }
        });
    }

    /// Gives messages back, and does not count their delivery. If the statement runs twice because a connection was lost, the
    /// second time changes nothing.
    async fn return_now(&self, seqs: &[i64]) -> Result<(), StoreError> {
        let (these, values) = self.these(seqs);
        let sql = format!(
            "UPDATE {} SET due_at = {now}, deliveries = deliveries - 1 WHERE {these} AND due_at > {now}",
            self.store.tables().queue_claim,
            now = self.store.now(),
        );
        let statement = self.store.sql(&sql, values);
        self.store.execute(POSTPONE, statement).await.map(drop)
    }

    /// Delivers messages again after `delay`.
    async fn postpone(&self, seqs: &[i64], delay: Duration) -> Result<(), StoreError> {
        let (these, mut values) = self.these(seqs);
        let sql = format!(
            "UPDATE {} SET due_at = {} WHERE {these} AND state = 'active'",
            self.store.tables().queue_claim,
            self.store.later(),
        );
        values.insert(0, duration_micros(delay).into());
        let statement = self.store.sql(&sql, values);
        self.store.execute(POSTPONE, statement).await.map(drop)
    }
}

/// Settles one delivery of a queue.
#[derive(Debug)]
pub(crate) struct QueueDelivery {
    queue: Queue,
    settling: Settling,
    seq: i64,
    /// Set if the messages of its key wait for it.
    chain: Option<i64>,
    replay: Option<Replayed>,
    _in_flight: InFlightToken,
}

impl QueueDelivery {
    pub(crate) fn new(
        queue: Queue,
        settling: Settling,
        seq: i64,
        chain: Option<i64>,
        replay: Option<Replayed>,
        in_flight: InFlightToken,
    ) -> Self {
        Self {
            queue,
            settling,
            seq,
            chain,
            replay,
            _in_flight: in_flight,
        }
    }

    /// Lets a dead message block its key, if the consumer asks for that. Returns whether the message does.
    async fn block(&self, reason: &str) -> Result<bool, StoreError> {
        let Some(chain) = self.chain else {
            return Ok(false);
        };
        if self.queue.order != Some(DeadKeyPolicy::Block) {
            return Ok(false);
        }
        // No handler will return for the remaining messages of a removed subject.
        let lacks_handler =
            DeadReason::from_name(reason).is_some_and(DeadReason::is_missing_handler);
        if lacks_handler && self.queue.has_removed_subject(self.seq).await? {
            return Ok(false);
        }
        self.queue.block(self.seq, chain).await
    }

    /// Deletes the message, and releases the next one of its key.
    async fn delete(&self) -> Result<(), BrokerError> {
        if self.settling.ask((self.seq, self.chain)).await == Some(true) {
            return Ok(());
        }
        let message = format!(
            "message {} of queue `{}` could not be deleted",
            self.seq, self.queue.name
        );
        Err(BrokerError::new(BrokerErrorKind::Unavailable, message))
    }
}

/// Makes the message of a [receipt](DeliveryHandle::receipt) due. `false` if it is no receipt of this service's queues.
pub(crate) async fn redeliver(store: &SeaOrm, receipt: &str) -> Result<bool, StoreError> {
    let parts = receipt
        .strip_prefix(RECEIPT)
        .and_then(|rest| rest.rsplit_once(' '));
    let own = parts.filter(|(name, _)| store.service.unqualify(name).is_some());
    let Some((name, Ok(seq))) = own.map(|(name, seq)| (name, seq.parse())) else {
        return Ok(false);
    };
    Queue::named(store, name)
        .give_back(&[seq], Duration::ZERO)
        .await?;
    Ok(true)
}

#[async_trait]
impl DeliveryHandle for QueueDelivery {
    fn receipt(&self) -> Option<String> {
        Some(format!("{RECEIPT}{} {}", self.queue.name, self.seq))
    }

    async fn ack(&self) -> Result<(), BrokerError> {
        #[cfg(feature = "testing")]
        if self
            .queue
            .store
            .inner
            .faults
            .loses_acknowledgement(&self.queue.name, self.seq)
        {
            let message = "a test has lost this acknowledgement";
            return Err(BrokerError::new(BrokerErrorKind::Unavailable, message));
        }
        // The letter first. After a crash in between, the message is redelivered as a duplicate.
        if let Some((replay, resolve)) = self.replay.zip(self.queue.resolve_replay) {
            resolve(&self.queue, replay).await.map_err(broker_error)?;
        }
        self.delete().await
    }

    async fn nak(&self, delay: Duration) -> Result<(), BrokerError> {
        let given = self.queue.give_back(&[self.seq], delay).await;
        given.map_err(broker_error)
    }

    async fn in_progress(&self) -> Result<(), BrokerError> {
        let postponed = self.queue.postpone(&[self.seq], self.queue.ack_wait).await;
        postponed.map_err(broker_error)
    }

    async fn terminate(&self, reason: &str) -> Result<(), BrokerError> {
        if self.block(reason).await.map_err(broker_error)? {
            return Ok(());
        }
        self.delete().await
    }
}
