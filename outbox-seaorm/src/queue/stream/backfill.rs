//! Copies the stream's older messages into the queue of a new consumer, or of a consumer with an added subject.
//!
//! The consumer copies a page whenever its queue runs low. Meanwhile, the relay adds no new messages to this queue and
//! does not lock it. So the backfill delays other consumers by one page at most. The last page is copied under the lock
//! of the stream, so no message is missed or copied twice.
//!
//! | state of the queue | one step | next state |
//! |---|---|---|
//! | rewinding | removes a page of unread messages | backfilling, when no more can be removed |
//! | backfilling | copies a page from the stream | live, at the end of the stream |

use std::ops::RangeInclusive;

use outbox_core::{error::StoreError, subject};
use sea_orm::Statement;

use super::{counter, summary::MessageSummary, unread};
use crate::{
    SeaOrm,
    db::{
        Db,
        dialect::{Items, sql},
        system_transaction::SystemTransaction,
    },
    queue::{
        message::{CONTENT, LETTERS, STREAM},
        queue_row::{self, QueueRow, QueueState},
    },
};

const BACKFILL: &str = "copy older messages into a queue";
/// The largest number of messages that one transaction scans.
pub(crate) const PAGE: i64 = 500;
/// A page ends with the message at which the copied payloads reach this size.
const PAGE_BYTES: i64 = 4 << 20;

/// The position in the stream at which a copied page has ended.
#[derive(PartialEq, Eq)]
enum PageEnd {
    MoreMayFollow,
    EndOfStream,
}

/// Runs one step of a backfill. A rewinding queue removes a page of its unread messages, and a backfilling queue copies
/// a page from the stream. Makes the queue live if the copy reaches the end of the stream.
pub(crate) async fn step(store: &SeaOrm, queue: &str) -> Result<(), StoreError> {
    let tx = SystemTransaction::begin(store, BACKFILL).await?;
    let mut page_end = PageEnd::MoreMayFollow;
    if let Some(mut row) = queue_row::lock(&tx, queue).await? {
        match row.state {
            QueueState::Rewinding => rewind_page(&tx, &mut row).await?,
            QueueState::Backfilling => page_end = copy_page(&tx, &mut row).await?,
            QueueState::Live => {}
        }
    }
    tx.commit().await?;
    if page_end == PageEnd::MoreMayFollow {
        return Ok(());
    }

    // Messages can have arrived since that page. The stream's lock keeps further ones out until the queue is live.
    let tx = counter::lock(store, BACKFILL).await?.tx;
    if let Some(mut row) = queue_row::lock(&tx, queue).await?
        && row.state == QueueState::Backfilling
        && copy_page(&tx, &mut row).await? == PageEnd::EndOfStream
    {
        row.state = QueueState::Live;
        tx.execute(row.update(store)).await?;
    }
    tx.commit().await
}

/// Copies the messages that the queue lacks from the next page of the stream.
async fn copy_page(
    tx: &SystemTransaction<'_>,
    queue: &mut QueueRow,
) -> Result<PageEnd, StoreError> {
    let store = tx.db;

    let Some(after_seq) = queue.copied_seq() else {
        return Ok(PageEnd::EndOfStream);
    };
    let scan = sql!(
        "SELECT {MessageSummary::columns(store)} FROM {store.tables().stream_message} WHERE seq > ${after_seq} \
         ORDER BY seq LIMIT {PAGE}"
    );
    let page = tx
        .fetch(store.statement(scan), MessageSummary::read)
        .await?;

    let mut stream_seqs = Vec::new();
    let mut queue_seqs = Vec::new();
    let mut scanned_seq = after_seq;
    let mut scanned = 0;
    let mut bytes = 0;
    for summary in page {
        if lacks(queue, &summary) {
            queue.last_seq += 1;
            stream_seqs.push(summary.seq);
            queue_seqs.push(queue.last_seq);
            bytes += summary.size;
        }
        scanned_seq = summary.seq;
        scanned += 1;
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    for copied_seq in queue.copied_seqs.values_mut() {
        *copied_seq = scanned_seq.max(*copied_seq);
    }

    let mut statements = vec![queue.update(store)];
    if !stream_seqs.is_empty() {
        statements.push(unread::release(store, &stream_seqs));
        let scanned_range = after_seq..=scanned_seq;
        statements.push(copy_statement(
            store,
            &queue.name,
            stream_seqs,
            queue_seqs,
            scanned_range,
        ));
    }
    tx.execute_all(statements).await?;
    if scanned < PAGE && bytes < PAGE_BYTES {
        return Ok(PageEnd::EndOfStream);
    }
    Ok(PageEnd::MoreMayFollow)
}

/// Returns the statement that copies the stream's messages `stream_seqs` into `queue`, under the numbers `queue_seqs`.
///
/// All `stream_seqs` are above the start of `scanned`, and not above its end.
fn copy_statement(
    store: &Db,
    queue: &str,
    stream_seqs: Vec<i64>,
    queue_seqs: Vec<i64>,
    scanned: RangeInclusive<i64>,
) -> Statement {
    let dialect = store.dialect();
    let pairs = dialect.parameter_rows(
        "pair",
        &[
            ("stream_seq", Items::Numbers(stream_seqs)),
            ("queue_seq", Items::Numbers(queue_seqs)),
        ],
    );
    // Without the two bounds on `message.seq`, PostgreSQL may read the whole stream if its statistics are those of an empty
    // one.
    let sql = sql!(
        "INSERT INTO {store.tables().queue_message} (queue, seq, origin_stream, origin_seq, {CONTENT}) \
         SELECT ${queue}, pair.queue_seq, '{STREAM}', message.seq, {CONTENT} \
         FROM {pairs} {dialect.rows_first_join()} {store.tables().stream_message} AS message \
         ON message.seq = pair.stream_seq AND message.seq > ${scanned.start()} AND message.seq <= ${scanned.end()}"
    );
    store.statement(sql)
}

/// Returns whether a subject of `queue` matches the message, and has not been copied up to that message.
fn lacks(queue: &QueueRow, message: &MessageSummary) -> bool {
    queue.copied_seqs.iter().any(|(filter, copied_seq)| {
        *copied_seq < message.seq && subject::matches(filter, &message.subject)
    })
}

/// An unread message that can be removed from its queue, because the backfill will copy it again, or because it is a
/// replay that will become due again.
struct RemovableMessage {
    queue_seq: i64,
    /// The number under which the backfill finds the message again. It is `None` for a replayed dead letter.
    stream_seq: Option<i64>,
}

/// Removes a page of unread messages from the end of the queue, so that the backfill copies them again.
///
/// The backfill copies them together with the messages of an added subject, so an ordered consumer gets both in the
/// stream's order. A removed replay is not in the stream, so its dead letter becomes due again instead.
async fn rewind_page(tx: &SystemTransaction<'_>, queue: &mut QueueRow) -> Result<(), StoreError> {
    let store = tx.db;
    let tables = store.tables();
    let after_seq = queue.delivered_seq.max(queue.last_seq - PAGE);
    let removable = find_removable(tx, &queue.name, after_seq).await?;

    let mut statements = Vec::new();
    if let Some(earliest) = removable.last() {
        queue.last_seq = earliest.queue_seq - 1;
        if removable.iter().any(|message| message.stream_seq.is_none()) {
            let make_due = sql!(
                "UPDATE {tables.dead_letter} SET replay_at = {store.now()} \
                 WHERE paced_by = 0 AND replay_at IS NULL AND number IN (\
                 SELECT origin_seq FROM {tables.queue_message} \
                 WHERE queue = ${queue.name} AND seq > ${queue.last_seq} AND origin_stream = '{LETTERS}')"
            );
            statements.push(store.statement(make_due));
        }
        let delete = sql!(
            "DELETE FROM {tables.queue_message} WHERE queue = ${queue.name} AND seq > ${queue.last_seq}"
        );
        statements.push(store.statement(delete));
    }
    if let Some(first_removed) = removable
        .iter()
        .filter_map(|message| message.stream_seq)
        .min()
    {
        for copied_seq in queue.copied_seqs.values_mut() {
            *copied_seq = (first_removed - 1).min(*copied_seq);
        }
    }
    let has_kept_a_message = queue.last_seq > after_seq;
    let was_last_page = after_seq == queue.delivered_seq;
    if has_kept_a_message || was_last_page {
        queue.state = QueueState::Backfilling;
    }
    statements.push(queue.update(store));
    tx.execute_all(statements).await
}

/// Lists the messages after `after_seq` from the end of the queue backwards, and stops before the first message that
/// must not be removed. Such a message is neither a replay nor in the stream, so nothing could restore it.
async fn find_removable(
    tx: &SystemTransaction<'_>,
    queue: &str,
    after_seq: i64,
) -> Result<Vec<RemovableMessage>, StoreError> {
    let tables = tx.db.tables();
    let sql = sql!(
        "SELECT message.seq, message.origin_stream, \
         (SELECT retained.seq FROM {tables.stream_message} AS retained \
         WHERE retained.seq = message.origin_seq AND retained.stored_at = message.stored_at) AS stream_seq \
         FROM {tables.queue_message} AS message WHERE message.queue = ${queue} AND message.seq > ${after_seq} \
         ORDER BY message.seq DESC"
    );
    let page = tx.fetch(tx.db.statement(sql), |row| {
        let is_replay = row.get::<String>("origin_stream")? == LETTERS;
        let stream_seq: Option<i64> = row.get("stream_seq")?;
        let message = RemovableMessage {
            queue_seq: row.get("seq")?,
            stream_seq: if is_replay { None } else { stream_seq },
        };
        Ok((is_replay || stream_seq.is_some()).then_some(message))
    });
    Ok(page
        .await?
        .into_iter()
        .map_while(|message| message)
        .collect())
}
