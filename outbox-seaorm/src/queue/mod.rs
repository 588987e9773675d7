//! The broker in the database: each consumer has a separate queue.
//!
//! | table | a row is |
//! |---|---|
//! | `outbox_stream` | the counter of the stream |
//! | `outbox_stream_message` | a message within the retention, for consumers and handlers that are added later, and for those on every instance |
//! | `outbox_queue` | a queue: its subjects, the number of its last message, and that of the last one delivered |
//! | `outbox_queue_message` | a message in one queue. Each queue counts without gaps |
//! | `outbox_queue_claim` | a message that was read and is not settled: its state, and when it is delivered again |
//! | `outbox_dead_letter` | a dead letter |
//!
//! Numbers are given under a lock on the queue's row, so they become visible in order, and reading from the last
//! delivered number on misses nothing.
//!
//! All transactions lock in this order: lease, stream, queues by name, dead letter, messages, claims.

mod any;
mod backfill;
mod blocked;
mod claims;
mod consumer_queue;
mod consumers;
mod dead_letters;
mod enqueue;
mod error;
mod fetch;
mod head;
mod level;
mod message;
mod ordering;
mod progress;
mod repair;
mod resolve;
mod retention;
mod search;
mod settle;
mod source_gate;
mod stream;
mod subscription;
mod tail;
mod watermark;

use std::time::Duration;

use outbox_core::{
    broker::{
        BlockedMessage, BrokerError, BrokerErrorKind, BrokerInfo, ConsumerProgress, ConsumerSpec,
        DeadLetter, DeadLetterBroker, FoundMessage, Instance, MessageQuery, Owner,
        PublishingBroker, SubscribingBroker,
    },
    error::StoreError,
    periods::Periods,
    store::Store,
};

#[cfg(feature = "testing")]
pub(crate) use self::search::all;
pub use self::{
    any::{DatabaseDelivery, DatabaseSubscription},
    enqueue::DatabasePublisher,
};
use self::{
    consumer_queue::Queue, head::replays_of, subscription::QueueSubscription,
    tail::TailSubscription,
};
pub(crate) use self::{
    enqueue::add,
    error::broker_error,
    level::{Level, count_blocked, level},
    retention::delete_old,
    source_gate::{times_caught_up, transfer_lease},
};
use crate::SeaOrm;

/// How often a consumer looks for messages that other processes have stored, and for replayed dead letters.
const POLL: Duration = Duration::from_secs(1);

/// The broker in the service's own database. A runtime uses it unless you name another one.
///
/// Events stay within this database, so no server is needed. When other services have to receive them, use a broker such
/// as `JetStream`.
#[derive(Debug, Clone)]
pub struct DatabaseBroker {
    store: SeaOrm,
}

impl DatabaseBroker {
    pub(crate) const fn new(store: SeaOrm) -> Self {
        Self { store }
    }

    /// Whether this consumer has a queue.
    pub(crate) async fn knows(&self, consumer: &str) -> Result<bool, BrokerError> {
        let head = head::get(&self.store, &self.store.service.qualify(consumer)).await;
        Ok(head.map_err(broker_error)?.is_some())
    }
}

/// Whether a queue still copies older messages from the stream.
pub(crate) async fn is_backfilling(store: &SeaOrm, queue: &str) -> Result<bool, StoreError> {
    let head = head::get(store, queue).await?;
    Ok(head.is_some_and(|head| head.state != head::State::Live))
}

impl PublishingBroker for DatabaseBroker {
    type Publisher = DatabasePublisher;

    async fn publisher(&self) -> Result<DatabasePublisher, BrokerError> {
        Ok(DatabasePublisher::new(self.store.clone()))
    }

    fn describe(&self) -> BrokerInfo {
        BrokerInfo::new(source_gate::KIND)
    }
}

impl SubscribingBroker for DatabaseBroker {
    type Subscription = DatabaseSubscription;

    fn owned_by(&self, owner: &Owner) -> Self {
        Self::new(self.store.for_service(&owner.service))
    }

    async fn subscribe(&self, spec: &ConsumerSpec) -> Result<DatabaseSubscription, BrokerError> {
        if spec.name.is_empty() || spec.name.contains('/') {
            let message = format!(
                "consumer name {:?} is not allowed: it must not be empty or contain `/`",
                spec.name
            );
            return Err(BrokerError::new(BrokerErrorKind::Configuration, message));
        }
        consumers::register(&self.store, spec)
            .await
            .map_err(broker_error)?;
        let queue = Queue {
            ack_wait: spec.ack_wait,
            order: spec.order,
            subjects: spec.subjects.as_slice().into(),
            ..Queue::named(&self.store, self.store.service.qualify(&spec.name))
        };
        Ok(DatabaseSubscription::of_queue(QueueSubscription::new(
            queue, POLL,
        )))
    }

    async fn subscribe_instance(
        &self,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> Result<DatabaseSubscription, BrokerError> {
        let tail = TailSubscription::open(&self.store, spec, instance).await;
        tail.map(DatabaseSubscription::of_tail)
            .map_err(broker_error)
    }

    async fn unsubscribe(&self, spec: &ConsumerSpec, subject: &str) -> Result<bool, BrokerError> {
        let unsubscribed = consumers::unsubscribe(&self.store, spec, subject).await;
        unsubscribed.map_err(broker_error)
    }

    async fn remove_consumer(&self, name: &str) -> Result<bool, BrokerError> {
        consumers::remove(&self.store, name)
            .await
            .map_err(broker_error)
    }

    fn keeps_order(&self) -> bool {
        true
    }

    async fn consumers(&self) -> Result<Vec<ConsumerProgress>, BrokerError> {
        let progress = progress::of_consumers(&self.store).await;
        progress.map_err(broker_error)
    }

    async fn has_consumer(&self, subject: &str) -> Result<bool, BrokerError> {
        let heads = head::all(&self.store).await.map_err(broker_error)?;
        Ok(heads.iter().any(|head| head.wants(subject)))
    }

    async fn blocked(
        &self,
        consumer: Option<&str>,
        limit: u32,
    ) -> Result<Vec<BlockedMessage>, BrokerError> {
        blocked::list(&self.store, consumer, limit)
            .await
            .map_err(broker_error)
    }

    async fn redeliver(&self, receipt: &str) -> Result<bool, BrokerError> {
        settle::redeliver(&self.store, receipt)
            .await
            .map_err(broker_error)
    }

    async fn find(&self, wanted: &MessageQuery) -> Result<Vec<FoundMessage>, BrokerError> {
        let found = search::find(&self.store, wanted).await;
        found.map_err(broker_error)
    }

    /// Inbox rows are kept for as long as a message waits, see [`oldest_unsettled`](Self::oldest_unsettled).
    async fn redelivery_horizon(&self, _: &ConsumerSpec) -> Result<Option<Duration>, BrokerError> {
        Ok(Some(Duration::ZERO))
    }

    async fn oldest_unsettled(&self, spec: &ConsumerSpec) -> Result<Option<Duration>, BrokerError> {
        let (mut oldest, now) = (None, tokio::time::Instant::now());
        let own = self.store.service.qualify(&spec.name);
        for queue in [replays_of(&own), own] {
            let progress = progress::of(&Queue::named(&self.store, queue), now).await;
            oldest = oldest.max(progress.map_err(broker_error)?.oldest);
        }
        Ok(oldest)
    }
}

impl DeadLetterBroker for DatabaseBroker {
    async fn subscribe_replays(
        &self,
        spec: &ConsumerSpec,
    ) -> Result<DatabaseSubscription, BrokerError> {
        let name = consumers::register_replays(&self.store, &spec.name).await;
        let queue = Queue {
            ack_wait: spec.ack_wait,
            ..Queue::named(&self.store, name.map_err(broker_error)?)
        };
        Ok(DatabaseSubscription::of_queue(QueueSubscription::new(
            queue,
            Periods::current().replay_poll,
        )))
    }

    async fn dead_letter(&self, letter: &DeadLetter) -> Result<u64, BrokerError> {
        dead_letters::store(&self.store, letter)
            .await
            .map_err(broker_error)
    }

    async fn dead_letters(
        &self,
        consumer: Option<&str>,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        let letters = dead_letters::list(&self.store, consumer, after, limit).await;
        letters.map_err(broker_error)
    }

    async fn latest_dead_letters(
        &self,
        limit: usize,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        let latest = dead_letters::latest(&self.store, limit).await;
        latest.map_err(broker_error)
    }

    async fn dead_letter_by_number(&self, number: u64) -> Result<Option<DeadLetter>, BrokerError> {
        let letter = dead_letters::get(&self.store, number).await;
        letter.map_err(broker_error)
    }

    async fn dead_letter_count(&self) -> Result<u64, BrokerError> {
        dead_letters::count(&self.store).await.map_err(broker_error)
    }

    async fn dead_letters_with(
        &self,
        wanted: &MessageQuery,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        let letters = dead_letters::with(&self.store, wanted).await;
        letters.map_err(broker_error)
    }

    async fn blocks_its_key(&self, number: u64) -> Result<bool, BrokerError> {
        let blocks = dead_letters::blocks(&self.store, number).await;
        blocks.map_err(broker_error)
    }

    async fn release_key(&self, number: u64) -> Result<bool, BrokerError> {
        let released = resolve::release(&self.store, number).await;
        released.map_err(broker_error)
    }

    async fn replay(&self, number: u64) -> Result<bool, BrokerError> {
        let replayed = resolve::replay(&self.store, number).await;
        replayed.map_err(broker_error)
    }

    async fn discard(&self, number: u64) -> Result<bool, BrokerError> {
        let discarded = resolve::discard(&self.store, number).await;
        discarded.map_err(broker_error)
    }
}

/// Reads the headers of a message.
#[cfg(fuzzing)]
pub fn parse_headers(lines: &str) {
    message::headers(lines);
}
