//! This module reads the messages of one queue.

use std::{fmt, io, sync::Arc};

use futures_util::{FutureExt, StreamExt};
use lapin::{
    Channel, Consumer,
    options::{BasicAckOptions, BasicConsumeOptions, BasicQosOptions},
    types::{FieldTable, ShortString},
};
use outbox_core::broker::{BrokerError, Source, WireMessage, async_trait};

use super::{
    connection::{AmqpConnection, Endpoint},
    message,
};

/// The most unacknowledged messages that the server sends. The client keeps them in memory, and RabbitMQ has no such limit in
/// bytes. So the number is only as large as a commit to the database needs to be efficient.
const PREFETCH: u16 = 128;

/// Reads one queue of a [`RabbitMq`](super::RabbitMq) over its own connection. Dropping it closes the connection.
pub(super) struct RabbitMqSource {
    // The connection is the first field, so that it is dropped before the consumer. Dropping the consumer first would
    // cancel it, and the next reader could then overtake its unacknowledged messages.
    connection: AmqpConnection,
    channel: Channel,
    consumer: Consumer,
    endpoint: Arc<Endpoint>,
    /// The delivery tag of the last message that `receive` has returned, until `ack` acknowledges all messages up to
    /// this tag.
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
            let options = BasicConsumeOptions::default();
            let arguments = FieldTable::default();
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
        let mut bytes = 0;
        // This is the only `await`, so a dropped future has taken no message yet.
        let mut next = Some(self.consumer.next().await);
        while let Some(delivery) = next {
            let cancelled = || io::Error::other("it was deleted, or the channel was closed").into();
            let result = delivery.unwrap_or_else(|| Err(cancelled()));
            let delivery = result.map_err(|error| {
                // The messages of this call are not returned, and so must not be acknowledged.
                self.unacknowledged = None;
                self.error(&error)
            })?;
            self.unacknowledged = Some(delivery.delivery_tag);
            let message = message::decode(delivery);
            bytes += message.size();
            messages.push(message);
            if messages.len() >= max || bytes >= WireMessage::PAGE_BYTES {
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
