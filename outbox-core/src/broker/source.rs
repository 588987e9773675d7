//! This module has the traits for brokers whose messages are moved into the queues in the database.

use std::time::Duration;

use async_trait::async_trait;
use uuid::Uuid;

use super::{error::BrokerError, publishing::PublishingBroker, subscribing::StartAt};
use crate::message::wire_message::WireMessage;

/// A broker that only has to keep messages until they are acknowledged. The store moves them into its queues, and
/// provides retries, order, dead letters and replay.
///
/// The store limits each call to 10 s. It repeats a failed call, and health shows the error. The kind
/// [`Unavailable`](super::BrokerErrorKind::Unavailable) lets a runtime start. Each other kind refuses the start.
#[async_trait]
pub trait SourceBroker: PublishingBroker {
    /// Refuses a consumer whose promises the broker cannot keep. Each runtime calls it at its start, with the subjects
    /// of the handlers in its build. The other methods can also get the subjects of other builds. The default refuses
    /// nothing.
    ///
    /// # Errors
    ///
    /// [`Configuration`](super::BrokerErrorKind::Configuration), with what to change.
    fn validate(&self, spec: &SourceSpec) -> Result<(), BrokerError> {
        let _ = spec;
        Ok(())
    }

    /// Records that the consumer belongs to the database with this [installation id](super::Owner::installation). The
    /// store calls it before [`declare`](Self::declare), whenever reading begins. The default records nothing.
    ///
    /// # Errors
    ///
    /// [`Configuration`](super::BrokerErrorKind::Configuration) if the broker has recorded another installation. Each
    /// database would get only a part of the messages. The text says how to change the owner.
    async fn claim(&self, spec: &SourceSpec, installation: Uuid) -> Result<(), BrokerError> {
        let _ = (spec, installation);
        Ok(())
    }

    /// Makes the broker keep the messages of `spec.subjects` for the consumer. Other subjects of the consumer stay.
    ///
    /// Each runtime calls this method at its start. The process that reads the consumer repeats the call before each
    /// `open`, and every 10 s. So this method is the place to refuse settings that can lose messages.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or a permission is missing.
    async fn declare(&self, spec: &SourceSpec) -> Result<(), BrokerError>;

    /// Starts to read a [declared](Self::declare) consumer.
    ///
    /// A lease chooses one process per consumer. A frozen process can still have a source after its lease has ended.
    /// The new source must get that source's unacknowledged messages before later messages of their ordering keys.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or a permission is missing.
    async fn open(&self, spec: &SourceSpec) -> Result<Box<dyn Source>, BrokerError>;

    /// Counts the messages that wait for the consumer. A consumer that is not declared has none. Each runtime calls it
    /// every few seconds.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or a permission is missing.
    async fn backlog(&self, spec: &SourceSpec) -> Result<SourceBacklog, BrokerError>;

    /// Stops keeping the messages of `spec.subjects`, because their handlers were removed. The default suits brokers
    /// that keep all messages for all consumers.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or a permission is missing.
    async fn unbind(&self, spec: &SourceSpec) -> Result<(), BrokerError> {
        let _ = spec;
        Ok(())
    }

    /// Deletes the consumer with this [name](SourceSpec::name), and its waiting messages. A missing consumer is no error.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the change.
    async fn remove(&self, name: &str) -> Result<(), BrokerError>;
}

/// Reads the messages of one consumer. After an error, the store closes the source and opens another one.
#[async_trait]
pub trait Source: Send + 'static {
    /// Waits for a message, and returns it with those that have arrived after it: at most `max`, in the broker's order.
    ///
    /// The headers must come from [`binding::import`](crate::message::binding::import). Set [`WireMessage::id`] if the
    /// broker identifies the message in the same way at each delivery. A message without an id and without CloudEvents
    /// attributes needs a handler with an `id` function.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the next call returns the messages that it had.
    ///
    /// # Errors
    ///
    /// The connection has ended, or the consumer was deleted.
    async fn receive(&mut self, max: usize) -> Result<Vec<WireMessage>, BrokerError>;

    /// Acknowledges all messages that [`receive`](Self::receive) has returned. The store calls it after its commit, and
    /// every few seconds without new messages.
    ///
    /// # Errors
    ///
    /// The connection has ended. The messages come again, and the inbox drops the copies.
    async fn ack(&mut self) -> Result<(), BrokerError>;

    /// Returns the unacknowledged messages to the broker. The store waits for half a second, and then drops the future.
    async fn close(self: Box<Self>);
}

/// A consumer of a [`SourceBroker`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceSpec {
    /// The names of service and consumer, such as `shop.mails`.
    pub name: String,
    /// The subjects that the consumer's processes handle. They can have the wildcards `*` and `>`.
    pub subjects: Vec<String>,
    /// Which messages a new consumer starts with. It is `Beginning` for a consumer that the database knows, so that a
    /// broker that has forgotten the consumer skips nothing.
    pub start: StartAt,
    /// Whether the messages of each ordering key must arrive in the order in which they were published.
    pub ordered: bool,
    /// Whether the [backlog](SourceBacklog::is_missing) has just found the consumer. `declare` must then fail if the
    /// consumer is missing, and not create it. Otherwise a deletion between the two calls would go unreported.
    pub exists: bool,
    /// An upper bound of the time for which the consumer has not read. It is set only for the `declare` before reading
    /// begins, and only if the consumer has read one of the subjects from this broker before.
    ///
    /// The inbox forgets old messages. So a broker that has forgotten the consumer's position meanwhile must not
    /// deliver the old messages again.
    pub idle_for: Option<Duration>,
    /// The last [checkpoint](SourceBacklog::checkpoint) that the store has recorded. It can be that of another kind of
    /// broker.
    pub checkpoint: Option<String>,
}

/// The messages and readers of one consumer in a [`SourceBroker`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceBacklog {
    /// Messages that wait in the broker.
    pub pending: u64,
    /// The open sources of all processes, and other programs that read the consumer. `None` if that is not known.
    pub readers: Option<u32>,
    /// Whether the consumer does not exist in the broker, which therefore keeps no messages for it. If the consumer has
    /// existed before, the store reports a loss. The field is `false` for a broker that keeps all messages for all
    /// consumers.
    pub is_missing: bool,
    /// Why the consumer misses messages although no call fails, such as a missing topic. Health shows it.
    pub problem: Option<String>,
    /// What the broker has deleted since the [checkpoint](SourceSpec::checkpoint), perhaps before the consumer read it.
    /// The store records the loss before its next call of `declare`, and reports it until an operator acknowledges it.
    pub loss: Option<String>,
    /// The state that the next call needs to find a loss, in any format.
    pub checkpoint: Option<String>,
}
