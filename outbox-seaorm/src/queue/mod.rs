//! The broker in the database: each consumer has a queue of its own.
//!
//! | table | a row is |
//! |---|---|
//! | `queue_consumer` | a consumer: its subjects, the number of its last message, and that of the last one delivered |
//! | `queue_message` | a message in the queue of one consumer. Each queue counts from 1 without gaps. The queue with the empty name has all messages within the retention, for consumers that are added later |
//! | `queue_claim` | a message that is delivered and not settled: how often, and when it is delivered again |
//! | `queue_dead` | a dead letter |
//!
//! In the row of the empty name, `delivered` is the number of rows in `queue_consumer`.
//!
//! Numbers are given under a lock on the consumer's row, so they become visible in order, and reading from the last
//! delivered number on misses nothing.

mod claims;
mod consumer_queue;
mod consumers;
mod dead_letters;
mod enqueue;
mod error;
mod fetch;
mod message;
mod ordering;
mod ready;
mod retention;
mod search;
mod settle;
mod subscription;

use std::time::Duration;

use outbox_core::broker::{
    BrokerError, BrokerErrorKind, ConsumerProgress, ConsumerSpec, DeadLetter, DeadLetterBroker,
    FoundMessage, PublishingBroker, SubscribingBroker, Wanted,
};

#[cfg(feature = "testing")]
pub(crate) use self::{claims::DEAD, search::all};
use self::{consumer_queue::Queue, consumers::replays, error::broker_error};
pub(crate) use self::{
    consumers::locked, enqueue::add, message::nanos, ordering::hash, ready::Subscriptions,
    retention::delete_old,
};
pub use self::{
    enqueue::DatabasePublisher, settle::DatabaseDelivery, subscription::DatabaseSubscription,
};
use crate::SeaOrm;

/// How often a consumer looks for messages that other processes have stored, and for replayed dead letters.
const POLL: Duration = Duration::from_secs(1);
const POLL_REPLAYS: Duration = Duration::from_secs(5);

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
        let subjects = consumers::subjects(&self.store, consumer).await;
        Ok(subjects.map_err(broker_error)?.is_some())
    }
}

impl PublishingBroker for DatabaseBroker {
    type Publisher = DatabasePublisher;

    async fn publisher(&self) -> Result<DatabasePublisher, BrokerError> {
        Ok(DatabasePublisher::new(self.store.clone()))
    }
}

impl SubscribingBroker for DatabaseBroker {
    type Subscription = DatabaseSubscription;

    async fn subscribe(&self, spec: &ConsumerSpec) -> Result<DatabaseSubscription, BrokerError> {
        if spec.name.is_empty() || spec.name.contains('/') {
            let message = format!(
                "consumer name {:?} is not allowed: it must not be empty or contain `/`",
                spec.name
            );
            return Err(BrokerError::new(BrokerErrorKind::Configuration, message));
        }
        consumers::register(&self.store, &spec.name, &spec.subjects, spec.start)
            .await
            .map_err(broker_error)?;
        let queue = Queue::new(&self.store, spec.name.as_str(), spec.ack_wait, spec.order);
        Ok(DatabaseSubscription::new(queue, POLL))
    }

    fn keeps_order(&self) -> bool {
        true
    }

    async fn consumers(&self) -> Result<Vec<ConsumerProgress>, BrokerError> {
        let progress = consumers::progress(&self.store).await;
        progress.map_err(broker_error)
    }

    async fn find(&self, wanted: &Wanted) -> Result<Vec<FoundMessage>, BrokerError> {
        let found = search::find(&self.store, wanted).await;
        found.map_err(broker_error)
    }

    /// Inbox rows are kept for as long as a message waits, see [`oldest_unsettled`](Self::oldest_unsettled).
    async fn redelivery_horizon(&self, _: &ConsumerSpec) -> Result<Option<Duration>, BrokerError> {
        Ok(Some(Duration::ZERO))
    }

    async fn oldest_unsettled(&self, spec: &ConsumerSpec) -> Result<Option<Duration>, BrokerError> {
        let mut oldest = None;
        for queue in [spec.name.clone(), replays(&spec.name)] {
            let age = fetch::oldest(&self.store, &queue).await;
            oldest = oldest.max(age.map_err(broker_error)?);
        }
        Ok(oldest)
    }
}

impl DeadLetterBroker for DatabaseBroker {
    async fn subscribe_replays(
        &self,
        spec: &ConsumerSpec,
    ) -> Result<DatabaseSubscription, BrokerError> {
        let queue = replays(&spec.name);
        consumers::register(&self.store, &queue, &[], spec.start)
            .await
            .map_err(broker_error)?;
        let queue = Queue::new(&self.store, queue, spec.ack_wait, None);
        Ok(DatabaseSubscription::new(queue, POLL_REPLAYS))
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
        wanted: &Wanted,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        let letters = dead_letters::with(&self.store, wanted).await;
        letters.map_err(broker_error)
    }

    async fn blocks_its_key(&self, number: u64) -> Result<bool, BrokerError> {
        let blocks = dead_letters::blocks(&self.store, number).await;
        blocks.map_err(broker_error)
    }

    async fn release_key(&self, number: u64) -> Result<bool, BrokerError> {
        let released = dead_letters::release(&self.store, number).await;
        released.map_err(broker_error)
    }

    async fn replay(&self, number: u64) -> Result<bool, BrokerError> {
        let replayed = dead_letters::replay(&self.store, number).await;
        replayed.map_err(broker_error)
    }

    async fn discard(&self, number: u64) -> Result<bool, BrokerError> {
        let discarded = dead_letters::discard(&self.store, number).await;
        discarded.map_err(broker_error)
    }
}

/// Reads the headers of a message.
#[cfg(fuzzing)]
pub fn parse_headers(lines: &str) {
    message::headers(lines);
}
