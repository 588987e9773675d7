//! SQL that differs by database.
//!
//! A statement stands once, beside its use in [`crate::outbox`] and [`crate::inbox`], with `?` for parameters. Where the
//! databases differ, it contains a fragment from here. Only reading the outbox and deleting rows are whole statements of
//! each database, since their speed rests on them.

mod interface;
pub(crate) mod literal;
#[cfg(feature = "mysql")]
mod mysql;
mod parameters;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "sqlite")]
mod sqlite;
mod statement;
mod types;

use sea_orm::DbBackend;

pub(crate) use interface::{Dialect, MESSAGE, Query, Task};
pub(crate) use parameters::{Column, Items, binds, padded};
pub(crate) use statement::{portable, together};
pub(crate) use types::Types;

/// The dialect of `backend`, if its feature is enabled.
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

/// A dialect whose feature is enabled, to build a store with that only returns errors.
pub(crate) fn any() -> &'static dyn Dialect {
    #[cfg(feature = "sqlite")]
    return &sqlite::Sqlite;
    #[cfg(all(feature = "postgres", not(feature = "sqlite")))]
    return &postgres::Postgres;
    #[cfg(all(feature = "mysql", not(any(feature = "postgres", feature = "sqlite"))))]
    return &mysql::MySql;
}
