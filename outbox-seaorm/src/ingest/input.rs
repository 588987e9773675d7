//! The interface through which a transfer gets messages from a broker.

use async_trait::async_trait;
use outbox_core::broker::{BrokerError, StreamPosition, Subscription, WireMessage};

/// The messages of one consumer in a broker other than the database. They are committed to the consumer's queue before
/// they are acknowledged.
#[async_trait]
pub(super) trait Input: Send + 'static {
    /// Returns the largest number of messages that one transaction moves.
    fn page_size(&self) -> usize {
        100
    }

    /// Returns up to `max` messages in the order of their stream. Returns within some seconds if there are none.
    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError>;

    /// Returns whether the last `receive` has returned messages that the consumer can have got before its last rewind.
    fn reads_again(&self) -> bool {
        false
    }

    /// Returns the position after the last `receive`, if the database has to commit it with the messages.
    fn position(&self) -> Option<String> {
        None
    }

    /// Acknowledges the messages of the last `receive`. If the acknowledgement is lost, the broker redelivers them.
    async fn ack(&mut self);

    /// Returns the unacknowledged messages to the broker, so that another process can continue.
    async fn close(&mut self);
}

/// The result of [`Input::receive`].
pub(super) enum Received {
    Page(ReceivedPage),
    /// This process cannot reach the broker. Another process may be able to continue.
    Stalled,
    /// The queue has lost this number of messages that this process had committed.
    LostCommits(u64),
    /// No further message will come.
    Ended,
}

/// The messages that one transaction moves into the queue. A page can be empty.
pub(super) struct ReceivedPage {
    pub(super) messages: Vec<(WireMessage, StreamPosition)>,
    /// If this flag is set, the transfer has caught up: the broker had no further message for the consumer, at some
    /// time since the previous page with this flag.
    pub(super) caught_up: bool,
}

/// The input for a backfill of a consumer without `.ordered()`. After a subject was added to the consumer, it returns
/// the stream's older messages of that subject, and then ends.
pub(super) struct BackfillInput(pub(super) Box<dyn Subscription>);

#[async_trait]
impl Input for BackfillInput {
    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError> {
        let messages = self.0.backfill(max, false).await?;
        if messages.is_empty() {
            return Ok(Received::Ended);
        }
        Ok(Received::Page(ReceivedPage {
            messages,
            caught_up: false,
        }))
    }

    /// Does nothing, because the request for the next page acknowledges this page.
    async fn ack(&mut self) {}

    async fn close(&mut self) {
        self.0.close().await;
    }
}
