//! Reads and writes the checkpoints of long jobs, which are the rows of `outbox_job` with the kind `checkpoint`.
//!
//! An attempt first *claims* the row, by writing its id into `owner`. A save is an UPDATE that names this owner. So it fails
//! after another attempt has claimed the row, and after the row was deleted with the end of its message.
//!
//! `attempt_id` is the message's id in the attempt log, which tells apart two publishers with one message id. `progress` is
//! the JSON of the checkpoint, and `saves` counts its changes. `progress_number` is the highest number that a save has had,
//! so a job that alternates between two numbers advances only once.
//! `checkpoint_of` tells apart two messages to which one publisher has given the same id. Release 0.1 leaves it NULL.

use std::{collections::HashMap, time::Duration};

use outbox_core::{
    error::StoreError,
    store::{
        CheckpointClaim, CheckpointCounts, InboxStore, Interruption, MessageKey, Recorded,
        SavedCheckpoint,
    },
};
use sea_orm::Statement;
use uuid::Uuid;

use super::read_beside::read_beside;
use crate::{
    SeaOrm,
    db::{
        Upsert,
        dialect::{Fragment, sql},
        error::failed,
        index_scan::unindexed,
    },
    outbox::{
        caller_transaction::CallerTransaction,
        cancellation::{self, KEY},
        writer::Writer,
    },
};

pub(crate) const CHECKPOINT: &str = "checkpoint";
const READ: &str = "read a job's checkpoint";
const SAVE: &str = "save a job's checkpoint";
const DELETE: &str = "delete a job's checkpoint";
/// The longest pause of a chunk's transaction after its save.
const COMMIT_WITHIN: Duration = Duration::from_secs(30);

/// Returns the condition for the checkpoint of a message.
fn is_row_of(store: &SeaOrm, consumer: &str, message: MessageKey) -> Fragment {
    sql!(
        "message_id = ${message.id()} AND consumer = ${store.service.qualify(consumer)} AND kind = '{CHECKPOINT}' \
         AND attempt_id = ${message.id_in_source()} AND (checkpoint_of IS NULL OR checkpoint_of = ${message.copy_id()})"
    )
}

fn is_owned_by(store: &SeaOrm, claim: &CheckpointClaim) -> Fragment {
    sql!("{is_row_of(store, &claim.consumer, claim.message)} AND owner = ${claim.owner}")
}

pub(super) async fn claim(
    store: &SeaOrm,
    claim: &CheckpointClaim,
) -> Result<Result<SavedCheckpoint, Interruption>, StoreError> {
    let CheckpointClaim {
        consumer,
        message,
        owner,
    } = claim;
    let table = &store.tables().job;
    make_room(store, consumer, *message).await?;
    let take_over = Upsert {
        // The UPDATE waits for a chunk of an earlier attempt that has saved the checkpoint, and has not committed.
        update: store.statement(sql!("UPDATE {table} SET owner = ${owner}, checkpoint_of = ${message.copy_id()}, job_tenant = ${message.tenant()} \
             WHERE {is_row_of(store, consumer, *message)}")),
        key: KEY,
        insert: store.statement(sql!(
            "INSERT INTO {table} ({KEY}, service, changed_at, owner, checkpoint_of, job_tenant) VALUES (${message.id()}, \
             ${store.service.qualify(consumer)}, '{CHECKPOINT}', ${message.id_in_source()}, {store.service.literal()}, \
             {store.now()}, ${owner}, ${message.copy_id()}, ${message.tenant()})"
        )),
    };
    store.upsert(READ, &take_over).await?;
    let value = read(store, claim).await?;
    // The end of a message writes the inbox row before it deletes the checkpoint. So if the row above is new because the
    // message has ended, the inbox shows that. If another attempt has claimed the row since, each save fails.
    Ok(match store.look_up(consumer, &[*message]).await?.first() {
        Some(Recorded::New) => Ok(value),
        Some(Recorded::Cancelled) => Err(Interruption::Cancelled),
        _ => Err(Interruption::Superseded),
    })
}

/// Moves the checkpoint of a different message with the same source and id aside, and brings back that of `message`.
///
/// Both messages have one row in the attempt log, so only one of them runs. That one keeps the `attempt_id` by which older
/// builds, the status and the pruning find a checkpoint.
async fn make_room(store: &SeaOrm, consumer: &str, message: MessageKey) -> Result<(), StoreError> {
    let table = &store.tables().job;
    if message.id() != message.published_id() {
        // The job can have run before the other message has taken its id.
        let own = unindexed(&sql!(
            "consumer = ${store.service.qualify(consumer)} AND kind = '{CHECKPOINT}' AND checkpoint_of = ${message.copy_id()}"
        ));
        let follow = sql!(
            "UPDATE {table} SET message_id = ${message.id()}, attempt_id = ${message.id_in_source()} \
             WHERE message_id = ${message.published_id()} AND {own} \
             AND attempt_id IN (${message.id_in_source()}, ${aside(message, message.copy_id())})"
        );
        store.execute(READ, store.statement(follow)).await?;
    }
    let of_id = sql!(
        "message_id = ${message.id()} AND consumer = ${store.service.qualify(consumer)} AND kind = '{CHECKPOINT}'"
    );
    let select = sql!("SELECT attempt_id, checkpoint_of FROM {table} WHERE {of_id}");
    let rows = store.fetch(READ, store.statement(select), |row| {
        Ok((row.get("attempt_id")?, row.get("checkpoint_of")?))
    });
    let rows: HashMap<Uuid, Option<Uuid>> = rows.await?.into_iter().collect();
    let usual = message.id_in_source();
    let own = message.copy_id();
    let aside = |copy_id| aside(message, copy_id);
    let rename = |from: Uuid, to: Uuid| {
        let update = sql!(
            "UPDATE {table} SET attempt_id = ${to}, owner = NULL WHERE {of_id} AND attempt_id = ${from}"
        );
        store.execute(READ, store.statement(update))
    };
    match rows.get(&usual) {
        Some(Some(other)) if *other != own => {
            rename(usual, aside(*other)).await?;
        }
        Some(_) => return Ok(()),
        None => {}
    }
    if rows.contains_key(&aside(own)) {
        rename(aside(own), usual).await?;
    }
    Ok(())
}

/// Returns the `attempt_id` of the checkpoint of `copy_id` while a different message has the usual one.
fn aside(message: MessageKey, copy_id: Uuid) -> Uuid {
    Uuid::new_v5(&message.id_in_source(), copy_id.as_bytes())
}

async fn read(store: &SeaOrm, claim: &CheckpointClaim) -> Result<SavedCheckpoint, StoreError> {
    let select = sql!(
        "SELECT progress, progress_number, saves FROM {store.tables().job} WHERE {is_row_of(store, &claim.consumer, claim.message)}"
    );
    let checkpoint = store.fetch_one(READ, store.statement(select), |row| {
        Ok(SavedCheckpoint {
            value: row.get("progress")?,
            saves: row.get("saves")?,
            number: row.get("progress_number")?,
        })
    });
    Ok(checkpoint.await?.unwrap_or_default())
}

fn select_counts(store: &SeaOrm, consumer: &str, message: MessageKey) -> Statement {
    store.statement(sql!(
        "SELECT saves, progress_number FROM {store.tables().job} WHERE {is_row_of(store, consumer, message)}"
    ))
}

pub(super) async fn counts(
    store: &SeaOrm,
    consumer: &str,
    message: MessageKey,
) -> Result<CheckpointCounts, StoreError> {
    let counts = store.fetch_one(READ, select_counts(store, consumer, message), |row| {
        Ok(CheckpointCounts {
            saves: row.get("saves")?,
            number: row.get("progress_number")?,
        })
    });
    Ok(counts.await?.unwrap_or_default())
}

pub(super) async fn write(
    store: &SeaOrm,
    writer: Writer<'_>,
    claim: &CheckpointClaim,
    number: i64,
    value: &[u8],
) -> Result<Result<u64, Interruption>, StoreError> {
    let tx = CallerTransaction {
        store,
        tx: writer.transaction(store, SAVE).await?,
        operation: SAVE,
    };
    tx.check_open().await?;
    let marks = cancellation::hit_query(store, &claim.consumer, claim.message);
    let reason = if read_beside(store, Some(tx.tx), SAVE, marks, |_| Ok(()))
        .await?
        .is_empty()
    {
        limit_idle_time(tx).await?;
        // MariaDB has no other way to notice that the transaction has ended.
        let one = store.dialect().fail_outside_transaction(&sql!("1"));
        let update = sql!(
            "UPDATE {store.tables().job} SET progress = ${value}, saves = saves + {one}, changed_at = {store.now()}, \
             progress_number = CASE WHEN progress_number > ${number} THEN progress_number ELSE ${number} END \
             WHERE {is_owned_by(store, claim)}"
        );
        if tx.change_rows(store.statement(update)).await? > 0 {
            let select = select_counts(store, &claim.consumer, claim.message);
            let saves = tx.fetch(select, |row| row.get("saves")).await?;
            return Ok(Ok(saves.first().copied().unwrap_or_default()));
        }
        Interruption::Superseded
    } else {
        Interruption::Cancelled
    };
    // The chunk must not commit, also if the handler ignores the error. The driver still has a transaction to end.
    let replace = format!("ROLLBACK; {}", store.dialect().begin_read_only());
    tx.tx
        .run_unprepared(&replace)
        .await
        .map_err(|error| failed(SAVE, &error))?;
    Ok(Err(reason))
}

/// Makes the server end a chunk's transaction if its process freezes, or its host is lost, after the save. The job could
/// otherwise not continue in another process. MySQL has only a limit that would outlast the application's transaction.
async fn limit_idle_time(tx: CallerTransaction<'_>) -> Result<(), StoreError> {
    let dialect = tx.store.dialect();
    if dialect.reset_settings().is_none()
        && let Some(limit) = dialect.limit_idle(COMMIT_WITHIN, None)
    {
        let limited = tx.tx.run_unprepared(&limit).await;
        limited.map_err(|error| failed(SAVE, &error))?;
    }
    Ok(())
}

/// Returns the statements after which no attempt can save a cancelled message's checkpoint. The row stays if the message
/// has a discarded letter, so that a restored job continues there.
pub(super) fn after_cancellation(
    store: &SeaOrm,
    consumer: &str,
    message: MessageKey,
) -> [Statement; 2] {
    let tables = store.tables();
    let is_row = is_row_of(store, consumer, message);
    let is_discarded = unindexed(&sql!(
        "letter.consumer = ${store.service.qualify(consumer)} AND letter.state = 'discarded'"
    ));
    let letter = sql!(
        "SELECT 1 FROM {tables.dead_letter} AS letter WHERE letter.message_id = ${message.id()} AND {is_discarded} LIMIT 1"
    );
    [
        sql!("UPDATE {tables.job} SET owner = NULL WHERE {is_row}"),
        sql!("DELETE FROM {tables.job} WHERE {is_row} AND ({letter}) IS NULL"),
    ]
    .map(|change| store.statement(change))
}

/// Returns the UPDATE that gives the checkpoint of a `cancelled` job to its `restored` copy.
pub(crate) fn hand_over(
    store: &SeaOrm,
    consumer: &str,
    cancelled: MessageKey,
    restored: MessageKey,
) -> Statement {
    store.statement(sql!(
        "UPDATE {store.tables().job} SET attempt_id = ${restored.id_in_source()}, owner = NULL WHERE {is_row_of(store, consumer, cancelled)}"
    ))
}

pub(super) async fn delete(store: &SeaOrm, claim: &CheckpointClaim) -> Result<(), StoreError> {
    let delete = sql!(
        "DELETE FROM {store.tables().job} WHERE {is_row_of(store, &claim.consumer, claim.message)}"
    );
    store
        .execute(DELETE, store.statement(delete))
        .await
        .map(drop)
}
