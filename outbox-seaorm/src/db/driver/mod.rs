//! Runs outbox's statements in a transaction of SeaORM or of sqlx.
//!
//! SeaORM converts sqlx's rows and results into its own. So one type implements `ConnectionTrait` for both libraries,
//! and the inbox, the guard and the rollback have one path.

mod any_transaction;
mod sqlx_connection;
mod sqlx_database;
mod sqlx_transaction;

pub use any_transaction::AnyTransaction;
pub(crate) use any_transaction::{Nesting, SqlLibrary};
pub(crate) use sqlx_connection::{SqlxConnection, db_error};
pub use sqlx_database::SqlxDatabase;
pub(crate) use sqlx_database::for_each_database;
