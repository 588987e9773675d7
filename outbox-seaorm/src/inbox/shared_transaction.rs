//! Transactions in which handlers run one after the other.
//!
//! A handler's own COMMIT must not save the inbox rows of later messages. On PostgreSQL, a cursor makes such a COMMIT
//! fail, so one statement inserts all rows. The other databases get each row right before its handler.

use std::time::Duration;

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
    store::{InboxStore, InboxWriter, MessageKey, Recorded},
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, IsolationLevel};

use super::{
    handler_commit,
    record::{self, RECORD, record_guarded},
};
use crate::{
    SeaOrm,
    db::{
        dialect::{binds, padded},
        error::{DatabaseError, failed, kind},
    },
};

const CHECK: &str = "check a handler's transaction";
/// Also removes the savepoint of a nested transaction that a handler has left open. Its rollback would undo the work of
/// later handlers.
const RENEW_GUARD: &str = "RELEASE SAVEPOINT outbox_guard; SAVEPOINT outbox_guard";

pub(super) async fn begin_shared(
    store: &SeaOrm,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<(DatabaseTransaction, Vec<Recorded>), StoreError> {
    match messages {
        [first, ..] if !handler_commit::is_prevented(store) => {
            // At REPEATABLE READ, a handler would read the snapshot of an earlier one, even after it has taken a lock.
            let is_mysql = store.dialect().backend() == DbBackend::MySql;
            let isolation = is_mysql.then_some(IsolationLevel::Serializable);
            record::begin(store, isolation, writer, &[*first]).await
        }
        _ => record::begin(store, None, writer, messages).await,
    }
}

pub(super) async fn checkpoint(
    store: &SeaOrm,
    tx: &DatabaseTransaction,
    writer: &InboxWriter,
    next: Option<MessageKey>,
    lock_wait: Option<Duration>,
) -> Result<Option<Recorded>, StoreError> {
    // The limit of MySQL would outlast the transaction.
    let lock_wait = lock_wait.filter(|_| store.dialect().backend() == DbBackend::Postgres);
    let limit = lock_wait.map(|wait| format!("; SET LOCAL lock_timeout = {}", wait.as_millis()));
    let finish = handler_commit::finish_rows(store, writer);
    let sql = &format!("{RENEW_GUARD}{finish}{}", limit.unwrap_or_default());
    let checked = match next {
        Some(message) => Box::pin(record_guarded(store, tx, sql, writer, message))
            .await
            .map(Some),
        None => tx.execute_unprepared(sql).await.map(|_| None),
    };
    Failpoint::after(|| format!("{CHECK}: SAVEPOINT")).passed();
    checked.map_err(|error| lost(&error))
}

pub(super) async fn unrecord(
    store: &SeaOrm,
    tx: &DatabaseTransaction,
    writer: &InboxWriter,
    skipped: &[MessageKey],
) -> Result<(), StoreError> {
    // Outside the transaction, the DELETE could remove the rows of another process.
    store.checkpoint(tx, writer, None, None).await?;
    let list = binds(padded(skipped).count());
    let sql = format!(
        "DELETE FROM {} WHERE consumer = ? AND message_id IN ({list}, {list}) AND fingerprint IN ({list})",
        store.tables().inbox
    );
    let mut values = vec![store.service.qualify(writer.consumer()).into()];
    for column in [
        MessageKey::id,
        MessageKey::id_in_source,
        MessageKey::fingerprint,
    ] {
        values.extend(padded(skipped).map(|message| column(message).into()));
    }
    let deleted = tx.execute_raw(store.sql(&sql, values)).await;
    deleted.map(drop).map_err(|error| failed(RECORD, &error))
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
