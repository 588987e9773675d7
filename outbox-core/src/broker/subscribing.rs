//! Subscribing: a broker delivers messages, and redelivers them until they are settled.

use std::{
    future::Future,
    time::{Duration, Instant},
};

use uuid::Uuid;

use super::{
    error::{BrokerError, BrokerErrorKind},
    finding::{FoundMessage, MessageQuery, ServerInfo},
    identity::Owner,
    progress::{BlockedMessage, ConsumerProgress},
};
use crate::{
    message::{
        foreign::KeyFunctions,
        wire_message::{StreamPosition, WireMessage},
    },
    policy::DeadKeyPolicy,
};

/// A broker that delivers messages to named consumers. Cheap to clone.
pub trait SubscribingBroker: Clone + Send + Sync + 'static {
    /// The messages of one consumer.
    type Subscription: Subscription;

    /// Returns a broker whose consumers and dead letters are those of `owner`. Does not ask the server.
    ///
    /// Two services can have consumers of the same name, and each gets every message. The result refuses consumers and dead
    /// letters that belong to the same service in another [installation](Owner::installation).
    #[must_use]
    fn owned_by(&self, owner: &Owner) -> Self;

    /// Records the [owner](Self::owned_by)'s installation in its service's consumers and dead letters. Returns the names of
    /// those that had another one, or none. The default suits brokers that record no installation.
    ///
    /// # Errors
    ///
    /// A process of another installation reads one of the consumers, or the broker is unavailable.
    fn take_over(&self) -> impl Future<Output = Result<Vec<String>, BrokerError>> + Send {
        async { Ok(Vec::new()) }
    }

    /// Opens the consumer that `spec` describes, creating or verifying its durable.
    ///
    /// # Errors
    ///
    /// [`BrokerErrorKind::Configuration`] names what is wrong: no stream carries a subject, a
    /// setting differs, a permission is missing. [`Unavailable`](BrokerErrorKind::Unavailable) may pass.
    /// After [`PositionLost`](BrokerErrorKind::PositionLost), the caller subscribes again with the consumer's
    /// [history](ConsumerSpec::history).
    fn subscribe(
        &self,
        spec: &ConsumerSpec,
    ) -> impl Future<Output = Result<Self::Subscription, BrokerError>> + Send;

    /// Opens a consumer that belongs to one [`Instance`], and gets the messages that are stored from the instance's start on.
    ///
    /// Other consumers and instances get these messages, too. [`consumers`](Self::consumers) does not list the consumer, and
    /// the broker forgets it when its process has ended. Opening it again continues at its position.
    ///
    /// # Errors
    ///
    /// As [`subscribe`](Self::subscribe). The default is a configuration error.
    fn subscribe_instance(
        &self,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> impl Future<Output = Result<Self::Subscription, BrokerError>> + Send {
        let _ = instance;
        let message = format!(
            "consumer `{}` runs on every instance, and its broker does not support that",
            spec.name
        );
        async { Err(BrokerError::new(BrokerErrorKind::Configuration, message)) }
    }

    /// Stops the delivery of a removed handler's messages. `spec.subjects` are all subjects that any build of the consumer
    /// still needs, and `subject` is that of a delivered message.
    ///
    /// If the message is of a needed subject, or if the broker may not be changed, returns `false`, which is the default.
    /// Otherwise removes all subjects from the consumer that are not needed, and returns `true`. The caller then
    /// acknowledges the message without handling it, if the broker [can backfill](Self::can_backfill).
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the change.
    fn unsubscribe(
        &self,
        spec: &ConsumerSpec,
        subject: &str,
    ) -> impl Future<Output = Result<bool, BrokerError>> + Send {
        let _ = (spec, subject);
        async { Ok(false) }
    }

    /// Whether an added handler gets the older messages of its subject. The default is `true`.
    ///
    /// Otherwise the waiting messages of a removed handler become dead letters, because a rollback could not bring them back.
    fn can_backfill(&self) -> bool {
        true
    }

    /// Deletes a consumer with its position and its waiting replays. Its dead letters stay. `false` if it does not exist.
    ///
    /// # Errors
    ///
    /// The consumer belongs to another installation, or the broker is unavailable or refuses the change.
    fn remove_consumer(&self, name: &str)
    -> impl Future<Output = Result<bool, BrokerError>> + Send;

    /// Whether this broker can deliver the messages of each ordering key [one after the other](ConsumerSpec::order): the next
    /// one when the one before is settled, in the order of the stream. The default is `false`.
    fn keeps_order(&self) -> bool {
        false
    }

    /// The longest time after which a stream of this consumer can still redeliver a message. Inbox rows must be kept
    /// longer. `None`, the default, if there is no limit.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn redelivery_horizon(
        &self,
        spec: &ConsumerSpec,
    ) -> impl Future<Output = Result<Option<Duration>, BrokerError>> + Send {
        let _ = spec;
        async { Ok(None) }
    }

    /// The age of the oldest message that this consumer has not settled, delivered or not, replays included. `None` if
    /// there is none, or if the broker may not be asked. Younger inbox rows are not pruned, since the broker may
    /// deliver their messages again.
    ///
    /// # Errors
    ///
    /// [`BrokerError`]: it is not known now, for example before the consumer has subscribed.
    fn oldest_unsettled(
        &self,
        spec: &ConsumerSpec,
    ) -> impl Future<Output = Result<Option<Duration>, BrokerError>> + Send;

    /// Lists the [owner](Self::owned_by)'s consumers, whichever processes run them. The default is an empty list.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn consumers(&self) -> impl Future<Output = Result<Vec<ConsumerProgress>, BrokerError>> + Send {
        async { Ok(Vec::new()) }
    }

    /// Whether a consumer of any service reads `subject`. The default is `true`, for a broker that cannot tell.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or does not permit listing consumers.
    fn has_consumer(
        &self,
        subject: &str,
    ) -> impl Future<Output = Result<bool, BrokerError>> + Send {
        let _ = subject;
        async { Ok(true) }
    }

    /// The progress of one consumer that handles these subjects. `None` if the broker does not have it. A runtime calls this
    /// for its own consumers, so it should need only their permissions. Replayed dead letters need not count.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or no stream carries the subjects.
    fn progress(
        &self,
        consumer: &str,
        subjects: &[String],
    ) -> impl Future<Output = Result<Option<ConsumerProgress>, BrokerError>> + Send {
        let _ = subjects;
        async move {
            Ok(self
                .consumers()
                .await?
                .into_iter()
                .find(|it| it.name == consumer))
        }
    }

    /// Lists messages that wait for an earlier message of their key: those of one consumer, or of all. The default is an
    /// empty list.
    ///
    /// # Errors
    ///
    /// The broker is unavailable.
    fn blocked(
        &self,
        consumer: Option<&str>,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<BlockedMessage>, BrokerError>> + Send {
        let _ = (consumer, limit);
        async { Ok(Vec::new()) }
    }

    /// Ends the delay of a [`nak`](DeliveryHandle::nak), in any process. `receipt` is [that](DeliveryHandle::receipt) of the
    /// delivery. Returns `false`, the default, if the broker cannot do this.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or the permission to acknowledge the consumer's messages is missing.
    fn redeliver(&self, receipt: &str) -> impl Future<Output = Result<bool, BrokerError>> + Send {
        let _ = receipt;
        async { Ok(false) }
    }

    /// Looks for messages among those that the broker stores. Of a large stream, only a part is searched: for an id the messages
    /// that were stored after the id was created, and for a key the latest ones. The default finds nothing.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn find(
        &self,
        wanted: &MessageQuery,
    ) -> impl Future<Output = Result<Vec<FoundMessage>, BrokerError>> + Send {
        let _ = wanted;
        async { Ok(Vec::new()) }
    }

    /// Describes the server: its version, and dangerous settings. The default is empty.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn server(&self) -> impl Future<Output = Result<ServerInfo, BrokerError>> + Send {
        async { Ok(ServerInfo::default()) }
    }

    /// Checks whether the broker's user can publish to the subjects in `publishes`, and read those in `reads`, each with the name of
    /// its consumer. Each missing permission is a sentence. Nothing is stored or delivered. The default is an empty list.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn check_permissions(
        &self,
        publishes: &[String],
        reads: &[(String, String)],
    ) -> impl Future<Output = Result<Vec<String>, BrokerError>> + Send {
        let _ = (publishes, reads);
        async { Ok(Vec::new()) }
    }
}

/// The settings of a consumer in the broker.
#[derive(Debug, Clone)]
#[allow(clippy::exhaustive_structs, reason = "broker adapters read it")]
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
    /// says whether later messages of the key wait for a terminated one. Only a broker that
    /// [keeps the order of keys](SubscribingBroker::keeps_order) gets such a consumer.
    pub order: Option<DeadKeyPolicy>,
    /// The consumer's history in the inbox: [`Unknown`](History::Unknown) until the broker has returned
    /// [`BrokerErrorKind::PositionLost`].
    pub history: History,
    /// The ordering keys of messages that are not CloudEvents. The store applies them when it moves messages into a queue.
    pub keys: KeyFunctions,
}

/// One runtime, as the reader of a consumer that runs on every instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "broker adapters read it")]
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
#[allow(clippy::exhaustive_enums, reason = "broker adapters match it")]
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
pub trait Subscription: Send + 'static {
    /// The handle of a delivered message.
    type Handle: DeliveryHandle;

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
    fn pull(
        &mut self,
        demand: usize,
    ) -> impl Future<Output = Result<Vec<Delivered<Self::Handle>>, BrokerError>> + Send;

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
    fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> impl Future<Output = Result<Vec<Delivered<Self::Handle>>, BrokerError>> + Send {
        async move {
            let pulled = tokio::time::timeout(within, self.pull(demand)).await;
            pulled.unwrap_or_else(|_| Ok(Vec::new()))
        }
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
    fn pull_waiting(
        &mut self,
        demand: usize,
    ) -> impl Future<Output = Result<Vec<Delivered<Self::Handle>>, BrokerError>> + Send {
        self.pull_within(demand, Duration::from_millis(1))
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
    fn backfill(
        &mut self,
        max: usize,
        in_order: bool,
    ) -> impl Future<Output = Result<Vec<(WireMessage, StreamPosition)>, BrokerError>> + Send {
        let _ = (max, in_order);
        async { Ok(Vec::new()) }
    }

    /// Stops asking for messages and returns those that have already arrived, for the caller to redeliver. A later
    /// [`pull`](Self::pull) asks again.
    fn close(&mut self) -> impl Future<Output = Vec<Delivered<Self::Handle>>> + Send;

    /// How many messages wait for this consumer, and how many are delivered and unsettled. The future
    /// does not borrow the subscription, so that pulling goes on meanwhile.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn pending(
        &self,
    ) -> impl Future<Output = Result<ConsumerBacklog, BrokerError>> + Send + 'static;

    /// Why some messages do not arrive although [`pull`](Self::pull) returns no error, for example because one of several streams
    /// is missing. Health reports the text. The default is `None`.
    fn problem(&self) -> Option<String> {
        None
    }

    /// Returns one subscription per stream that this one reads. An ordered consumer merges their messages by time. Call it before
    /// the first [`pull`](Self::pull). The default suits a single stream.
    ///
    /// If a further stream can have messages for the consumer, [`pending`](Self::pending) and the next pull of each result have to fail.
    ///
    /// # Errors
    ///
    /// One of the streams cannot be read. The consumer waits, because that stream can have the earliest message.
    fn into_streams(self) -> Result<Vec<Self>, BrokerError>
    where
        Self: Sized,
    {
        Ok(vec![self])
    }
}

/// The messages of a stream that its consumer has not settled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "broker adapters build it")]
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
#[allow(clippy::exhaustive_structs, reason = "broker adapters build it")]
pub struct Delivered<H> {
    /// The message.
    pub message: WireMessage,
    /// Where it is stored.
    pub origin: StreamPosition,
    /// How often it has been delivered, this time included.
    pub deliveries: u64,
    /// Set if this is a replayed dead letter: how often it has been replayed, this time included.
    pub replay: Option<u32>,
    /// Settles it.
    pub handle: H,
}

impl<H> Delivered<H> {
    /// Replaces the handle, for a broker that wraps another one.
    pub fn map_handle<I>(self, wrap: impl FnOnce(H) -> I) -> Delivered<I> {
        Delivered {
            message: self.message,
            origin: self.origin,
            deliveries: self.deliveries,
            replay: self.replay,
            handle: wrap(self.handle),
        }
    }
}

/// Settles one delivery. Each method resolves when the broker has confirmed.
pub trait DeliveryHandle: Send + Sync + 'static {
    /// Identifies this delivery for [`SubscribingBroker::redeliver`]. The default is `None`.
    fn receipt(&self) -> Option<String> {
        None
    }

    /// The message is done.
    ///
    /// # Errors
    ///
    /// Not confirmed: it may be delivered again.
    fn ack(&self) -> impl Future<Output = Result<(), BrokerError>> + Send;

    /// The message is to be delivered again after `delay`.
    ///
    /// # Errors
    ///
    /// Not confirmed: it is delivered again after the ack wait.
    fn nak(&self, delay: Duration) -> impl Future<Output = Result<(), BrokerError>> + Send;

    /// The message is still being worked on: the ack wait starts anew.
    ///
    /// # Errors
    ///
    /// Not sent.
    fn in_progress(&self) -> impl Future<Output = Result<(), BrokerError>> + Send;

    /// The message is never to be delivered again to this consumer.
    ///
    /// # Errors
    ///
    /// Not confirmed: it may be delivered again.
    fn terminate(&self, reason: &str) -> impl Future<Output = Result<(), BrokerError>> + Send;
}
