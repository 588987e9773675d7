//! Transactions in which handlers run one after the other.
//!
//! A handler's own COMMIT must not save the inbox rows of later messages. On PostgreSQL, a cursor makes such a COMMIT
//! fail, so one statement inserts all rows. The other databases get each row right before its handler.

use std::time::Duration;

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
    store::{InboxStore, InboxWriter, MessageKey, Recorded, SharedTransactionStore},
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, IsolationLevel};

use crate::{
    SeaOrm,
    error::{DatabaseError, cause, failed, kind},
    guard,
    inbox::{RECORD, record_guarded, written_by},
};

const CHECK: &str = "check a handler's transaction";
/// A COMMIT runs the query of each open cursor `WITH HOLD`. This one divides by zero.
const PREVENT_COMMIT: &str =
    "DECLARE outbox_no_commit NO SCROLL CURSOR WITH HOLD FOR SELECT 1 / (random() * 0)::int";
const ALLOW_COMMIT: &str = "CLOSE outbox_no_commit";
/// Also removes the savepoint of a nested transaction that a handler has left open. Its rollback would undo the work of
/// later handlers.
const RENEW_GUARD: &str = "RELEASE SAVEPOINT outbox_guard; SAVEPOINT outbox_guard";

impl SharedTransactionStore for SeaOrm {
    async fn begin_shared(
        &self,
        writer: InboxWriter<'_>,
        messages: &[MessageKey],
    ) -> Result<(DatabaseTransaction, Vec<Recorded>), StoreError> {
        let backend = self.dialect().backend();
        if let [first, ..] = messages
            && backend != DbBackend::Postgres
        {
            // At REPEATABLE READ, a handler would read the snapshot of an earlier one, even after it has taken a lock.
            let isolation = (backend == DbBackend::MySql).then_some(IsolationLevel::Serializable);
            let tx = self.begin_handling(isolation).await?;
            let recorded = record_guarded(self, &tx, self.handling_guard(), writer, *first).await;
            return Ok((tx, vec![recorded.map_err(|error| failed(RECORD, &error))?]));
        }
        let guard = format!("{PREVENT_COMMIT}; {}", self.handling_guard());
        let tx = guard::set(self.begin_handling(None).await?, &guard).await?;
        let recorded = self.record(&tx, writer, messages).await?;
        Ok((tx, recorded))
    }

    async fn checkpoint(
        &self,
        tx: &DatabaseTransaction,
        next: Option<(InboxWriter<'_>, MessageKey)>,
        lock_wait: Option<Duration>,
    ) -> Result<Option<Recorded>, StoreError> {
        // The limit of MySQL would outlast the transaction.
        let lock_wait = lock_wait.filter(|_| self.dialect().backend() == DbBackend::Postgres);
        let limited = lock_wait.map(|wait| {
            format!(
                "{RENEW_GUARD}; SET LOCAL lock_timeout = {}",
                wait.as_millis()
            )
        });
        let sql = limited.as_deref().unwrap_or(RENEW_GUARD);
        let checked = match next {
            Some((writer, message)) => Box::pin(record_guarded(self, tx, sql, writer, message))
                .await
                .map(Some),
            None => tx.execute_unprepared(sql).await.map(|_| None),
        };
        Failpoint::after(|| format!("{CHECK}: SAVEPOINT")).passed();
        checked.map_err(|error| lost(&error))
    }

    async fn finish_shared(
        &self,
        tx: &DatabaseTransaction,
        writer: InboxWriter<'_>,
        skipped: &[MessageKey],
    ) -> Result<(), StoreError> {
        if self.dialect().backend() != DbBackend::Postgres {
            return Ok(());
        }
        let sql = format!("{RENEW_GUARD}; {ALLOW_COMMIT}");
        tx.execute_unprepared(&sql)
            .await
            .map_err(|error| lost(&error))?;
        if !skipped.is_empty() {
            let deleted = tx
                .execute_raw(written_by(self, "DELETE", writer, skipped))
                .await;
            deleted.map_err(|error| failed(RECORD, &error))?;
        }
        Ok(())
    }

    fn is_autocommit(&self, error: &StoreError, statement_failed: bool) -> bool {
        let code = cause(error).and_then(DatabaseError::code);
        let code = code.filter(|_| error.kind() == StoreErrorKind::TransactionLost);
        // Each code says that the guard is gone.
        match (self.dialect().backend(), code) {
            (DbBackend::Postgres, Some("25P01" | "3B001")) => true,
            (DbBackend::Sqlite, Some("1")) => !statement_failed,
            // On our own connections, autocommit is off.
            (DbBackend::MySql, Some("1305")) => {
                !statement_failed && self.inner.connections.shared()
            }
            _ => false,
        }
    }
}

fn lost(error: &DbErr) -> StoreError {
    match kind(error) {
        Some(StoreErrorKind::Unavailable | StoreErrorKind::Busy) => failed(CHECK, error),
        _ => StoreError::new(
            StoreErrorKind::TransactionLost,
            CHECK,
            DatabaseError::from(error),
        ),
    }
}
