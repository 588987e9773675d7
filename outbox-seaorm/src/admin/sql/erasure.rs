//! Finds and deletes what an erased dead letter leaves in other tables.

use outbox_core::{
    broker::{DeadLetterId, StreamPosition},
    error::StoreError,
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    admin::selection::MessageRef,
    db::dialect::{Fragment, padded, sql},
    queue::{
        queue_row::{self, QueueRow, QueueState},
        stream::counter,
    },
};

const FIND: &str = "look for the copies of an erased message";
const ERASE: &str = "delete the copies of an erased message";

/// An edit or an erasure of a message, as the audit log has it.
pub(crate) struct EarlierChange {
    pub(crate) entry: i64,
    pub(crate) message_id: Option<Uuid>,
    /// The consumer of the dead letter. `None` for an event of the outbox.
    pub(crate) consumer: Option<String>,
}

/// Lists the service's edits and erasures of the message that `id` names.
pub(crate) async fn earlier_changes(
    store: &SeaOrm,
    id: &MessageRef,
) -> Result<Vec<EarlierChange>, StoreError> {
    let is_named = match id {
        MessageRef::Stored(_) => sql!("m.reference = ${id.to_string()}"),
        MessageRef::Message { id, consumer: None } => sql!("m.message_id = ${id}"),
        MessageRef::Message {
            id,
            consumer: Some(name),
        } => {
            sql!("m.message_id = ${id} AND m.consumer = ${store.service.qualify(name)}")
        }
    };
    let select = sql!(
        "SELECT m.entry, m.message_id, m.consumer FROM {store.own_audited_messages()} \
         WHERE {is_named} AND j.action IN ('edit', 'erase') AND m.state <> 'skipped' ORDER BY m.entry"
    );
    let changes = store.fetch(FIND, store.statement(select), |row| {
        let consumer: Option<String> = row.get("consumer")?;
        Ok(EarlierChange {
            entry: row.get("entry")?,
            message_id: row.get("message_id")?,
            consumer: consumer.and_then(|name| Some(store.service.unqualify(&name)?.to_owned())),
        })
    });
    changes.await
}

/// Deletes the payload that a message had before an edit.
pub(crate) async fn delete_superseded(store: &SeaOrm, id: DeadLetterId) -> Result<(), StoreError> {
    let tables = store.tables();
    let delete = match id {
        DeadLetterId::Outbox(id) => {
            sql!("DELETE FROM {tables.held} WHERE id = ${id} AND reason = 'superseded'")
        }
        DeadLetterId::Consumer(number) => {
            // The origin stays. If the stream keeps the original, a comparison recognises it by that.
            let no_payload: &[u8] = &[];
            sql!(
                "UPDATE {tables.dead_letter} SET state = 'deleted', entry = NULL, message_id = NULL, subject = '', headers = '', error = '', \
                 payload = ${no_payload} WHERE number = ${number} AND state = 'superseded'"
            )
        }
    };
    store
        .execute(ERASE, store.statement(delete))
        .await
        .map(drop)
}

/// Deletes a message from the stream in the database, unless queues can still have to copy it. Returns their names.
pub(crate) async fn delete_from_stream(
    store: &SeaOrm,
    origin: &StreamPosition,
) -> Result<Vec<String>, StoreError> {
    let tables = store.tables();
    let stored = sql!(
        "FROM {tables.stream_message} WHERE seq = ${origin.sequence} AND stored_at = {store.timestamp(origin.stored_at)}"
    );
    // No backfill begins while the stream is locked.
    let tx = counter::lock(store, ERASE).await?.tx;
    let subject = tx.fetch(store.statement(sql!("SELECT subject {stored}")), |row| {
        row.get::<String>("subject")
    });
    let subject = subject.await?.pop();
    let queues = store.statement(sql!(
        "SELECT {queue_row::COLUMNS} FROM {tables.queue} WHERE state <> 'live'"
    ));
    let needs_it = |queue: &QueueRow| {
        let has_passed = queue.state == QueueState::Backfilling
            && queue.copied_seq() >= Some(origin.sequence.cast_signed());
        !has_passed && subject.as_ref().is_some_and(|subject| queue.wants(subject))
    };
    let queues = tx.fetch(queues, QueueRow::read).await?.into_iter();
    let waiting = Vec::from_iter(queues.filter(needs_it).map(|queue| queue.name));
    if waiting.is_empty() {
        tx.execute(store.statement(sql!("DELETE {stored}"))).await?;
    }
    tx.commit().await?;
    Ok(waiting)
}

/// A message in the queue of any service's consumer.
pub(crate) struct QueueCopy {
    pub(crate) queue: String,
    pub(crate) seq: i64,
    pub(crate) message_id: Option<Uuid>,
    pub(crate) origin: StreamPosition,
}

/// Finds the copies of these messages in the queues. No index has the origins, so this reads all queues.
pub(crate) async fn queue_copies(
    store: &SeaOrm,
    origins: &[&StreamPosition],
) -> Result<Vec<QueueCopy>, StoreError> {
    let seqs = Fragment::list(padded(origins).map(|origin| origin.sequence));
    let stored_micros = store.micros("stored_at");
    let select = sql!(
        "SELECT queue, seq, message_id, origin_stream, origin_seq, {stored_micros} AS stored_micros \
         FROM {store.tables().queue_message} WHERE origin_seq IN ({seqs})"
    );
    let copies = store.fetch(FIND, store.statement(select), |row| {
        Ok(QueueCopy {
            queue: row.get("queue")?,
            seq: row.get("seq")?,
            message_id: row.get("message_id")?,
            origin: row.origin()?,
        })
    });
    let mut copies = copies.await?;
    copies.retain(|copy| origins.contains(&&copy.origin));
    Ok(copies)
}

/// Deletes the events that `keep_confirmed` has kept. They are read first, so that MySQL does not lock the whole table.
pub(crate) async fn delete_confirmed(
    store: &SeaOrm,
    message_ids: &[Uuid],
) -> Result<(), StoreError> {
    if message_ids.is_empty() {
        return Ok(());
    }
    let table = &store.tables().confirmed;
    let select =
        sql!("SELECT id FROM {table} WHERE message_id IN ({Fragment::list(padded(message_ids))})");
    let ids: Vec<i64> = store
        .fetch(FIND, store.statement(select), |row| row.get("id"))
        .await?;
    if !ids.is_empty() {
        let delete = sql!("DELETE FROM {table} WHERE id IN ({Fragment::list(padded(&ids))})");
        store.execute(ERASE, store.statement(delete)).await?;
    }
    Ok(())
}
