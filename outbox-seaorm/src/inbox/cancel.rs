//! Finds the marks of cancellations for a consumer, and records a message as cancelled.

use outbox_core::{
    error::StoreError,
    store::{Announcement, MessageKey},
};
use uuid::Uuid;

use super::{checkpoint, discard};
use crate::{
    SeaOrm,
    db::system_transaction::SystemTransaction,
    outbox::{cancellation, insert::insert},
};

const FIND: &str = "look for cancellations";
const RECORD: &str = "record a cancelled message";
/// The most ids in one query.
const PAGE: usize = 512;

/// Returns those of `ids` that `consumer` must cancel.
pub(crate) async fn marked(
    store: &SeaOrm,
    consumer: &str,
    ids: &[Uuid],
) -> Result<Vec<Uuid>, StoreError> {
    let mut marked = Vec::new();
    for page in ids.chunks(PAGE) {
        let select = store.statement(cancellation::marked_ids(store, consumer, page));
        marked.extend(
            store
                .fetch(FIND, select, |row| row.get::<Uuid>("message_id"))
                .await?,
        );
    }
    Ok(marked)
}

/// Writes the inbox row of a cancelled message, and publishes `outcome` with it. Returns `false` if the row exists.
pub(super) async fn record(
    store: &SeaOrm,
    consumer: &str,
    message: MessageKey,
    outcome: Option<&Announcement>,
) -> Result<bool, StoreError> {
    let tx = SystemTransaction::begin(store, RECORD).await?;
    let mut written = 0;
    for statement in discard::with_reason(store, consumer, message, discard::CANCELLED) {
        written += tx.execute(statement).await?;
    }
    if written == 0 {
        tx.rollback().await;
        return Ok(false);
    }
    // These statements wait for a chunk that has saved the checkpoint. So no chunk commits after this transaction.
    for statement in checkpoint::after_cancellation(store, consumer, message) {
        tx.execute(statement).await?;
    }
    if let Some(Announcement {
        record, targets, ..
    }) = outcome
    {
        for target in targets {
            insert(
                store,
                tx.connection()?,
                target,
                std::slice::from_ref(record),
            )
            .await?;
        }
    }
    tx.commit().await.map(|()| true)
}
