//! The adapter for RabbitMQ, and its settings.

mod builder;
mod confirms;
mod connection;
mod message;
mod queues;
mod repair;
mod session;
mod source;
mod transport;

use std::{fmt, sync::Arc};

use outbox_core::broker::{
    BrokerError, BrokerInfo, Publisher, PublishingBroker, ReconnectingPublisher, async_trait,
};

use self::{
    connection::{AmqpConnection, Endpoint},
    session::RabbitMqSession,
};

pub use self::builder::RabbitMqBuilder;

/// A topic exchange of RabbitMQ, as the broker of a runtime or as a target of its relay. Cheap to clone.
///
/// ```no_run
/// # async fn example(bus: outbox::Bus) -> Result<(), Box<dyn std::error::Error>> {
/// let rabbitmq = outbox::RabbitMq::connect("amqp://shop:password@localhost").await?;
/// let running = bus.runtime().broker(rabbitmq).start().await?;
/// # Ok(())
/// # }
/// ```
///
/// The routing key of an event is its subject. Each consumer has a quorum queue with the name
/// `{exchange}.{service}.{consumer}`.
#[derive(Clone)]
pub struct RabbitMq {
    endpoint: Arc<Endpoint>,
    /// The connection that declares and counts queues. It never publishes, so a memory alarm of the server does not
    /// block it.
    control: Arc<tokio::sync::Mutex<Option<Arc<AmqpConnection>>>>,
}

/// A channel of the control connection.
struct ControlChannel {
    channel: lapin::Channel,
    /// This reference keeps the connection open, even if another operation replaces the control connection meanwhile.
    _connection: Arc<AmqpConnection>,
}

impl RabbitMq {
    /// Opens a new channel on the control connection. Each operation gets its own channel, because RabbitMQ closes a
    /// channel at an error, which would also fail other operations on it.
    async fn channel(&self) -> lapin::Result<ControlChannel> {
        let mut control = self.control.lock().await;
        let connection = match control
            .take()
            .filter(|connection| connection.status().connected())
        {
            Some(connection) => connection,
            None => Arc::new(self.endpoint.connect("control").await?),
        };
        *control = Some(Arc::clone(&connection));
        drop(control);
        let channel = connection.create_channel().await?;
        Ok(ControlChannel {
            channel,
            _connection: connection,
        })
    }
}

#[async_trait]
impl PublishingBroker for RabbitMq {
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError> {
        let endpoint = Arc::clone(&self.endpoint);
        Ok(Arc::new(
            ReconnectingPublisher::start(move || RabbitMqSession::open(Arc::clone(&endpoint)))
                .await?,
        ))
    }

    fn describe(&self) -> BrokerInfo {
        self.endpoint.describe()
    }
}

impl fmt::Debug for RabbitMq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RabbitMq").field(&self.describe()).finish()
    }
}
