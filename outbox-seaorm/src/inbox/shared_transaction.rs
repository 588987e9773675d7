//! Supports transactions that the handlers of several messages share, one handler after the other.
//!
//! A handler's own COMMIT must not save the inbox rows of later messages. PostgreSQL can [refuse such a
//! COMMIT](super::handler_commit), so there one statement inserts all rows in advance. On the other databases, each row
//! is inserted right before its handler runs.

use std::time::Duration;

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
    store::{InboxStore, InboxWriter, MessageKey, Recorded},
};
use sea_orm::{ConnectionTrait, DbErr};

use super::{
    handler_commit,
    record::{self, RECORD, guard_and_record_one},
};
use crate::{
    AnyTransaction, SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        error::{DatabaseError, failed, kind},
    },
};

const CHECK: &str = "check a handler's transaction";
/// Releases the [guard savepoint](crate::db::guard), which fails if the transaction has ended, and sets it again. The
/// RELEASE also removes the savepoint of a nested transaction that a handler has left open. A later rollback to that
/// savepoint would undo the work of the following handlers.
const RENEW_GUARD: &str = "RELEASE SAVEPOINT outbox_guard; SAVEPOINT outbox_guard";

/// Begins one transaction for the handlers of all `messages`. Inserts all their inbox rows if the database can refuse a
/// handler's own COMMIT. Otherwise inserts only the first row, because such a COMMIT would save the rows of messages
/// that were not handled.
pub(super) async fn begin_shared(
    store: &SeaOrm,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<(AnyTransaction, Vec<Recorded>), StoreError> {
    match messages {
        [first, ..] if !handler_commit::is_prevented(store) => {
            let isolation = store.dialect().shared_transaction_isolation();
            record::begin(store, isolation, writer, &[*first], messages).await
        }
        _ => record::begin(store, None, writer, messages, messages).await,
    }
}

/// Runs between two handlers, in one round trip. Checks that the transaction is still open and valid, marks the inbox rows of the
/// earlier handlers as [finished](handler_commit), restores the search path and the role, limits later waits for locks to
/// `lock_wait` where the database can,
/// and records the `next` message.
pub(super) async fn renew_guard(
    store: &SeaOrm,
    tx: &AnyTransaction,
    writer: &InboxWriter,
    next: Option<MessageKey>,
    lock_wait: Option<Duration>,
) -> Result<Option<Recorded>, StoreError> {
    let finish_rows = handler_commit::finish_rows(store, writer);
    let mut sql = RENEW_GUARD.to_owned();
    // The next handler could otherwise repair a violation, and so let a message succeed that fails alone.
    if let Some(check) = store.dialect().check_deferred() {
        sql.extend(["; ", check]);
    }
    sql.push_str(&finish_rows);
    if let Some(keeper) = store.handling_keeper() {
        sql.extend(["; ", keeper.restore]);
    }
    if let Some(lock_timeout) =
        lock_wait.and_then(|limit| store.dialect().local_lock_timeout(limit))
    {
        sql.extend(["; ", &lock_timeout]);
    }
    let checked = match next {
        Some(message) => Box::pin(guard_and_record_one(store, tx, &sql, writer, message))
            .await
            .map(Some),
        None => tx.execute_unprepared(&sql).await.map(|_| None),
    };
    Failpoint::after(|| format!("{CHECK}: SAVEPOINT")).passed();
    checked.map_err(|error| renewal_failed(&error))
}

/// Deletes the rows of messages that were recorded in advance, and whose handlers have not run.
pub(super) async fn unrecord(
    store: &SeaOrm,
    tx: &AnyTransaction,
    writer: &InboxWriter,
    skipped: &[MessageKey],
) -> Result<(), StoreError> {
    // The transaction is checked first. If a handler has ended it, the DELETE could remove rows of another process.
    store.renew_guard(tx, writer, None, None).await?;
    let ids = Fragment::list(padded(skipped).map(MessageKey::id));
    let ids_in_source = Fragment::list(padded(skipped).map(MessageKey::id_in_source));
    let fingerprints = Fragment::list(padded(skipped).map(MessageKey::fingerprint));
    let delete = sql!(
        "DELETE FROM {store.tables().inbox} WHERE consumer = ${store.service.qualify(writer.consumer())} \
         AND message_id IN ({ids}, {ids_in_source}) AND fingerprint IN ({fingerprints})"
    );
    let deleted = tx.execute_raw(store.statement(delete)).await;
    deleted.map(drop).map_err(|error| failed(RECORD, &error))
}

/// Converts an error of [`renew_guard`], the check between two handlers. Unless it is an outage or a conflict, the error
/// shows that the transaction is lost.
fn renewal_failed(error: &DbErr) -> StoreError {
    match kind(error) {
        Some(StoreErrorKind::Unavailable | StoreErrorKind::Busy) => failed(CHECK, error),
        _ => StoreError::new(
            StoreErrorKind::TransactionLost,
            CHECK,
            DatabaseError::from(error),
        ),
    }
}
