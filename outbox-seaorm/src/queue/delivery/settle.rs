//! The handle with which a consumer settles a delivery from a queue.
//!
//! | call | effect |
//! |---|---|
//! | `ack` | deletes the message, and releases the next message of its key |
//! | `nak` | makes the claim due after a delay. Under a key limit, the next message of the key runs meanwhile |
//! | `wait_for_start` | works like `nak`, and lets a later message of the key start the saga |
//! | `wait_aside`, `restore_order` | take the copy of a moved message out of its chain, and put such copies back |
//! | `next_older` | reads the messages that this one replaces |
//! | `in_progress` | extends the claim by the ack wait |
//! | `terminate` | keeps the dead message so that it blocks its key, or deletes the message as `ack` does |
//! | `terminate_without_blocking` | deletes the dead message |
//!
//! A delivery that has lost its [lease](super::lease) changes nothing. The process with the later delivery settles the message.

use std::time::Duration;

use async_trait::async_trait;
use outbox_core::{
    DeadKeyPolicy,
    broker::{
        BrokerError, BrokerErrorKind, DeadReason, Delivered, DeliveryHandle, DeliveryMode,
        Replayed, ServerMark,
    },
    error::StoreError,
};
use parking_lot::Mutex;

use super::{
    aside,
    deletion::{Deletions, QueueEntry},
    key_limit::{self, OlderCursor},
    lease::ClaimLease,
    saga_start,
};
use crate::{
    SeaOrm,
    db::{dialect::sql, system_transaction::SystemTransaction},
    queue::{consumer_queue::Queue, error::broker_error, message::LETTERS, queue_row},
    state::{in_flight::InFlightToken, stored::ClaimedMessage},
};

const BLOCK: &str = "let a dead message block its key";
/// The beginning of a [receipt](DeliveryHandle::receipt), the text by which [`redeliver`] finds a delivery again. The
/// queue's name and the message's number follow.
const RECEIPT_PREFIX: &str = "queue ";

/// One delivery of a message from a queue.
#[derive(Debug)]
struct QueueDelivery {
    queue: Queue,
    deletions: Deletions,
    entry: QueueEntry,
    lease: ClaimLease,
    /// The name of the saga that the message finds by its key, if the consumer keeps that saga's order.
    saga: Option<&'static str>,
    replay: Option<Replayed>,
    /// The messages with which `next_older` continues.
    older: Mutex<Option<OlderCursor>>,
    _in_flight: InFlightToken,
}

/// Gives a claimed message the handle that settles it. Settling the message releases the next message of `chain`.
pub(super) fn delivery(
    queue: &Queue,
    deletions: &Deletions,
    claimed: ClaimedMessage,
    chain: Option<i64>,
) -> Delivered {
    let stored = claimed.stored;
    let saga = queue
        .sagas
        .handler(&stored.message)
        .filter(|_| queue.orders_sagas());
    Delivered {
        handle: Box::new(QueueDelivery {
            queue: queue.clone(),
            deletions: deletions.clone(),
            entry: QueueEntry {
                seq: claimed.seq,
                chain,
                can_start: saga.is_some_and(|handler| handler.can_start),
                server: claimed.server,
            },
            lease: ClaimLease::new(claimed.seq, claimed.deliveries),
            saga: saga.map(|handler| handler.saga),
            replay: stored.replay,
            older: Mutex::new(claimed.replaced_series.map(|job_hash| OlderCursor {
                job_hash,
                after_seq: 0,
            })),
            _in_flight: claimed.in_flight,
        }),
        message: stored.message,
        origin: stored.origin,
        deliveries: claimed.deliveries,
        replay: stored.replay,
    }
}

#[async_trait]
impl DeliveryHandle for QueueDelivery {
    fn receipt(&self) -> Option<String> {
        Some(format!(
            "{RECEIPT_PREFIX}{} {}",
            self.queue.name, self.entry.seq
        ))
    }

    fn ordered_on(&self) -> Option<ServerMark> {
        self.entry
            .server
            .filter(|_| self.queue.order.is_some() && self.entry.chain.is_some())
    }

    async fn next_older(&self) -> Result<Vec<Delivered>, BrokerError> {
        let older = *self.older.lock();
        let Some((older, chain)) = older.zip(self.entry.chain) else {
            return Ok(Vec::new());
        };
        let page = key_limit::older_than(&self.queue, chain, self.entry.seq, older).await;
        let page = page.map_err(broker_error)?;
        *self.older.lock() = page.rest;
        // An older message has no slot, so its settlement must release no message of the chain.
        let deliver = |older| delivery(&self.queue, &self.deletions, older, None);
        Ok(page.messages.into_iter().map(deliver).collect())
    }

    async fn ack(&self) -> Result<(), BrokerError> {
        #[cfg(feature = "testing")]
        self.check_lost_acknowledgement()?;
        // Without a key or a slot to free, a stale acknowledgement only saves a redelivery.
        if self.queue.mode != DeliveryMode::Plain && self.is_stale().await? {
            return Ok(());
        }
        // The dead letter is deleted before the message. After a crash in between, the message is redelivered, and the
        // inbox drops the copy.
        if let Some(replay) = self.replay
            && let Some(resolve) = self.queue.resolve_replay
        {
            resolve(&self.queue, replay).await.map_err(broker_error)?;
        }
        self.delete().await
    }

    async fn nak(&self, delay: Duration) -> Result<(), BrokerError> {
        if self.is_stale().await? {
            return Ok(());
        }
        let QueueEntry { seq, chain, .. } = self.entry;
        let redelivered = match chain {
            Some(chain) if self.queue.mode == DeliveryMode::KeyLimit && !delay.is_zero() => {
                key_limit::step_aside(&self.queue, seq, chain, delay).await
            }
            _ => self.queue.redeliver_after(&[seq], delay).await,
        };
        redelivered.map_err(broker_error)
    }

    async fn wait_for_start(&self, delay: Duration) -> Result<(), BrokerError> {
        let Some((chain, saga)) = self.entry.chain.zip(self.saga) else {
            return self.nak(delay).await;
        };
        if self.is_stale().await? {
            return Ok(());
        }
        let waiting = saga_start::wait(&self.queue, self.entry.seq, chain, saga, delay);
        waiting.await.map_err(broker_error)
    }

    async fn wait_aside(&self, delay: Duration) -> Result<(), BrokerError> {
        let Some(chain) = self.entry.chain.filter(|_| self.queue.order.is_some()) else {
            return self.nak(delay).await;
        };
        if self.is_stale().await? {
            return Ok(());
        }
        aside::leave_chain(&self.queue, self.entry.seq, chain, Some(delay))
            .await
            .map_err(broker_error)
    }

    async fn restore_order(&self) -> Result<bool, BrokerError> {
        match self.entry.chain.filter(|_| self.queue.order.is_some()) {
            Some(chain) => aside::restore_chain(&self.queue, self.entry.seq, chain)
                .await
                .map_err(broker_error),
            None => Ok(true),
        }
    }

    async fn in_progress(&self) -> Result<(), BrokerError> {
        let renewed = self.lease.renew(&self.queue).await;
        renewed.map(drop).map_err(broker_error)
    }

    async fn terminate(&self, reason: &str) -> Result<(), BrokerError> {
        if self.is_stale().await? {
            return Ok(());
        }
        if let Some(chain) = self.chain_to_block(reason).await.map_err(broker_error)?
            && self.try_block(chain).await.map_err(broker_error)?
        {
            // The dead message keeps its key, and has freed its slot.
            if self.queue.mode == DeliveryMode::OrderedWithGlobalLimit {
                self.queue.notify();
            }
            return Ok(());
        }
        self.delete().await
    }

    async fn terminate_without_blocking(&self, _: &str) -> Result<(), BrokerError> {
        if self.is_stale().await? {
            return Ok(());
        }
        self.delete().await
    }
}

impl QueueDelivery {
    async fn is_stale(&self) -> Result<bool, BrokerError> {
        let is_held = self.lease.is_held(&self.queue).await;
        Ok(!is_held.map_err(broker_error)?)
    }

    /// Deletes the message with the next batch, which also releases the next message of its key.
    async fn delete(&self) -> Result<(), BrokerError> {
        if self.deletions.ask(self.entry).await == Some(true) {
            return Ok(());
        }
        let message = format!(
            "message {} of queue `{}` could not be deleted",
            self.entry.seq, self.queue.name
        );
        Err(BrokerError::new(BrokerErrorKind::Unavailable, message))
    }

    /// Returns the chain of this message's ordering key, if the later messages of that key must wait now that this
    /// message is a dead letter for `reason`. Returns `None` if they may continue.
    async fn chain_to_block(&self, reason: &str) -> Result<Option<i64>, StoreError> {
        let reason = DeadReason::from_name(reason);
        // Another build can handle such a letter. The saga's other messages must not pass it meanwhile.
        let awaits_build =
            self.queue.orders_sagas() && reason.is_some_and(DeadReason::awaits_build);
        // The build with the handler replays such a letter. It would then run after the later messages of its key.
        let awaits_handler =
            self.queue.order.is_some() && reason == Some(DeadReason::HandlerRemoved);
        let blocks =
            awaits_build || awaits_handler || self.queue.order == Some(DeadKeyPolicy::Block);
        if self.entry.chain.is_none() || !blocks {
            return Ok(None);
        }
        // A removed subject will not get a handler again, so its messages would block their keys forever.
        let lacks_handler = reason.is_some_and(DeadReason::is_missing_handler);
        if lacks_handler && self.is_subject_removed().await? {
            return Ok(None);
        }
        Ok(self.entry.chain)
    }

    /// Returns whether an operator has removed this message's subject from the queue.
    async fn is_subject_removed(&self) -> Result<bool, StoreError> {
        let Queue { store, name, .. } = &self.queue;
        let sql = sql!(
            "SELECT subject FROM {store.tables().queue_message} WHERE queue = ${name} AND seq = ${self.entry.seq}"
        );
        let statement = store.statement(sql);
        let subject = store.fetch_one(BLOCK, statement, |row| row.get::<String>("subject"));
        let Some(subject) = subject.await? else {
            return Ok(false);
        };
        let row = queue_row::get(store, name).await?;
        Ok(row.is_some_and(|row| !row.wants(&subject)))
    }

    /// Links this message to its dead letter and marks its claim as dead, so that the rest of `chain` keeps waiting.
    ///
    /// Returns `false` and changes nothing if no dead letter matches. The letter was then handled or discarded
    /// meanwhile, or it was stored for another copy of the message.
    async fn try_block(&self, chain: i64) -> Result<bool, StoreError> {
        let store = &self.queue.store;
        let tables = store.tables();
        let seq = self.entry.seq;
        let name = &self.queue.name;
        let tx = SystemTransaction::begin(store, BLOCK).await?;
        queue_row::lock(&tx, &self.queue.name).await?;

        let from_message =
            sql!("FROM {tables.queue_message} WHERE queue = ${name} AND seq = ${seq}");
        // If the letter was replayed meanwhile, its replay can be at the end of the queue, blocked by this message. The
        // letter then has no `replay_at`. Setting `replay_at` makes the consumer move the letter into the queue again,
        // now at the position of this message.
        let link_letter = sql!(
            "UPDATE {tables.dead_letter} SET blocking_seq = ${seq}, replay_at = COALESCE(replay_at, {store.now()}) \
             WHERE chain = ${chain} AND state IN ('dead', 'replaying') \
             AND ((origin_seq, stored_at) = (SELECT origin_seq, stored_at {from_message}) \
             OR number = (SELECT origin_seq {from_message} AND origin_stream = '{LETTERS}'))"
        );
        let has_letter = tx.execute(store.statement(link_letter)).await? > 0;
        if has_letter {
            let mark_dead = sql!(
                "UPDATE {tables.queue_claim} SET state = 'dead', due_at = NULL, chain = ${chain} \
                 WHERE queue = ${name} AND seq = ${seq}"
            );
            tx.execute(store.statement(mark_dead)).await?;
        }
        // A claim from before the consumer was ordered joins its chain only here, and can be below the chain's watermark.
        self.queue.chain_watermarks.lock().check(chain, seq);
        tx.commit().await?;
        Ok(has_letter)
    }

    /// Fails if a test wants this acknowledgement to be lost.
    #[cfg(feature = "testing")]
    fn check_lost_acknowledgement(&self) -> Result<(), BrokerError> {
        let faults = &self.queue.store.inner.faults;
        if faults.loses_acknowledgement(&self.queue.name, self.entry.seq) {
            let message = "a test has lost this acknowledgement";
            return Err(BrokerError::new(BrokerErrorKind::Unavailable, message));
        }
        Ok(())
    }
}

/// Returns the queue's name and the message's number in a [receipt](DeliveryHandle::receipt) from a queue.
pub(crate) fn parse_receipt(receipt: &str) -> Option<(&str, i64)> {
    let (name, seq) = receipt.strip_prefix(RECEIPT_PREFIX)?.rsplit_once(' ')?;
    Some((name, seq.parse().ok()?))
}

/// Makes the message of a [receipt](DeliveryHandle::receipt) due now.
///
/// Returns `false` if the receipt is not from a queue of this service.
pub(crate) async fn redeliver(store: &SeaOrm, receipt: &str) -> Result<bool, StoreError> {
    if let Some((name, seq)) = parse_receipt(receipt)
        && store.service.unqualify(name).is_some()
    {
        Queue::named(store, name)
            .redeliver_after(&[seq], Duration::ZERO)
            .await?;
        return Ok(true);
    }
    Ok(false)
}
