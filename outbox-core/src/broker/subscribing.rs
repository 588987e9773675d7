//! This module has the traits through which consumers read. A broker delivers each message, and redelivers it until the
//! consumer settles it.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use futures_util::{future::BoxFuture, stream::BoxStream};
use uuid::Uuid;

use super::{
    DeadLetter, PublishingBroker,
    dead_letters::Replayed,
    error::BrokerError,
    identity::Owner,
    inspect::Inspect,
    limits::{ConsumerLimits, DeliveryMode},
    position::{PassedMessage, PassedRange, RecordedStart, ServerMark},
};
use crate::{
    message::saga::SagaRouting,
    message::{
        foreign::KeyFunctions,
        wire_message::{StreamPosition, WireMessage},
    },
    policy::DeadKeyPolicy,
};

/// A broker that delivers messages to named consumers, and counts their deliveries.
///
/// Only `outbox-nats` implements this trait, and any release can change it. Other adapters implement
/// [`SourceBroker`](super::SourceBroker).
#[async_trait]
pub trait SubscribingBroker: PublishingBroker + Inspect {
    /// Returns a broker whose consumers and dead letters belong to `owner`. This method sends no request to the server.
    ///
    /// Two services can have consumers of the same name, and each of these consumers gets every message. The returned
    /// broker refuses consumers and dead letters that belong to the same service in another
    /// [installation](Owner::installation).
    #[must_use]
    fn owned_by(&self, owner: &Owner) -> Arc<dyn SubscribingBroker>;

    /// Opens the consumer that `spec` describes. Creates the broker's durable consumer if it is missing, and verifies
    /// its settings otherwise.
    ///
    /// # Errors
    ///
    /// An error of the kind [`Configuration`](super::BrokerErrorKind::Configuration) names what is wrong: no stream
    /// carries a subject, a setting differs, or a permission is missing. After
    /// [`Unavailable`](super::BrokerErrorKind::Unavailable), a later call can succeed. After
    /// [`PositionLost`](super::BrokerErrorKind::PositionLost), the caller subscribes again with the consumer's
    /// [history](ConsumerSpec::history).
    async fn subscribe(&self, spec: &ConsumerSpec) -> Result<Box<dyn Subscription>, BrokerError>;

    /// Opens a consumer that belongs to one [`Instance`], and gets the messages that are stored from the instance's
    /// start on.
    ///
    /// Other consumers and instances get these messages, too. [`consumers`](Inspect::consumers) does not list the
    /// consumer, and the broker forgets it when its process has ended. Opening it again continues at its position.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`subscribe`](Self::subscribe).
    async fn subscribe_instance(
        &self,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> Result<Box<dyn Subscription>, BrokerError>;

    /// Stops the delivery of `subject` to a consumer, at an operator's command. `spec.subjects` are the subjects that
    /// the consumer keeps.
    ///
    /// Returns `false` if one of `spec.subjects` reaches the consumer only through `subject`. Otherwise removes all subjects except `spec.subjects` from the consumer, and
    /// returns `true`.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the change.
    async fn unsubscribe(&self, spec: &ConsumerSpec, subject: &str) -> Result<bool, BrokerError>;

    /// Returns the errors of [`subscribe`](Self::subscribe) that show before a consumer is created or changed. Without `specs`, it
    /// still fails if another database owns the service.
    ///
    /// # Errors
    ///
    /// As `subscribe`.
    async fn check(&self, specs: &[ConsumerSpec]) -> Result<(), BrokerError>;

    /// Returns the age of the oldest message that the consumer has not settled, whether it was delivered or not.
    /// Returns `None` if there is no such message, or if the permission to ask the broker is missing.
    ///
    /// Inbox rows that are younger than this age are not pruned, because the broker may deliver their messages again.
    ///
    /// # Errors
    ///
    /// Returns a [`BrokerError`] if the age is not known now, for example before the consumer has subscribed.
    async fn oldest_unsettled(&self, spec: &ConsumerSpec) -> Result<Option<Duration>, BrokerError>;

    /// Reads the messages of `range` that the consumer has taken, without a change of the consumer. Each of the returned streams has
    /// some of the messages, in their order.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the request.
    async fn read_passed(
        &self,
        range: &PassedRange,
    ) -> Result<Vec<BoxStream<'static, Result<PassedMessage, BrokerError>>>, BrokerError>;

    /// Publishes the copy of a dead letter to the broker's DLQ, or replaces its older copy. Repeating the call changes
    /// nothing.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the copy.
    async fn copy_dead_letter(&self, letter: &DeadLetter) -> Result<(), BrokerError>;

    /// Deletes the copy of a dead letter from the DLQ. A missing copy is no error.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the request.
    async fn delete_copy(&self, consumer: &str, origin: &StreamPosition)
    -> Result<(), BrokerError>;
}

/// The settings of a consumer in the broker.
#[derive(Debug, Clone)]
pub struct ConsumerSpec {
    /// The consumer's name, which also identifies its durable consumer in the broker.
    pub name: String,
    /// The subjects of the events that the consumer's handlers take.
    pub subjects: Vec<String>,
    /// The time for which the broker waits for an acknowledgement or a heartbeat, before it redelivers a message. The
    /// default is 30 s.
    pub ack_wait: Duration,
    /// The position at which a new durable consumer starts.
    pub start: StartAt,
    /// The policy of an ordered consumer, or `None` for a consumer without order.
    ///
    /// An ordered consumer gets the next message of an ordering key only after the previous message is settled. The
    /// policy says whether later messages of the key wait for a dead letter. The consumer's queue in the database
    /// enforces the order.
    pub order: Option<DeadKeyPolicy>,
    /// What the inbox knows about the consumer's earlier work. The broker uses it to choose where a consumer without a
    /// position starts. The value is [`Unknown`](History::Unknown) until the broker has returned
    /// [`BrokerErrorKind::PositionLost`](super::BrokerErrorKind::PositionLost).
    pub history: History,
    /// The positions that the database has recorded.
    pub recorded: RecordedStart,
    /// The functions from `#[handler(key = ..)]`, which compute a message's ordering key. The consumer's queue in the
    /// database calls them.
    pub keys: KeyFunctions,
    /// The limits that the consumer's queue in the database enforces.
    pub limits: ConsumerLimits,
    /// The handlers that take a saga. The consumer's queue in the database keeps the order of each saga's messages.
    pub sagas: SagaRouting,
}

impl ConsumerSpec {
    /// Returns how the consumer's messages are delivered.
    #[must_use]
    pub const fn delivery_mode(&self) -> DeliveryMode {
        if self.limits.key_limit.is_some() {
            return DeliveryMode::KeyLimit;
        }
        match (self.order, self.limits.global_concurrency) {
            (None, None) => DeliveryMode::Plain,
            (None, Some(_)) => DeliveryMode::GlobalLimit,
            (Some(_), None) => DeliveryMode::Ordered,
            (Some(_), Some(_)) => DeliveryMode::OrderedWithGlobalLimit,
        }
    }
}

/// Identifies one runtime for a consumer with `on_every_instance`. Such a consumer gets each message once in each
/// runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Instance {
    /// The runtime's id.
    pub id: Uuid,
    /// The time at which the runtime's consumers started.
    pub started: Instant,
    /// Whether the subscription is opened later than the runtime's start. It must then also deliver the messages that
    /// were stored since [`started`](Self::started).
    pub is_late: bool,
}

/// The history of a consumer in the inbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum History {
    /// The inbox has not been queried.
    #[default]
    Unknown,
    /// The inbox has no message of the consumer, so the consumer is new.
    Empty,
    /// The consumer has handled messages.
    Handled {
        /// The time since the consumer handled the oldest message that the inbox remembers.
        oldest: Duration,
        /// The time since the consumer handled its latest message.
        latest: Duration,
    },
}

/// Which messages a new consumer starts with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartAt {
    /// All messages that the stream still has.
    #[default]
    Beginning,
    /// Only messages that are published after the consumer was created.
    Now,
}

/// The delivering side of a broker for one consumer.
#[async_trait]
pub trait Subscription: fmt::Debug + Send + 'static {
    /// Waits for at least one message, and returns at most `demand` messages. Messages that an earlier call has
    /// requested from the broker, and has not returned, count towards `demand`. The subscription recovers from outages,
    /// and logs them.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no delivered message. The next call returns such messages.
    ///
    /// # Errors
    ///
    /// Returns a [`BrokerError`] if waiting cannot correct the failure, for example if the durable consumer was
    /// deleted. The caller then opens the subscription again.
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError>;

    /// Waits for messages as [`pull`](Self::pull) does, but at most for the time `within`. It then returns the messages
    /// that have arrived, which may be none, and leaves no request open at the broker. If `within` is zero, no new
    /// messages are requested.
    ///
    /// The default suits brokers that send nothing after a [`pull`](Self::pull) was dropped.
    ///
    /// # Cancel safety
    ///
    /// This method behaves as [`pull`](Self::pull) does.
    ///
    /// # Errors
    ///
    /// This method behaves as [`pull`](Self::pull) does.
    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Vec<Delivered>, BrokerError> {
        let pulled = tokio::time::timeout(within, self.pull(demand)).await;
        pulled.unwrap_or_else(|_| Ok(Vec::new()))
    }

    /// Returns up to `demand` messages that wait for the consumer now, which may be none. Does not wait for more, and
    /// leaves no request open at the broker.
    ///
    /// # Cancel safety
    ///
    /// This method behaves as [`pull`](Self::pull) does.
    ///
    /// # Errors
    ///
    /// This method behaves as [`pull`](Self::pull) does.
    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.pull_within(demand, Duration::from_millis(1)).await
    }

    /// Returns up to `max` older messages of a subject that was added to the consumer later, in the order of the
    /// stream. The consumer's position is already beyond these messages, so `pull` does not deliver them. Call this
    /// method while [`ConsumerBacklog::needs_backfill`] is set.
    ///
    /// The next call marks the returned messages as copied, so save them in the database first. After
    /// [`close`](Self::close), messages without that mark are returned again. An empty result ends the backfill, and is
    /// the default.
    ///
    /// With `in_order`, the result also has the unsettled messages of the consumer's other subjects that lie between
    /// the returned messages.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or the permission to read the stream is missing.
    #[expect(
        clippy::fn_params_excessive_bools,
        reason = "the signature is part of the interface for adapters"
    )]
    async fn backfill(
        &mut self,
        max: usize,
        in_order: bool,
    ) -> Result<Vec<(WireMessage, StreamPosition)>, BrokerError> {
        let _ = (max, in_order);
        Ok(Vec::new())
    }

    /// Stops asking for messages and returns those that have already arrived, so that the caller can ask the broker to
    /// redeliver them. A later [`pull`](Self::pull) asks again.
    async fn close(&mut self) -> Vec<Delivered>;

    /// Counts the messages that wait for the consumer, and the messages that are delivered and unsettled. The future
    /// does not borrow the subscription, so that the consumer can pull meanwhile.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the request.
    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>>;

    /// Returns the reason why some messages do not arrive although [`pull`](Self::pull) returns no error, for example
    /// because one of several streams is missing. The health report shows the text. The default is `None`.
    fn problem(&self) -> Option<String> {
        None
    }

    /// Splits this subscription into one subscription per stream, so that an ordered consumer can merge their messages
    /// by time. Call this method before the first [`pull`](Self::pull). Only the subscription of a direct broker has
    /// streams.
    ///
    /// If a further stream begins to carry the consumer's subjects later, [`pending`](Self::pending) and the next pull
    /// of each returned subscription must fail. The caller then subscribes again, and so gets the further stream too.
    ///
    /// # Errors
    ///
    /// One of the streams cannot be read. The consumer waits, because that stream can have the earliest message.
    fn take_streams(&mut self) -> Result<Vec<Box<dyn Subscription>>, BrokerError> {
        Ok(Vec::new())
    }
}

/// The messages of a stream that its consumer has not settled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerBacklog {
    /// The number of messages that are not delivered yet.
    pub pending: u64,
    /// The number of messages that are delivered and not settled.
    pub ack_pending: u64,
    /// The number of ordering keys that a dead letter blocks.
    pub blocked_keys: u64,
    /// The remaining time for which the consumer is paused at the broker. `None` if it is not paused.
    pub paused_for: Option<Duration>,
    /// Whether a subject was added to the consumer, and the older messages of that subject still have to be copied into
    /// the consumer's queue.
    pub needs_backfill: bool,
}

/// A delivered message.
#[derive(Debug)]
pub struct Delivered {
    /// The message.
    pub message: WireMessage,
    /// The position of the message in its stream.
    pub origin: StreamPosition,
    /// The number of deliveries of the message, including this delivery.
    pub deliveries: u64,
    /// The dead letter that this delivery replays, if the delivery is a replay.
    pub replay: Option<Replayed>,
    /// The handle that settles this delivery.
    pub handle: Box<dyn DeliveryHandle>,
}

/// A handle that settles one delivery. Each method resolves when the broker has confirmed the request.
#[async_trait]
pub trait DeliveryHandle: fmt::Debug + Send + Sync + 'static {
    /// Returns a text that identifies this delivery. Any process can pass the text to [`Inspect::redeliver`] to end the
    /// delay of a retry. The default is `None`.
    fn receipt(&self) -> Option<String> {
        None
    }

    /// Returns the database's server that has given the message its turn, if the message must keep the order of its key.
    /// Another server can lack the effects of the key's earlier messages.
    fn ordered_on(&self) -> Option<ServerMark> {
        None
    }

    /// Returns whether the consumer can have got the message before it has returned to its recorded position. The count of
    /// deliveries has then begun again.
    fn is_read_again(&self) -> bool {
        false
    }

    /// Returns whether only a stream has the message, and can delete it before a redelivery after `delay`.
    async fn expires_within(&self, delay: Duration) -> bool {
        let _ = delay;
        false
    }

    /// Returns the next page of the waiting messages that this message can replace, the oldest first. The caller
    /// acknowledges the messages that it replaces, and the others keep waiting.
    ///
    /// The page is empty after the last message, and if the consumer lacks [`KeyLimit::Latest`](super::KeyLimit::Latest).
    /// The field `deliveries` of a returned message counts only its earlier deliveries.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the request.
    async fn next_older(&self) -> Result<Vec<Delivered>, BrokerError> {
        Ok(Vec::new())
    }

    /// Acknowledges the message, so that the broker does not deliver it again.
    ///
    /// # Errors
    ///
    /// The broker has not confirmed the request, and may deliver the message again.
    async fn ack(&self) -> Result<(), BrokerError>;

    /// Asks the broker to redeliver the message after `delay`.
    ///
    /// # Errors
    ///
    /// The broker has not confirmed the request. It then redelivers the message after [`ConsumerSpec::ack_wait`].
    async fn nak(&self, delay: Duration) -> Result<(), BrokerError>;

    /// Works like [`nak`](Self::nak), for a message that waits for an earlier one. If the consumer has a saga and an
    /// order, a later message of the key that can start the saga runs meanwhile. Settling that message ends the delay.
    ///
    /// # Errors
    ///
    /// As [`nak`](Self::nak).
    async fn wait_for_start(&self, delay: Duration) -> Result<(), BrokerError> {
        self.nak(delay).await
    }

    /// Works like [`nak`](Self::nak), for the copy of a message whose handler has moved to another consumer. The later
    /// messages of its key continue meanwhile.
    ///
    /// # Errors
    ///
    /// As [`nak`](Self::nak).
    async fn wait_aside(&self, delay: Duration) -> Result<(), BrokerError> {
        self.nak(delay).await
    }

    /// Returns the messages of this message's key that [wait aside](Self::wait_aside), and whose handler has returned, to
    /// their places in the key's order. Returns whether this message is still the first of its key.
    ///
    /// # Errors
    ///
    /// The broker is unavailable.
    async fn restore_order(&self) -> Result<bool, BrokerError> {
        Ok(true)
    }

    /// Sends a heartbeat for a message that is still in flight. The broker's [`ConsumerSpec::ack_wait`] then starts
    /// again.
    ///
    /// # Errors
    ///
    /// The heartbeat could not be sent.
    async fn in_progress(&self) -> Result<(), BrokerError>;

    /// Asks the broker never to deliver the message to this consumer again.
    ///
    /// # Errors
    ///
    /// The broker has not confirmed the request, and may deliver the message again.
    async fn terminate(&self, reason: &str) -> Result<(), BrokerError>;

    /// Works like [`terminate`](Self::terminate), for a dead letter that the later messages of its key do not wait for.
    ///
    /// # Errors
    ///
    /// As `terminate`.
    async fn terminate_without_blocking(&self, reason: &str) -> Result<(), BrokerError> {
        self.terminate(reason).await
    }
}
