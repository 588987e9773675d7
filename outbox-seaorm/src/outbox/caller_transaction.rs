//! Runs outbox's statements in a transaction of the application or of a handler.
//!
//! MySQL rolls such a transaction back at a deadlock. If the program ignores that error, each later statement would
//! commit separately. So a write first calls [`CallerTransaction::check_open`], and its SQL contains
//! `Dialect::fail_outside_transaction`.

use outbox_core::{error::StoreError, failpoint::Failpoint};
use sea_orm::{DbErr, Statement};

use super::open_check::{check_open, write_failed};
use crate::{
    SeaOrm,
    db::{
        dialect::Query,
        rows::{SqlRow, read_all},
        step,
    },
};

/// A transaction that outbox does not own.
#[derive(Clone, Copy)]
pub(crate) struct CallerTransaction<'a> {
    pub(crate) store: &'a SeaOrm,
    pub(crate) tx: &'a dyn Query,
    /// The operation that the errors name.
    pub(crate) operation: &'static str,
}

impl CallerTransaction<'_> {
    /// Fails if the database has ended the transaction. On MariaDB and PostgreSQL, this check always succeeds, because
    /// the caller's next statement fails in that case.
    pub(crate) async fn check_open(self) -> Result<(), StoreError> {
        check_open(self.store, self.tx, self.operation).await
    }

    pub(crate) async fn execute(self, statement: Statement) -> Result<(), StoreError> {
        self.change_rows(statement).await.map(drop)
    }

    /// Runs a statement, and returns the number of rows that it has changed.
    pub(crate) async fn change_rows(self, statement: Statement) -> Result<u64, StoreError> {
        let done = self.run(statement).await;
        done.map_err(|error| write_failed(self.operation, &error))
    }

    /// Runs the INSERT of one row. Returns `false` if a row has its primary key.
    pub(crate) async fn insert_new(self, mut insert: Statement) -> Result<bool, StoreError> {
        if let Some(clause) = self.store.dialect().skip_duplicates() {
            insert.sql = format!("{} {clause}", insert.sql);
        }
        match self.run(insert).await {
            Ok(inserted) => Ok(inserted > 0),
            Err(error) if crate::db::error::is_duplicate(&error) => Ok(false),
            Err(error) => Err(write_failed(self.operation, &error)),
        }
    }

    async fn run(self, statement: Statement) -> Result<u64, DbErr> {
        let point = Failpoint::after(|| step(self.operation, &statement));
        let tagged = self.store.connections.always_tagged(statement);
        let done = self.tx.run(tagged).await?;
        point.passed();
        Ok(done.rows_affected())
    }

    /// Runs a query, and converts each row with `read`.
    pub(crate) async fn fetch<T>(
        self,
        statement: Statement,
        read: impl FnMut(SqlRow<'_>) -> Result<T, DbErr>,
    ) -> Result<Vec<T>, StoreError> {
        let tagged = self.store.connections.always_tagged(statement);
        let rows = self.tx.rows(tagged).await;
        rows.and_then(|rows| read_all(&rows, read))
            .map_err(|error| write_failed(self.operation, &error))
    }
}
