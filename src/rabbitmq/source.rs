//! Reads one queue.

use std::{fmt, io, sync::Arc};

use futures_util::{FutureExt, StreamExt};
use lapin::{
    Channel, Consumer,
    options::{BasicAckOptions, BasicConsumeOptions, BasicQosOptions},
    types::{FieldTable, ShortString},
};
use outbox_core::broker::{BrokerError, Source, WireMessage, async_trait};

use super::{
    connection::{Connection, Endpoint},
    message,
};

/// Unacknowledged messages, at most. The store's next page arrives while it commits one.
const PREFETCH: u16 = 500;

/// Reads one queue of a [`RabbitMq`](super::RabbitMq) over its own connection. Dropping it closes the connection.
pub(super) struct RabbitMqSource {
    // Dropped first. A dropped consumer is cancelled, and the next reader could then overtake its unacknowledged messages.
    connection: Connection,
    channel: Channel,
    consumer: Consumer,
    endpoint: Arc<Endpoint>,
    /// The delivery tag of the last message that was returned and is not acknowledged.
    unacknowledged: Option<u64>,
}

impl RabbitMqSource {
    pub(super) async fn open(
        endpoint: &Arc<Endpoint>,
        queue: ShortString,
    ) -> Result<Self, BrokerError> {
        let action = format!("read the queue `{queue}`");
        let opening = async {
            let connection = endpoint.connect(queue.as_str()).await?;
            let channel = connection.create_channel().await?;
            let limited = channel.basic_qos(PREFETCH, BasicQosOptions::default());
            limited.await?;
            let (options, arguments) = (BasicConsumeOptions::default(), FieldTable::default());
            let consumer = channel.basic_consume(queue, "".into(), options, arguments);
            Ok(Self {
                consumer: consumer.await?,
                connection,
                channel,
                endpoint: Arc::clone(endpoint),
                unacknowledged: None,
            })
        };
        let opened = opening.await;
        opened.map_err(|error| endpoint.error(&action, &error))
    }

    fn error(&self, error: &lapin::Error) -> BrokerError {
        let action = format!("read the queue `{}`", self.consumer.queue());
        self.endpoint.error(&action, error)
    }
}

#[async_trait]
impl Source for RabbitMqSource {
    async fn receive(&mut self, max: usize) -> Result<Vec<WireMessage>, BrokerError> {
        let mut messages = Vec::new();
        // The only `await`, so that a dropped future has no messages.
        let mut next = Some(self.consumer.next().await);
        while let Some(delivery) = next {
            let cancelled = || io::Error::other("it was deleted, or the channel was closed").into();
            let delivery = delivery.unwrap_or_else(|| Err(cancelled()));
            let delivery = delivery.map_err(|error| {
                // The messages of this call are not returned, and so must not be acknowledged.
                self.unacknowledged = None;
                self.error(&error)
            })?;
            self.unacknowledged = Some(delivery.delivery_tag);
            messages.push(message::decode(delivery));
            if messages.len() >= max {
                break;
            }
            next = self.consumer.next().now_or_never();
        }
        Ok(messages)
    }

    async fn ack(&mut self) -> Result<(), BrokerError> {
        let Some(tag) = self.unacknowledged.take() else {
            return Ok(());
        };
        let options = BasicAckOptions { multiple: true };
        let acknowledged = self.channel.basic_ack(tag, options).await;
        acknowledged.map_err(|error| self.error(&error))
    }

    async fn close(self: Box<Self>) {
        self.connection.close().await;
    }
}

impl fmt::Debug for RabbitMqSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let queue = self.consumer.queue();
        f.debug_tuple("RabbitMqSource").field(&queue).finish()
    }
}
