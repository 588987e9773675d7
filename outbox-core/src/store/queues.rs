//! This module defines the store's part of delivery, which covers the consumers' queues and their dead letters.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;

use super::{ConsumerDescription, MessageKey, Move, OutboxRecord, Store, SubjectRecord};
use crate::{
    broker::{
        Broker, BrokerError, ConsumerProgress, ConsumerSpec, DeadLetter, DeadReason, Instance,
        StreamPosition, SubscribingBroker, Subscription,
    },
    error::StoreError,
};

/// The event that announces a dead letter.
#[derive(Debug, Clone)]
pub struct Announcement {
    /// The event.
    pub record: OutboxRecord,
    /// The targets whose outboxes get the event.
    pub targets: Vec<String>,
    /// Whether the event tells an asker that its request has failed. No copy of the request may then succeed.
    pub is_outcome: bool,
}

/// The dead letter of a message that is delivered again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EarlierLetter {
    /// How the letter relates to this delivery.
    pub place: LetterPlace,
    /// The letter's reason.
    pub reason: DeadReason,
    /// The letter's last error.
    pub error: String,
    /// The letter's number of attempts.
    pub attempts: u32,
}

/// How a dead letter relates to a delivery of its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LetterPlace {
    /// The consumer has the letter for this position in the stream.
    ThisCopy,
    /// As `ThisCopy`. The letter has come with a moved handler, and has blocked its key in the old consumer.
    MustBlock,
    /// The consumer has the letter for another copy of the message.
    OtherCopy,
    /// Only another consumer with the same inbox has the letter.
    Partner,
}

/// Keeps the queues and the dead letters of a service's consumers.
///
/// A consumer's messages can wait in its broker, in its queue, and in both. So most methods take the broker.
///
/// # Errors
///
/// Each method returns an error if the database or the broker is unavailable, or refuses a request.
#[async_trait]
pub trait QueueStore: Store {
    /// Returns a [direct](Broker::Direct) broker with this service as its owner. `None` for other brokers.
    async fn direct_broker(
        &self,
        broker: &Broker,
    ) -> Result<Option<Arc<dyn SubscribingBroker>>, BrokerError>;

    /// Opens a consumer. [`SubscribingBroker::subscribe`] describes the errors.
    async fn subscribe(
        &self,
        broker: &Broker,
        spec: &ConsumerSpec,
    ) -> Result<Box<dyn Subscription>, BrokerError>;

    /// Opens a consumer that runs on every instance, as [`SubscribingBroker::subscribe_instance`] does.
    async fn subscribe_instance(
        &self,
        broker: &Broker,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> Result<Box<dyn Subscription>, BrokerError>;

    /// Returns the recorded subjects of the service's consumers.
    async fn subscriptions(&self) -> Result<SubjectRecord, StoreError>;

    /// Fails with the steps to take, if `broker` cannot give the consumer `spec` what it needs for the move.
    async fn prepare_move(
        &self,
        broker: &Broker,
        spec: &ConsumerSpec,
        planned: &Move,
    ) -> Result<(), BrokerError>;

    /// Deletes the dead letters whose message a partner has handled or discarded. Frees the keys that the letters of a
    /// moved handler block in its old consumer.
    async fn settle_moved_letters(&self) -> Result<(), StoreError>;

    /// Returns the dead letter that `consumer`, or another consumer of `inbox`, has of the message at `origin`. A replay has none.
    async fn earlier_letter(
        &self,
        consumer: &str,
        inbox: &str,
        key: MessageKey,
        origin: &StreamPosition,
    ) -> Result<Option<EarlierLetter>, StoreError>;

    /// Returns the time until the next attempt at the message `id` of the attempt log, if the message waits for one.
    async fn retry_delay(
        &self,
        consumer: &str,
        id: uuid::Uuid,
    ) -> Result<Option<Duration>, StoreError>;

    /// Delivers the dead letters of a consumer when their replay is due.
    fn subscribe_replays(&self, spec: &ConsumerSpec) -> Box<dyn Subscription>;

    /// Replays the dead letters that had no handler, if one of `consumers` now has the handler, and if the message is
    /// younger than `max_age`. Returns the number of replayed dead letters.
    async fn replay_unhandled(
        &self,
        consumers: &[ConsumerDescription],
        max_age: Duration,
    ) -> Result<u64, StoreError>;

    /// Returns the age of the consumer's oldest message that can be delivered again. Inbox rows that are younger than
    /// this age must not be pruned, because they identify such a delivery as a copy.
    async fn oldest_unsettled(
        &self,
        broker: &Broker,
        spec: &ConsumerSpec,
    ) -> Result<Option<Duration>, BrokerError>;

    /// Returns the backlogs of the service's consumers, including their replays.
    async fn consumers(&self, broker: &Broker) -> Result<Vec<ConsumerProgress>, BrokerError>;

    /// As [`consumers`](Self::consumers), for a runtime whose user may not list the broker's consumers. The broker is
    /// then asked for each consumer that the database knows.
    async fn known_consumers(&self, broker: &Broker) -> Result<Vec<ConsumerProgress>, BrokerError>;

    /// Saves a dead letter, and returns the number that identifies it. If a message was delivered several times, all
    /// its deliveries share one dead letter.
    ///
    /// An undecodable message has no `key`. `replayed` is the number of the dead letter whose replay has failed. If the
    /// broker's DLQ does not accept a copy of the dead letter now, [`update_copies`](Self::update_copies) tries again.
    ///
    /// `announcement` commits with the letter's row. It is not written if the message already is this dead letter.
    async fn dead_letter(
        &self,
        broker: &Broker,
        letter: &DeadLetter,
        key: Option<MessageKey>,
        replayed: Option<u64>,
        announcement: Option<&Announcement>,
    ) -> Result<u64, StoreError>;

    /// Brings the broker's DLQ up to date, if the broker has one. Publishes or deletes the DLQ's copy of each dead
    /// letter whose row has changed.
    async fn update_copies(&self, broker: &Broker) -> Result<(), BrokerError>;
}
