#![doc = include_str!("../docs/crate.md")]
// Without a database the crate is empty.
#![cfg(any(feature = "postgres", feature = "mysql", feature = "sqlite"))]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(all(feature = "postgres", feature = "mysql", feature = "sqlite")),
    allow(
        dead_code,
        unused_imports,
        reason = "some of it serves the databases that are not enabled"
    )
)]

mod attempt_log;
mod builder;
mod clock;
mod code;
mod connections;
mod dialect;
mod error;
#[cfg(feature = "testing")]
mod faults;
#[cfg(all(fuzzing, feature = "replication"))]
#[doc(hidden)]
#[allow(missing_docs, reason = "for `tests/fuzz` only")]
pub mod fuzzing;

mod guard;
mod handler_commit;
mod hints;
mod in_flight;

mod batches;
mod coalesce;
mod connection_limit;
mod inbox;
mod migrate;
mod ordered;
mod outage_probe;
mod outbox;
mod packet;
mod publishing;
mod queue;
#[cfg(feature = "replication")]
mod replication;
mod retry;
mod rollback;
mod rows;
mod schema;
mod shared_transaction;
mod store;
mod system_transaction;
mod tables;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod testing;
mod text;
mod tombstones;
mod transaction;
mod uncancelled;
mod versions;

pub use builder::SeaOrmBuilder;
pub use clock::{Clock, ManualClock};
pub use error::DatabaseError;
pub use ordered::{OrderedBroker, OrderedDelivery, OrderedSubscription};
pub use queue::{DatabaseBroker, DatabaseDelivery, DatabasePublisher, DatabaseSubscription};
pub use schema::migration_sql;
pub use store::SeaOrm;
pub use tables::NameError;
pub use transaction::Transaction;
