//! Creates and removes the queues of consumers, and changes their subjects.

use std::collections::BTreeMap;

use outbox_core::{
    broker::{ConsumerSpec, StartAt},
    error::StoreError,
    store::InboxStore,
    subject,
};

use super::{
    queue_row::{self, QueueRow, QueueState},
    stream::counter::{self, Stream},
};
use crate::{
    SeaOrm,
    db::{clock::duration_micros, system_transaction::SystemTransaction},
};

const REGISTER: &str = "register a consumer";
const UNSUBSCRIBE: &str = "remove a subject from a consumer";
const REMOVE: &str = "remove a consumer";
const PAGE: u32 = 1000;

/// Creates the queue of a consumer, or adds subjects to it. Other subjects stay, since another build may need them.
pub(crate) async fn register(store: &SeaOrm, spec: &ConsumerSpec) -> Result<(), StoreError> {
    let name = store.service.qualify(&spec.name);
    let known = queue_row::get(store, &name).await?;
    if known
        .as_ref()
        .is_some_and(|head| head.has_all(&spec.subjects))
    {
        return Ok(());
    }
    let start = match (spec.start, &known) {
        (StartAt::Now, Some(_)) => None,
        (StartAt::Now, None) => lost_position(store, &spec.name).await?,
        _ => Some(0),
    };
    let (tx, stream, mut head) = lock_or_create(store, &spec.name, &name).await?;
    let mut added = spec.subjects.clone();
    added.retain(|subject| !head.subjects.contains(subject));
    let start = start.map_or(stream.last_seq, |start| start.max(stream.pruned_seq));
    // A narrower filter continues where the wider one is. Its earlier messages are copied already.
    let position = |narrow: &String| {
        let wider = head
            .subjects
            .iter()
            .filter(|wide| subject::covers(wide, narrow));
        let copied = wider.map(|wide| *head.copied.get(wide).unwrap_or(&stream.last_seq));
        (narrow.clone(), copied.min().unwrap_or(start))
    };
    let positions = BTreeMap::from_iter(added.iter().map(position));
    if positions
        .values()
        .any(|seq| *seq < stream.last_seq || head.state != QueueState::Live)
    {
        if head.state == QueueState::Live {
            head.copied.extend(
                head.subjects
                    .iter()
                    .map(|subject| (subject.clone(), stream.last_seq)),
            );
        }
        head.copied.extend(positions);
        let must_merge = spec.order.is_some() && head.last_seq > head.delivered_seq;
        if head.state != QueueState::Rewinding {
            head.state = if must_merge {
                QueueState::Rewinding
            } else {
                QueueState::Backfilling
            };
        }
    }
    head.subjects.extend(added);
    tx.execute(head.update(store)).await?;
    tx.commit().await
}

/// Where a consumer with [`StartAt::Now`] continues if its queue is gone: at the oldest message that its inbox remembers.
/// `None` if it is new.
async fn lost_position(store: &SeaOrm, consumer: &str) -> Result<Option<i64>, StoreError> {
    let Some(oldest) = store.handled(consumer).await?.map(|ages| ages.oldest) else {
        return Ok(None);
    };
    // Without such a message, the position is the stream's present end. More messages can arrive before the queue exists.
    let sql = format!(
        "SELECT COALESCE((SELECT MIN(seq) - 1 FROM {messages} WHERE stored_at >= {}), (SELECT MAX(seq) FROM {messages}), 0) AS seq",
        store.later(),
        messages = store.tables().stream_message,
    );
    let statement = store.sql(&sql, vec![(-duration_micros(oldest)).into()]);
    store
        .fetch_one(REGISTER, statement, |row| row.get("seq"))
        .await
}

/// Locks the stream and a queue. A new queue has no subjects, and keeps the messages of a queue whose row was deleted.
async fn lock_or_create<'a>(
    store: &'a SeaOrm,
    consumer: &str,
    name: &str,
) -> Result<(SystemTransaction<'a>, Stream, QueueRow), StoreError> {
    let (tx, stream) = counter::lock(store, REGISTER).await?;
    if let Some(head) = queue_row::lock(&tx, name).await? {
        return Ok((tx, stream, head));
    }
    let tables = store.tables();
    let sql = format!(
        "SELECT MIN(seq) - 1 AS before_first, MAX(seq) AS last_seq FROM {} WHERE queue = ?",
        tables.queue_message
    );
    let left = tx.fetch(store.sql(&sql, vec![name.into()]), |row| {
        Ok(row
            .get::<Option<i64>>("before_first")?
            .zip(row.get("last_seq")?))
    });
    // The numbers begin at the time. So a late acknowledgement for a deleted queue cannot hit a new message.
    let (delivered_seq, last_seq) = left
        .await?
        .pop()
        .flatten()
        .unwrap_or((stream.read_at, stream.read_at));
    let insert = format!(
        "INSERT INTO {} (name, service, consumer, subjects, state, last_seq, delivered_seq, low_seq, low_due_at) \
         VALUES (?, {}, ?, '', 'live', ?, ?, ?, {})",
        tables.queue,
        store.service.literal(),
        store.time_parameter()
    );
    let values = vec![
        name.into(),
        consumer.into(),
        last_seq.into(),
        delivered_seq.into(),
        (delivered_seq + 1).into(),
        0_i64.into(),
    ];
    let delete = format!("DELETE FROM {} WHERE queue = ?", tables.queue_claim);
    tx.execute_all(vec![
        store.sql(&insert, values),
        store.sql(&delete, vec![name.into()]),
    ])
    .await?;
    let head = QueueRow {
        name: name.to_owned(),
        subjects: Vec::new(),
        copied: BTreeMap::new(),
        state: QueueState::Live,
        last_seq,
        delivered_seq,
        low_seq: delivered_seq + 1,
    };
    Ok((tx, stream, head))
}

/// Removes all subjects of a consumer's queue that `kept` does not cover. The queue keeps its messages.
pub(crate) async fn keep_subjects(
    store: &SeaOrm,
    consumer: &str,
    kept: &[String],
) -> Result<(), StoreError> {
    let (tx, _) = counter::lock(store, UNSUBSCRIBE).await?;
    if let Some(mut head) = queue_row::lock(&tx, &store.service.qualify(consumer)).await? {
        head.subjects
            .retain(|own| kept.iter().any(|it| subject::covers(it, own)));
        tx.execute(head.update(store)).await?;
    }
    tx.commit().await
}

/// Deletes the queue of a consumer. Returns whether it had one.
pub(crate) async fn remove(store: &SeaOrm, consumer: &str) -> Result<bool, StoreError> {
    let (tables, name) = (store.tables(), store.service.qualify(consumer));
    let mut deleted = 0;

    for sql in [
        format!("DELETE FROM {} WHERE name = ?", tables.queue),
        format!(
            "UPDATE {} SET blocking_seq = NULL WHERE consumer = ? AND blocking_seq IS NOT NULL",
            tables.dead_letter
        ),
    ] {
        let statement = store.sql(&sql, vec![name.as_str().into()]);
        deleted += store.execute(REMOVE, statement).await?.rows_affected();
    }
    for table in [&tables.queue_message, &tables.queue_claim] {
        let rest = format!("FROM {table} WHERE queue = ? AND seq > ?");
        let (select, delete) = (
            format!("SELECT seq {rest} ORDER BY seq LIMIT {PAGE}"),
            format!("DELETE {rest} AND seq <= ?"),
        );
        let mut after = 0_i64;
        loop {
            let page = store.sql(&select, vec![name.as_str().into(), after.into()]);
            let Some(last) = store
                .fetch(REMOVE, page, |row| row.get::<i64>("seq"))
                .await?
                .pop()
            else {
                break;
            };
            let values = vec![name.as_str().into(), after.into(), last.into()];
            deleted += store
                .execute(REMOVE, store.sql(&delete, values))
                .await?
                .rows_affected();
            after = last;
        }
    }
    Ok(deleted > 0)
}
