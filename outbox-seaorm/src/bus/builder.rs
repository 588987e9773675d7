//! Builds a bus from the user's settings.

use std::sync::Arc;

use outbox_core::{
    BoxError, OutgoingEvent, TraceContext,
    internal::TestHooks,
    middleware::{PrepareFn, preparation},
};

use crate::{AnyTransaction, Bus, SeaOrm, db::clock::Clock};

impl Bus {
    /// Creates the bus of a service, with default settings.
    ///
    /// `service` is the source of the events, and the owner of the consumers and dead letters. Use the same name in all
    /// processes of the service, and do not change it: under another name, the service's consumers start anew.
    ///
    /// `store` is SeaORM's `DatabaseConnection`, a pool of sqlx, or a [`SeaOrm`] with other settings.
    ///
    /// The name has 1 to 64 ASCII letters, digits, `-` and `_`. With an invalid name, `migrate`, `publish` and the
    /// start of a runtime return an error.
    #[must_use]
    pub fn new(service: impl Into<String>, store: impl Into<SeaOrm>) -> Self {
        Self::builder(service, store).build()
    }

    /// Creates a builder, to change the settings of the bus. [`new`](Self::new) describes `service`.
    pub fn builder(service: impl Into<String>, store: impl Into<SeaOrm>) -> BusBuilder {
        BusBuilder::new(service.into(), &store.into())
    }
}

/// Builds a [`Bus`] with other settings. Created with [`Bus::builder`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is built"]
pub struct BusBuilder(outbox_core::BusBuilder<SeaOrm>);

impl BusBuilder {
    fn new(service: String, store: &SeaOrm) -> Self {
        let mut hooks = TestHooks::default();
        if let Clock::Manual(clock) = store.clock.clone() {
            hooks.clock = Some(Arc::new(move || clock.now()));
        }
        #[cfg(feature = "testing")]
        {
            let inner = store.inner.clone();
            hooks.loses_success = Some(Box::new(move |consumer, keys| {
                inner.faults.loses_success(consumer, keys)
            }));
        }
        let store = store.for_service(&service);
        Self(outbox_core::BusBuilder::new(service, store, hooks))
    }

    /// The CloudEvents `source` of published events. Default: the service's name.
    pub fn source(self, source: impl Into<String>) -> Self {
        Self(self.0.source(source))
    }

    /// The version of the service, which operators see for each [process](outbox_core::store::Process). Default: none.
    pub fn version(self, version: impl Into<String>) -> Self {
        Self(self.0.version(version))
    }

    /// The environment, such as `production`. The command and the dashboard show it beside the service's name. Default: the
    /// broker's namespace, if it has one.
    pub fn environment(self, environment: impl Into<String>) -> Self {
        Self(self.0.environment(environment))
    }

    /// The target whose outbox this bus writes to. A target is a named broker with its own outbox table. Default: the
    /// target named `default`.
    pub fn target(self, target: impl Into<Arc<str>>) -> Self {
        Self(self.0.target(target))
    }

    /// Sends the events whose subject matches `subject` to these targets. `publish` writes one row for each target, in the
    /// same transaction and with the same message id.
    ///
    /// `subject` can contain the wildcards of NATS: `*` for one token, `>` for the rest. If several routes match, the
    /// first one counts. Without a route, an event goes to the [target](Self::target) of the bus. So a route has to
    /// list that target, too, if its events are to go there.
    ///
    /// ```
    /// # use {outbox_seaorm::{Bus, SeaOrm}};
    /// # fn example(store: SeaOrm) -> Bus {
    /// Bus::builder("shop", store).route("shop.orders.>", ["default", "analytics"]).build()
    /// # }
    /// ```
    pub fn route<T: Into<Arc<str>>>(
        self,
        subject: impl Into<String>,
        targets: impl IntoIterator<Item = T>,
    ) -> Self {
        Self(self.0.route(subject, targets))
    }

    /// The largest message (headers and payload) in bytes. Default: 1 MiB less 16 KiB. Raise it together with the
    /// broker's own limit.
    pub fn max_message_bytes(self, bytes: usize) -> Self {
        Self(self.0.max_message_bytes(bytes))
    }

    /// Whether `publish` deserialises each payload before it writes the event. If a consumer could not read it, because
    /// of a NaN or of serde attributes that do not match, `publish` returns an error. The same holds if a JSON value would
    /// be lost or changed. Default: yes.
    ///
    /// Turn it off for events that only other languages read, and whose type cannot read its own output.
    #[expect(
        clippy::fn_params_excessive_bools,
        reason = "the method's name says what the flag means"
    )]
    pub fn verify_payloads(self, verify: bool) -> Self {
        Self(self.0.verify_payloads(verify))
    }

    /// The function that returns the trace context for published events, for example that of the current OpenTelemetry
    /// span. By default, an event that a handler publishes gets the trace context of the handled message, and other
    /// events get none.
    pub fn trace_context(self, source: impl Fn() -> TraceContext + Send + Sync + 'static) -> Self {
        Self(self.0.trace_context(source))
    }

    /// Copies this header from a handled message to each event that its handler publishes. Default: only the tenant is copied.
    ///
    /// Names are compared without case, and the event gets the spelling of `name`. A header of
    /// [`PublishOptions`](outbox_core::PublishOptions::header) with this name replaces the copied value.
    ///
    /// If the header differs between the messages of a batch, `publish` returns an error, unless you call it on the
    /// context of [one message](outbox_core::Context::for_message).
    ///
    /// `Content-Type` and names that begin with `Nats-`, `ce-` or `outbox-` are reserved. With such a name, `migrate`,
    /// `publish` and the start of a runtime return an error.
    pub fn forward_header(self, name: impl Into<String>) -> Self {
        Self(self.0.forward_header(name))
    }

    /// The name of the subject's field, and of the header, that have the [tenant](outbox_core::Envelope::tenant). Default: `tenant`.
    /// Use one name in all services.
    pub fn tenant_name(self, name: impl Into<String>) -> Self {
        Self(self.0.tenant_name(name))
    }

    /// Adds a function that sees each event before it is written, in the publisher's task. It can set headers. If it returns an
    /// error or panics, `publish` fails, and writes nothing.
    ///
    /// ```
    /// # use outbox_seaorm::{Bus, SeaOrm};
    /// # fn example(store: SeaOrm) -> Bus {
    /// Bus::builder("shop", store)
    ///     .before_publish(|event| match event.tenant() {
    ///         Some(_) => Ok(()),
    ///         None => Err("the event has no tenant".into()),
    ///     })
    ///     .build()
    /// # }
    /// ```
    ///
    /// The function also sees requests, replies, deadlines, `statements`, and the event of a schedule when the runtime is built. It
    /// cannot refuse the [announcement](outbox_core::Dead) of a failure, because an asker waits for that. Several functions run in
    /// the order of these calls.
    pub fn before_publish(
        self,
        hook: impl Fn(&mut OutgoingEvent<'_>) -> Result<(), BoxError> + Send + Sync + 'static,
    ) -> Self {
        Self(self.0.before_publish(hook))
    }

    /// Adds a function that runs first in each transaction that outbox begins for your code: those of [`Bus::begin`],
    /// [`Bus::begin_sqlx`] and [`Bus::transaction`], and those of all handlers. Use it for settings such as the tenant.
    ///
    /// ```
    /// # use {outbox_core::middleware::Caller, outbox_seaorm::{AnyTransaction, Bus, SeaOrm}};
    /// use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
    ///
    /// async fn set_tenant(tx: &AnyTransaction, caller: &Caller) -> Result<(), DbErr> {
    ///     let sql = "SELECT set_config('app.tenant', $1, true)";
    ///     tx.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, [caller.tenant().into()])).await?;
    ///     Ok(())
    /// }
    ///
    /// # fn example(store: SeaOrm) -> Bus {
    /// Bus::builder("shop", store).prepare_transactions(set_tenant).build()
    /// # }
    /// ```
    ///
    /// After an error of the function, the transaction is rolled back. The layer [`prepare`](outbox_core::middleware::prepare) takes
    /// the same function, for some handlers only.
    pub fn prepare_transactions(
        self,
        function: impl for<'a> PrepareFn<'a, AnyTransaction>,
    ) -> Self {
        Self(self.0.prepare_transactions(preparation(function)))
    }

    /// Builds the bus.
    #[must_use]
    pub fn build(self) -> Bus {
        Bus(self.0.build())
    }
}
