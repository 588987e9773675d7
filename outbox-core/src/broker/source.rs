//! This module has the traits for brokers whose messages are moved into the queues in the database.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use uuid::Uuid;

use super::{error::BrokerError, publishing::PublishingBroker, subscribing::StartAt};
use crate::message::wire_message::WireMessage;

/// A broker that only has to keep messages until they are acknowledged. The *store*, which is outbox's database layer,
/// moves the messages into queues in the database, and provides retries, order, dead letters and replay.
///
/// The store limits each call to 10 s. It repeats a failed call, and the health report shows the error. A runtime
/// starts despite an error of the kind [`Unavailable`](super::BrokerErrorKind::Unavailable). An error of any other kind
/// makes the runtime's start fail.
#[async_trait]
pub trait SourceBroker: PublishingBroker {
    /// Refuses a consumer that needs a guarantee which the broker cannot give, such as the order of messages. The
    /// default refuses nothing.
    ///
    /// Each runtime calls this method at its start, with only the subjects of its own handlers. The other methods can
    /// also get subjects that only other releases of the service handle.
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
    /// [`Configuration`](super::BrokerErrorKind::Configuration) if the broker has recorded another installation. If two
    /// databases read one consumer, each would get only a part of the messages. The error's text says how to change the
    /// owner.
    async fn claim(&self, spec: &SourceSpec, installation: Uuid) -> Result<(), BrokerError> {
        let _ = (spec, installation);
        Ok(())
    }

    /// Makes the broker keep the messages of `spec.subjects` for the consumer. Subjects that were declared for the
    /// consumer earlier must stay declared.
    ///
    /// Each runtime calls this method at its start. The process that reads the consumer repeats the call before each
    /// `open`, and every 10 s. So this method is the place to refuse settings that can lose messages.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or a permission is missing.
    async fn declare(&self, spec: &SourceSpec) -> Result<(), BrokerError>;

    /// Returns whether the broker keeps acknowledged messages, and can [`rewind`](Self::rewind). The default is `false`, so
    /// the store reports a loss when its database has lost commits.
    fn can_rewind(&self) -> bool {
        false
    }

    /// Moves the consumer back to [`SourceSpec::position`], if the consumer has acknowledged later messages. The database
    /// has then lost these messages. The store calls this method before each [`open`](Self::open).
    ///
    /// Changes nothing if the consumer has read for longer than `limit` since that position.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or a permission is missing.
    async fn rewind(
        &self,
        spec: &SourceSpec,
        limit: Option<Duration>,
    ) -> Result<Rewound, BrokerError> {
        let _ = (spec, limit);
        Ok(Rewound::NotNeeded)
    }

    /// Starts to read a [declared](Self::declare) consumer.
    ///
    /// Only the process that has the consumer's lease calls this method. But a frozen process can still have an open
    /// source after its lease has expired. The new source must get the old source's unacknowledged messages before any
    /// later message with the same ordering key.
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
    /// End the result when its messages have [`WireMessage::PAGE_BYTES`].
    ///
    /// The headers must come from [`binding::import`](crate::message::binding::import). Set [`WireMessage::id`] if the
    /// broker identifies the message in the same way at each delivery. A message without an id and without CloudEvents
    /// attributes needs a handler with an `id` function.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the next call returns the messages that the dropped future had already received.
    ///
    /// # Errors
    ///
    /// The connection has ended, or the consumer was deleted.
    async fn receive(&mut self, max: usize) -> Result<Vec<WireMessage>, BrokerError>;

    /// Describes the position after the messages that [`receive`](Self::receive) has returned. The store commits the text
    /// with these messages. The default suits a broker that cannot [rewind](SourceBroker::rewind).
    fn position(&self) -> Option<String> {
        None
    }

    /// Adds what this source has skipped to the saved [baseline](SourceSpec::checkpoint). Returns `None` if the
    /// baseline needs no change, as the default does.
    ///
    /// The store saves the result before it calls [`ack`](Self::ack). So [`backlog`](SourceBroker::backlog) can report
    /// a loss when a later release has a handler for the skipped messages.
    fn amend_checkpoint(&self, saved: Option<&str>) -> Option<String> {
        let _ = saved;
        None
    }

    /// Acknowledges all messages that [`receive`](Self::receive) has returned. The store calls this method after it has
    /// committed these messages to the database, and every few seconds without new messages.
    ///
    /// # Errors
    ///
    /// The connection has ended. The messages come again, and the inbox drops the copies.
    async fn ack(&mut self) -> Result<(), BrokerError>;

    /// Returns the unacknowledged messages to the broker. The store waits at most half a second for this method, and
    /// then drops the future.
    async fn close(self: Box<Self>);
}

/// A consumer of a [`SourceBroker`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent of each other"
)]
pub struct SourceSpec {
    /// The names of service and consumer, such as `shop.mails`.
    pub name: String,
    /// The subjects that the consumer's processes handle. They can have the wildcards `*` and `>`.
    pub subjects: Vec<String>,
    /// The subject of each event type that the consumer's processes handle. A subject can have wildcards. An adapter can
    /// use it for a CloudEvent that arrives without a subject.
    pub subjects_by_type: BTreeMap<String, String>,
    /// Which messages a handler starts with, if a release adds it to the consumer. With `Now`, it is no loss that the
    /// consumer has skipped the earlier messages of that handler.
    pub start_of_added: StartAt,
    /// The subjects that this runtime adds to the consumer, and that the service may have published before. A broker that
    /// has not kept their messages returns a [loss](SourceBacklog::loss). The list is empty after the runtime's start, and
    /// with [`StartAt::Now`].
    pub published_before: Vec<String>,
    /// Which messages a new consumer starts with. The value is always `Beginning` if the database knows the consumer
    /// from an earlier run. So no message is skipped if the broker has forgotten the consumer's position.
    pub start: StartAt,
    /// Whether the messages of each ordering key must arrive in the order in which they were published.
    pub ordered: bool,
    /// Whether a handler takes a saga. Such a consumer is ordered by default, so a source that cannot keep the order
    /// between its subjects warns, and does not refuse the consumer.
    pub has_saga: bool,
    /// Whether the last call of `backlog` has [found](SourceBacklog::is_missing) the consumer in the broker. If so,
    /// `declare` must not create a missing consumer, and must fail instead. Otherwise a deletion of the consumer
    /// between the two calls, and the loss of its messages, would go unreported.
    pub exists: bool,
    /// An upper bound of the time for which the consumer has not read. It is set only for the `declare` before reading
    /// begins, and only if the consumer has read one of the subjects from this broker before.
    ///
    /// After a long time, the broker can have forgotten the consumer's position, and the inbox can have forgotten the
    /// handled messages. The adapter must then not deliver the old messages again, because they would be handled twice.
    pub idle_for: Option<Duration>,
    /// The [baseline](SourceBacklog::checkpoint) that an earlier call of `backlog` has returned, such as Kafka's
    /// offsets at that time. `backlog` compares it with the broker's present state to find messages that were deleted
    /// unread.
    ///
    /// If the service has changed its broker, another adapter has written the text. Ignore a text that you cannot
    /// parse.
    pub checkpoint: Option<String>,
    /// The last [position](Source::position) that the database has. It is set for `rewind` and `open`. Ignore a text that
    /// you cannot parse.
    pub position: Option<String>,
}

/// The result of [`SourceBroker::rewind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rewound {
    /// The database has all acknowledged messages.
    NotNeeded,
    /// The consumer reads up to this number of messages again.
    Messages(u64),
    /// Nothing was changed, because the position is further back than the limit.
    TooFar,
}

/// The messages and readers of one consumer in a [`SourceBroker`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceBacklog {
    /// Messages that wait in the broker.
    pub pending: u64,
    /// The number of readers of the consumer: each open [`Source`] in any process, and each other program that reads
    /// it. `None` if the number is not known.
    pub readers: Option<u32>,
    /// Whether the consumer does not exist in the broker, which therefore keeps no messages for it. If the consumer has
    /// existed before, the store reports a loss. The field is `false` for a broker that keeps all messages for all
    /// consumers.
    pub is_missing: bool,
    /// Why the consumer misses messages although no call fails, such as a missing topic. The health report shows the
    /// text.
    pub problem: Option<String>,
    /// A description of the messages that the broker has deleted since the [baseline](SourceSpec::checkpoint),
    /// perhaps before the consumer read them. The store records the loss before its next call of `declare`. The health
    /// report shows the loss until an operator acknowledges it.
    pub loss: Option<String>,
    /// The broker's present state in a format of the adapter's choice, such as Kafka's offsets. The store saves the
    /// text, and passes it to the next call of `backlog` in `SourceSpec::checkpoint`. That call compares the two states
    /// to find lost messages.
    pub checkpoint: Option<String>,
}
