//! Contains all SQL and all behaviour that differs by database.
//!
//! Most statements are written once, beside their use, with [`sql!`](fragment). Where the databases differ, a statement
//! contains a fragment from [`Dialect`]. A statement that differs throughout, such as the relay's read, is written once per
//! database.
//!
//! The files of this folder declare the methods, one trait per topic. The files of the same names in `postgres`, `mysql`
//! and `sqlite` implement them.

mod connections;
mod diagnostics;
pub(crate) mod exported;
mod fragment;
mod inbox;
mod interface;
pub(crate) mod literal;
#[cfg(feature = "mysql")]
mod mysql;
mod outbox;
mod parameters;
mod planner;
#[cfg(feature = "postgres")]
mod postgres;
mod query;
mod queues;
mod schema;
mod sessions;
#[cfg(feature = "sqlite")]
mod sqlite;
mod statement;
mod transactions;
mod types;

use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseConnectionType, DbBackend, DbErr, RuntimeErr,
};

pub(crate) use connections::NotificationMethod;
pub(crate) use diagnostics::ControlFile;
pub(crate) use fragment::{Fragment, SqlPiece};
pub(crate) use interface::Dialect;
pub(crate) use outbox::{
    EndDetection, KeyedInsert, KeyedRow, MESSAGE, OutboxKey, ProbeFailure, UnseenEvents, message_of,
};
pub(crate) use outbox_macros::sql;
pub(crate) use parameters::{Column, InboxKey, Items, insert_values, padded};
pub(crate) use planner::SESSION_FITS;
pub(crate) use query::{Query, Task};
pub(crate) use schema::{ColumnType, IndexPlacement, StepSql, TableComment};
pub(crate) use sessions::{SessionSignal, SessionSql, TransactionSession, identify, read_identity};
pub(crate) use statement::together;
pub(crate) use transactions::{
    ConnectionOwner, Durability, Echo, KeeperForm, ProbeQueries, SessionKeeper,
};
pub(crate) use types::Types;

/// Returns the dialect of `backend`, if its feature is enabled.
pub(crate) fn of(backend: DbBackend) -> Option<&'static dyn Dialect> {
    match backend {
        #[cfg(feature = "postgres")]
        DbBackend::Postgres => Some(&postgres::Postgres),
        #[cfg(feature = "mysql")]
        DbBackend::MySql => Some(&mysql::MySql),
        #[cfg(feature = "sqlite")]
        DbBackend::Sqlite => Some(&sqlite::Sqlite),
        #[allow(unreachable_patterns, reason = "depends on the features")]
        _ => None,
    }
}

/// Returns the dialect of `backend`, or an error if its feature is not enabled.
pub(crate) fn require(backend: DbBackend) -> Result<&'static dyn Dialect, DbErr> {
    of(backend).ok_or_else(|| {
        let message = format!("the feature of {backend:?} is not enabled");
        DbErr::Exec(RuntimeErr::Internal(message))
    })
}

/// Returns SeaORM's name for the database of a driver of sqlx.
pub(crate) fn backend_of_driver<D: sqlx::Database>() -> DbBackend {
    if D::URL_SCHEMES.contains(&"postgres") {
        DbBackend::Postgres
    } else if D::URL_SCHEMES.contains(&"mysql") {
        DbBackend::MySql
    } else {
        DbBackend::Sqlite
    }
}

/// Returns the dialect of a connection. `None` unless `db` is a pool of a database whose feature is enabled.
pub(crate) fn of_connection(db: &DatabaseConnection) -> Option<&'static dyn Dialect> {
    // SeaORM's `get_database_backend` panics if `db` is not connected.
    match &db.inner {
        #[cfg(feature = "postgres")]
        DatabaseConnectionType::SqlxPostgresPoolConnection(_) => Some(&postgres::Postgres),
        #[cfg(feature = "mysql")]
        DatabaseConnectionType::SqlxMySqlPoolConnection(_) => Some(&mysql::MySql),
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => Some(&sqlite::Sqlite),
        _ => None,
    }
}

/// Returns the dialect of a connection or transaction that outbox already uses. The lookup cannot fail, because a
/// connection to a database without an enabled Cargo feature was refused earlier.
pub(crate) fn of_usable(connection: &impl ConnectionTrait) -> &'static dyn Dialect {
    of(connection.get_database_backend()).unwrap_or_else(any)
}

/// Returns any enabled dialect, as a stand-in. A `Db` must have a dialect even if the user's connection cannot be used.
/// The choice does not matter, because all statements on such a connection fail.
pub(crate) fn any() -> &'static dyn Dialect {
    #[cfg(feature = "sqlite")]
    return &sqlite::Sqlite;
    #[cfg(all(feature = "postgres", not(feature = "sqlite")))]
    return &postgres::Postgres;
    #[cfg(all(feature = "mysql", not(any(feature = "postgres", feature = "sqlite"))))]
    return &mysql::MySql;
}
