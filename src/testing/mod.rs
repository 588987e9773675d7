//! Tests of your service: without waiting, with faults, and with a crash at each step.
//!
//! Enable the feature `testing` in your `dev-dependencies`. A [`Test`] works with each database that outbox supports.
//! With SQLite it needs no server.
//!
//! ```
//! use outbox::{BoxError, Bus, Context, HandlerError, IntegrationEvent, Runtime, handler, handlers, testing::Test};
//! use sea_orm::{Database, DatabaseTransaction};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize, IntegrationEvent)]
//! #[event(subject = "shop.orders.placed")]
//! struct OrderPlaced { order_id: u64 }
//!
//! #[derive(Serialize, Deserialize, IntegrationEvent)]
//! #[event(subject = "shop.orders.billed")]
//! struct OrderBilled { order_id: u64 }
//!
//! #[handler(consumer = "billing")]
//! async fn bill(event: OrderPlaced, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
//!     cx.publish(tx, &OrderBilled { order_id: event.order_id }).await?;
//!     Ok(())
//! }
//!
//! /// As `main` builds it.
//! fn service(bus: &Bus) -> Runtime {
//!     bus.runtime().consumer(handlers![bill])
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), BoxError> {
//! let test = Test::new(Database::connect("sqlite::memory:").await?).await?;
//! let running = service(test.bus()).start().await?;
//! test.deliver_twice(true);
//!
//! let tx = test.bus().begin().await?;
//! test.bus().publish(&tx, &OrderPlaced { order_id: 7 }).await?;
//! tx.commit().await?;
//!
//! test.settle().await?;
//! assert_eq!(test.published::<OrderBilled>().await?.len(), 1);
//! running.stop().await?;
//! # Ok(()) }
//! ```

mod crash;
mod databases;
mod field_types;
mod golden;
#[cfg(feature = "sagas")]
mod orders;
mod scenario;
mod settle;

use std::{
    collections::HashSet,
    fmt::Display,
    sync::atomic::{AtomicU64, Ordering},
    time::SystemTime,
};

use outbox_core::{
    Bytes, Headers,
    broker::{PublishingBroker, StreamPosition, WireMessage},
};
use outbox_seaorm::SeaOrmBuilder;
#[doc(no_inline)]
pub use sea_orm::DatabaseConnection;

use crate::{
    Bus, BusBuilder, IntegrationEvent, SeaOrm,
    admin::{AdminError, DeadLetterSummary, MessageFilter},
    error::StoreError,
    store::{Clock, ManualClock},
};

#[cfg(feature = "sagas")]
pub use self::orders::{Deadlines, OrderError, in_every_order};
pub use self::{
    crash::{CrashError, crash_everywhere},
    golden::{golden, golden_as},
    scenario::Scenario,
};

/// An error of a [`Test`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TestError {
    /// The database returned an error.
    #[error("the test's request to the database failed")]
    Store(#[from] StoreError),
    /// A published event cannot be decoded.
    #[error("a published event cannot be read")]
    Decode(#[from] outbox_core::error::DecodeError),
    /// The broker did not store a message.
    #[error("the message could not be sent: {0}")]
    Send(String),
    /// `Test::settle` has given up, because events or messages still wait to be processed. The text says which.
    #[error("{0}")]
    Unsettled(String),
}

/// The database of a service in a test, with a clock that jumps over delays. Events go through the broker in the
/// database. The service's name is `test`.
#[derive(Debug, Clone)]
pub struct Test {
    bus: Bus,
    clock: ManualClock,
}

impl Test {
    /// Creates outbox's tables in a database, for example in `sqlite::memory:`. `db` is SeaORM's
    /// `DatabaseConnection`, or a pool of sqlx.
    ///
    /// The tables have a random prefix, such as `test_5f3a09c1_`, so tests can share a database and run in parallel.
    /// They are dropped when the test, its runtimes and all clones of its bus are dropped. Your own tables are not
    /// isolated.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn new(db: impl Into<DatabaseConnection>) -> Result<Self, StoreError> {
        Self::with_bus(db, |bus| bus).await
    }

    /// Creates outbox's tables as [`new`](Self::new) does, with the settings of your service's bus: `Test::with_bus(db,
    /// |bus| bus.forward_header("user"))`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn with_bus(
        db: impl Into<DatabaseConnection>,
        configure: impl FnOnce(BusBuilder) -> BusBuilder,
    ) -> Result<Self, StoreError> {
        Self::starting_at(db.into(), SystemTime::now(), SeaOrm::temporary, configure).await
    }

    async fn starting_at(
        db: DatabaseConnection,
        now: SystemTime,
        build: fn(SeaOrmBuilder) -> Result<SeaOrm, StoreError>,
        configure: impl FnOnce(BusBuilder) -> BusBuilder,
    ) -> Result<Self, StoreError> {
        let clock = ManualClock::new(now);
        let store = SeaOrm::builder(db).clock(Clock::Manual(clock.clone()));
        let bus = configure(Bus::builder("test", build(store)?)).build();
        bus.migrate().await?;
        Ok(Self { bus, clock })
    }

    /// Returns the bus, to publish events and to build the service's runtime. Do not choose another broker for this
    /// runtime.
    #[must_use]
    pub const fn bus(&self) -> &Bus {
        &self.bus
    }

    /// Returns the clock of the database. [`settle`](Self::settle) moves the clock forward.
    #[must_use]
    pub const fn clock(&self) -> &ManualClock {
        &self.clock
    }

    /// Returns all published events of a type, in their order.
    ///
    /// # Errors
    ///
    /// [`TestError`] if the database cannot be read, or if an event of this type cannot be decoded.
    pub async fn published<E: IntegrationEvent>(&self) -> Result<Vec<E>, TestError> {
        let mut ids = HashSet::new();
        let mut events = Vec::new();
        for message in self.bus.store().published().await? {
            // A message that is no valid event is skipped, because a test can send such a message on purpose.
            let Ok(envelope) = outbox_core::wire::incoming(&message, SystemTime::now()) else {
                continue;
            };
            // The relay can publish an event twice, so only the first message with each id counts.
            if envelope.event_type == E::TYPE && ids.insert(envelope.id) {
                let event = outbox_core::wire::decode_event(&envelope)?;
                events.push(event);
            }
        }
        Ok(events)
    }

    /// Stores a message in the broker, as a program without outbox would publish it. The header `Nats-Msg-Id` gives it
    /// an id.
    ///
    /// # Errors
    ///
    /// The subject is invalid, or the database returned an error.
    pub async fn send(
        &self,
        subject: &str,
        headers: Headers,
        payload: impl Into<Bytes>,
    ) -> Result<(), TestError> {
        let failed = |error: &dyn Display| TestError::Send(error.to_string());
        outbox_core::subject::validate(subject).map_err(|error| failed(&error))?;
        let mut message = WireMessage {
            id: None,
            subject: subject.to_owned(),
            headers,
            payload: payload.into(),
        };
        static SEQUENCE: AtomicU64 = AtomicU64::new(1);
        let origin = StreamPosition::new(
            "test".to_owned(),
            SEQUENCE.fetch_add(1, Ordering::Relaxed),
            SystemTime::now(),
        );
        outbox_core::foreign::normalize(&mut message, &origin);
        let publisher = self
            .bus
            .broker()
            .publisher()
            .await
            .map_err(|error| failed(&error))?;
        publisher
            .publish(message)
            .await
            .map_err(|error| failed(&error))?;
        Ok(())
    }

    /// Lists the events that could not be published, and the messages that could not be handled.
    ///
    /// # Errors
    ///
    /// [`AdminError`] if the database cannot be read.
    pub async fn dead_letters(&self) -> Result<Vec<DeadLetterSummary>, AdminError> {
        self.bus
            .admin()
            .dead_letters(&MessageFilter::default())
            .await
    }

    /// Repeats each message in the two ways in which a crash can repeat it:
    ///
    /// - The first successful call of its handler is rolled back, and the handler runs again. So each effect outside the
    ///   handler's transaction happens twice, unless it has an [idempotency key](crate::Context::idempotency_key).
    /// - Its first acknowledgement is lost, and the inbox drops the copy. A consumer without an inbox handles the copy.
    ///
    /// Neither counts as an attempt.
    #[expect(clippy::fn_params_excessive_bools, reason = "the method is a switch")]
    pub fn deliver_twice(&self, on: bool) {
        let faults = self.bus.store().faults();
        faults.repeat.store(on, Ordering::Relaxed);
    }

    /// Reverses the order of delivery among the messages that are waiting at the same time. An
    /// [ordered](crate::Consumer::ordered) consumer keeps the order of each key.
    ///
    /// Publish the events first, and then call [`settle`](Self::settle). Each message is delayed by up to a second of
    /// the test's clock.
    #[expect(clippy::fn_params_excessive_bools, reason = "the method is a switch")]
    pub fn deliver_out_of_order(&self, on: bool) {
        let faults = self.bus.store().faults();
        faults.reorder.store(on, Ordering::Relaxed);
    }

    /// Disconnects the broker. Events then wait in the outbox.
    #[expect(clippy::fn_params_excessive_bools, reason = "the method is a switch")]
    pub fn disconnect_broker(&self, on: bool) {
        let faults = self.bus.store().faults();
        faults.disconnected.store(on, Ordering::Relaxed);
    }

    /// Makes one commit of [`bus.begin()`](crate::Bus::begin) or of a handler fail. With `number` 1 the next commit
    /// fails, and with 2 the commit after it.
    pub fn fail_commit(&self, number: u32) {
        let faults = self.bus.store().faults();
        faults.failing_commit.store(number, Ordering::Relaxed);
    }
}
