//! This module defines the store's part of delivery, which covers the consumers' queues and their dead letters.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;

use super::{ConsumerDescription, MessageKey, Store};
use crate::{
    broker::{
        Broker, BrokerError, ConsumerProgress, ConsumerSpec, DeadLetter, Instance,
        SubscribingBroker, Subscription,
    },
    error::StoreError,
};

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

    /// Returns the age of the consumer's oldest message that can be delivered again. Younger inbox rows are not pruned.
    async fn oldest_unsettled(
        &self,
        broker: &Broker,
        spec: &ConsumerSpec,
    ) -> Result<Option<Duration>, BrokerError>;

    /// Returns the backlogs of the service's consumers, including their replays.
    async fn consumers(&self, broker: &Broker) -> Result<Vec<ConsumerProgress>, BrokerError>;

    /// Stores a dead letter, and returns its number. All copies of a message have one dead letter.
    ///
    /// An undecodable message has no `key`. `replayed` is the number of the dead letter whose replay has failed.
    /// If the broker's DLQ does not take its copy now, [`update_copies`](Self::update_copies) tries again.
    async fn dead_letter(
        &self,
        broker: &Broker,
        letter: &DeadLetter,
        key: Option<MessageKey>,
        replayed: Option<u64>,
    ) -> Result<u64, StoreError>;

    /// Publishes or deletes the copy of each dead letter that has changed, if the broker has a DLQ.
    async fn update_copies(&self, broker: &Broker) -> Result<(), BrokerError>;
}
