#![doc = include_str!("../docs/crate.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
// Without a database the crate is empty.
#![cfg(any(feature = "postgres", feature = "mysql", feature = "sqlite"))]

// The macros expand to `::outbox::..`, also in this crate's own documentation and tests.
#[allow(unused_extern_crates, reason = "used by what the macros expand to")]
extern crate self as outbox;

/// Publishes events through the outbox, and starts relay and consumers. Created with [`Bus::new`] from the service's
/// name and a SeaORM connection.
pub type Bus = outbox_core::Bus<SeaOrm>;

/// Builds a [`Bus`] with other settings. Created with [`Bus::builder`].
pub type BusBuilder = outbox_core::BusBuilder<SeaOrm>;

/// Runs the relay and the consumers of one process. Created with [`Bus::runtime`].
pub type Runtime<B = DatabaseBroker> = outbox_core::Runtime<SeaOrm, B>;

/// Publishes the events of one outbox to a broker. A [`Runtime`] runs a relay.
pub type Relay<B> = outbox_core::Relay<SeaOrm, B>;

/// Compiles the engine as a part of this crate. Otherwise each program that starts a runtime compiles its own copy, which
/// takes 10 seconds. Optimised builds always compile their own copy.
#[cfg(debug_assertions)]
#[used]
static ENGINE: fn(Runtime) = |runtime| drop(runtime.start());
#[cfg(all(debug_assertions, feature = "nats"))]
#[used]
static ENGINE_OVER_JETSTREAM: fn(Runtime<JetStream>) = |runtime| drop(runtime.start());

// Publishing.
pub use outbox_core::{
    __private::IntegrationEvent,
    OrderingKey, PublishOptions, Publishing, TraceContext,
    error::{PublishError, PublishErrorKind, StoreError, StoreErrorKind},
};
pub use outbox_macros::IntegrationEvent;
pub use outbox_seaorm::{
    Clock, DatabaseBroker, DatabaseError, ManualClock, NameError, SeaOrm, SeaOrmBuilder,
    Transaction, migration_sql,
};

// Handling.
pub use outbox_core::{
    Backoff, Consumer, ConsumerError, Context, Envelope, FromDelivery, HandlerCall, HandlerError,
    HandlerErrorKind, HandlerOptions, Headers, MissingVersions, Rejection, Requirements, State,
    Unavailable, VersionError,
    broker::{Origin, StartAt},
    handlers,
};
pub use outbox_macros::handler;

// Layers.
pub use outbox_core::{
    BoxError, Delivery, DeliveryError, DeliveryErrorKind, DeliveryOutcome, HandledDelivery,
    InboxLayer, TransactionalDelivery, middleware,
};

// Running.
pub use outbox_core::{
    Broker, BrokerConflict, ConsumerState, ConsumerStatus, DeadKeyPolicy, DispatchError,
    Dispatched, Health, HealthReport, RelayOptions, RelayState, RelayStatus, Running, RuntimeError,
    Stopped,
    broker::{BrokerError, BrokerErrorKind},
};
#[cfg(feature = "nats")]
#[cfg_attr(docsrs, doc(cfg(feature = "nats")))]
pub use outbox_nats::{JetStream, JetStreamBuilder, StreamSpec, Topology};

// Operating.
pub use outbox_core::{
    AdminError, DeadLetterCause, DeadLetterDetail, DeadLetterFilter, DeadLetterId,
    DeadLetterSummary, DeadLetters, InvalidDeadLetterId, KeyedMessage, Overview, Part, Problem,
    ReplayOptions, ReplayOutcome, Trace, TraceStep,
    broker::{BrokerInfo, ConsumerProgress, ServerInfo},
    store::{
        ActiveRelay, Backlog, ConsumerDescription, ConsumerTrace, Handled, HandlerDescription,
        HeldReason, HeldRow, JournalEntry, MessageTrace, Process, ProcessDescription, Replay,
        ReplayState, ReplayedLetter, TargetDescription,
    },
};

#[cfg(any(feature = "dashboard", feature = "testing"))]
mod causes;

#[cfg(feature = "contracts")]
#[cfg_attr(docsrs, doc(cfg(feature = "contracts")))]
pub mod contracts;

#[cfg(feature = "dashboard")]
#[cfg_attr(docsrs, doc(cfg(feature = "dashboard")))]
pub mod dashboard;

#[cfg(feature = "testing")]
#[cfg_attr(docsrs, doc(cfg(feature = "testing")))]
pub mod testing;

/// What the macros expand to. No part of the public interface.
#[doc(hidden)]
pub mod __private {
    pub use outbox_core::__private::*;
    use sea_orm::DatabaseTransaction;

    /// The transaction that a handler borrows.
    #[diagnostic::on_unimplemented(
        message = "a handler cannot borrow `{Self}`",
        label = "expected `DatabaseTransaction`",
        note = "for the transaction, write `tx: &DatabaseTransaction`, with `use sea_orm::DatabaseTransaction;`",
        note = "every other argument is taken by value, such as `State<T>` and `Context`"
    )]
    pub trait TransactionArgument: Sized + 'static {
        /// Borrows it.
        ///
        /// # Errors
        ///
        /// As [`HandlerCall::tx`].
        fn borrow<'a>(call: &HandlerCall<'a>) -> Result<&'a Self, HandlerError> {
            call.tx()
        }
    }

    impl TransactionArgument for DatabaseTransaction {}
}

/// The program of the README, so that it is compiled.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
#[derive(Debug)]
pub struct Readme;

/// The code of the guides, so that it is compiled.
#[cfg(all(
    doctest,
    feature = "contracts",
    feature = "dashboard",
    feature = "nats",
    feature = "testing"
))]
#[doc = include_str!("../docs/guide.md")]
#[doc = include_str!("../docs/operating.md")]
#[doc = include_str!("../docs/recipes.md")]
#[doc = include_str!("../docs/scaling.md")]
#[doc = include_str!("../outbox-macros/docs/event.md")]
#[doc = include_str!("../outbox-macros/docs/handler.md")]
#[derive(Debug)]
pub struct Guides;
