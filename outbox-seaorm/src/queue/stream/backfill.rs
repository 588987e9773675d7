//! Copies the stream's older messages into the queue of a new consumer, or of a consumer with an added subject.
//!
//! The consumer copies a page whenever its queue runs low. The publisher leaves this queue out meanwhile, so other consumers
//! wait for one page at most. The last page is copied under the lock of the stream, so no message is missed or copied twice.

use outbox_core::{error::StoreError, subject};

use super::counter;
use crate::{
    SeaOrm,
    db::{dialect::Items, system_transaction::SystemTransaction},
    queue::{
        message::{CONTENT, LETTERS, STREAM},
        queue_row::{self, QueueRow, QueueState},
    },
};

const BACKFILL: &str = "copy older messages into a queue";
/// Messages of the stream that one transaction looks at.
pub(crate) const PAGE: i64 = 500;
/// Bytes that one transaction copies, or one message.
const PAGE_BYTES: i64 = 4 << 20;

/// Does one page of the work.
pub(crate) async fn step(store: &SeaOrm, queue: &str) -> Result<(), StoreError> {
    let tx = SystemTransaction::begin(store, BACKFILL).await?;
    let is_at_end = match queue_row::lock(&tx, queue).await? {
        Some(mut head) if head.state == QueueState::Rewinding => {
            rewind(&tx, &mut head).await.map(|()| false)?
        }
        Some(mut head) if head.state == QueueState::Backfilling => copy(&tx, &mut head).await?,
        _ => false,
    };
    tx.commit().await?;
    if !is_at_end {
        return Ok(());
    }
    let (tx, _) = counter::lock(store, BACKFILL).await?;
    if let Some(mut head) = queue_row::lock(&tx, queue).await?
        && head.state == QueueState::Backfilling
        && copy(&tx, &mut head).await?
    {
        head.state = QueueState::Live;
        tx.execute(head.update(store)).await?;
    }
    tx.commit().await
}

/// Copies the next page. Returns whether it was the last one.
async fn copy(tx: &SystemTransaction<'_>, head: &mut QueueRow) -> Result<bool, StoreError> {
    let (store, tables, dialect) = (tx.db, tx.db.tables(), tx.db.dialect());
    let Some(after) = head.copied_seq() else {
        return Ok(true);
    };
    let sql = format!(
        "SELECT seq, subject, CAST({} AS {}) AS size FROM {} WHERE seq > ? ORDER BY seq LIMIT {PAGE}",
        dialect.payload_size(),
        dialect.bigint_type(),
        tables.stream_message
    );
    let page = tx.fetch(store.sql(&sql, vec![after.into()]), |row| {
        Ok((
            row.get::<i64>("seq")?,
            row.get::<String>("subject")?,
            row.get::<i64>("size")?,
        ))
    });
    let (mut from, mut to) = (Vec::new(), Vec::new());
    let (mut last, mut looked_at, mut bytes) = (after, 0, 0);
    for (seq, subject, size) in page.await? {
        let lacks =
            |(filter, copied): (&String, &i64)| *copied < seq && subject::matches(filter, &subject);
        if head.copied.iter().any(lacks) {
            head.last_seq += 1;
            from.push(seq);
            to.push(head.last_seq);
            bytes += size;
        }
        (last, looked_at) = (seq, looked_at + 1);
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    for copied in head.copied.values_mut() {
        *copied = last.max(*copied);
    }
    let mut statements = vec![head.update(store)];
    if !from.is_empty() {
        let (these, mut values) =
            dialect.parameter_rows(&[Items::Numbers(from), Items::Numbers(to)]);
        // Without the range, PostgreSQL may read the whole stream if its statistics are those of an empty one.
        let sql = format!(
            "INSERT INTO {} (queue, seq, origin_stream, origin_seq, {CONTENT}) \
             SELECT ?, r.b, '{STREAM}', m.seq, {CONTENT} FROM {these} {} {} AS m ON m.seq = r.a AND m.seq > ? AND m.seq <= ?",
            tables.queue_message,
            dialect.rows_first_join(),
            tables.stream_message
        );
        values.insert(0, head.name.as_str().into());
        values.extend([after.into(), last.into()]);
        statements.push(store.sql(&sql, values));
    }
    tx.execute_all(statements).await?;
    Ok(looked_at < PAGE && bytes < PAGE_BYTES)
}

/// Removes a page of undelivered messages from the end of the queue, if the stream still has them. So an ordered consumer
/// gets them after the earlier messages of an added subject. The replays among them become due again.
async fn rewind(tx: &SystemTransaction<'_>, head: &mut QueueRow) -> Result<(), StoreError> {
    let (store, tables) = (tx.db, tx.db.tables());
    let after = head.delivered_seq.max(head.last_seq - PAGE);
    let sql = format!(
        "SELECT m.seq, m.origin_stream, (SELECT s.seq FROM {} AS s WHERE s.seq = m.origin_seq AND s.stored_at = m.stored_at) AS stream_seq \
         FROM {} AS m WHERE m.queue = ? AND m.seq > ? ORDER BY m.seq DESC",
        tables.stream_message, tables.queue_message
    );
    let name = head.name.clone();
    let tail = tx.fetch(
        store.sql(&sql, vec![name.as_str().into(), after.into()]),
        |row| {
            let is_replay = row.get::<String>("origin_stream")? == LETTERS;
            let stream_seq = row.get::<Option<i64>>("stream_seq")?.filter(|_| !is_replay);
            let can_return = is_replay || stream_seq.is_some();
            Ok(can_return.then_some((stream_seq, row.get::<i64>("seq")?)))
        },
    );
    let (in_stream, in_queue): (Vec<_>, Vec<_>) =
        tail.await?.into_iter().map_while(|seqs| seqs).unzip();
    let mut statements = Vec::new();
    if let Some(in_queue) = in_queue.last() {
        head.last_seq = in_queue - 1;
        let removed = vec![name.into(), head.last_seq.into()];
        if in_stream.contains(&None) {
            let make_due = format!(
                "UPDATE {} SET replay_at = {} WHERE paced_by = 0 AND replay_at IS NULL AND number IN (\
                 SELECT origin_seq FROM {} WHERE queue = ? AND seq > ? AND origin_stream = '{LETTERS}')",
                tables.dead_letter,
                store.now(),
                tables.queue_message
            );
            statements.push(store.sql(&make_due, removed.clone()));
        }
        let delete = format!(
            "DELETE FROM {} WHERE queue = ? AND seq > ?",
            tables.queue_message
        );
        statements.push(store.sql(&delete, removed));
    }
    if let Some(in_stream) = in_stream.iter().flatten().min() {
        for copied in head.copied.values_mut() {
            *copied = (in_stream - 1).min(*copied);
        }
    }
    if head.last_seq > after || after == head.delivered_seq {
        head.state = QueueState::Backfilling;
    }
    statements.push(head.update(store));
    tx.execute_all(statements).await
}
