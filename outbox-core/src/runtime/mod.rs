//! The runtime starts and stops the relays, the consumers and the background jobs of one process.
//!
//! A runtime checks its configuration (`check`), registers in the database (`registration`), and starts its parts
//! (`start`). `running` has the user's handle, and `stop` ends the parts.

mod backlog;
mod cancellations;
mod check;
mod consumer_watch;
mod coordination;
mod dead_letters;
mod handled;
mod maintenance;
mod os_signals;
mod periodic;
mod provision;
mod recording;
mod registration;
mod running;
mod second_database;
mod service_watch;
mod start;
mod stop;
mod wrong_subjects;

use std::{fmt, sync::Arc, time::Duration};

use crate::{
    Health,
    broker::{Broker, BrokerError, IntoBroker, PublishingBroker},
    bus::Bus,
    consumer::{Consumer, ConsumerError, RuntimeLayers, SharedConsumerStatus},
    copy_check::CopyCheck,
    error::StoreError,
    handler::StateMap,
    middleware::{DeliveryLayer, TransactionLayer},
    record::BrokerConflict,
    relay::{Relay, RelayOptions},
    schedule::{Recurring, ScheduleError},
    store::RuntimeStore,
};

pub use handled::HandledMessages;
pub use os_signals::listen_for_signals;
pub use provision::ServiceNeeds;
pub use running::Running;
pub use service_watch::{ReadServiceState, ServiceState};
pub use stop::ShutdownReport;

/// The runtime for any store. `outbox::Runtime` has the documentation of its methods.
#[must_use = "a runtime does nothing until it is started"]
pub struct Runtime<S: RuntimeStore> {
    bus: Bus<S>,
    broker: Broker,
    /// The names in `replaces_broker`.
    replaced_brokers: Vec<String>,
    state: StateMap,
    /// The names of types that were given to `state` twice.
    duplicate_states: Vec<&'static str>,
    relay: Option<RelayOptions>,
    targets: Vec<OtherTarget<S>>,
    consumers: Vec<AddedConsumer>,
    layers: RuntimeLayers,
    schedules: Vec<Result<Recurring, ScheduleError>>,
    stop_timeout: Duration,
    inbox_retention: Duration,
    health: Health,
    read_service_state: ReadServiceState<S>,
}

/// A consumer as the user has added it. `Runtime::check` later validates it and builds its tower stack. The health
/// report shows its status from the moment it is added.
struct AddedConsumer {
    consumer: Consumer,
    status: SharedConsumerStatus,
}

/// A further outbox with its own broker and relay, which `Runtime::target` has added besides the target of the
/// runtime's bus.
struct OtherTarget<S: RuntimeStore> {
    bus: Bus<S>,
    copy_check: CopyCheck<S>,
    relay: Relay<S>,
}

impl<S: RuntimeStore> Bus<S> {
    /// Creates a runtime. It calls `read_service_state` periodically if the application records metrics.
    pub fn runtime(&self, broker: Broker, read_service_state: ReadServiceState<S>) -> Runtime<S> {
        Runtime {
            bus: self.clone(),
            broker,
            replaced_brokers: Vec::new(),
            state: StateMap::default(),
            duplicate_states: Vec::new(),
            relay: Some(RelayOptions::default()),
            targets: Vec::new(),
            consumers: Vec::new(),
            layers: RuntimeLayers::default(),
            schedules: Vec::new(),
            stop_timeout: Duration::from_secs(25),
            inbox_retention: Duration::from_secs(7 * 24 * 60 * 60),
            health: Health::new(Arc::clone(self.calls()), self.metrics().clone()),
            read_service_state,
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
    /// A setting is out of range, or cannot apply. The text names it.
    #[error("{0}")]
    Setting(&'static str),
    /// A schedule is not valid.
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    /// [`Runtime::state`](../struct.Runtime.html#method.state) was called twice with the same type.
    #[error(
        "`.state(..)` was called twice with type `{0}`, and handlers find their state by its type: wrap one value in a \
         new type"
    )]
    StateTwice(&'static str),
    /// [`Runtime::target`](../struct.Runtime.html#method.target) was called twice with the same target, or with that of
    /// the bus.
    #[error(
        "the target `{0}` has two brokers: `.target(..)` is for each target besides that of the bus, once"
    )]
    TargetTwice(String),
    /// The service has used another broker, or another service of the database has another one for the same target.
    #[error(transparent)]
    BrokerConflict(#[from] BrokerConflict),
    /// The tables are missing or have another version, or a setting is wrong.
    #[error("the runtime cannot use its database")]
    Store(#[from] StoreError),
    /// A stream, a durable consumer or a permission is missing, has wrong settings, or belongs to another database.
    #[error("the runtime cannot use its broker")]
    Broker(#[from] BrokerError),
    /// The server that was passed to [`Running::serve`] has returned an error.
    #[error("the server has failed")]
    Server(#[source] crate::error::BoxError),
    /// The runtime's task ended unexpectedly. This is a bug in outbox.
    #[error("the runtime ended unexpectedly: {0}")]
    Ended(String),
}

impl<S: RuntimeStore> Runtime<S> {
    /// Sets the broker that the relay publishes to, and that the consumers read from.
    pub fn broker(mut self, broker: impl IntoBroker) -> Self {
        self.broker = broker.into_broker();
        self
    }

    /// Declares that the service has used the broker `old` before.
    pub fn replaces_broker(mut self, old: impl Into<String>) -> Self {
        self.replaced_brokers.push(old.into());
        self
    }

    /// Adds a value that handlers take as `State<T>`.
    pub fn state<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        if let Err(name) = self.state.insert(value) {
            self.duplicate_states.push(name);
        }
        self
    }

    /// Sets the relay's options.
    pub fn relay(mut self, options: RelayOptions) -> Self {
        self.relay = Some(options);
        self
    }

    /// Adds a relay that publishes the events of another target to another broker.
    pub fn target(mut self, name: impl Into<Arc<str>>, broker: impl PublishingBroker) -> Self {
        let bus = self.bus.with_target(name);
        let copy_check = CopyCheck::new(&bus, broker);
        let relay = Relay::new(bus.clone(), copy_check.clone());
        self.health
            .add_target(bus.target(), relay.shared_status().clone());
        self.targets.push(OtherTarget {
            bus,
            copy_check,
            relay,
        });
        self
    }

    /// Turns all relays off.
    pub fn without_relay(mut self) -> Self {
        self.relay = None;
        self
    }

    /// Adds a consumer: `.consumer(handlers!create_shipment)`.
    pub fn consumer(mut self, consumer: Consumer) -> Self {
        let status = SharedConsumerStatus::new(consumer.name());
        self.health.add_consumer(status.clone());
        self.consumers.push(AddedConsumer { consumer, status });
        self
    }

    /// Publishes `event` once per period of `schedule`, however many processes of the service have this schedule.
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

    /// Adds a layer around every consumer of this runtime, including consumers that are added later.
    pub fn layer(mut self, layer: impl DeliveryLayer) -> Self {
        self.layers.outer.push(Box::new(layer));
        self
    }

    /// Adds a layer inside the inbox of every consumer of this runtime.
    pub fn layer_in_transaction(mut self, layer: impl TransactionLayer) -> Self {
        self.layers.inner.push(Box::new(layer));
        self
    }

    /// Sets the maximum duration of a stop.
    pub fn stop_timeout(mut self, timeout: Duration) -> Self {
        self.stop_timeout = timeout;
        self
    }

    /// Sets how long the inbox remembers a handled message.
    pub fn inbox_retention(mut self, retention: Duration) -> Self {
        self.inbox_retention = retention;
        self
    }

    /// Returns the runtime's health, for health endpoints.
    #[must_use]
    pub fn health(&self) -> Health {
        self.health.clone()
    }
}

impl<S: RuntimeStore> fmt::Debug for Runtime<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let consumers: Vec<_> = self
            .consumers
            .iter()
            .map(|added| added.consumer.name())
            .collect();
        f.debug_struct("Runtime")
            .field("bus", &self.bus)
            .field("consumers", &consumers)
            .field("stop_timeout", &self.stop_timeout)
            .field("inbox_retention", &self.inbox_retention)
            .finish_non_exhaustive()
    }
}
