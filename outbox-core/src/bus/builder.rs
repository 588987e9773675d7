//! Settings of a bus.

use std::{fmt, sync::Arc};

use super::{
    Bus, Inner,
    prepare::{DEFAULT_MAX_MESSAGE_BYTES, Prepare, TraceSource},
    routes::Routes,
};
use crate::{
    message::{envelope::TraceContext, headers},
    name,
    store::{DEFAULT_TARGET, Store},
    wake::signal::Signals,
};

impl<S: Store> Bus<S> {
    /// Creates the bus of a service, with default settings.
    ///
    /// `service` is the source of the events, and the owner of the consumers and dead letters. Use the same name in all
    /// processes of the service, and do not change it: under another name, its consumers are new.
    ///
    /// The name has 1 to 64 ASCII letters, digits, `-` and `_`. With another name, `migrate`, `publish` and the start of a
    /// runtime return an error.
    #[must_use]
    pub fn new(service: impl Into<String>, store: impl Into<S>) -> Self {
        Self::builder(service, store).build()
    }

    /// Creates a builder, to change the settings of the bus. [`new`](Self::new) describes `service`.
    pub fn builder(service: impl Into<String>, store: impl Into<S>) -> BusBuilder<S> {
        BusBuilder::new(service.into(), &store.into())
    }
}

/// Builds a [`Bus`].
#[must_use = "a builder does nothing until it is built"]
pub struct BusBuilder<S: Store> {
    service: String,
    version: Option<String>,
    environment: Option<String>,
    store: S,
    target: Arc<str>,
    routes: Vec<(String, Vec<Arc<str>>)>,
    source: String,
    limit: usize,
    verify: bool,
    trace: Option<TraceSource>,
    forwarded: Vec<String>,
}

impl<S: Store> BusBuilder<S> {
    fn new(service: String, store: &S) -> Self {
        Self {
            store: store.for_service(&service),
            target: Arc::from(DEFAULT_TARGET),
            routes: Vec::new(),
            source: service.clone(),
            service,
            version: None,
            environment: None,
            limit: DEFAULT_MAX_MESSAGE_BYTES,
            verify: true,
            trace: None,
            forwarded: Vec::new(),
        }
    }

    /// The CloudEvents `source` of published events. Default: the service's name.
    pub fn source(mut self, source: impl Into<String>) -> Self {
        self.source = source.into();
        self
    }

    /// The version of the service, which operators see for each [process](crate::store::Process). Default: none.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = Some(version.into());
        self
    }

    /// The environment, such as `production`. The command and the dashboard show it beside the service's name. Default: the
    /// broker's namespace, if it has one.
    pub fn environment(mut self, environment: impl Into<String>) -> Self {
        self.environment = Some(environment.into());
        self
    }

    /// The target whose outbox this bus writes to. Default: `default`.
    pub fn target(mut self, target: impl Into<Arc<str>>) -> Self {
        self.target = target.into();
        self
    }

    /// Sends the events whose subject matches `subject` to these targets. `publish` writes one row for each target, in the
    /// same transaction and with the same message id.
    ///
    /// `subject` can contain the wildcards of NATS: `*` for one token, `>` for the rest. If several routes match, the first one
    /// counts. Without a route, an event goes to the [target](Self::target) of the bus. So a route has to list that target,
    /// too, if its events are to go there.
    ///
    /// ```
    /// # use outbox_core::{Bus, Store};
    /// # fn example<S: Store>(store: S) -> Bus<S> {
    /// Bus::builder("shop", store).route("shop.orders.>", ["default", "analytics"]).build()
    /// # }
    /// ```
    pub fn route<T: Into<Arc<str>>>(
        mut self,
        subject: impl Into<String>,
        targets: impl IntoIterator<Item = T>,
    ) -> Self {
        let targets = targets.into_iter().map(Into::into).collect();
        self.routes.push((subject.into(), targets));
        self
    }

    /// The largest message (headers and payload) in bytes. Default: 1 MiB less 16 KiB. Raise it together with the
    /// broker's own limit.
    pub const fn max_message_bytes(mut self, bytes: usize) -> Self {
        self.limit = bytes;
        self
    }

    /// Whether `publish` deserialises each payload before it writes the event. If a consumer could not read it, because
    /// of a NaN or of serde attributes that do not match, `publish` returns an error. Default: yes. This takes about as
    /// long as serialising.
    pub const fn verify_payloads(mut self, verify: bool) -> Self {
        self.verify = verify;
        self
    }

    /// The function that returns the trace context for published events, for example that of the current OpenTelemetry
    /// span. Default: no trace context, and in handlers that of the handled message.
    pub fn trace_context(
        mut self,
        source: impl Fn() -> TraceContext + Send + Sync + 'static,
    ) -> Self {
        self.trace = Some(Arc::new(source));
        self
    }

    /// Copies this header from a handled message to each event that its handler publishes. Default: no header is copied.
    ///
    /// Names are compared without case, and the event gets the spelling of `name`. A header of
    /// [`PublishOptions`](crate::PublishOptions::header) with this name replaces the copy.
    ///
    /// If the header differs between the messages of a batch, `publish` returns an error, unless you call it on the
    /// context of [one message](crate::Context::for_message).
    ///
    /// `Content-Type` and names that begin with `Nats-`, `ce-` or `outbox-` are reserved. With such a name, `migrate`, `publish`
    /// and the start of a runtime return an error.
    pub fn forward_header(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.forwarded.retain(|it| !it.eq_ignore_ascii_case(&name));
        self.forwarded.push(name);
        self
    }

    /// Builds the bus.
    pub fn build(self) -> Bus<S> {
        let name_error = name::check(&self.service)
            .map_err(|why| format!("the service {why}"))
            .and_then(|()| self.forwarded.iter().try_for_each(|it| check_forwarded(it)));
        let prepare = Prepare::new(&self.source, self.limit, self.verify, self.trace)
            .forwarding(self.forwarded);
        let signals = Signals::default();
        Bus {
            own: signals.outlet(self.target),
            routes: Arc::new(Routes::new(self.routes, &signals, &self.store.targets())),
            inner: Arc::new(Inner {
                name_error: name_error.err(),
                service: self.service.into(),
                version: self.version,
                environment: self.environment,
                store: self.store,
                prepare: Arc::new(prepare),
                signals,
                id: uuid::Uuid::new_v4(),
                budget: std::sync::OnceLock::new(),
            }),
        }
    }
}

fn check_forwarded(name: &str) -> Result<(), String> {
    if name.eq_ignore_ascii_case("content-type") {
        return Err(format!(
            "`forward_header`: header name `{name}` is reserved: it describes the payload of one message"
        ));
    }
    headers::check(name, "").map_err(|error| format!("`forward_header`: {error}"))
}

impl<S: Store> fmt::Debug for BusBuilder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BusBuilder")
            .field("target", &self.target)
            .field("source", &self.source)
            .finish_non_exhaustive()
    }
}
