//! Commits the announcement of a dead letter with the statement that writes the letter's row.

use outbox_core::{error::StoreError, store::Announcement};
use sea_orm::Statement;

use crate::{
    SeaOrm,
    db::{system_transaction::SystemTransaction, with_ascii_fallback},
    outbox::insert::insert,
};

/// Runs `statement`, and returns the number of rows that it has written. If that is not zero, the message has died
/// anew, and `announcement` commits with the row.
pub(super) async fn write(
    store: &SeaOrm,
    operation: &'static str,
    statement: Statement,
    announcement: Option<&Announcement>,
) -> Result<u64, StoreError> {
    let Some(Announcement { record, targets }) = announcement else {
        return Ok(store.execute(operation, statement).await?.rows_affected());
    };
    let write_both = |statement| async move {
        let tx = SystemTransaction::begin(store, operation).await?;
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
