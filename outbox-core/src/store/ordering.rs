//! Consumers that handle the messages of each ordering key one after the other.

use super::Store;
use crate::broker::{Broker, SourceBroker};

/// Keeps the order of keys for brokers that cannot do so themselves, for consumers that are
/// [`ordered`](crate::Consumer::ordered).
///
/// The result also has to give the broker its [owner](crate::broker::SubscribingBroker::owned_by), since only the store knows
/// the installation.
pub trait OrderedStore: Store {
    /// The broker with this ability.
    type Ordered<B: Broker>: Broker;

    /// Adds the ability to a broker.
    fn ordered<B: Broker>(&self, broker: B) -> Self::Ordered<B>;

    /// A broker whose consumers and dead letters are in the store.
    type Queued<B: SourceBroker>: Broker;

    /// Gives each consumer of `broker` a queue in the store.
    fn queued<B: SourceBroker>(&self, broker: B) -> Self::Queued<B>;
}
