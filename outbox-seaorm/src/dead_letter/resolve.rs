//! Changes the state of a dead letter, together with its inbox row and the key that it blocks.
//!
//! Each change is one transaction. It returns `false` if the letter no longer exists, or is in another state.

use futures_util::future::BoxFuture;
use outbox_core::{
    Headers,
    broker::{DeadLetter, DeadReason, Replayed},
    error::StoreError,
    store::MessageKey,
    wire::AFTER_CANCELLATION,
};
use sea_orm::Statement;
use uuid::Uuid;

use super::{copies, read};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, sql},
        system_transaction::SystemTransaction,
    },
    inbox::{checkpoint, discard, failures},
    outbox::{cancellation, request_failure::CancelledRequest},
    queue::{
        claims,
        consumer_queue::Queue,
        message::{CONTENT, lines},
        queue_row,
    },
    service_record::subscriptions,
};

const CHANGE: &str = "change a dead letter";
/// The `blocking_seq` of a letter that has come with a moved handler, until its message reaches the front of its key.
pub(crate) const WILL_BLOCK: i64 = -1;

/// A transaction that has locked a letter and the queue of its consumer.
struct LockedLetter<'a> {
    tx: SystemTransaction<'a>,
    queue: Queue,
    number: u64,
    blocker: Option<BlockingMessage>,
    /// The DLQ can have a copy of the letter, so the row must stay until that copy is deleted.
    has_copy: bool,
}

/// The dead message that stays in the queue of an ordered consumer, and blocks the later messages of its ordering key.
/// `chain` is the hash of that key.
#[derive(Clone, Copy)]
struct BlockingMessage {
    seq: i64,
    chain: i64,
}

impl<'a> LockedLetter<'a> {
    /// Locks the letter `number`. Rolls back and returns `None` unless the letter meets `condition`.
    ///
    /// The statements in `inbox` run before any lock is taken here. They can wait for a running handler that has the
    /// same inbox row, and the queue must not be locked during that wait.
    async fn begin(
        store: &'a SeaOrm,
        consumer: &str,
        number: u64,
        condition: &Fragment,
        inbox: Vec<Statement>,
    ) -> Result<Option<Self>, StoreError> {
        let queue = Queue::named(store, store.service.qualify(consumer));
        let tx = SystemTransaction::begin(store, CHANGE).await?;
        for statement in inbox {
            tx.execute(statement).await?;
        }
        queue_row::lock(&tx, &queue.name).await?;
        let select = sql!(
            "SELECT blocking_seq, chain, \
             CASE WHEN state = 'dead' OR copy_outdated_at IS NOT NULL THEN has_copy ELSE 0 END AS copied \
             FROM {store.tables().dead_letter} WHERE number = ${number} AND {condition}{store.dialect().for_update()}"
        );
        let found = tx.fetch(store.statement(select), |row| {
            let seq: Option<i64> = row.get("blocking_seq")?;
            let blocker = seq
                .zip(row.get("chain")?)
                .map(|(seq, chain)| BlockingMessage { seq, chain });
            Ok((blocker, row.get("copied")?))
        });
        let Some((blocker, has_copy)) = found.await?.pop() else {
            tx.rollback().await;
            return Ok(None);
        };
        Ok(Some(Self {
            tx,
            queue,
            number,
            blocker,
            has_copy,
        }))
    }

    /// Unblocks the letter's key, runs `change` on the letter's row, and commits.
    async fn commit(self, change: Fragment) -> Result<bool, StoreError> {
        let Self { tx, queue, .. } = self;
        if let Some(BlockingMessage { seq, chain }) = self.blocker {
            let next = queue
                .delete_and_find_next(&tx, &[seq], None, vec![chain])
                .await?;
            if !next.is_empty() {
                tx.execute(claims::release(&queue, &next)).await?;
            }
        }
        tx.execute(tx.db.statement(change)).await?;
        tx.commit().await?;
        if self.blocker.is_some() {
            queue.notify();
        }
        Ok(true)
    }

    /// Applies the SQL assignments `changes`, marks the letter's copy as outdated, and commits.
    async fn set(self, changes: Fragment) -> Result<bool, StoreError> {
        let assignments = ending(&self.queue.store, &changes);
        self.update(assignments).await
    }

    async fn update(self, assignments: Fragment) -> Result<bool, StoreError> {
        let update = sql!(
            "UPDATE {self.queue.store.tables().dead_letter} SET {assignments} WHERE number = ${self.number}"
        );
        self.commit(update).await
    }

    /// Deletes the row and commits. If the DLQ can have a copy, the row only loses its content until the copy is deleted.
    async fn delete(self) -> Result<bool, StoreError> {
        let db = self.tx.db;
        if !self.has_copy {
            let delete =
                sql!("DELETE FROM {db.tables().dead_letter} WHERE number = ${self.number}");
            return self.commit(delete).await;
        }
        let assignments = deletion_with_copy(&self.queue.store);
        self.update(assignments).await
    }
}

/// Adds to `changes` the SQL assignments that end a letter's replay and its blocking, and that outdate its copy.
fn ending(store: &SeaOrm, changes: &Fragment) -> Fragment {
    sql!("{changes}, blocking_seq = NULL, paced_by = NULL, {copies::outdate(store)}")
}

/// Returns the SQL assignments that make a discarded letter dead again.
pub(crate) fn dead_again(store: &SeaOrm) -> Fragment {
    ending(store, &sql!("state = 'dead'"))
}

/// Returns the SQL assignments for a deleted letter whose row must stay until its copy has left the DLQ.
pub(super) fn deletion_with_copy(store: &SeaOrm) -> Fragment {
    let no_payload: &[u8] = &[];
    let changes = sql!(
        "state = 'deleted', discarded_at = {store.now()}, subject = '', headers = '', error = '', first_error = NULL, \
         payload = ${no_payload}"
    );
    ending(store, &changes)
}

fn key(letter: &DeadLetter) -> Option<MessageKey> {
    read::envelope(letter).as_ref().map(MessageKey::of)
}

/// Returns the statements that record the message in the inbox as discarded, so that a later copy has no effect.
async fn suppress(store: &SeaOrm, letter: &DeadLetter) -> Result<Vec<Statement>, StoreError> {
    // A reused id belongs to another message, which can still need the inbox row.
    let Some(key) = key(letter).filter(|_| !letter.reason.shares_id()) else {
        return Ok(Vec::new());
    };
    let recorded = subscriptions::read(store).await?;
    let inbox = recorded.inbox(&letter.consumer, &letter.message.subject);
    let mut statements = Vec::from(discard::statements(store, inbox, key));
    statements.extend(cancellation::mark_exactly(store, inbox, key));
    Ok(statements)
}

/// Deletes a letter whose message is the concern of another consumer with the same inbox, or is read again. Unblocks its key.
pub(crate) async fn delete_twin(
    store: &SeaOrm,
    consumer: &str,
    number: u64,
) -> Result<(), StoreError> {
    if let Some(locked) = LockedLetter::begin(
        store,
        consumer,
        number,
        &sql!("state IN ('dead', 'replaying')"),
        vec![],
    )
    .await?
    {
        locked.delete().await?;
    }
    Ok(())
}

/// Discards a dead letter. `entry` is the id of the operator's action in the audit log. Returns `false` if the letter
/// is missing or not in the state `dead`. `failure` commits with the change.
pub(crate) async fn discard(
    store: &SeaOrm,
    number: u64,
    letter: &DeadLetter,
    entry: i64,
    failure: Option<CancelledRequest>,
) -> Result<bool, StoreError> {
    let mut changes = sql!("state = 'discarded', entry = ${entry}, discarded_at = {store.now()}");
    let inbox = suppress(store, letter).await?;
    let Some(locked) = LockedLetter::begin(
        store,
        &letter.consumer,
        number,
        &sql!("state = 'dead'"),
        inbox,
    )
    .await?
    else {
        return Ok(false);
    };
    if let Some(failure) = failure {
        failure.publish(store, locked.tx.connection()?).await?;
        let mut message = letter.message.clone();
        message.mark_announced(&failure.record);
        changes = sql!("{changes}, headers = ${lines(&message.headers)}");
    }
    locked.set(changes).await
}

/// Undoes [`discard`] or a cancellation. Returns `false` if the letter is missing or not discarded.
///
/// `changes` are the SQL assignments that give the letter its new state.
pub(crate) async fn restore(
    store: &SeaOrm,
    number: u64,
    letter: &DeadLetter,
    changes: Fragment,
) -> Result<bool, StoreError> {
    let inbox = inbox_of(store, letter).await?;
    let undo = key(letter)
        .into_iter()
        .flat_map(|key| discard::undo(store, &inbox, key))
        .collect();
    update_discarded(store, number, letter, undo, changes).await
}

/// Works like [`restore`] for a cancelled message that continues. The broker or the queue can still have its original. So the marks
/// stay and hit the original, and the letter follows them, as a message does that is published after a cancellation.
pub(crate) async fn resume(
    store: &SeaOrm,
    number: u64,
    letter: &DeadLetter,
    changes: Fragment,
) -> Result<bool, StoreError> {
    let inbox = &inbox_of(store, letter).await?;
    let Some(cancelled) = key(letter) else {
        return Ok(false);
    };
    let Some(mark) = cancellation::latest_of_operators(store, inbox, cancelled).await? else {
        return restore(store, number, letter, changes).await;
    };
    let restored = cancelled.after(mark);
    let mut headers = letter.message.headers.clone();
    headers.append(AFTER_CANCELLATION, mark.to_string());
    let follow = vec![
        cancellation::record_restore(store, inbox, restored),
        checkpoint::hand_over(store, inbox, cancelled, restored),
    ];
    let changes = sql!("{changes}, headers = ${lines(&headers)}");
    update_discarded(store, number, letter, follow, changes).await
}

/// Returns the name of the inbox that has the row of the letter's message.
async fn inbox_of(store: &SeaOrm, letter: &DeadLetter) -> Result<String, StoreError> {
    let recorded = subscriptions::read(store).await?;
    Ok(recorded
        .inbox(&letter.consumer, &letter.message.subject)
        .to_owned())
}

/// Applies `changes` to a discarded letter, in one transaction with the statements `inbox`. Returns `false` if the letter is
/// missing or not discarded.
async fn update_discarded(
    store: &SeaOrm,
    number: u64,
    letter: &DeadLetter,
    inbox: Vec<Statement>,
    changes: Fragment,
) -> Result<bool, StoreError> {
    match LockedLetter::begin(
        store,
        &letter.consumer,
        number,
        &sql!("state = 'discarded'"),
        inbox,
    )
    .await?
    {
        Some(locked) => locked.update(changes).await,
        None => Ok(false),
    }
}

/// Deletes a dead or discarded letter, and the payloads that it had before edits. Returns `false` if the letter is
/// missing or in another state.
pub(crate) async fn erase(
    store: &SeaOrm,
    number: u64,
    letter: &DeadLetter,
    failure: Option<CancelledRequest>,
) -> Result<bool, StoreError> {
    let condition = sql!("state IN ('dead', 'discarded')");
    let inbox = suppress(store, letter).await?;
    let lacks_inbox_row = inbox.is_empty() || letter.reason == DeadReason::Undecodable;
    let Some(locked) =
        LockedLetter::begin(store, &letter.consumer, number, &condition, inbox).await?
    else {
        return Ok(false);
    };
    if let Some(failure) = failure {
        failure.publish(store, locked.tx.connection()?).await?;
    }
    let delete_superseded = sql!(
        "DELETE FROM {store.tables().dead_letter} WHERE consumer = ${locked.queue.name} AND state = 'superseded' \
         AND origin_seq = ${letter.origin.sequence} AND stored_at = {store.timestamp(letter.origin.stored_at)}"
    );
    let was_edited = locked
        .tx
        .execute(store.statement(delete_superseded))
        .await?
        > 0;
    if was_edited || lacks_inbox_row {
        locked.tx.execute(keep_origin(store, number)).await?;
    }
    locked.delete().await
}

/// Returns the INSERT of a row with only the origin of a letter. If the stream keeps the original, a comparison recognises it by that row.
fn keep_origin(store: &SeaOrm, number: u64) -> Statement {
    let table = &store.tables().dead_letter;
    let kept = "service, consumer, stored_at, origin_stream, origin_seq, reason, attempts, deliveries, dead_at, replays";
    let no_payload: &[u8] = &[];
    store.statement(sql!(
        "INSERT INTO {table} (fingerprint, state, subject, headers, error, payload, discarded_at, {kept}) \
         SELECT ${Uuid::new_v4()}, 'deleted', '', '', '', ${no_payload}, {store.now()}, {kept} FROM {table} WHERE number = ${number}"
    ))
}

/// Unblocks the key of a dead letter, so that the later messages of that key are delivered. The letter stays dead.
/// Returns `false` if no such dead letter blocks a key.
pub(crate) async fn release(
    store: &SeaOrm,
    number: u64,
    consumer: &str,
) -> Result<bool, StoreError> {
    let update = sql!(
        "UPDATE {store.tables().dead_letter} SET blocking_seq = NULL WHERE number = ${number}"
    );
    let condition = sql!("state = 'dead' AND blocking_seq IS NOT NULL");
    match LockedLetter::begin(store, consumer, number, &condition, vec![]).await? {
        Some(locked) => locked.commit(update).await,
        None => Ok(false),
    }
}

/// Keeps the errors of handled replays for the messages' histories. A failure of that must not keep the letters alive.
pub(super) async fn keep_failures(store: &SeaOrm, replays: &[Replayed]) {
    let numbers = Vec::from_iter(replays.iter().map(|replay| replay.number));
    if let Err(error) = failures::copy_from_letters(store, &numbers).await {
        tracing::debug!(%error, "the history of a replayed message lacks its failures");
    }
}

/// Deletes a letter whose replay was handled.
pub(crate) fn handled(queue: &Queue, replay: Replayed) -> BoxFuture<'_, Result<(), StoreError>> {
    Box::pin(async move {
        let store = &queue.store;
        let consumer = store.service.unqualify(&queue.name).unwrap_or(&queue.name);
        keep_failures(store, &[replay]).await;
        let condition = sql!("paced_by = 0 AND replays = {replay.count}");
        if let Some(locked) =
            LockedLetter::begin(store, consumer, replay.number, &condition, vec![]).await?
        {
            locked.delete().await?;
        }
        Ok(())
    })
}

/// Returns the statements that replace a letter's payload and headers, and keep the old ones in a `superseded` row.
pub(crate) fn edit(
    store: &SeaOrm,
    number: u64,
    payload: &[u8],
    headers: &Headers,
    entry: i64,
) -> [Statement; 2] {
    let table = &store.tables().dead_letter;
    let kept = sql!(
        "service, consumer, {CONTENT}, origin_stream, origin_seq, reason, error, attempts, deliveries, dead_at, replays"
    );
    let keep = sql!(
        "INSERT INTO {table} (fingerprint, entry, state, discarded_at, {kept}) \
         SELECT ${Uuid::new_v4()}, ${entry}, 'superseded', {store.now()}, {kept} FROM {table} WHERE number = ${number}"
    );
    let replace = sql!(
        "UPDATE {table} SET payload = ${payload}, headers = ${lines(headers)} WHERE number = ${number}"
    );
    [store.statement(keep), store.statement(replace)]
}
