//! This module has [`Broker`], which holds any kind of broker in one type.

use std::{fmt, sync::Arc};

use async_trait::async_trait;

use super::{
    BrokerError, BrokerInfo, Peers, Publisher, PublishingBroker, SourceBroker, SubscribingBroker,
};

/// Any broker, for a program that chooses one from its configuration. Cheap to clone.
///
/// `bus.broker()` returns the broker in the database. [`Broker::new`] converts the others.
#[derive(Clone)]
pub enum Broker {
    /// The queues in the service's database.
    #[doc(hidden)]
    Database(Arc<dyn PublishingBroker>),
    /// A broker that delivers its messages directly to the consumers, as JetStream does.
    #[doc(hidden)]
    Direct(Arc<dyn SubscribingBroker>),
    /// A broker whose messages are first moved into the queues in the database, as those of RabbitMQ and Kafka are.
    #[doc(hidden)]
    Source(Arc<dyn SourceBroker>),
}

impl Broker {
    /// Converts `JetStream`, `RabbitMq`, `Kafka`, or your own adapter.
    pub fn new(broker: impl IntoBroker) -> Self {
        broker.into_broker()
    }

    fn publishing(&self) -> &dyn PublishingBroker {
        match self {
            Self::Database(broker) => broker.as_ref(),
            Self::Direct(broker) => broker.as_ref(),
            Self::Source(broker) => broker.as_ref(),
        }
    }
}

#[async_trait]
impl PublishingBroker for Broker {
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError> {
        self.publishing().publisher().await
    }

    fn describe(&self) -> BrokerInfo {
        BrokerInfo {
            is_source: matches!(self, Self::Source(_)),
            ..self.publishing().describe()
        }
    }

    fn can_lose_confirmed(&self) -> bool {
        self.publishing().can_lose_confirmed()
    }

    async fn check_loss_permissions(&self) -> Result<(), BrokerError> {
        self.publishing().check_loss_permissions().await
    }

    fn peers(&self, service: &str) -> Option<Arc<dyn Peers>> {
        self.publishing().peers(service)
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Broker").field(&self.describe()).finish()
    }
}

/// A value that can be the broker of a runtime: a [`Broker`], `JetStream`, `RabbitMq`, `Kafka`, or your own adapter.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a broker",
    label = "not a broker",
    note = "for NATS, enable the feature `nats` and write `.broker(JetStream::connect(\"nats://localhost:4222\").await?)`",
    note = "the features `rabbitmq` and `kafka` have the brokers `RabbitMq` and `Kafka`",
    note = "for the broker in the database, leave out `.broker(..)`"
)]
pub trait IntoBroker {
    /// Converts the value into a [`Broker`], without a request to a server.
    fn into_broker(self) -> Broker;
}

#[diagnostic::do_not_recommend]
impl IntoBroker for Broker {
    fn into_broker(self) -> Self {
        self
    }
}

#[doc(hidden)]
#[diagnostic::do_not_recommend]
impl<T: SourceBroker> IntoBroker for T {
    fn into_broker(self) -> Broker {
        Broker::Source(Arc::new(self))
    }
}
