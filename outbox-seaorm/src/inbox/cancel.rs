//! Finds the marks of cancellations for a consumer, and records a message as cancelled.

use outbox_core::{
    error::StoreError,
    store::{Announcement, MessageKey},
};
use uuid::Uuid;

use super::{checkpoint, discard};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        system_transaction::SystemTransaction,
    },
    outbox::{cancellation, insert::insert},
};

const FIND: &str = "look for cancellations";
const RECORD: &str = "record a cancelled message";
/// The most ids in one query.
const PAGE: usize = 512;

/// Returns those of `messages` that `consumer` must cancel.
pub(super) async fn marked(
    store: &SeaOrm,
    consumer: &str,
    messages: &[MessageKey],
) -> Result<Vec<MessageKey>, StoreError> {
    let mut marked = Vec::new();
    for page in messages.chunks(PAGE) {
        let ids = Fragment::list(padded(page).map(MessageKey::id));
        let select = sql!(
            "SELECT message_id, attempt_id, job_tenant FROM {cancellation::marks(store, consumer, &ids)}"
        );
        let marks = store.fetch(FIND, store.statement(select), |row| {
            Ok((
                row.get::<Uuid>("message_id")?,
                row.get("attempt_id")?,
                row.get("job_tenant")?,
            ))
        });
        let marks = marks.await?;
        marked.extend(page.iter().filter(|message| {
            let mut own = marks.iter().filter(|(id, ..)| *id == message.id());
            own.any(|(_, cancellation, tenant)| message.is_hit_by(*cancellation, *tenant))
        }));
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
