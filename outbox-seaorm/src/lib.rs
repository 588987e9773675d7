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

pub mod admin;
mod audit;
mod builder;
mod bus;
mod db;
mod dead_letter;
#[cfg(all(fuzzing, feature = "replication"))]
#[doc(hidden)]
#[allow(missing_docs, reason = "for `tests/fuzz` only")]
pub mod fuzzing;
mod inbox;
mod ingest;
pub mod job;
mod moves;
mod new_runtime;
mod notify;
mod outbox;
mod process;
mod queue;
mod registry;
#[cfg(feature = "replication")]
mod replication;
#[cfg(feature = "sagas")]
pub mod saga;
mod schema;
mod service_record;
mod state;
mod store;
mod task;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod testing;

pub use builder::SeaOrmBuilder;
pub use bus::{Bus, BusBuilder, Relay, Runtime};
pub use db::{
    clock::{Clock, ManualClock},
    driver::{AnyTransaction, SqlxDatabase},
    error::DatabaseError,
    tables::NameError,
};
pub use outbox::{
    in_transaction::InTransaction, maybe_transaction::MaybeTx, sqlx_transaction::SqlxTransaction,
    transaction::Transaction,
};

#[doc(hidden)]
pub use inbox::sqlx_argument::SqlxArgument;
#[doc(hidden)]
pub use schema::catalog::{Catalog, CatalogTable};
pub use schema::migration_sql;
pub use store::SeaOrm;
