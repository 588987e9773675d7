//! The runtime: starts and stops the relay and the consumers of one process.

mod backlog;
mod check;
mod conflict;
mod consumer_watch;
mod copy;
mod handled;
mod health;
mod operators;
mod periodic;
mod registration;
mod running;
mod samples;
mod start;
mod stop;
mod upkeep;

use std::{fmt, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use tokio_util::sync::CancellationToken;

pub use conflict::BrokerConflict;
pub use health::{Health, HealthReport};
pub use running::Running;
pub use stop::ShutdownReport;

use crate::{
    broker::{BrokerError, BrokerInfo, IntoBroker, PublishingBroker},
    bus::Bus,
    consumer::{Consumer, ConsumerError, SharedConsumerStatus},
    error::StoreError,
    handler::StateMap,
    middleware::DeliveryLayer,
    pauses::Pauses,
    relay::{Relay, RelayOptions},
    schedule::{Recurring, ScheduleError},
    store::{RelayStore, Store},
};

/// Runs the relay and the consumers of one process.
///
/// ```no_run
/// # use outbox_core::{Bus, HandlerError, IntegrationEvent, State, broker::Broker, handler, handlers};
/// # use outbox_core::store::{AdminStore, InboxStore, RelayStore};
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Serialize, Deserialize, IntegrationEvent)]
/// # #[event(subject = "shop.orders.placed")]
/// # struct OrderPlaced { order_id: u64 }
/// # #[derive(Clone)]
/// # struct Mailer;
/// # #[handler(consumer = "mails")]
/// # async fn send_mail(_: OrderPlaced, _: State<Mailer>) -> Result<(), HandlerError> { Ok(()) }
/// # async fn example<S: RelayStore + InboxStore + AdminStore>(
/// #     bus: Bus<S>, broker: impl Broker, mailer: Mailer,
/// # ) -> Result<(), Box<dyn std::error::Error>> {
/// let running = bus
///     .runtime()
///     .broker(broker)
///     .state(mailer) // for `State<Mailer>` arguments
///     .consumer(handlers![send_mail])
///     .start()
///     .await?;
///
/// running.until_signal().await?; // running handlers finish first
/// # Ok(()) }
/// ```
///
/// By default the runtime also runs a relay, which publishes the events of the bus.
/// [`without_relay`](Self::without_relay) turns it off.
#[must_use = "a runtime does nothing until it is started"]
pub struct Runtime<S: Store, B = <S as Store>::Broker> {
    bus: Bus<S>,
    broker: B,
    state: StateMap,
    /// The names of types that were given to `state` twice.
    given_twice: Vec<&'static str>,
    relay: Option<RelayOptions>,
    targets: Vec<OtherTarget<S>>,
    consumers: Vec<(Consumer, SharedConsumerStatus)>,
    layers: Vec<Box<dyn DeliveryLayer>>,
    schedules: Vec<Result<Recurring, ScheduleError>>,
    stop_timeout: Duration,
    inbox_retention: Duration,
    health: Health,
}

/// A target besides that of the runtime's bus.
struct OtherTarget<S: Store> {
    bus: Bus<S>,
    broker: BrokerInfo,
    /// Runs its relay. The type of its broker is hidden.
    relay:
        Box<dyn FnOnce(RelayOptions, Pauses, CancellationToken) -> BoxFuture<'static, bool> + Send>,
}

/// The broker of a store that has none: [`Runtime::broker`] must be called.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct NoBroker;

impl<S: Store> Bus<S> {
    /// The broker that a runtime uses unless it is given another one.
    #[must_use]
    pub fn broker(&self) -> S::Broker {
        self.store().broker()
    }

    /// Creates a runtime. A process that only publishes does not need one.
    pub fn runtime(&self) -> Runtime<S> {
        Runtime {
            bus: self.clone(),
            broker: self.broker(),
            state: StateMap::default(),
            given_twice: Vec::new(),
            relay: Some(RelayOptions::default()),
            targets: Vec::new(),
            consumers: Vec::new(),
            layers: Vec::new(),
            schedules: Vec::new(),
            stop_timeout: Duration::from_secs(25),
            inbox_retention: Duration::from_secs(7 * 24 * 60 * 60),
            health: Health::default(),
        }
    }
}

/// Why a runtime could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RuntimeError {
    /// A consumer is not valid.
    #[error(transparent)]
    Consumer(#[from] ConsumerError),
    /// A schedule is not valid.
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    /// [`Runtime::state`] was called twice with the same type.
    #[error(
        "`.state(..)` was called twice with type `{0}`, and handlers find their state by its type: wrap one value in a \
         new type"
    )]
    StateTwice(&'static str),
    /// [`Runtime::target`] was called twice with the same target, or with that of the bus.
    #[error(
        "the target `{0}` has two brokers: `.target(..)` is for each target besides that of the bus, once"
    )]
    TargetTwice(String),
    /// Another service of the database has another broker for the same target.
    #[error(transparent)]
    BrokerConflict(#[from] BrokerConflict),
    /// The tables are missing or have another version, or a setting is wrong.
    #[error("the runtime cannot use its database")]
    Store(#[from] StoreError),
    /// A stream, a durable consumer or a permission is missing, has wrong settings, or belongs to another database.
    #[error("the runtime cannot use its broker")]
    Broker(#[from] BrokerError),
    /// The runtime's task ended unexpectedly. This is a bug in outbox.
    #[error("the runtime ended unexpectedly: {0}")]
    Ended(String),
}

impl<S: Store, B> Runtime<S, B> {
    /// The broker that the relay publishes to and the consumers read from.
    pub fn broker<Other: IntoBroker<S, Kind>, Kind>(
        self,
        broker: Other,
    ) -> Runtime<S, Other::Broker> {
        Runtime {
            broker: broker.into_broker(self.bus.store()),
            bus: self.bus,
            state: self.state,
            given_twice: self.given_twice,
            relay: self.relay,
            targets: self.targets,
            consumers: self.consumers,
            layers: self.layers,
            schedules: self.schedules,
            stop_timeout: self.stop_timeout,
            inbox_retention: self.inbox_retention,
            health: self.health,
        }
    }

    /// Adds a value that handlers take as `State<T>`. Call this method once for each type.
    pub fn state<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        if let Err(name) = self.state.insert(value) {
            self.given_twice.push(name);
        }
        self
    }

    /// Sets the relay's options.
    pub fn relay(mut self, options: RelayOptions) -> Self {
        self.relay = Some(options);
        self
    }

    /// Adds a relay that publishes the events of another target to another broker. While this broker cannot be reached, the
    /// events of the other targets do not wait.
    ///
    /// The relay has the same [options](Self::relay), and [`without_relay`](Self::without_relay) turns it off, too.
    /// [`BusBuilder::route`](crate::BusBuilder::route) says which events go to the target.
    pub fn target(mut self, name: impl Into<Arc<str>>, broker: impl PublishingBroker) -> Self
    where
        S: RelayStore,
    {
        let bus = self.bus.with_target(name);
        let info = broker.describe();
        let relay = Relay::new(bus.clone(), broker);
        self.health
            .add_target(bus.target(), relay.shared_status().clone());
        let relay = |options, pauses, stop| {
            async move {
                relay
                    .with_options(options)
                    .run_unless_paused(&pauses, &stop)
                    .await
            }
            .boxed()
        };
        self.targets.push(OtherTarget {
            bus,
            broker: info,
            relay: Box::new(relay),
        });
        self
    }

    /// Turns all relays off. Another process must then run a relay for this outbox.
    ///
    /// Several processes can run a relay for the same outbox. One is the leader, the others are standbys.
    pub fn without_relay(mut self) -> Self {
        self.relay = None;
        self
    }

    /// Adds a consumer: `.consumer(handlers![create_shipment])`.
    pub fn consumer(mut self, consumer: Consumer) -> Self {
        let status = SharedConsumerStatus::new(consumer.name());
        self.health.add_consumer(status.clone());
        self.consumers.push((consumer, status));
        self
    }

    /// Publishes `event` once per period of `schedule`, however many processes of the service have this schedule. A handler
    /// gets the time of the period from [`Context::occurred_at`](crate::Context::occurred_at).
    ///
    /// - If no process with the schedule runs for several periods, the first one is published late, and the others are skipped.
    /// - If running processes have different schedules of one name, that of the process that started last counts.
    /// - If no running process has the schedule, the other processes of the service cancel its next period.
    ///
    /// The start returns [`RuntimeError::Schedule`] if the schedule or the event is not valid, or if a name is used twice.
    #[cfg(feature = "cron")]
    #[cfg_attr(docsrs, doc(cfg(feature = "cron")))]
    #[allow(clippy::needless_pass_by_value, reason = "a builder takes values")]
    pub fn schedule(
        mut self,
        schedule: crate::schedule::Schedule,
        event: impl crate::message::event::IntegrationEvent,
    ) -> Self {
        self.schedules.push(schedule.with_event(&self.bus, &event));
        self
    }

    /// Adds a layer around every consumer of this runtime, including consumers that are added later. It wraps the
    /// consumers' own layers, and the layers that were added here before it.
    ///
    /// Each consumer gets a separate service from the layer. For one limit across all consumers, use tower's
    /// `GlobalConcurrencyLimitLayer`.
    pub fn layer(mut self, layer: impl DeliveryLayer) -> Self {
        self.layers.push(Box::new(layer));
        self
    }

    /// The maximum duration of a stop. Default 25 s, because Kubernetes kills a process after 30 s. At most an hour.
    pub fn stop_timeout(mut self, timeout: Duration) -> Self {
        self.stop_timeout = timeout.min(Duration::from_hours(1));
        self
    }

    /// How long the inbox remembers a handled message. Default 7 days. If a message is delivered again after this time,
    /// it is handled again. A warning is logged if a stream keeps messages for longer.
    pub fn inbox_retention(mut self, retention: Duration) -> Self {
        self.inbox_retention = retention;
        self
    }

    /// The runtime's health, for health endpoints. You can use it before the start and after the stop, too.
    pub fn health(&self) -> Health {
        self.health.clone()
    }
}

impl<S: Store, B> fmt::Debug for Runtime<S, B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let consumers: Vec<_> = self.consumers.iter().map(|(c, _)| c.name()).collect();
        f.debug_struct("Runtime")
            .field("bus", &self.bus)
            .field("consumers", &consumers)
            .finish_non_exhaustive()
    }
}
