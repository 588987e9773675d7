//! Stores messages in the queues of all consumers that want them, with a transaction.

use std::{sync::Arc, time::SystemTime};

use outbox_core::{
    broker::{StreamPosition, WireMessage},
    error::{StoreError, StoreErrorKind},
    store::{EncodedRow, Lease, WriteOutcome},
};
use sea_orm::Statement;
use tokio::time::Instant;

use super::{
    claims::{Claim, claims},
    consumer_queue::Queue,
    message::{STREAM, content},
    queue_row,
    stream::counter::{self, Stream},
};
use crate::{
    SeaOrm,
    db::{
        clock::moment,
        dialect::{Column, Items},
        error::refused,
        packet::PacketLimit,
        system_transaction::SystemTransaction,
        tables::Table,
    },
    notify::Notification,
    state::{
        prefetch::{ClaimedFor, PrefetchBuffer},
        stored::{ClaimedMessage, StoredMessage},
    },
    store::Renewal,
};

pub(super) const STORE: &str = "store messages in the queues";

/// What the consumers learn after the commit of new messages.
#[must_use]
pub(super) struct Enqueued {
    /// The messages that are claimed for subscriptions of this process, so that those need no fetch.
    pub(super) handed: Vec<(Arc<PrefetchBuffer>, Vec<ClaimedMessage>)>,
    /// The queues that have messages without a claim.
    pub(super) waiting: Vec<String>,
    claimed_at: Instant,
}

impl Enqueued {
    /// `at` must not be later than the claims.
    pub(super) const fn claimed_at(at: Instant) -> Self {
        Self {
            handed: Vec::new(),
            waiting: Vec::new(),
            claimed_at: at,
        }
    }

    pub(super) fn announce(self, store: &SeaOrm) {
        for (ready, messages) in self.handed {
            let refused = ready.add(messages, self.claimed_at, ClaimedFor::WaitingPull);
            Queue::named(store, Arc::clone(&ready.queue)).return_soon(refused);
        }
        for tail in store.inner.subscriptions.broadcasts() {
            tail.read.notify_one();
        }
        store.notify_queues(&Vec::from_iter(self.waiting.iter().map(String::as_str)));
    }
}

/// A new message as a subscription would read it. `seq` is its number in the queue, and `number` that in the stream.
pub(super) fn taken(
    store: &SeaOrm,
    seq: i64,
    message: &WireMessage,
    number: i64,
    stored_at: SystemTime,
) -> ClaimedMessage {
    let stored = StoredMessage {
        message: message.clone(),
        replay: None,
        origin: StreamPosition::new(
            STREAM.to_owned(),
            number.try_into().unwrap_or_default(),
            stored_at,
        ),
    };
    ClaimedMessage {
        seq,
        deliveries: 1,
        stored,
        in_flight: store.inner.in_flight.clone(),
    }
}

/// Stores messages. Returns the stream's number before the first one.
pub(super) async fn store_messages(
    store: &SeaOrm,
    messages: &[&WireMessage],
) -> Result<i64, StoreError> {
    let (tx, stream) = counter::lock(store, STORE).await?;
    let enqueued = enqueue(store, &tx, stream, messages).await?;
    tx.commit().await?;
    enqueued.announce(store);
    Ok(stream.last_seq)
}

/// Stores the messages of these rows, and deletes the rows.
pub(super) async fn move_rows(
    store: &SeaOrm,
    outbox: &Table,
    rows: &[&EncodedRow],
) -> Result<WriteOutcome, StoreError> {
    let (tx, stream) = counter::lock(store, STORE).await?;
    let keys = Vec::from_iter(
        rows.iter()
            .map(|row| (row.seq, row.message.id.unwrap_or_default())),
    );
    for chunk in keys.chunks(store.dialect().max_rows_per_move()) {
        if tx
            .execute(store.dialect().delete_outbox_rows(outbox, chunk))
            .await?
            < chunk.len() as u64
        {
            tx.rollback().await;
            // If the answer to our last commit was lost, the consumers were not notified of its messages.
            store.inner.subscriptions.wake_all();
            store.send_notification(Notification::Messages, &[]);
            return Ok(WriteOutcome::RowMissing);
        }
    }
    let messages = Vec::from_iter(rows.iter().map(|row| &row.message));
    let enqueued = enqueue(store, &tx, stream, &messages).await?;
    tx.commit().await?;
    enqueued.announce(store);
    Ok(WriteOutcome::Moved)
}

/// Inserts messages into the locked stream and into the queues. Claims some for the subscriptions of this process that ask.
async fn enqueue(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    stream: Stream,
    messages: &[&WireMessage],
) -> Result<Enqueued, StoreError> {
    let subjects = messages.iter().map(|message| &*message.subject).collect();
    let queues = queue_row::lock_live(tx, &subjects).await?;
    let numbered = || (stream.last_seq + 1..).zip(messages.iter().copied());
    let copy = |queue, seq, (number, message)| Copy {
        queue,
        seq,
        stream: STREAM,
        number,
        stored_at: moment(stream.read_at),
        message,
    };

    let asking = store.inner.subscriptions.unordered_waiting_pulls();
    let mut enqueued = Enqueued::claimed_at(Instant::now());
    let mut copies = Vec::new();
    let mut claimed = Vec::new();
    let mut numbers = Vec::new();
    for queue in &queues {
        let wanted = numbered().filter(|(_, message)| queue.wants(&message.subject));
        let wanted = (queue.last_seq + 1..).zip(wanted);
        let own = Vec::from_iter(wanted.map(|(seq, one)| copy(Some(&queue.name), seq, one)));
        let Some(last_seq) = own.last().map(|copy| copy.seq) else {
            continue;
        };
        let mut delivered_seq = queue.delivered_seq;
        // New messages do not overtake those that wait already.
        if delivered_seq == queue.last_seq
            && let Some(asking) = asking.iter().find(|it| *it.buffer.queue == queue.name)
        {
            let mut handed = Vec::new();
            for copy in own.iter().take(asking.room) {
                handed.push(taken(
                    store,
                    copy.seq,
                    copy.message,
                    copy.number,
                    copy.stored_at,
                ));
                claimed.push(Claim::delivered(
                    &queue.name,
                    copy.seq,
                    asking.buffer.ack_wait,
                ));
                delivered_seq = copy.seq;
            }
            enqueued.handed.push((Arc::clone(&asking.buffer), handed));
        }
        if delivered_seq < last_seq {
            enqueued.waiting.push(queue.name.clone());
        }
        copies.extend(own);
        numbers.push((queue.name.as_str(), last_seq, delivered_seq));
    }

    let in_stream: Vec<_> = numbered().map(|one| copy(None, one.0, one)).collect();
    let sql = format!(
        "UPDATE {} SET last_seq = last_seq + ? WHERE singleton = 1",
        store.tables().stream
    );
    let mut statements = insert(tx, &in_stream).await?;
    statements.push(store.sql(
        &sql,
        vec![i64::try_from(messages.len()).unwrap_or_default().into()],
    ));
    statements.extend(insert(tx, &copies).await?);
    statements.extend(claims(store, &claimed));
    if !numbers.is_empty() {
        statements.push(queue_row::set_numbers(store, &numbers));
    }
    tx.execute_all(statements).await?;
    Ok(enqueued)
}

/// Adds messages of another broker to the queue of one consumer, in this order. Renews the lease, and fails if it was lost.
pub(crate) async fn add(
    store: &SeaOrm,
    queue: &str,
    messages: &[(WireMessage, StreamPosition)],
    lease: &Lease,
    caught_up: bool,
) -> Result<(), StoreError> {
    let renewal = if caught_up {
        Renewal::CaughtUp
    } else {
        Renewal::Plain
    };
    let tx = SystemTransaction::fenced_with(store, STORE, lease, renewal).await?;
    let Some(head) = queue_row::lock(&tx, queue).await? else {
        tx.rollback().await;
        let message = format!("the queue `{queue}` was deleted, and is created again");
        return Err(refused(StoreErrorKind::Other, STORE, message));
    };
    let copies: Vec<_> = (head.last_seq + 1..)
        .zip(messages)
        .map(|(seq, (message, origin))| Copy {
            queue: Some(queue),
            seq,
            stream: &origin.stream,
            number: origin.sequence.try_into().unwrap_or(i64::MAX),
            stored_at: origin.stored_at,
            message,
        })
        .collect();
    let last = copies.last().map_or(head.last_seq, |copy| copy.seq);
    let mut statements = insert(&tx, &copies).await?;
    statements.push(queue_row::set_numbers(
        store,
        &[(queue, last, head.delivered_seq)],
    ));
    tx.execute_all(statements).await?;
    tx.commit().await?;
    store.notify_queues(&[queue]);
    Ok(())
}

/// A message in a queue, or in the stream.
pub(super) struct Copy<'a> {
    pub(super) queue: Option<&'a str>,
    /// Its number there.
    pub(super) seq: i64,
    pub(super) stream: &'a str,
    /// Its number in the stream.
    pub(super) number: i64,
    pub(super) stored_at: SystemTime,
    pub(super) message: &'a WireMessage,
}

/// Inserts messages into their queues, or all into the stream. The last statement is returned, to be run together with
/// others.
pub(super) async fn insert(
    tx: &SystemTransaction<'_>,
    mut copies: &[Copy<'_>],
) -> Result<Vec<Statement>, StoreError> {
    let store = tx.db;
    let size = |copy: &Copy<'_>| {
        let message = copy.message;
        message.payload.len()
            + message.headers.size()
            + message.subject.len()
            + copy.queue.map_or(0, str::len)
            + copy.stream.len()
            + 200
    };
    let limit = PacketLimit::read(store, tx, copies.iter().map(size).sum());
    let limit = store.bounded(STORE, limit).await?.per_statement();
    let mut last: Vec<Statement> = Vec::new();
    while !copies.is_empty() {
        tx.execute_all(last).await?;
        let mut bytes = 0;
        let fit = copies.iter().take_while(|copy| {
            bytes += size(copy);
            bytes <= limit
        });
        let count = store.dialect().insert_chunk_size(fit.count().max(1));
        let (chunk, rest) = copies.split_at(count);
        let messages: Vec<_> = chunk
            .iter()
            .map(|copy| (copy.message, copy.stored_at))
            .collect();
        let texts = |text: fn(&Copy<'_>) -> String| Items::Texts(chunk.iter().map(text).collect());
        let numbers =
            |number: fn(&Copy<'_>) -> i64| Items::Numbers(chunk.iter().map(number).collect());
        let mut columns = content(store, &messages);
        columns.push(Column::new("seq", numbers(|copy| copy.seq)));
        let mut table = &store.tables().stream_message;
        if chunk.iter().any(|copy| copy.queue.is_some()) {
            table = &store.tables().queue_message;
            columns.extend([
                Column::new(
                    "queue",
                    texts(|copy| copy.queue.unwrap_or_default().to_owned()),
                ),
                Column::new("origin_stream", texts(|copy| copy.stream.to_owned())),
                Column::new("origin_seq", numbers(|copy| copy.number)),
            ]);
        }
        last = vec![store.dialect().insert(table, &columns, count)];
        copies = rest;
    }
    Ok(last)
}

/// Fails if the queues' table is missing, locked or forbidden. A source that is opened in vain uses up a delivery of
/// its messages.
pub(crate) async fn check_insert(store: &SeaOrm) -> Result<(), StoreError> {
    let columns = "queue, seq, subject, headers, payload, stored_at, origin_stream, origin_seq";
    let sql = format!(
        "INSERT INTO {0} ({columns}) SELECT {columns} FROM {0} WHERE 1 = 0",
        store.tables().queue_message
    );
    store
        .execute(STORE, store.sql(&sql, vec![]))
        .await
        .map(drop)
}
