//! Creates and removes the queues of consumers, and changes their subjects.

use std::{collections::BTreeMap, time::SystemTime};

use outbox_core::{
    DeadKeyPolicy,
    broker::{ConsumerSpec, ReadPosition, Resume, StartAt, StreamWindow},
    error::StoreError,
    internal::notices,
    store::InboxStore,
    subject,
};

use super::{
    message::STREAM,
    queue_row::{self, QueueRow, QueueState},
    stream::counter::{self, LockedStream, StreamCounter},
};
use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::sql,
        id_pages::{LastPage, delete_in_pages},
        system_transaction::SystemTransaction,
        tables::Table,
    },
    service_record::subscriptions,
};

const REGISTER: &str = "register a consumer";
const UNSUBSCRIBE: &str = "remove a subject from a consumer";
const REMOVE: &str = "remove a consumer";
const RESET: &str = "reset a consumer";
const PAGE: u32 = 1000;

/// Creates the queue of a consumer, or adds subjects to it. Other subjects stay, since another deployed version of the
/// service may need them.
pub(crate) async fn register(store: &SeaOrm, spec: &ConsumerSpec) -> Result<(), StoreError> {
    let name = store.service.qualify(&spec.name);
    let existing = queue_row::get(store, &name).await?;
    if existing
        .as_ref()
        .is_some_and(|queue| queue.has_subjects(&spec.subjects))
    {
        return Ok(());
    }
    let start_after = match (spec.start, &existing) {
        (StartAt::Now, Some(_)) => None,
        (StartAt::Now, None) => lost_position(store, &spec.name).await?,
        _ => Some(0),
    };
    let LockedStream { tx, counter } = counter::lock(store, REGISTER).await?;
    let mut queue = lock_or_create(&tx, counter, &spec.name, &name).await?;
    let recorded = subscriptions::read_in(&tx).await?;
    for subject in &spec.subjects {
        let positions = recorded
            .entry(&spec.name, subject)
            .into_iter()
            .flat_map(|entry| &entry.moved_at);
        let returns_after = positions
            .filter(|position| position.window.stream == STREAM)
            .find_map(|position| match position.resume {
                Resume::After(seq) => Some(seq.cast_signed()),
                Resume::Origin | Resume::Since(_) => None,
            });
        let start_seq = returns_after.or(start_after).unwrap_or(counter.last_seq);
        add_subjects(
            &mut queue,
            std::slice::from_ref(subject),
            spec.order,
            counter,
            start_seq,
        );
    }
    tx.execute(queue.update(store)).await?;
    tx.commit().await?;
    if existing.is_none() && spec.start == StartAt::Beginning && counter.pruned_seq > 0 {
        store.note(notices::late_start(
            &spec.name,
            STREAM,
            counter.pruned_seq.cast_unsigned(),
        ));
    }
    Ok(())
}

/// Locks the row of the queue `name`, and creates a missing one without subjects.
pub(crate) async fn lock_or_create(
    tx: &SystemTransaction<'_>,
    counter: StreamCounter,
    consumer: &str,
    name: &str,
) -> Result<QueueRow, StoreError> {
    match queue_row::lock(tx, name).await? {
        Some(queue) => Ok(queue),
        None => create(tx, counter, consumer, name).await,
    }
}

/// Adds the missing `subjects` to a queue's row. They get the stream's messages after `start_seq`, so a
/// backfill begins if the stream has such messages.
pub(crate) fn add_subjects(
    queue: &mut QueueRow,
    subjects: &[String],
    order: Option<DeadKeyPolicy>,
    counter: StreamCounter,
    start_seq: i64,
) {
    let mut added = subjects.to_vec();
    added.retain(|subject| !queue.subjects.contains(subject));
    // An added subject can be covered by an existing one, as `a.b` is by `a.*`. The added subject then starts at the
    // stream's number that the existing subject has reached, because the queue already got the earlier messages.
    let position = |added: &String| {
        let covering = queue
            .subjects
            .iter()
            .filter(|existing| subject::covers(existing, added));
        let copied_seqs =
            covering.map(|existing| *queue.copied_seqs.get(existing).unwrap_or(&counter.last_seq));
        (added.clone(), copied_seqs.min().unwrap_or(start_seq))
    };
    let positions = BTreeMap::from_iter(added.iter().map(position));
    let is_live = queue.state == QueueState::Live;
    let needs_backfill = positions
        .values()
        .any(|seq| *seq < counter.last_seq || !is_live);
    if needs_backfill {
        if is_live {
            let up_to_date = queue
                .subjects
                .iter()
                .map(|subject| (subject.clone(), counter.last_seq));
            queue.copied_seqs.extend(up_to_date);
        }
        queue.copied_seqs.extend(positions);
        // An ordered consumer must get the older messages of the added subjects before its unread messages.
        let must_rewind = order.is_some() && queue.unread() > 0;
        queue.state = if must_rewind || queue.state == QueueState::Rewinding {
            QueueState::Rewinding
        } else {
            QueueState::Backfilling
        };
    }
    queue.subjects.extend(added);
}

/// Returns the stream's number after which a consumer with [`StartAt::Now`] continues if its queue was deleted.
///
/// The consumer continues at the time of its oldest inbox row. The inbox drops the messages since then that were
/// already handled. The result is `None` for a new consumer, whose inbox is empty.
async fn lost_position(store: &SeaOrm, consumer: &str) -> Result<Option<i64>, StoreError> {
    let Some(oldest) = store.handled(consumer).await?.map(|ages| ages.oldest) else {
        return Ok(None);
    };
    let since = store.shifted(&store.now(), -duration_micros(oldest));
    let messages = &store.tables().stream_message;
    // If the stream has no message of that age or younger, the position is the stream's present end. The consumer then
    // still gets the messages that arrive before its queue exists.
    let sql = sql!(
        "SELECT COALESCE((SELECT MIN(seq) - 1 FROM {messages} WHERE stored_at >= {since}), \
         (SELECT MAX(seq) FROM {messages}), 0) AS seq"
    );
    let statement = store.statement(sql);
    store
        .fetch_one(REGISTER, statement, |row| row.get("seq"))
        .await
}

/// Inserts the row of a queue, without subjects. If an earlier row of this queue was deleted by hand, the messages that
/// it has left behind become unread messages of the new queue.
async fn create(
    tx: &SystemTransaction<'_>,
    counter: StreamCounter,
    consumer: &str,
    name: &str,
) -> Result<QueueRow, StoreError> {
    let store = tx.db;
    let tables = store.tables();
    let sql = sql!(
        "SELECT MIN(seq) - 1 AS before_first, MAX(seq) AS last_seq FROM {tables.queue_message} WHERE queue = ${name}"
    );
    let leftovers = tx.fetch(store.statement(sql), |row| {
        let before_first: Option<i64> = row.get("before_first")?;
        Ok(before_first.zip(row.get("last_seq")?))
    });
    // An empty queue begins its numbers at the current time in microseconds. So a late acknowledgement for a deleted
    // queue of the same name cannot delete a new message.
    let empty = (counter.read_at, counter.read_at);
    let (delivered_seq, last_seq) = leftovers.await?.pop().flatten().unwrap_or(empty);
    let insert = sql!(
        "INSERT INTO {tables.queue} \
           (name, service, consumer, subjects, state, last_seq, delivered_seq, low_seq, low_due_at) \
         VALUES (${name}, {store.service.literal()}, ${consumer}, '', 'live', \
           ${last_seq}, ${delivered_seq}, ${delivered_seq + 1}, {store.time_at(0)})"
    );
    let delete = sql!("DELETE FROM {tables.queue_claim} WHERE queue = ${name}");
    tx.execute_all(vec![store.statement(insert), store.statement(delete)])
        .await?;
    Ok(QueueRow {
        name: name.to_owned(),
        subjects: Vec::new(),
        copied_seqs: BTreeMap::new(),
        state: QueueState::Live,
        last_seq,
        delivered_seq,
        low_seq: delivered_seq + 1,
    })
}

/// Returns how far a consumer has finished the messages of `subject` in the stream, if its queue has that subject.
pub(crate) async fn position(
    store: &SeaOrm,
    consumer: &str,
    subject: &str,
) -> Result<Option<ReadPosition>, StoreError> {
    let LockedStream { tx, counter } = counter::lock(store, UNSUBSCRIBE).await?;
    let name = store.service.qualify(consumer);
    let queue = queue_row::lock(&tx, &name).await?;
    // The handler has not finished the messages that are still in the queue.
    let select = sql!(
        "SELECT subject, MIN(origin_seq) AS seq FROM {store.tables().queue_message} WHERE queue = ${name} AND origin_stream = '{STREAM}' GROUP BY subject"
    );
    let queued = tx
        .fetch(store.statement(select), |row| {
            Ok((row.get::<String>("subject")?, row.get::<i64>("seq")?))
        })
        .await?;
    let finished = queued
        .iter()
        .filter(|(queued, _)| subject::matches(subject, queued))
        .map(|(_, seq)| seq - 1);
    tx.commit().await?;
    Ok(queue
        .filter(|queue| queue.subjects.iter().any(|own| own == subject))
        .map(|queue| {
            let copied = queue
                .copied_seqs
                .get(subject)
                .filter(|_| queue.state != QueueState::Live);
            ReadPosition {
                window: StreamWindow {
                    stream: STREAM.to_owned(),
                    ..StreamWindow::default()
                },
                observed_at: counter.read_at,
                resume: Resume::After(
                    finished
                        .fold(*copied.unwrap_or(&counter.last_seq), i64::min)
                        .cast_unsigned(),
                ),
                ..ReadPosition::default()
            }
        }))
}

/// Removes all subjects of a consumer's queue that `kept` does not cover. The queue keeps its messages.
pub(crate) async fn keep_subjects(
    store: &SeaOrm,
    consumer: &str,
    kept: &[String],
) -> Result<(), StoreError> {
    let tx = counter::lock(store, UNSUBSCRIBE).await?.tx;
    if let Some(mut queue) = queue_row::lock(&tx, &store.service.qualify(consumer)).await? {
        queue
            .subjects
            .retain(|own| kept.iter().any(|filter| subject::covers(filter, own)));
        tx.execute(queue.update(store)).await?;
    }
    tx.commit().await
}

/// Deletes the queue of a consumer, with its messages and claims. Returns whether any row was changed.
pub(crate) async fn remove(store: &SeaOrm, consumer: &str) -> Result<bool, StoreError> {
    let tables = store.tables();
    let name = store.service.qualify(consumer);
    let delete_queue = sql!("DELETE FROM {tables.queue} WHERE name = ${name}");
    let unlink_letters = sql!(
        "UPDATE {tables.dead_letter} SET blocking_seq = NULL WHERE consumer = ${name} AND blocking_seq IS NOT NULL"
    );
    let mut changed = 0;
    for sql in [delete_queue, unlink_letters] {
        let statement = store.statement(sql);
        changed += store.execute(REMOVE, statement).await?.rows_affected();
    }
    for table in [&tables.queue_message, &tables.queue_claim] {
        changed += delete_rows(store, table, &name).await?;
    }
    Ok(changed > 0)
}

/// Empties the queue of a paused consumer. With `since`, the queue then copies the messages of the database's stream
/// from that time on.
pub(crate) async fn reset(
    store: &SeaOrm,
    consumer: &str,
    since: Option<SystemTime>,
) -> Result<(), StoreError> {
    let tables = store.tables();
    let name = store.service.qualify(consumer);
    let LockedStream { tx, counter } = counter::lock(store, RESET).await?;
    let Some(mut queue) = queue_row::lock(&tx, &name).await? else {
        return tx.commit().await;
    };
    if let Some(since) = since {
        let select = sql!(
            "SELECT MIN(seq) - 1 AS seq FROM {tables.stream_message} WHERE stored_at >= {store.timestamp(since)}"
        );
        let before: Option<i64> = tx
            .fetch(store.statement(select), |row| row.get("seq"))
            .await?
            .pop()
            .flatten();
        let start = |subject: &String| (subject.clone(), before.unwrap_or(counter.last_seq));
        queue.copied_seqs = queue.subjects.iter().map(start).collect();
        queue.state = QueueState::Backfilling;
    }
    queue.delivered_seq = queue.last_seq;
    let changes = [
        sql!(
            "UPDATE {tables.dead_letter} SET blocking_seq = NULL WHERE consumer = ${name} AND blocking_seq IS NOT NULL"
        ),
        sql!(
            "UPDATE {tables.dead_letter} SET state = 'dead', paced_by = NULL WHERE consumer = ${name} AND state = 'replaying'"
        ),
        sql!("DELETE FROM {tables.queue_message} WHERE queue = ${name}"),
        sql!("DELETE FROM {tables.queue_claim} WHERE queue = ${name}"),
    ];
    for change in changes {
        tx.execute(store.statement(change)).await?;
    }
    tx.execute(queue.update(store)).await?;
    tx.commit().await
}

/// Deletes the rows of `queue` from `table`, and returns their number. Pages keep each statement short.
async fn delete_rows(store: &SeaOrm, table: &Table, queue: &str) -> Result<u64, StoreError> {
    let remaining = |after: Option<i64>| {
        sql!("FROM {table} WHERE queue = ${queue} AND seq > ${after.unwrap_or(0)}")
    };
    let select = |after| sql!("SELECT seq AS id {remaining(after)} ORDER BY seq LIMIT {PAGE}");
    let delete = |after, seqs: &[i64]| sql!("DELETE {remaining(after)} AND seq <= ${seqs.last()}");
    delete_in_pages(store, REMOVE, LastPage::Empty, select, delete).await
}
