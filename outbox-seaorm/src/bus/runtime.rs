//! Defines the `Runtime` that users see. Each method forwards to the generic runtime of `outbox-core`.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use outbox_core::{
    Consumer, Health, RelayOptions, Running, RuntimeError,
    broker::{IntoBroker, PublishingBroker},
    internal::{HandledMessages, ServiceNeeds},
    middleware::{DeliveryLayer, TransactionLayer},
};

use crate::SeaOrm;

/// Runs the relay and the consumers of one process.
///
/// ```no_run
/// # use {outbox_core::{HandlerError, IntegrationEvent, State, Broker, handler, handlers}, outbox_seaorm::{Bus, SeaOrm}};
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Serialize, Deserialize, IntegrationEvent)]
/// # #[event(subject = "shop.orders.placed")]
/// # struct OrderPlaced { order_id: u64 }
/// # #[derive(Clone)]
/// # struct Mailer;
/// # #[handler(consumer = "mails")]
/// # async fn send_mail(_: OrderPlaced, _: State<Mailer>) -> Result<(), HandlerError> { Ok(()) }
/// # async fn example(
/// #     bus: Bus, broker: Broker, mailer: Mailer,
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
#[derive(Debug)]
pub struct Runtime(pub(crate) outbox_core::Runtime<SeaOrm>);

impl Runtime {
    /// The broker that the relay publishes to and the consumers read from. Default: the database.
    pub fn broker(self, broker: impl IntoBroker) -> Self {
        Self(self.0.broker(broker))
    }

    /// Declares that the service changes from the broker `old` to that of this runtime. The name is `database`, `nats`,
    /// `rabbitmq` or `kafka`. A namespace follows after a slash, as in `nats/staging`.
    ///
    /// The database records the kind and the namespace of each target's broker. Without this declaration, the start refuses
    /// another one, because consumers would miss events. After the change, runtimes can start with both brokers, until an
    /// operator runs `outbox forget-broker`.
    pub fn replaces_broker(self, old: impl Into<String>) -> Self {
        Self(self.0.replaces_broker(old))
    }

    /// Adds a value that handlers take as `State<T>`. Call this method once for each type.
    pub fn state<T: Clone + Send + Sync + 'static>(self, value: T) -> Self {
        Self(self.0.state(value))
    }

    /// Sets the relay's options. Of this method and [`without_relay`](Self::without_relay), the later call counts.
    pub fn relay(self, options: RelayOptions) -> Self {
        Self(self.0.relay(options))
    }

    /// Adds a relay that publishes the events of another target to another broker. While this broker cannot be reached, the
    /// events of the other targets do not wait.
    ///
    /// The relay has the same [options](Self::relay), and [`without_relay`](Self::without_relay) turns it off, too.
    /// [`BusBuilder::route`](crate::BusBuilder::route) says which events go to the target.
    pub fn target(self, name: impl Into<Arc<str>>, broker: impl PublishingBroker) -> Self {
        Self(self.0.target(name, broker))
    }

    /// Turns all relays off. Another process must then run a relay for this outbox.
    ///
    /// Several processes can run a relay for the same outbox. One is the leader, the others are standbys.
    pub fn without_relay(self) -> Self {
        Self(self.0.without_relay())
    }

    /// Adds a consumer: `.consumer(handlers![create_shipment])`.
    pub fn consumer(self, consumer: Consumer) -> Self {
        Self(self.0.consumer(consumer))
    }

    /// Publishes `event` once per period of `schedule`, however many processes of the service have this schedule. A handler
    /// gets the time of the period from [`Context::occurred_at`](outbox_core::Context::occurred_at).
    ///
    /// - If no process with the schedule runs for several periods, the first one is published late, and the others are skipped.
    /// - If running processes have different schedules of one name, that of the process that started last counts.
    /// - If no running process has the schedule, the other processes of the service cancel its next period.
    ///
    /// The start returns [`RuntimeError::Schedule`] if the schedule or the event is not valid, or if a name is used twice.
    #[cfg(feature = "cron")]
    #[cfg_attr(docsrs, doc(cfg(feature = "cron")))]
    pub fn schedule(
        self,
        schedule: outbox_core::Schedule,
        event: impl outbox_core::IntegrationEvent,
    ) -> Self {
        Self(self.0.schedule(schedule, event))
    }

    /// Adds a layer around every consumer of this runtime, including consumers that are added later. It wraps the
    /// consumers' own layers, and the layers that were added here before it.
    ///
    /// Each consumer gets a separate tower service from the layer, so a limit applies per consumer. For one limit
    /// across all consumers, use tower's `GlobalConcurrencyLimitLayer`.
    pub fn layer(self, layer: impl DeliveryLayer) -> Self {
        Self(self.0.layer(layer))
    }

    /// Adds a layer inside the inbox of every consumer of this runtime, including consumers that are added later. It wraps the
    /// consumers' own [inner layers](Consumer::layer_in_transaction). In a [stack](Consumer::stack), it wraps the router.
    ///
    /// In a consumer without an inbox, the layer sees no transaction, and cannot begin one. It leaves out `replies![..]`.
    pub fn layer_in_transaction(self, layer: impl TransactionLayer) -> Self {
        Self(self.0.layer_in_transaction(layer))
    }

    /// How long a stop of the runtime may take, including the wait for running handlers. Default 25 s, because
    /// Kubernetes kills a process after 30 s. At most an hour.
    pub fn stop_timeout(self, timeout: Duration) -> Self {
        Self(self.0.stop_timeout(timeout))
    }

    /// How long the inbox remembers a handled message. Default 7 days. If a message is delivered again after this time,
    /// it is handled again. A warning is logged if a stream keeps messages for longer.
    pub fn inbox_retention(self, retention: Duration) -> Self {
        Self(self.0.inbox_retention(retention))
    }

    /// The runtime's health, for health endpoints. You can use it before the start and after the stop, too.
    #[must_use]
    pub fn health(&self) -> Health {
        self.0.health()
    }

    /// Starts relay and consumers.
    ///
    /// Returns when the checks have passed, and the relay and the consumers run. If the database or the broker does not
    /// answer, `start` returns after five seconds, and the runtime keeps trying in the background. So the service can
    /// already answer health checks. [`health`](Running::health) says what is missing.
    ///
    /// outbox logs through [`tracing`](https://docs.rs/tracing). Install a subscriber to see the log.
    ///
    /// # Errors
    ///
    /// [`RuntimeError`] if a table, a stream or a permission is missing, or if a consumer or a setting is not valid. Its
    /// [sources](std::error::Error::source) say what to do.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, nothing runs.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn start(self) -> BoxFuture<'static, Result<Running, RuntimeError>> {
        self.0.start()
    }

    /// Returns the name of the service, and the messages that each handler takes.
    #[doc(hidden)]
    #[must_use]
    pub fn handled_messages(&self) -> (&str, Vec<HandledMessages<'_>>) {
        self.0.handled_messages()
    }

    /// Returns what the runtime needs in its broker, and the description of that broker.
    #[doc(hidden)]
    #[must_use]
    pub fn needs(&self) -> (ServiceNeeds, outbox_core::broker::BrokerInfo) {
        (self.0.needs(), self.0.broker_info())
    }
}
