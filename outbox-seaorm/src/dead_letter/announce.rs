//! Commits the announcement of a dead letter with the statement that writes the letter's row.

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{Announcement, MessageKey},
};
use sea_orm::Statement;

use crate::{
    SeaOrm,
    db::{error::refused, system_transaction::SystemTransaction, with_ascii_fallback},
    inbox::discard,
    outbox::insert::insert,
};

/// A request whose first failure is about to become its outcome.
#[derive(Clone, Copy)]
pub(super) struct FailedRequest<'a> {
    pub(super) consumer: &'a str,
    pub(super) message: MessageKey,
}

/// Runs `statement`, and returns the number of rows that it has written. If that is not zero, the message has died
/// anew, and `announcement` commits with the row.
pub(super) async fn write(
    store: &SeaOrm,
    operation: &'static str,
    statement: Statement,
    announcement: Option<&Announcement>,
    request: Option<FailedRequest<'_>>,
) -> Result<u64, StoreError> {
    let Some(Announcement {
        record, targets, ..
    }) = announcement
    else {
        return Ok(store.execute(operation, statement).await?.rows_affected());
    };
    let write_both = |statement| async move {
        let tx = SystemTransaction::begin(store, operation).await?;
        if let Some(request) = request
            && !lock_inbox_row(&tx, request).await?
        {
            tx.rollback().await;
            let why = "a copy of the request has succeeded meanwhile";
            return Err(refused(StoreErrorKind::Busy, operation, why));
        }
        let written = tx.execute(statement).await?;
        if written > 0 {
            for target in targets {
                let records = std::slice::from_ref(record);
                insert(store, tx.connection()?, target, records).await?;
            }
        }
        tx.commit().await?;
        Ok(written)
    };
    with_ascii_fallback(statement, write_both).await
}

/// Inserts and deletes the inbox row of a request. That waits for a copy that runs, and makes a later copy wait until
/// `tx` ends. Returns `false` if the row exists.
async fn lock_inbox_row(
    tx: &SystemTransaction<'_>,
    FailedRequest { consumer, message }: FailedRequest<'_>,
) -> Result<bool, StoreError> {
    let mut written = 0;
    for statement in discard::statements(tx.db, consumer, message) {
        written += tx.execute(statement).await?;
    }
    for statement in discard::undo(tx.db, consumer, message) {
        tx.execute(statement).await?;
    }
    Ok(written > 0)
}
