//! The two ways in which an adapter becomes the broker of a runtime.

use super::OrderedStore;
use crate::broker::{Broker, SourceBroker};

/// A [`Broker`], or a [`SourceBroker`] that gets the queues of the store `S`.
///
/// The compiler infers `Kind`. It only keeps the two implementations apart.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a broker",
    label = "not a broker",
    note = "for NATS, enable the feature `nats` and write `.broker(JetStream::connect(\"nats://localhost:4222\").await?)`",
    note = "the features `rabbitmq` and `kafka` have the brokers `RabbitMq` and `Kafka`",
    note = "for the broker in the database, leave out `.broker(..)`"
)]
pub trait IntoBroker<S, Kind> {
    /// The broker with consumers and dead letters.
    type Broker: Broker;

    /// Does not ask a server.
    fn into_broker(self, store: &S) -> Self::Broker;
}

mod kind {
    #[derive(Debug)]
    pub struct Direct;

    #[derive(Debug)]
    pub struct Queued;
}

#[diagnostic::do_not_recommend]
impl<S, B: Broker> IntoBroker<S, kind::Direct> for B {
    type Broker = B;

    fn into_broker(self, _: &S) -> B {
        self
    }
}

#[diagnostic::do_not_recommend]
impl<S: OrderedStore, B: SourceBroker> IntoBroker<S, kind::Queued> for B {
    type Broker = S::Queued<B>;

    fn into_broker(self, store: &S) -> S::Queued<B> {
        store.queued(self)
    }
}
