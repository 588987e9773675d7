//! The brokers that scenarios compare.

use crate::{traffic::driver::Outcome, world::World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Broker {
    Database,
    JetStream,
    #[cfg(feature = "rabbitmq")]
    RabbitMq,
}

pub(crate) const BROKERS: &[(&str, Broker)] = &[
    ("the database", Broker::Database),
    ("JetStream", Broker::JetStream),
    #[cfg(feature = "rabbitmq")]
    ("RabbitMQ", Broker::RabbitMq),
];

impl Broker {
    /// Prepares this broker of `world`, and returns its URL.
    pub(crate) async fn start(self, world: &World) -> Outcome<Option<String>> {
        Ok(match self {
            Self::Database => None,
            Self::JetStream => {
                world.purge().await?;
                Some(world.nats.nats().url().to_owned())
            }
            #[cfg(feature = "rabbitmq")]
            Self::RabbitMq => Some(
                world
                    .rabbitmq
                    .get_or_init(outbox_tests::RabbitMqServer::start)
                    .await
                    .url(),
            ),
        })
    }
}
