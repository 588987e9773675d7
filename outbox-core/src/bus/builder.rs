//! Collects the settings of a bus, and builds the bus.

use std::{fmt, sync::Arc};

use super::{
    Bus, Inner,
    encoder::{EncoderSettings, EventEncoder},
    hooks::TestHooks,
    outgoing::OutgoingEvent,
    routes::{RouteSpec, TargetRoutes},
};
use crate::{
    calls::BusCalls,
    error::BoxError,
    message::{envelope::TraceContext, headers},
    name,
    store::{DEFAULT_TARGET, Preparation, Store},
    telemetry::{Metrics, describe_metrics},
    wake::signal::WakeSignals,
};

/// Builds a [`Bus`].
#[must_use = "a builder does nothing until it is built"]
pub struct BusBuilder<S: Store> {
    service: String,
    version: Option<String>,
    environment: Option<String>,
    store: S,
    target: Arc<str>,
    routes: Vec<RouteSpec>,
    encoder: EncoderSettings,
    hooks: TestHooks,
    preparations: Vec<Preparation>,
}

impl<S: Store> BusBuilder<S> {
    /// Creates a builder. `store` is the database layer, and must already be limited to the data of `service`, because
    /// several services can share the tables.
    pub fn new(service: String, store: S, hooks: TestHooks) -> Self {
        Self {
            store,
            target: Arc::from(DEFAULT_TARGET),
            routes: Vec::new(),
            preparations: Vec::new(),
            encoder: EncoderSettings {
                test_clock: hooks.clock.clone(),
                ..EncoderSettings::new(service.clone())
            },
            hooks,
            service,
            version: None,
            environment: None,
        }
    }

    /// The CloudEvents `source` of published events.
    pub fn source(mut self, source: impl Into<String>) -> Self {
        self.encoder.source = source.into();
        self
    }

    /// The version of the service, which operators see for each process.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = Some(version.into());
        self
    }

    /// The environment, such as `production`.
    pub fn environment(mut self, environment: impl Into<String>) -> Self {
        self.environment = Some(environment.into());
        self
    }

    /// The target whose outbox this bus writes to.
    pub fn target(mut self, target: impl Into<Arc<str>>) -> Self {
        self.target = target.into();
        self
    }

    /// Sends the events whose subject matches `subject` to these targets.
    pub fn route<T: Into<Arc<str>>>(
        mut self,
        subject: impl Into<String>,
        targets: impl IntoIterator<Item = T>,
    ) -> Self {
        let targets = targets.into_iter().map(Into::into).collect();
        self.routes.push(RouteSpec {
            filter: subject.into(),
            targets,
        });
        self
    }

    /// The largest message (headers and payload) in bytes.
    pub const fn max_message_bytes(mut self, bytes: usize) -> Self {
        self.encoder.max_message_bytes = bytes;
        self
    }

    /// Sets whether `publish` deserialises each payload before it writes the event.
    #[expect(
        clippy::fn_params_excessive_bools,
        reason = "the method's name says what the switch means"
    )]
    pub const fn verify_payloads(mut self, verify: bool) -> Self {
        self.encoder.verify_payloads = verify;
        self
    }

    /// The function that returns the trace context for published events, for example that of the current OpenTelemetry span.
    pub fn trace_context(
        mut self,
        source: impl Fn() -> TraceContext + Send + Sync + 'static,
    ) -> Self {
        self.encoder.trace_source = Some(Arc::new(source));
        self
    }

    /// Copies this header from a handled message to each event that its handler publishes.
    pub fn forward_header(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.encoder
            .forwarded_headers
            .retain(|known| !known.eq_ignore_ascii_case(&name));
        self.encoder.forwarded_headers.push(name);
        self
    }

    /// The name of the subject's field and of the header that have the tenant.
    pub fn tenant_name(mut self, name: impl Into<String>) -> Self {
        self.encoder.tenant_name = name.into().into();
        self
    }

    /// Adds a function that sees each event before it is written.
    pub fn before_publish(
        mut self,
        hook: impl Fn(&mut OutgoingEvent<'_>) -> Result<(), BoxError> + Send + Sync + 'static,
    ) -> Self {
        self.encoder.hooks.push(Box::new(hook));
        self
    }

    /// Adds a function that runs first in each transaction of the application and of its handlers.
    pub fn prepare_transactions(mut self, preparation: Preparation) -> Self {
        self.preparations.push(preparation);
        self
    }

    /// Builds the bus.
    pub fn build(self) -> Bus<S> {
        let name_error = self.check_names().err();
        let encoder = EventEncoder::new(self.encoder);
        let signals = WakeSignals::default();
        let service: Arc<str> = self.service.into();
        let metrics = Metrics::new(Arc::clone(&service));
        // A process without a runtime has metrics, too.
        describe_metrics();
        Bus {
            may_repeat: false,
            isolation: None,
            own: signals.outbox(self.target),
            routes: Arc::new(TargetRoutes::new(
                self.routes,
                &signals,
                &self.store.targets(),
            )),
            inner: Arc::new(Inner {
                name_error,
                service,
                version: self.version,
                environment: self.environment,
                store: self.store,
                hooks: self.hooks,
                preparations: self.preparations,
                encoder: Arc::new(encoder),
                signals,
                calls: Arc::new(BusCalls::new(&metrics).declared()),
                metrics,
                id: uuid::Uuid::new_v4(),
                budget: std::sync::OnceLock::new(),
            }),
        }
    }

    fn check_names(&self) -> Result<(), String> {
        name::check(&self.service).map_err(|why| format!("the service {why}"))?;
        check_forwarded("tenant_name", &self.encoder.tenant_name)?;
        let mut forwarded = self.encoder.forwarded_headers.iter();
        forwarded.try_for_each(|name| check_forwarded("forward_header", name))
    }
}

fn check_forwarded(option: &str, name: &str) -> Result<(), String> {
    if name.eq_ignore_ascii_case("content-type") {
        return Err(format!(
            "`{option}`: header name `{name}` is reserved: it describes the payload of one message"
        ));
    }
    headers::check(name, "").map_err(|error| format!("`{option}`: {error}"))
}

impl<S: Store> fmt::Debug for BusBuilder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BusBuilder")
            .field("target", &self.target)
            .field("source", &self.encoder.source)
            .field("max_message_bytes", &self.encoder.max_message_bytes)
            .field("verify_payloads", &self.encoder.verify_payloads)
            .finish_non_exhaustive()
    }
}
