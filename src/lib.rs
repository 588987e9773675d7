#![doc = include_str!("../docs/crate.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
// Without a database, the crate is empty, and a dependent package gets this error. Cargo sets the variable only for the
// packages that a command names, so `cargo build` in a clone and `cargo package` work without features.
#![cfg_attr(
    not(any(feature = "postgres", feature = "mysql", feature = "sqlite")),
    doc = env!(
        "CARGO_PRIMARY_PACKAGE",
        "outbox needs a database: enable its feature `postgres`, `mysql` or `sqlite`, for example with \
         `cargo add outbox --features postgres`. For MariaDB, enable `mysql`"
    )
)]
#![cfg(any(feature = "postgres", feature = "mysql", feature = "sqlite"))]

// The macros expand to `::outbox::..`, also in this crate's own documentation and tests.
#[allow(unused_extern_crates, reason = "used by what the macros expand to")]
extern crate self as outbox;

#[doc(inline)]
pub use outbox_seaorm::{Bus, BusBuilder, Runtime};

// Publishing.
pub use outbox_core::{
    __private::IntegrationEvent, Cancellation, Isolation, OpenTx, OrderingKey, OutgoingEvent,
    PublishOptions, PublishTx, Publishing, SqlStatement, SqlValue, TimerRef, TraceContext,
};
pub use outbox_macros::IntegrationEvent;
pub use outbox_seaorm::{
    InTransaction, MaybeTx, SeaOrm, SqlxDatabase, SqlxTransaction, Transaction, migration_sql,
};

#[cfg(feature = "cron")]
#[cfg_attr(docsrs, doc(cfg(feature = "cron")))]
pub use outbox_core::Schedule;

// Handling.
#[doc(no_inline)]
pub use bytes::Bytes;
pub use outbox_core::{
    Backoff, BatchContext, BoxError, Consumer, Context, Entity, Envelope, Extension, HandlerError,
    HandlerOptions, Headers, InboxLayer, InboxRow, Json, MayRepeat, SqlxGuard, State,
    broker::{Replace, StartAt},
    handlers, middleware,
};
pub use outbox_macros::handler;
pub use outbox_seaorm::AnyTransaction;

// Tenants.
pub use outbox_core::{current_tenant, with_tenant, without_tenant};

// Replies, and the announcements of dead letters.
pub use outbox_core::{Dead, DeadDetails, DeadMessage, ReplyTo, Request};
#[cfg(feature = "sagas")]
#[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
pub use outbox_seaorm::saga::{PendingReply, ReplyError};

// Running.
pub use outbox_core::{Broker, DeadKeyPolicy, RelayOptions, Running, listen_for_signals};
#[cfg(feature = "nats")]
#[cfg_attr(docsrs, doc(cfg(feature = "nats")))]
pub use outbox_nats::{JetStream, StreamSpec};
#[cfg(feature = "rabbitmq")]
#[cfg_attr(docsrs, doc(cfg(feature = "rabbitmq")))]
#[doc(inline)]
pub use rabbitmq::RabbitMq;

#[cfg(feature = "kafka")]
#[cfg_attr(docsrs, doc(cfg(feature = "kafka")))]
#[doc(inline)]
pub use self::kafka::Kafka;

pub mod admin;

/// The status of a message, as [`Bus::status`] returns it.
pub mod job {
    pub use outbox_seaorm::job::{JobStatus, MessageState, MessageStatus};
}

#[cfg(feature = "kafka")]
#[cfg_attr(docsrs, doc(cfg(feature = "kafka")))]
pub mod kafka;

/// Conversions and descriptions of brokers, and what a relay needs from the broker of a [target](Runtime::target).
pub mod broker {
    pub use outbox_core::broker::{
        BrokerInfo, Confirmed, FailureKind, IntoBroker, PublishAck, PublishFailure, Publisher,
        PublishingBroker, StreamPosition, WireMessage,
    };
}

/// The formats of payloads: JSON, Protobuf, and your own.
pub mod codec {
    #[cfg(feature = "prost")]
    #[cfg_attr(docsrs, doc(cfg(feature = "prost")))]
    pub use outbox_core::codec::Prost;
    pub use outbox_core::codec::{Codec, CodecError, Json};
}

/// The errors of publishing, handling and running.
pub mod error {
    pub use outbox_core::{
        BrokerConflict, ConsumerError, DispatchError, HandlerErrorKind, MissingVersions,
        RuntimeError, ScheduleError, Unavailable, VersionError, VersionWithoutKind,
        broker::{BrokerError, BrokerErrorKind},
        error::{
            DecodeError, DecodeErrorKind, PublishError, PublishErrorKind, StoreError,
            StoreErrorKind,
        },
    };
    pub use outbox_seaorm::{DatabaseError, NameError};
}

/// Your own types as arguments of handlers.
pub mod extract {
    pub use outbox_core::{FromDelivery, HandlerCall, Payload, Rejection, Requirements};
}

/// The state of a runtime in this process.
pub mod health {
    pub use outbox_core::{
        ConsumerState, ConsumerStatus, FailureScope, Health, HealthReport, Problem, ProblemKind,
        RelayState, RelayStatus, Severity, ShutdownReport, broker::ConsumerBacklog,
        store::RunningMessage,
    };
}

/// The settings of NATS JetStream.
#[cfg(feature = "nats")]
#[cfg_attr(docsrs, doc(cfg(feature = "nats")))]
pub mod nats {
    pub use outbox_nats::{JetStreamBuilder, Topology};
}

#[cfg(feature = "rabbitmq")]
#[cfg_attr(docsrs, doc(cfg(feature = "rabbitmq")))]
pub mod rabbitmq;

/// The relay without a runtime.
pub mod relay {
    pub use outbox_core::Dispatched;
    pub use outbox_seaorm::Relay;
}

#[cfg(feature = "sagas")]
mod replies;

/// Processes of several steps, whose state is locked and saved with each message.
///
/// The guide's page "Sagas" has an example. [`Saga`](saga::Saga) lists the arguments that a handler can take.
#[cfg(feature = "sagas")]
#[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
pub mod saga {
    pub use outbox_macros::SagaState;
    pub use outbox_seaorm::saga::{
        EndedSaga, MaybeEnded, NewSaga, ReadSagaError, Saga, SagaEntry, SagaSnapshot, SagaState,
    };
}

/// The settings of the tables and their connections.
pub mod store {
    pub use outbox_core::{
        AsBus,
        store::{InboxStore, Store},
    };
    pub use outbox_seaorm::{Clock, ManualClock, SeaOrmBuilder};
}

#[cfg(any(feature = "commands", feature = "dashboard", feature = "testing"))]
mod causes;

#[cfg(feature = "commands")]
#[cfg_attr(docsrs, doc(cfg(feature = "commands")))]
pub mod cli;

#[cfg(feature = "contracts")]
#[cfg_attr(docsrs, doc(cfg(feature = "contracts")))]
pub mod contracts;

#[cfg(feature = "dashboard")]
#[cfg_attr(docsrs, doc(cfg(feature = "dashboard")))]
pub mod dashboard;

#[cfg(feature = "testing")]
#[cfg_attr(docsrs, doc(cfg(feature = "testing")))]
pub mod testing;

/// Items for the code that the macros generate. No part of the public interface.
#[doc(hidden)]
pub mod __private {
    pub use outbox_core::__private::*;
    pub use outbox_seaorm::SqlxArgument;
    #[cfg(feature = "sagas")]
    pub use outbox_seaorm::saga::{SagaState, store_outcomes_of};
    use sea_orm::DatabaseTransaction;

    /// The transaction that a handler borrows.
    #[diagnostic::on_unimplemented(
        message = "a handler cannot borrow `{Self}`",
        label = "expected `DatabaseTransaction` or `AnyTransaction`",
        note = "for the transaction, write `tx: &DatabaseTransaction`, with `use sea_orm::DatabaseTransaction;`",
        note = "with sqlx, write `tx: &mut sqlx::Transaction<'_, Postgres>`, or the same for your database",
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

        /// Asks the inbox for it.
        fn requirements(required: &mut Requirements) {
            required.transaction::<Self>();
        }
    }

    impl TransactionArgument for DatabaseTransaction {}

    impl TransactionArgument for crate::AnyTransaction {
        fn requirements(required: &mut Requirements) {
            Self::require(required);
        }
    }
}

/// The code of the guides, so that it is compiled.
#[cfg(all(
    doctest,
    feature = "contracts",
    feature = "cron",
    feature = "dashboard",
    feature = "kafka",
    feature = "nats",
    feature = "rabbitmq",
    feature = "replication",
    feature = "sagas",
    feature = "testing"
))]
#[doc = include_str!("../docs/brokers/choose.md")]
#[doc = include_str!("../docs/brokers/kafka.md")]
#[doc = include_str!("../docs/brokers/nats.md")]
#[doc = include_str!("../docs/brokers/rabbitmq.md")]
#[doc = include_str!("../docs/guide/deploys.md")]
#[doc = include_str!("../docs/guide/foreign.md")]
#[doc = include_str!("../docs/guide/handle.md")]
#[doc = include_str!("../docs/guide/jobs.md")]
#[doc = include_str!("../docs/guide/layers.md")]
#[doc = include_str!("../docs/guide/long-jobs.md")]
#[doc = include_str!("../docs/guide/order.md")]
#[doc = include_str!("../docs/guide/other-writers.md")]
#[doc = include_str!("../docs/guide/publish.md")]
#[doc = include_str!("../docs/guide/recipes.md")]
#[doc = include_str!("../docs/guide/requests.md")]
#[doc = include_str!("../docs/guide/retries.md")]
#[doc = include_str!("../docs/guide/sagas.md")]
#[doc = include_str!("../docs/guide/tenants.md")]
#[doc = include_str!("../docs/guide/test.md")]
#[doc = include_str!("../docs/guide/timers.md")]
#[doc = include_str!("../docs/production/dashboard.md")]
#[doc = include_str!("../docs/production/monitoring.md")]
#[doc = include_str!("../docs/production/scaling.md")]
#[doc = include_str!("../docs/reference/commands.md")]
#[doc = include_str!("../docs/production/database.md")]
#[doc = include_str!("../docs/start/existing-service.md")]
#[doc = include_str!("../docs/start/sqlx.md")]
#[doc = include_str!("../outbox-macros/docs/event.md")]
#[doc = include_str!("../outbox-macros/docs/handler.md")]
#[doc = include_str!("../outbox-macros/docs/saga.md")]
#[derive(Debug)]
pub struct Guides;
