//! Subscribing: a broker delivers messages, and redelivers them until they are settled.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use uuid::Uuid;

use super::{
    DeadLetter, PublishingBroker, dead_letters::Replayed, error::BrokerError, identity::Owner,
    inspect::Inspect,
};
use crate::{
    message::{
        foreign::KeyFunctions,
        wire_message::{StreamPosition, WireMessage},
    },
    policy::DeadKeyPolicy,
};

/// A broker that delivers messages to named consumers, and counts their deliveries.
///
/// Only `outbox-nats` implements this trait, and any release can change it. Other adapters implement [`SourceBroker`](super::SourceBroker).
#[async_trait]
pub trait SubscribingBroker: PublishingBroker + Inspect {
    /// Returns a broker whose consumers and dead letters are those of `owner`. Does not ask the server.
    ///
    /// Two services can have consumers of the same name, and each gets every message. The result refuses consumers and dead
    /// letters that belong to the same service in another [installation](Owner::installation).
    #[must_use]
    fn owned_by(&self, owner: &Owner) -> Arc<dyn SubscribingBroker>;

    /// Opens the consumer that `spec` describes, creating or verifying its durable.
    ///
    /// # Errors
    ///
    /// [`BrokerErrorKind::Configuration`](super::BrokerErrorKind::Configuration) names what is wrong: no stream carries a subject, a
    /// setting differs, a permission is missing. [`Unavailable`](super::BrokerErrorKind::Unavailable) may pass.
    /// After [`PositionLost`](super::BrokerErrorKind::PositionLost), the caller subscribes again with the consumer's
    /// [history](ConsumerSpec::history).
    async fn subscribe(&self, spec: &ConsumerSpec) -> Result<Box<dyn Subscription>, BrokerError>;

    /// Opens a consumer that belongs to one [`Instance`], and gets the messages that are stored from the instance's start on.
    ///
    /// Other consumers and instances get these messages, too. [`consumers`](Inspect::consumers) does not list the consumer, and
    /// the broker forgets it when its process has ended. Opening it again continues at its position.
    ///
    /// # Errors
    ///
    /// As [`subscribe`](Self::subscribe).
    async fn subscribe_instance(
        &self,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> Result<Box<dyn Subscription>, BrokerError>;

    /// Stops the delivery of `subject`, at an operator's command. `spec.subjects` are the subjects that the consumer keeps.
    ///
    /// If the consumer needs `subject` for one of those, or if the broker may not be changed, returns `false`.
    /// Otherwise removes all other subjects from the consumer, and returns `true`.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the change.
    async fn unsubscribe(&self, spec: &ConsumerSpec, subject: &str) -> Result<bool, BrokerError>;

    /// The longest time after which a stream of this consumer can still redeliver a message. Inbox rows must be kept
    /// longer. `None` if there is no limit.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    async fn redelivery_horizon(
        &self,
        spec: &ConsumerSpec,
    ) -> Result<Option<Duration>, BrokerError>;

    /// The age of the oldest message that this consumer has not settled, delivered or not. `None` if
    /// there is none, or if the broker may not be asked. Younger inbox rows are not pruned, since the broker may
    /// deliver their messages again.
    ///
    /// # Errors
    ///
    /// [`BrokerError`]: it is not known now, for example before the consumer has subscribed.
    async fn oldest_unsettled(&self, spec: &ConsumerSpec) -> Result<Option<Duration>, BrokerError>;

    /// Publishes the copy of a dead letter to the broker's DLQ, or replaces its older copy. Repeating the call changes nothing.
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
    /// The consumer's name: the durable.
    pub name: String,
    /// The subjects of its handlers' events.
    pub subjects: Vec<String>,
    /// How long the broker waits for a sign before it delivers again. Default 30 s.
    pub ack_wait: Duration,
    /// Which messages a new durable starts with.
    pub start: StartAt,
    /// If this is set, the broker delivers the next message of an ordering key only when the one before is settled. The policy
    /// says whether later messages of the key wait for a terminated one. The consumer's queue in the database does this.
    pub order: Option<DeadKeyPolicy>,
    /// The consumer's history in the inbox: [`Unknown`](History::Unknown) until the broker has returned
    /// [`BrokerErrorKind::PositionLost`](super::BrokerErrorKind::PositionLost).
    pub history: History,
    /// The `key` functions of the handlers. The consumer's queue applies them.
    pub keys: KeyFunctions,
}

/// One runtime, as the reader of a consumer that runs on every instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Instance {
    /// The runtime's id.
    pub id: Uuid,
    /// When its consumers started.
    pub started: Instant,
    /// Whether this call comes after the start. Messages that were stored since [`started`](Self::started) are due then.
    pub is_late: bool,
}

/// The history of a consumer in the inbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum History {
    /// The inbox was not asked.
    #[default]
    Unknown,
    /// Nothing: the consumer is new.
    Empty,
    /// The consumer has handled messages.
    Handled {
        /// How long ago it handled the oldest message that the inbox remembers.
        oldest: Duration,
        /// How long ago it handled the latest one.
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
    /// Waits for messages: at least one, at most `demand`, counting those asked for earlier and not
    /// yet returned. It recovers from outages, and logs them.
    ///
    /// # Cancel safety
    ///
    /// Nothing that was delivered is lost when the future is dropped: the next call returns it.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if something is wrong that waiting does not correct, for example a
    /// deleted durable; the caller opens the subscription again.
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError>;

    /// As [`pull`](Self::pull), but once `within` has passed, it returns what has arrived, which may be nothing. No
    /// request is left open at the broker then. With a `within` of zero no new messages are requested.
    ///
    /// The default suits brokers that send nothing after a [`pull`](Self::pull) was dropped.
    ///
    /// # Cancel safety
    ///
    /// As [`pull`](Self::pull).
    ///
    /// # Errors
    ///
    /// As [`pull`](Self::pull).
    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Vec<Delivered>, BrokerError> {
        let pulled = tokio::time::timeout(within, self.pull(demand)).await;
        pulled.unwrap_or_else(|_| Ok(Vec::new()))
    }

    /// Returns up to `demand` messages that wait for the consumer now, which may be none. Does not wait for more, and leaves no
    /// request open at the broker.
    ///
    /// # Cancel safety
    ///
    /// As [`pull`](Self::pull).
    ///
    /// # Errors
    ///
    /// As [`pull`](Self::pull).
    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.pull_within(demand, Duration::from_millis(1)).await
    }

    /// Returns up to `max` messages that the consumer had passed before their subject was added to it, in the order of the
    /// stream. Call it while [`ConsumerBacklog::needs_backfill`] is set.
    ///
    /// The next call confirms these messages, so store them first. After [`close`](Self::close), unconfirmed messages are
    /// returned again. An empty result ends the backfill, and is the default.
    ///
    /// With `in_order`, the result also has the unsettled messages of the consumer's other subjects that lie between them.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or the permission to read the stream is missing.
    async fn backfill(
        &mut self,
        max: usize,
        in_order: bool,
    ) -> Result<Vec<(WireMessage, StreamPosition)>, BrokerError> {
        let _ = (max, in_order);
        Ok(Vec::new())
    }

    /// Stops asking for messages and returns those that have already arrived, for the caller to redeliver. A later
    /// [`pull`](Self::pull) asks again.
    async fn close(&mut self) -> Vec<Delivered>;

    /// How many messages wait for this consumer, and how many are delivered and unsettled. The future
    /// does not borrow the subscription, so that pulling goes on meanwhile.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>>;

    /// Why some messages do not arrive although [`pull`](Self::pull) returns no error, for example because one of several streams
    /// is missing. Health reports the text. The default is `None`.
    fn problem(&self) -> Option<String> {
        None
    }

    /// Returns one subscription per stream that this one reads. An ordered consumer merges their messages by time. Call it before
    /// the first [`pull`](Self::pull). Only the subscription of a direct broker has streams.
    ///
    /// If a further stream can have messages for the consumer, [`pending`](Self::pending) and the next pull of each result have to fail.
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
    /// Messages not delivered yet.
    pub pending: u64,
    /// Messages delivered and not settled.
    pub ack_pending: u64,
    /// Ordering keys that a dead letter blocks.
    pub blocked_keys: u64,
    /// For how long the consumer is still paused at the broker; `None` if it is not paused.
    pub paused_for: Option<Duration>,
    /// Whether older messages of an added subject are still to be [copied](Subscription::backfill) for the consumer.
    pub needs_backfill: bool,
}

/// A delivered message.
#[derive(Debug)]
pub struct Delivered {
    /// The message.
    pub message: WireMessage,
    /// Where it is stored.
    pub origin: StreamPosition,
    /// How often it has been delivered, this time included.
    pub deliveries: u64,
    /// Set if this is a replayed dead letter.
    pub replay: Option<Replayed>,
    /// Settles it.
    pub handle: Box<dyn DeliveryHandle>,
}

/// Settles one delivery. Each method resolves when the broker has confirmed.
#[async_trait]
pub trait DeliveryHandle: fmt::Debug + Send + Sync + 'static {
    /// Identifies this delivery for [`Inspect::redeliver`]. The default is `None`.
    fn receipt(&self) -> Option<String> {
        None
    }

    /// The message is done.
    ///
    /// # Errors
    ///
    /// Not confirmed: it may be delivered again.
    async fn ack(&self) -> Result<(), BrokerError>;

    /// The message is to be delivered again after `delay`.
    ///
    /// # Errors
    ///
    /// Not confirmed: it is delivered again after the ack wait.
    async fn nak(&self, delay: Duration) -> Result<(), BrokerError>;

    /// The message is still being worked on: the ack wait starts anew.
    ///
    /// # Errors
    ///
    /// Not sent.
    async fn in_progress(&self) -> Result<(), BrokerError>;

    /// The message is never to be delivered again to this consumer.
    ///
    /// # Errors
    ///
    /// Not confirmed: it may be delivered again.
    async fn terminate(&self, reason: &str) -> Result<(), BrokerError>;
}
