//! Lets a handler take sqlx's transaction or its connection as an argument.

use outbox_core::{HandlerCall, HandlerError, Requirements, internal::SqlxCell};
use sqlx::Transaction;
use tokio::sync::MutexGuard;

use crate::db::driver::{SqlxDatabase, for_each_database};

/// The type after the `&mut` of a handler's argument.
#[diagnostic::on_unimplemented(
    message = "a handler cannot take a `&mut {Self}`",
    label = "expected a transaction or a connection of sqlx",
    note = "write `tx: &mut sqlx::Transaction<'_, Postgres>` or `connection: &mut PgConnection`, or the same for your database",
    note = "outbox needs sqlx 0.9, and its own feature for that database: `postgres`, `mysql` or `sqlite`",
    note = "with Diesel, tokio-postgres or an older sqlx, take `outbox::InboxRow`, and run its statement in your own transaction"
)]
pub trait SqlxArgument: Sized + 'static {
    /// The database of the transaction.
    type Database: SqlxDatabase;

    /// Asks the inbox for a transaction of sqlx.
    fn requirements(required: &mut Requirements) {
        required.transaction_for::<SqlxCell<Self::Database>, Self>();
    }

    /// Borrows the transaction for the call of the user's function. A reference to the result coerces to the transaction
    /// and to its connection.
    ///
    /// # Errors
    ///
    /// As [`HandlerCall::tx`], and if a layer still borrows the transaction.
    fn lock<'a>(
        call: &HandlerCall<'a>,
    ) -> Result<MutexGuard<'a, Transaction<'static, Self::Database>>, HandlerError> {
        call.tx::<SqlxCell<Self::Database>>()?
            .try_lock()
            .map_err(|_| {
                HandlerError::retry(
                    "a layer still uses the transaction: let it finish before it calls the handler",
                )
            })
    }
}

#[diagnostic::do_not_recommend]
impl<D: SqlxDatabase> SqlxArgument for Transaction<'static, D> {
    type Database = D;
}

macro_rules! implement {
    ($database:ident, $connection:ident, $($other:ident),*) => {
        #[diagnostic::do_not_recommend]
        impl SqlxArgument for sqlx::$connection {
            type Database = sqlx::$database;
        }
    };
}
for_each_database!(implement);
