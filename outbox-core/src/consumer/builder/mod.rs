//! A [`Consumer`] collects handlers, options and layers. This file has the methods that users call, in the order of
//! their documentation.
//!
//! When the runtime starts, `check.rs` refuses wrong options, and `build.rs` composes the settings and the service.

mod build;
mod check;
mod needs;

use std::{fmt, time::Duration};

use tower::service_fn;

pub(crate) use self::build::{BuiltConsumer, RuntimeLayers};
pub use self::needs::ConsumerNeeds;
use super::{
    limit_options::LimitOptions,
    settings::{AnnouncementOptions, ConsumerMode, DeadDetails, ExpectedFailures},
};
use crate::{
    broker::{Replace, StartAt},
    handler::{Handler, HandlerInfo, HandlerOptions, Requirements},
    middleware::{
        BoxedService, BuiltStack, DeliveryLayer, Router, Stack, TransactionLayer,
        TransactionService, build_stack, call_handler,
    },
    policy::DeadKeyPolicy,
};

// These are the defaults of a consumer's options.
const BATCH_SIZE: u32 = 100;
const LINGER: Duration = Duration::from_millis(20);
const UNSUPPORTED_RETRY_DELAY: Duration = Duration::from_secs(60);

type OptionsOverride = Box<dyn Fn(HandlerOptions) -> HandlerOptions + Send>;

const ACK_WAIT: Duration = Duration::from_secs(30);

/// A group of handlers with a name, options and layers. Created with [`handlers!`](crate::handlers).
///
/// The broker remembers one position in the stream per consumer, and the inbox records each message once per consumer.
/// NATS calls this a durable consumer, Kafka a consumer group.
///
/// ```no_run
/// # use std::time::Duration;
/// # use outbox_core::{Consumer, HandlerError, IntegrationEvent, handler, handlers};
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Serialize, Deserialize, IntegrationEvent)]
/// # #[event(subject = "shop.orders.placed")]
/// # struct OrderPlaced { order_id: u64 }
/// # #[derive(Serialize, Deserialize, IntegrationEvent)]
/// # #[event(subject = "shop.orders.cancelled")]
/// # struct OrderCancelled { order_id: u64 }
/// # #[handler(consumer = "shipping")]
/// # async fn create_shipment(_: OrderPlaced) -> Result<(), HandlerError> { Ok(()) }
/// # #[handler(consumer = "shipping")]
/// # async fn cancel_shipment(_: OrderCancelled) -> Result<(), HandlerError> { Ok(()) }
/// # fn example() -> Consumer {
/// handlers![create_shipment, cancel_shipment]
///     .concurrency(32)
///     .layer(tower::layer::util::Identity::new()) // around the inbox: also sees duplicates
///     .layer_in_transaction(tower::layer::util::Identity::new()) // around the handler
/// # }
/// ```
///
/// # Order of layers
///
/// Each layer wraps the layers that were added before it. [`layer`](Self::layer) wraps the inbox, so the layer sees
/// every delivery. [`layer_in_transaction`](Self::layer_in_transaction) wraps the handler, so the layer sees only new
/// messages, with their transaction. [`stack`](Self::stack) composes all of this in one `ServiceBuilder`.
#[must_use = "a consumer does nothing until a runtime runs it"]
pub struct Consumer {
    name: Option<String>,
    handlers: Vec<RegisteredHandler>,
    filters: Option<Vec<String>>,
    change_options: Vec<OptionsOverride>,
    concurrency: Option<u32>,
    limits: LimitOptions,
    /// One entry per rate limit that the user has set: the least time between two calls of a handler. Zero stands for
    /// an invalid limit, which `build` refuses.
    call_intervals: Vec<Duration>,
    batch_size: Option<u32>,
    linger: Option<Duration>,
    per_transaction: u32,
    ack_wait: Duration,
    unsupported_retry_delay: Option<Duration>,
    inheriting_kinds: Vec<&'static str>,
    start_at: Option<StartAt>,
    moved_from: Vec<String>,
    independent_of: std::collections::BTreeSet<String>,
    mode: ConsumerMode,
    ordered: bool,
    on_dead_event: Option<DeadKeyPolicy>,
    announcements: AnnouncementOptions,
    failures: ExpectedFailures,
    outer: Vec<Box<dyn DeliveryLayer>>,
    inner: Vec<Box<dyn TransactionLayer>>,
    /// The stacks that the user has composed with `stack`. `build` refuses a consumer with more than one.
    stacks: Vec<BuiltStack>,
}

struct RegisteredHandler {
    info: HandlerInfo,
    options: HandlerOptions,
    requirements: Requirements,
    service: TransactionService,
}

impl Consumer {
    /// Creates the consumer to which `handlers!` adds its handlers.
    pub(crate) fn empty() -> Self {
        Self {
            name: None,
            handlers: Vec::new(),
            filters: None,
            change_options: Vec::new(),
            concurrency: None,
            limits: LimitOptions::default(),
            call_intervals: Vec::new(),
            batch_size: None,
            linger: None,
            per_transaction: 1,
            ack_wait: ACK_WAIT,
            unsupported_retry_delay: None,
            inheriting_kinds: Vec::new(),
            start_at: None,
            moved_from: Vec::new(),
            independent_of: Default::default(),
            mode: ConsumerMode::WithInbox,
            ordered: false,
            on_dead_event: None,
            announcements: AnnouncementOptions::default(),
            failures: ExpectedFailures::None,
            outer: Vec::new(),
            inner: Vec::new(),
            stacks: Vec::new(),
        }
    }

    /// Adds a handler. `handlers!` calls this after it has checked that the handlers fit together.
    #[doc(hidden)]
    pub fn handler<H: Handler>(mut self) -> Self {
        let mut requirements = Requirements::default();
        H::requirements(&mut requirements);
        self.handlers.push(RegisteredHandler {
            info: H::INFO,
            options: H::options(),
            requirements,
            service: BoxedService::new(service_fn(call_handler::<H>)),
        });
        self
    }

    /// Adds a layer to the handler that was added last. `handlers!` calls this.
    #[doc(hidden)]
    #[allow(
        clippy::needless_pass_by_value,
        reason = "as the other methods for layers"
    )]
    pub fn layer_on_last(mut self, layer: impl TransactionLayer) -> Self {
        if let Some(last) = self.handlers.last_mut() {
            last.service = layer.wrap(last.service.clone());
        }
        self
    }

    /// Returns the name that [`named`](Self::named) has set, or else the name in `#[handler(consumer = "..")]`.
    #[must_use]
    pub fn name(&self) -> &str {
        let declared = self.handlers.first().map(|handler| handler.info.consumer);
        self.name.as_deref().or(declared).unwrap_or_default()
    }

    pub(crate) fn handlers(&self) -> impl Iterator<Item = &HandlerInfo> {
        self.handlers.iter().map(|handler| &handler.info)
    }

    /// Replaces the name in the attributes of the handlers, for example with one from the configuration.
    ///
    /// Each name is a separate consumer that gets every message. The runtime refuses a name that does not consist of 1
    /// to 64 ASCII letters, digits, `-` and `_`.
    ///
    /// If another program of the service has the same subjects under another name, the new name needs
    /// [`moved_from`](Self::moved_from) for a rename, or [`independent_of`](Self::independent_of) for a second deployment.
    pub fn named(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Declares that the consumer `old` has had these handlers before. For a single handler, write
    /// `#[handler(consumer = "new", moved_from = "old")]`. Call this method once per consumer that you merge.
    ///
    /// The handlers keep their inbox and their idempotency keys, and first get the messages that `old` has not handled. So
    /// no effect repeats, also while both builds run, and after a rollback. The database records the move, so you can delete
    /// the declaration after its deploy. `outbox remove-subject` or `outbox remove-consumer` finishes the move.
    ///
    /// The runtime refuses a move if this build also gives one of the moved subjects to `old`. With RabbitMQ and Kafka, it
    /// refuses the move until `old` has stopped and has no backlog in the broker.
    pub fn moved_from(mut self, old: impl Into<String>) -> Self {
        self.moved_from.push(old.into());
        self
    }

    /// Declares that the consumer `other` has different handlers, although it takes the same subjects. Both then handle each
    /// message. Call this method once per such consumer.
    ///
    /// The runtime asks for this declaration if a consumer begins to take a subject that another program of the service gives to
    /// `other`, because that looks like a [move](Self::moved_from). One of the two consumers needs it, until both have run.
    /// Name the consumer of another service as `service.consumer`.
    pub fn independent_of(mut self, other: impl Into<String>) -> Self {
        self.independent_of.insert(other.into());
        self
    }

    /// Narrows the subjects of the handlers to those that match one of `filters`. Default: no filter. Further calls add
    /// filters.
    ///
    /// A filter can have the wildcards `*` (one token) and `>` (all further tokens). Use this to divide events among
    /// several databases, for example by the field in `shop.{tenant}.orders.placed`:
    ///
    /// ```
    /// # fn example(consumer: outbox_core::Consumer, tenants: &[String]) -> outbox_core::Consumer {
    /// consumer.subjects(tenants.iter().map(|tenant| format!("shop.{tenant}.>")))
    /// # }
    /// ```
    ///
    /// Give all processes of a consumer the same filters. Deploy a new filter before its first event is published,
    /// because RabbitMQ and Kafka may not deliver earlier events. If a deploy removes a filter, the messages that match
    /// only that filter become dead letters until an operator runs `outbox remove-subject`.
    ///
    /// The runtime refuses a filter that matches no handler, a handler that no filter matches, and two filters that
    /// overlap in part.
    pub fn subjects(mut self, filters: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.filters
            .get_or_insert_default()
            .extend(filters.into_iter().map(Into::into));
        self
    }

    /// Overrides the options that the handlers' attributes set, for example in tests. `change` is called for each
    /// handler. If you call this method several times, the changes are applied in the order of the calls.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use outbox_core::{Backoff, Consumer};
    /// # fn example(consumer: Consumer) -> Consumer {
    /// consumer.options(|options| options.max_attempts(2).backoff(Backoff::fixed(Duration::ZERO)))
    /// # }
    /// ```
    pub fn options(
        mut self,
        change: impl Fn(HandlerOptions) -> HandlerOptions + Send + 'static,
    ) -> Self {
        self.change_options.push(Box::new(change));
        self
    }

    /// How many messages this process handles at the same time. Default 16. For handlers that take a `Vec`, this is the
    /// number of batches, by default 2.
    ///
    /// If all handlers take a transaction, the default is at most the number of database connections that the consumer
    /// can get. By default, the handlers share 10 connections. A consumer can get these less one for each other
    /// consumer, but at least 5. With a higher value, messages wait for a connection before their handler starts.
    pub const fn concurrency(mut self, messages: u32) -> Self {
        self.concurrency = Some(messages);
        self
    }

    /// How many messages all processes of the consumer handle at the same time. Default: no limit.
    ///
    /// Each running message takes one *slot*. A message that waits for a slot stays in the consumer's queue in the
    /// database, and uses no connection, no attempt, and none of its time-out. A message that waits for a retry has no
    /// slot. The slots of a killed process are free after [`ack_wait`](Self::ack_wait).
    ///
    /// [`concurrency`](Self::concurrency) still limits each process. The limit can be exceeded while a process without
    /// this option runs, and if a process cannot send its heartbeats for `ack_wait`. On `JetStream`, the consumer takes
    /// its whole backlog into the database.
    ///
    /// The runtime refuses zero, handlers that take a `Vec`,
    /// [`messages_per_transaction`](Self::messages_per_transaction) and [`on_every_instance`](Self::on_every_instance).
    pub const fn global_concurrency(mut self, messages: u32) -> Self {
        self.limits.global = Some(messages);
        self
    }

    /// How many messages of one ordering key all processes handle at the same time. Default: no limit. Events without
    /// a key count as one key per type.
    ///
    /// No order is promised: while a message waits for a retry, the next message of its key runs. The consumer takes its
    /// whole backlog into the database. The rules of [`global_concurrency`](Self::global_concurrency) apply too, and the
    /// two limits can be combined.
    ///
    /// The runtime refuses a combination with [`ordered`](Self::ordered), [`latest_per_key`](Self::latest_per_key) or
    /// [`concurrency_per_tenant`](Self::concurrency_per_tenant).
    pub const fn concurrency_per_key(mut self, messages: u32) -> Self {
        self.limits.per_key = Some(messages);
        self
    }

    /// How many messages of one tenant all processes handle at the same time. Default: no limit.
    ///
    /// This is [`concurrency_per_key`](Self::concurrency_per_key) with the tenant in place of the key, so the events
    /// keep their keys. The tenants take turns: a message of another tenant overtakes a burst.
    /// All messages without a [tenant](crate::Envelope::tenant) count as one tenant.
    ///
    /// Keep `messages` below [`concurrency`](Self::concurrency). Otherwise one tenant whose calls hang can occupy a
    /// whole process, and the runtime logs a warning. The default concurrency is therefore at least twice `messages`,
    /// unless the handlers lack connections for that.
    pub const fn concurrency_per_tenant(mut self, messages: u32) -> Self {
        self.limits.per_tenant = Some(messages);
        self
    }

    /// Handles one message of each ordering key at a time, in all processes together. Of the waiting messages of one
    /// key and type, only the newest runs. `replace` says whether their payloads must be equal: write `Replace::EqualPayload` or
    /// `Replace::AnyPayload`.
    ///
    /// After each commit of an event, a run for its key and type begins. Use this for a job that brings something up
    /// to date, such as a search index. The handler must read the current state from the database, because the newest
    /// message need not be that of the last commit.
    ///
    /// - The newest message is the last one in the consumer's queue. It also replaces a message that waits for a retry.
    /// - Messages with different subjects, versions or headers do not replace each other. The types of a key have no order.
    /// - Events without a key run one at a time per type. They replace each other only if their payloads are equal.
    ///   With `AnyPayload`, these payloads must also have at most 1 KiB.
    /// - A copy of a message replaces nothing. A replayed dead letter always runs, and replaces nothing.
    /// - The history of a replaced message says so, and the metric `outbox_deliveries_total` counts it as `replaced`.
    ///
    /// The consumer takes its whole backlog into the database. The runtime refuses a combination with
    /// [`ordered`](Self::ordered), [`concurrency_per_key`](Self::concurrency_per_key),
    /// [`concurrency_per_tenant`](Self::concurrency_per_tenant), [`without_inbox`](Self::without_inbox) or
    /// [`on_every_instance`](Self::on_every_instance).
    pub const fn latest_per_key(mut self, replace: Replace) -> Self {
        self.limits.latest_per_key = Some(replace);
        self
    }

    /// Starts at most `calls` handlers per `period`, in all processes together. Retries and replays count, and a batch
    /// is one call. Default: no limit. Of several limits, the lowest rate applies.
    ///
    /// The calls are evenly spaced, at 91 % of this rate, so that variations in latency do not exceed another service's
    /// limit. A message that waits uses no connection, no attempt, and none of its time-out. A copy that the inbox drops
    /// uses no token. Retries use at most two thirds of the rate, so their delays can be longer than requested.
    ///
    /// Each running process gets an equal share of the rate, and notices within two seconds that another one has
    /// started. The share of a killed process stays unused for 50 seconds. In a test with a simulated clock, the limit
    /// does not apply.
    ///
    /// The runtime refuses zero, and a combination with [`messages_per_transaction`](Self::messages_per_transaction) or
    /// [`on_every_instance`](Self::on_every_instance).
    pub fn rate_limit(mut self, calls: u32, period: Duration) -> Self {
        self.call_intervals
            .push(period.checked_div(calls).unwrap_or_default());
        self
    }

    /// The maximum number of messages in a batch. Default 100. Only for handlers that take a `Vec`.
    pub const fn batch_size(mut self, messages: u32) -> Self {
        self.batch_size = Some(messages);
        self
    }

    /// How long the first message of a batch waits for more messages. Default 20 ms, at most a quarter of
    /// [`ack_wait`](Self::ack_wait). Only for handlers that take a `Vec`.
    pub const fn linger(mut self, linger: Duration) -> Self {
        self.linger = Some(linger);
        self
    }

    /// Handles up to this many waiting messages in one transaction, one after the other. Default 1, at most 50.
    ///
    /// Each commit waits for the disk, so fewer commits make short handlers several times as fast. A transaction takes
    /// only the messages that are already there, and does not wait for more. If a handler fails, the transaction is
    /// rolled back. The failed message runs again alone, and only that run counts as an attempt. The other messages run
    /// again without it.
    ///
    /// [`concurrency`](Self::concurrency) is the number of such transactions, by default 4. Each message has the whole
    /// time-out. After a deadlock or a call of more than 0.4 s, messages run alone for the next 10 s.
    ///
    /// Do not use this option if a handler changes a setting of the database session only for some messages, for
    /// example with `SET LOCAL`. The setting would also apply to the next message in the transaction.
    pub const fn messages_per_transaction(mut self, messages: u32) -> Self {
        self.per_transaction = messages;
        self
    }

    /// How long the broker waits for an acknowledgement or heartbeat before it delivers a message again. Default 30 s,
    /// from 1 s to a day. Handlers can take longer, because heartbeats are sent while they run.
    pub const fn ack_wait(mut self, wait: Duration) -> Self {
        self.ack_wait = wait;
        self
    }

    /// The delay before a message is retried if no running process has a handler for its type, or if its version is
    /// newer than this program knows. The delay gives a deploy time to finish. Default 60 s. After 15 tries the message
    /// becomes a dead letter. These tries do not count as attempts.
    pub const fn unsupported_retry_delay(mut self, delay: Duration) -> Self {
        self.unsupported_retry_delay = Some(delay);
        self
    }

    /// Declares that the versions which outbox 0.1 has stored for this consumer belong to entities of `kind`. That
    /// release knows no [kinds](crate::Entity).
    ///
    /// Without this declaration, a message waits if its entity's id has such a version, and health says why. With it,
    /// both releases count the same versions for `kind`, also during a deploy and after a rollback. Other kinds begin
    /// without a version. The runtime refuses a second kind.
    pub fn inherit_versions(mut self, kind: &'static str) -> Self {
        self.inheriting_kinds.push(kind);
        self
    }

    /// Where in the stream a new consumer starts. This also applies to a handler that is added to the consumer later.
    /// Default: the oldest message that the stream still has.
    pub const fn start_at(mut self, start: StartAt) -> Self {
        self.start_at = Some(start);
        self
    }

    /// Handles the events of each ordering key one after the other, in the order in which they were published, even if
    /// several processes run this consumer. Events of different keys are still handled at the same time.
    ///
    /// A failed event is retried before the next one of its key. Other keys do not wait. Events without an
    /// ordering key have no order. A consumer with a saga is ordered without this call.
    ///
    /// With a broker such as `JetStream`, one process moves the messages into a queue in the database, from which all
    /// processes take them.
    pub const fn ordered(mut self) -> Self {
        self.ordered = true;
        self
    }

    /// The policy for later events of an ordering key, after one of its events became a dead letter. This option needs an
    /// [`ordered`](Self::ordered) consumer.
    ///
    /// By default, the later events wait, unless the dead letter is a request whose asker has got the failure. With an
    /// explicit [`DeadKeyPolicy::Block`], they wait for that letter, too.
    pub const fn on_dead_event(mut self, policy: DeadKeyPolicy) -> Self {
        self.on_dead_event = Some(policy);
        self
    }

    /// Declares that single messages of this consumer fail in normal operation, as deliveries to remote servers do.
    /// Default: each message that keeps failing is a problem.
    ///
    /// Retries are then notices, and so are the dead letters that a handler has caused. The health report still has an
    /// error if nine of ten new messages fail, if a dead letter blocks a key, and for all other dead letters. The option
    /// changes no retry and no dead letter.
    ///
    /// The runtime refuses it with [`on_every_instance`](Self::on_every_instance).
    pub const fn tolerate_failures(mut self) -> Self {
        self.failures = ExpectedFailures::Some;
        self
    }

    /// Publishes the event [`Dead`](crate::Dead) for each dead letter of this consumer. Default: only for the requests
    /// that a handler replies to.
    ///
    /// The event commits with the dead letter. A replay that fails is announced again. These are not announced: a
    /// message without a handler, a message whose headers cannot be read, and a `Dead` itself.
    ///
    /// The runtime refuses handlers that take `Json` or `Bytes`, and [`on_every_instance`](Self::on_every_instance).
    pub const fn announce_dead_letters(mut self) -> Self {
        self.announcements.is_on = true;
        self
    }

    /// Works like [`announce_dead_letters`](Self::announce_dead_letters), and adds `details` to each announcement.
    pub const fn announce_dead_letters_with(mut self, details: DeadDetails) -> Self {
        self.announcements.details = Some(details);
        self.announce_dead_letters()
    }

    /// Runs the handlers without an inbox and without a transaction. If a message is delivered twice, it is handled
    /// twice.
    ///
    /// Use this for effects that may be repeated, such as writing to a cache. The handlers cannot take a transaction.
    pub const fn without_inbox(mut self) -> Self {
        self.mode = self.mode.without_inbox();
        self
    }

    /// Gives each event to every runtime that runs this consumer, instead of one of them. Use this for state in the
    /// process, such as a cache or open sockets.
    ///
    /// The promise is weaker than that of other consumers:
    ///
    /// - A runtime gets the events that reach the broker while it runs. After an outage, it continues where it was.
    /// - There is no inbox, so an event can come twice.
    /// - A failed event is retried up to the handler's `max_attempts`, for any error. Then this runtime skips the event,
    ///   and health reports that. There is no dead letter.
    ///
    /// The default [`concurrency`](Self::concurrency) is 1, so the events of a stream come in order, except for
    /// retries. The runtime refuses handlers that take a transaction, [`ordered`](Self::ordered),
    /// [`stack`](Self::stack), [`layer_in_transaction`](Self::layer_in_transaction), [`StartAt::Beginning`],
    /// [`unsupported_retry_delay`](Self::unsupported_retry_delay), `max_wait`, `max_crashes`, and each limit across
    /// processes, such as [`rate_limit`](Self::rate_limit).
    pub const fn on_every_instance(mut self) -> Self {
        self.mode = ConsumerMode::EveryInstance;
        self
    }

    /// Adds a layer around the inbox. It sees every delivery.
    pub fn layer(mut self, layer: impl DeliveryLayer) -> Self {
        self.outer.push(Box::new(layer));
        self
    }

    /// Adds a layer around the handlers, inside the inbox. It sees only new messages, with their transaction. If the
    /// handler takes no transaction, the layer sees no open transaction either. [`prepare`](crate::middleware::prepare) also
    /// reaches the transactions that begin later.
    pub fn layer_in_transaction(mut self, layer: impl TransactionLayer) -> Self {
        self.inner.push(Box::new(layer));
        self
    }

    /// Composes the consumer's service from the router of its handlers. A stack without
    /// [`InboxLayer`](crate::middleware::InboxLayer) does not compile.
    ///
    /// ```
    /// # use outbox_core::{BoxError, Bus, Consumer, HandledDelivery, InboxLayer, TransactionalDelivery};
    /// # use outbox_core::{middleware::{self, Next}, store::InboxStore};
    /// # async fn audit(delivery: TransactionalDelivery, next: Next<TransactionalDelivery>) -> Result<HandledDelivery, BoxError> {
    /// #     next.run(delivery).await
    /// # }
    /// # fn example<S: InboxStore>(consumer: Consumer, bus: Bus<S>) -> Consumer {
    /// consumer.stack(|router| {
    ///     tower::ServiceBuilder::new()
    ///         .load_shed()
    ///         .layer(InboxLayer::new(&bus))
    ///         .layer(middleware::from_fn(audit))
    ///         .service(router)
    /// })
    /// # }
    /// ```
    ///
    /// [`layer`](Self::layer) adds layers around the stack. The runtime refuses a consumer that also has another stack,
    /// [`layer_in_transaction`](Self::layer_in_transaction) or [`without_inbox`](Self::without_inbox).
    pub fn stack<T: Stack>(mut self, build: impl FnOnce(Router) -> T) -> Self {
        let router = self.router();
        self.stacks
            .push(build_stack(router, |router| build(router).into_service()));
        self
    }
}

impl Consumer {
    pub(crate) const fn has_inbox(&self) -> bool {
        self.mode.has_inbox()
    }

    fn has_saga(&self) -> bool {
        self.handlers().any(|handler| handler.saga().is_some())
    }

    /// Returns whether the messages of a key run in their order. A saga asks for that, unless its consumer has another
    /// rule for its keys.
    fn is_ordered(&self) -> bool {
        self.ordered || self.has_saga() && self.limits.for_keys().next().is_none()
    }

    const fn shares_transactions(&self) -> bool {
        self.per_transaction > 1
    }

    fn takes_batches(&self) -> bool {
        self.handlers
            .iter()
            .any(|handler| handler.info.takes_batches)
    }

    fn router(&self) -> Router {
        let route = |handler: &RegisteredHandler| (handler.info.route, handler.service.clone());
        Router::new(self.handlers.iter().map(route).collect())
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let handlers: Vec<_> = self
            .handlers
            .iter()
            .map(|handler| handler.info.name)
            .collect();
        f.debug_struct("Consumer")
            .field("name", &self.name())
            .field("handlers", &handlers)
            .field("ack_wait", &self.ack_wait)
            .field("batch_size", &self.batch_size.unwrap_or(BATCH_SIZE))
            .field("linger", &self.linger.unwrap_or(LINGER))
            .field("messages_per_transaction", &self.per_transaction)
            .field(
                "unsupported_retry_delay",
                &self
                    .unsupported_retry_delay
                    .unwrap_or(UNSUPPORTED_RETRY_DELAY),
            )
            .field("start_at", &self.start_at.unwrap_or_default())
            .field("on_dead_event", &self.on_dead_event.unwrap_or_default())
            .finish_non_exhaustive()
    }
}
