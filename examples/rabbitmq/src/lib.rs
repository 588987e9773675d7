//! A relay can publish to RabbitMQ with this adapter. Copy it into your service:
//!
//! ```ignore
//! let rabbitmq = RabbitMq::new("amqp://localhost", "events");
//! bus.runtime().target("billing", rabbitmq).start().await?;
//! ```
//!
//! Messages go to a topic exchange, with their subject as the routing key. The services that read them declare durable quorum
//! queues, and bind them to the exchange. An event waits in the outbox until a queue takes it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use lapin::{
    BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, ExchangeKind,
    options::{BasicPublishOptions, ConfirmSelectOptions, ExchangeDeclareOptions},
    types::{AMQPValue, FieldTable},
};
use outbox_core::{
    broker::{
        BrokerError, FailureKind, PublishAck, PublishFailure, Publisher, PublishingBroker,
        WireMessage,
    },
    subject,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

/// How long a confirmation may take.
const ANSWER: Duration = Duration::from_secs(5);
/// How often the connection is looked after, and the pause before the next attempt to connect.
const LOOK: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(1);
/// In AMQP: the message is written to the disk.
const PERSISTENT: u8 = 2;

/// A topic exchange of a RabbitMQ server.
#[derive(Debug, Clone)]
pub struct RabbitMq {
    url: Arc<str>,
    exchange: Arc<str>,
}

impl RabbitMq {
    /// The exchange with this name. It is created if it is missing. `url` is `amqp://user:password@host:port/vhost`.
    pub fn new(url: impl Into<Arc<str>>, exchange: impl Into<Arc<str>>) -> Self {
        Self {
            url: url.into(),
            exchange: exchange.into(),
        }
    }

    async fn connect(&self) -> lapin::Result<(Connection, Channel)> {
        let connection = Connection::connect(&self.url, ConnectionProperties::default()).await?;
        let channel = connection.create_channel().await?;
        channel
            .confirm_select(ConfirmSelectOptions::default())
            .await?;
        let options = ExchangeDeclareOptions {
            durable: true,
            ..ExchangeDeclareOptions::default()
        };
        let name = self.exchange.as_ref().into();
        channel
            .exchange_declare(name, ExchangeKind::Topic, options, FieldTable::default())
            .await?;
        Ok((connection, channel))
    }

    /// Connects again and again.
    async fn stay_connected(self, link: watch::Sender<Option<Link>>) {
        for number in 1.. {
            match self.connect().await {
                Ok((connection, channel)) => {
                    let status = (connection.status().clone(), channel.status().clone());
                    link.send_replace(Some(Link { number, channel }));
                    while status.0.connected() && status.1.connected() {
                        sleep(LOOK).await;
                    }
                    link.send_replace(None);
                }
                Err(error) => {
                    tracing::warn!(exchange = %self.exchange, %error, "no connection to RabbitMQ; events wait in the outbox");
                    link.send_replace(None);
                    sleep(RETRY).await;
                }
            }
        }
    }
}

impl PublishingBroker for RabbitMq {
    type Publisher = RabbitPublisher;

    async fn publisher(&self) -> Result<RabbitPublisher, BrokerError> {
        let (sender, mut link) = watch::channel(None);
        let connecting = tokio::spawn(self.clone().stay_connected(sender));
        // A server that is away is no error.
        let _ = timeout(ANSWER, link.changed()).await;
        Ok(RabbitPublisher {
            exchange: Arc::clone(&self.exchange),
            link,
            confirmed: Arc::default(),
            _connecting: AbortOnDropHandle::new(connecting),
        })
    }
}

/// Publishes over one connection. Dropping it closes the connection.
#[derive(Debug)]
pub struct RabbitPublisher {
    exchange: Arc<str>,
    link: watch::Receiver<Option<Link>>,
    /// RabbitMQ gives messages no numbers, so the confirmed ones are counted.
    confirmed: Arc<AtomicU64>,
    _connecting: AbortOnDropHandle<()>,
}

/// A connection, and its number.
#[derive(Debug, Clone)]
struct Link {
    number: u64,
    channel: Channel,
}

impl Publisher for RabbitPublisher {
    fn publish(
        &self,
        message: WireMessage,
    ) -> impl Future<Output = Result<PublishAck, PublishFailure>> + Send + 'static {
        let link = self.link.borrow().clone();
        let (exchange, confirmed) = (Arc::clone(&self.exchange), Arc::clone(&self.confirmed));
        async move {
            let subject = message.subject.as_str();
            let failed =
                |kind, text: &str| PublishFailure::new(kind, format!("`{subject}`: {text}"));
            let lost = |error: lapin::Error| failed(FailureKind::Disconnected, &error.to_string());
            subject::validate(subject)
                .map_err(|error| PublishFailure::new(FailureKind::Rejected, error.to_string()))?;
            let Some(Link { channel, .. }) = link else {
                return Err(failed(
                    FailureKind::Disconnected,
                    "not connected to RabbitMQ",
                ));
            };
            let answer = async {
                // Mandatory: a message that no queue takes comes back. Otherwise it would be lost.
                let options = BasicPublishOptions {
                    mandatory: true,
                    ..BasicPublishOptions::default()
                };
                let (exchange, key) = (exchange.as_ref().into(), subject.into());
                let sent = channel
                    .basic_publish(
                        exchange,
                        key,
                        options,
                        &message.payload,
                        properties(&message),
                    )
                    .await?;
                sent.await
            };
            let answer = timeout(ANSWER, answer).await;
            let answer = answer.map_err(|_| failed(FailureKind::TimedOut, "no confirmation"))?;
            match answer.map_err(lost)? {
                Confirmation::Ack(None) => Ok(PublishAck {
                    sequence: confirmed.fetch_add(1, Ordering::Relaxed) + 1,
                    stream: exchange,
                    duplicate: false,
                }),
                Confirmation::Ack(Some(_)) | Confirmation::Nack(Some(_)) => Err(failed(
                    FailureKind::NoStream,
                    "no queue is bound for this routing key",
                )),
                _ => Err(failed(
                    FailureKind::Unavailable,
                    "a queue is full or has no leader",
                )),
            }
        }
    }

    fn connection(&self) -> Option<u64> {
        self.link.borrow().as_ref().map(|link| link.number)
    }
}

/// The CloudEvents attributes are headers with their usual names, such as `ce-type`. Of headers with the same name, the last
/// one counts, as AMQP has a table of them.
fn properties(message: &WireMessage) -> BasicProperties {
    let mut headers = FieldTable::default();
    for (name, value) in message.headers.iter() {
        headers.insert(name.into(), AMQPValue::LongString(value.into()));
    }
    let content_type = message.headers.get("ce-datacontenttype");
    let properties = BasicProperties::default()
        .with_delivery_mode(PERSISTENT)
        .with_content_type(content_type.unwrap_or("application/json").into())
        .with_headers(headers);
    match message.id {
        Some(id) => properties.with_message_id(id.to_string().into()),
        None => properties,
    }
}
