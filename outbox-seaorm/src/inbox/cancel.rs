//! Finds the marks of cancellations and the dead letters before a handler's transaction, and records a message as cancelled.

use futures_util::future::BoxFuture;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{Announcement, MessageKey, Recorded},
};
use uuid::Uuid;

use super::{
    checkpoint, coalesce::CoalescedStep, discard, letter, outcome::InboxOutcome,
    read_beside::read_beside,
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, Query, padded, sql},
        error::refused,
        handler_transaction::ResetOnDrop,
        id_pages::MAX_IDS,
        system_transaction::SystemTransaction,
    },
    outbox::{cancellation, insert::insert},
    store::CoalescedRow,
};

const FIND: &str = "look for cancellations";
const RECORD: &str = "record a cancelled message";

/// A handler's transaction with its inbox rows, before the handler's call.
pub(super) struct RecordedTransaction<'a> {
    pub(super) tx: ResetOnDrop<'a>,
    pub(super) recorded: Vec<Recorded>,
}

/// Runs `beginning`, and returns why `messages` must not run together: one of them is cancelled or dead, or another tenant has
/// its id. Returns `New` otherwise.
///
/// A mark that commits after this search finds a running message. Its inbox row then decides whether it is done or cancelled.
pub(super) async fn search_with<'a>(
    store: &SeaOrm,
    consumer: &str,
    messages: &[MessageKey],
    beginning: BoxFuture<'_, Result<RecordedTransaction<'a>, StoreError>>,
) -> Result<(RecordedTransaction<'a>, Recorded), StoreError> {
    if !store.dialect().has_server() {
        // The transaction can have waited for the write lock of a cancellation.
        let begun = beginning.await?;
        let found = search(store, Some(begun.tx.get()?), consumer, messages).await?;
        return Ok((begun, found));
    }
    // The search comes first. A transaction that waited for it could hold the connection that it needs, also in a pooler.
    // Concurrent handlers share one query, unless one of their ids has a mark or a letter.
    let rows = Vec::from_iter(messages.iter().map(CoalescedRow::of));
    let mut found = Recorded::New;
    if !Box::pin(store.coalesced(FIND, CoalescedStep::CheckHasNoMark, consumer, rows)).await {
        found = Box::pin(search(store, None, consumer, messages)).await?;
    }
    Ok((beginning.await?, found))
}

async fn search(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
    consumer: &str,
    messages: &[MessageKey],
) -> Result<Recorded, StoreError> {
    if !marked(store, tx, consumer, messages).await?.is_empty() {
        return Ok(Recorded::Cancelled);
    }
    let letters = letter::open_letters(store, tx, consumer, messages).await?;
    let mut states = messages
        .iter()
        .map(|message| letter::state(&letters, message));
    Ok(match states.find(|state| *state != Recorded::New) {
        // The group is split, and the state then concerns one message.
        Some(_) if messages.len() > 1 => Recorded::Dead,
        state => state.unwrap_or(Recorded::New),
    })
}

/// Returns those of `messages` that `consumer` must cancel. `tx` is their handler's transaction, if that should run the query.
pub(super) async fn marked(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
    consumer: &str,
    messages: &[MessageKey],
) -> Result<Vec<MessageKey>, StoreError> {
    let mut marked = Vec::new();
    for page in messages.chunks(MAX_IDS) {
        let ids = Fragment::list(padded(page).map(MessageKey::id));
        let select = sql!(
            "SELECT message_id, attempt_id, job_tenant FROM {cancellation::marks(store, consumer, &ids)}"
        );
        let marks = read_beside(store, tx, FIND, select, |row| {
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
    // A cancellation without a tenant ends the message of one tenant. Another tenant's message waits here, and then runs.
    if let Some(bind) = cancellation::bind_to_tenant(store, consumer, message) {
        tx.execute(bind).await?;
        if tx
            .fetch(
                store.statement(cancellation::hit_query(store, consumer, message)),
                |_| Ok(()),
            )
            .await?
            .is_empty()
        {
            tx.rollback().await;
            return Err(refused(
                StoreErrorKind::Busy,
                RECORD,
                "the cancellation has ended the message of another tenant",
            ));
        }
    }
    let mut written = 0;
    for statement in discard::with_outcome(store, consumer, message, InboxOutcome::Cancelled) {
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
