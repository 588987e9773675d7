//! Where a transfer gets its messages from.

use async_trait::async_trait;
use outbox_core::broker::{BrokerError, StreamPosition, Subscription, WireMessage};

/// The messages of one consumer in another broker. They are committed to the consumer's queue before they are acknowledged.
#[async_trait]
pub(super) trait Input: Send + 'static {
    /// How many messages are moved with one transaction.
    fn page_size(&self) -> usize {
        100
    }

    /// Returns up to `max` messages in the order of their stream. Returns within some seconds if there are none.
    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError>;

    /// Acknowledges the messages of the last `receive`. If the broker does not confirm this, it delivers them again.
    async fn ack(&mut self);

    /// Returns the unacknowledged messages to the broker, so that another process can continue.
    async fn close(&mut self);
}

pub(super) enum Received {
    Messages {
        messages: Vec<(WireMessage, StreamPosition)>,
        /// The broker had no other messages at some time since the previous result with this flag.
        caught_up: bool,
    },
    /// This process cannot continue. Another one may be able to.
    Stalled,
    /// No further message will come.
    Ended,
}

/// The older messages of a subject that was added to a consumer without `.ordered()`.
pub(super) struct Backfill(pub(super) Box<dyn Subscription>);

#[async_trait]
impl Input for Backfill {
    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError> {
        let messages = self.0.backfill(max, false).await?;
        Ok(match messages.is_empty() {
            true => Received::Ended,
            false => Received::Messages {
                messages,
                caught_up: false,
            },
        })
    }

    /// The request for the next page confirms this one.
    async fn ack(&mut self) {}

    async fn close(&mut self) {
        self.0.close().await;
    }
}
