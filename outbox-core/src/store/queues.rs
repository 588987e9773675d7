//! This module defines the store's part of delivery, which covers the consumers' queues and their dead letters.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;

use super::{ConsumerDescription, MessageKey, OutboxRecord, Store};
use crate::{
    broker::{
        Broker, BrokerError, ConsumerProgress, ConsumerSpec, DeadLetter, Instance,
        SubscribingBroker, Subscription,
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
