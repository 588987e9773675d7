//! Stores messages in the queues of all consumers that want them, with a transaction.
//!
//! The transaction locks the stream and the queues, [routes](route) the messages, and writes the result. If a pull of
//! this process waits, the transaction also claims messages for that pull. After the commit, [`Enqueued::announce`]
//! hands those messages over, and notifies the other queues.

use std::{sync::Arc, time::SystemTime};

use outbox_core::{
    broker::{StreamPosition, WireMessage},
    error::{StoreError, StoreErrorKind},
    store::{EncodedRow, Lease, WriteOutcome},
};
use tokio::time::Instant;

use super::{
    claims::{self, Claim},
    consumer_queue::Queue,
    insert::{ENQUEUE, NewMessageRow, insert_rows},
    message::STREAM,
    queue_row::{self, QueuePosition, QueueRow},
    stream::{
        counter::{self, LockedStream, StreamCounter},
        unread,
    },
};
use crate::{
    SeaOrm,
    db::{
        clock::moment,
        dialect::{OutboxKey, sql},
        error::refused,
        system_transaction::SystemTransaction,
        tables::Table,
        text::ascii,
    },
    state::{
        notifier::Notification,
        prefetch::{ClaimedFor, PrefetchBuffer},
        stored::{ClaimedMessage, StoredMessage},
        subscriptions::WaitingPull,
    },
    store::Renewal,
};

/// The result of storing messages in the queues. After the commit, [`Enqueued::announce`] passes it to the
/// subscriptions.
#[must_use]
pub(super) struct Enqueued {
    pub(super) hand_overs: Vec<HandOver>,
    /// The queues that have got messages without a claim.
    pub(super) queues_to_notify: Vec<String>,
    claimed_at: Instant,
}

/// New messages that are claimed for a waiting pull of this process, which therefore needs no fetch.
pub(super) struct HandOver {
    pub(super) buffer: Arc<PrefetchBuffer>,
    pub(super) messages: Vec<ClaimedMessage>,
}

impl Enqueued {
    /// Creates an empty result. `claimed_at` must be a time before the claims are written. A buffer computes from that
    /// time when the claims expire, so with a later time it could deliver a message whose claim has expired.
    pub(super) const fn new(claimed_at: Instant) -> Self {
        Self {
            hand_overs: Vec::new(),
            queues_to_notify: Vec::new(),
            claimed_at,
        }
    }

    /// Hands the claimed messages over, and wakes the subscriptions that have to read the others.
    pub(super) fn announce(self, store: &SeaOrm) {
        for HandOver { buffer, messages } in self.hand_overs {
            let refused = buffer.add(messages, self.claimed_at, ClaimedFor::WaitingPull);
            Queue::named(store, Arc::clone(&buffer.queue)).unclaim_in_background(refused);
        }
        for broadcast in store.inner.subscriptions.broadcasts() {
            broadcast.wake_reader.notify_one();
        }
        store.notify_queues(&Vec::from_iter(
            self.queues_to_notify.iter().map(String::as_str),
        ));
    }
}

/// Builds a new message as a fetch would read it from its queue.
pub(super) fn claimed_message(
    store: &SeaOrm,
    queue_seq: i64,
    message: &WireMessage,
    stream_seq: i64,
    stored_at: SystemTime,
) -> ClaimedMessage {
    let sequence = stream_seq.try_into().unwrap_or_default();
    ClaimedMessage {
        seq: queue_seq,
        deliveries: 1,
        stored: StoredMessage {
            message: message.clone(),
            origin: StreamPosition::new(STREAM.to_owned(), sequence, stored_at),
            replay: None,
        },
        in_flight: store.inner.in_flight.clone(),
        server: store.known_server(),
        replaced_series: None,
    }
}

/// Stores messages in the stream and in the queues. Returns the stream's number before the first of those messages.
pub(super) async fn store_messages(
    store: &SeaOrm,
    messages: &[&WireMessage],
) -> Result<i64, StoreError> {
    let LockedStream { tx, counter } = counter::lock(store, ENQUEUE).await?;
    let enqueued = enqueue(store, &tx, counter, messages).await?;
    tx.commit().await?;
    enqueued.announce(store);
    Ok(counter.last_seq)
}

/// Deletes `rows` from the outbox and stores their messages, with one commit. Changes nothing if a row is missing.
pub(super) async fn move_rows(
    store: &SeaOrm,
    outbox: &Table,
    rows: &[&EncodedRow],
) -> Result<WriteOutcome, StoreError> {
    let LockedStream { tx, counter } = counter::lock(store, ENQUEUE).await?;
    let keys: Vec<_> = rows
        .iter()
        .map(|row| OutboxKey {
            seq: row.seq,
            message_id: row.message.id.unwrap_or_default(),
        })
        .collect();
    for chunk in keys.chunks(store.dialect().max_rows_per_move()) {
        let deleted = tx
            .execute(store.dialect().delete_outbox_rows(outbox, chunk))
            .await?;
        if deleted < chunk.len() as u64 {
            tx.rollback().await;
            // An earlier call can have moved the row with a commit that succeeded, although the connection failed
            // before the answer. That call has notified no consumer, so all consumers are notified now.
            store.inner.subscriptions.wake_all();
            store.send_notification(Notification::Messages, &[]);
            return Ok(WriteOutcome::RowMissing);
        }
    }
    let messages = Vec::from_iter(rows.iter().map(|row| &row.message));
    let enqueued = enqueue(store, &tx, counter, &messages).await?;
    tx.commit().await?;
    enqueued.announce(store);
    Ok(WriteOutcome::Moved)
}

/// Inserts messages into the locked stream and into the queues. The caller commits, and then announces the result.
async fn enqueue(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    counter: StreamCounter,
    messages: &[&WireMessage],
) -> Result<Enqueued, StoreError> {
    let subjects = messages.iter().map(|message| &*message.subject).collect();
    let queues = queue_row::lock_live(tx, &subjects).await?;
    let stream_rows = stream_rows(counter, messages);
    let routing = route(store, &queues, &stream_rows);

    let count = i64::try_from(messages.len()).unwrap_or_default();
    let advance_stream = sql!(
        "UPDATE {store.tables().stream} SET last_seq = last_seq + ${count} WHERE singleton = 1"
    );
    let mut statements = insert_rows(tx, &stream_rows).await?;
    statements.push(store.statement(advance_stream));
    statements.extend(insert_rows(tx, &routing.rows).await?);
    statements.extend(claims::inserts(store, &routing.claims));
    if !routing.positions.is_empty() {
        statements.push(queue_row::set_positions(store, &routing.positions));
    }
    tx.execute_all(statements).await?;
    unread::mark(tx, &queues, &stream_rows).await?;
    Ok(routing.enqueued)
}

/// Gives the messages the next numbers of the stream.
fn stream_rows<'a>(counter: StreamCounter, messages: &[&'a WireMessage]) -> Vec<NewMessageRow<'a>> {
    (counter.last_seq + 1..)
        .zip(messages)
        .map(|(seq, message)| NewMessageRow {
            queue: None,
            seq,
            origin_stream: STREAM,
            origin_seq: seq,
            stored_at: moment(counter.read_at),
            message,
        })
        .collect()
}

/// The changes that a batch of new messages makes to the queues.
struct Routing<'a> {
    rows: Vec<NewMessageRow<'a>>,
    claims: Vec<Claim<'a>>,
    positions: Vec<QueuePosition<'a>>,
    enqueued: Enqueued,
}

/// Decides which queues get which messages, and which of those messages are claimed. Runs no statement.
fn route<'a>(
    store: &SeaOrm,
    queues: &'a [QueueRow],
    stream_rows: &[NewMessageRow<'a>],
) -> Routing<'a> {
    let pulls = store.inner.subscriptions.plain_waiting_pulls();
    let mut routing = Routing {
        rows: Vec::new(),
        claims: Vec::new(),
        positions: Vec::new(),
        enqueued: Enqueued::new(Instant::now()),
    };
    for queue in queues {
        let rows = queue_rows(queue, stream_rows);
        let Some(last_seq) = rows.last().map(|row| row.seq) else {
            continue;
        };
        let mut delivered_seq = queue.delivered_seq;
        // If the queue has unread messages, nothing is claimed, because the new messages would overtake them.
        if queue.unread() == 0
            && let Some(pull) = pulls.iter().find(|pull| *pull.buffer.queue == queue.name)
            && let Some(last_claimed) = routing.claim_for(store, pull, &queue.name, &rows)
        {
            delivered_seq = last_claimed;
        }
        if delivered_seq < last_seq {
            routing.enqueued.queues_to_notify.push(queue.name.clone());
        }
        routing.rows.extend(rows);
        routing.positions.push(QueuePosition {
            name: &queue.name,
            last_seq,
            delivered_seq,
        });
    }
    routing
}

/// Copies the messages that `queue` wants, and gives them the queue's next numbers.
fn queue_rows<'a>(
    queue: &'a QueueRow,
    stream_rows: &[NewMessageRow<'a>],
) -> Vec<NewMessageRow<'a>> {
    let wanted = stream_rows
        .iter()
        .filter(|row| queue.wants(&row.message.subject));
    (queue.last_seq + 1..)
        .zip(wanted)
        .map(|(seq, row)| NewMessageRow {
            queue: Some(&queue.name),
            seq,
            ..*row
        })
        .collect()
}

impl<'a> Routing<'a> {
    /// Claims as many of `rows` as `pull` accepts. Returns the number of the last claimed message.
    fn claim_for(
        &mut self,
        store: &SeaOrm,
        pull: &WaitingPull,
        queue: &'a str,
        rows: &[NewMessageRow<'_>],
    ) -> Option<i64> {
        let mut messages = Vec::new();
        for row in rows.iter().take(pull.room) {
            messages.push(claimed_message(
                store,
                row.seq,
                row.message,
                row.origin_seq,
                row.stored_at,
            ));
            self.claims
                .push(Claim::active(queue, row.seq, pull.buffer.ack_wait));
        }
        let last_claimed = messages.last().map(|message| message.seq);
        self.enqueued.hand_overs.push(HandOver {
            buffer: Arc::clone(&pull.buffer),
            messages,
        });
        last_claimed
    }
}

/// The messages of another broker that one transaction appends to a queue.
pub(crate) struct TransferredPage<'a> {
    pub(crate) messages: &'a [(WireMessage, StreamPosition)],
    /// The broker's position after these messages, if the broker can return to it.
    pub(crate) position: Option<&'a str>,
}

/// Appends the messages of another broker to the queue of one consumer, in the given order.
///
/// The transaction renews the transfer's lease, and fails if another process has taken the lease. If the queue has lost
/// messages that this process had appended, the function appends nothing, and returns their number.
pub(crate) async fn append_transferred(
    store: &SeaOrm,
    queue: &str,
    page: TransferredPage<'_>,
    lease: &Lease,
    renewal: Renewal,
) -> Result<Option<u64>, StoreError> {
    let tx = SystemTransaction::fenced_with(store, ENQUEUE, lease, renewal).await?;
    let last_seq = lock_last_seq(&tx, queue).await?;
    if let Some(lost) = store.inner.appended.lost(queue, last_seq) {
        tx.rollback().await;
        return Ok(Some(lost));
    }
    commit_appending(store, tx, queue, last_seq, page)
        .await
        .map(|()| None)
}

/// Appends the lost messages that a comparison has found, and commits `tx`.
pub(crate) async fn commit_with_copies(
    store: &SeaOrm,
    tx: SystemTransaction<'_>,
    queue: &str,
    messages: &[(WireMessage, StreamPosition)],
) -> Result<(), StoreError> {
    let last_seq = lock_last_seq(&tx, queue).await?;
    commit_appending(
        store,
        tx,
        queue,
        last_seq,
        TransferredPage {
            messages,
            position: None,
        },
    )
    .await
}

async fn lock_last_seq(tx: &SystemTransaction<'_>, queue: &str) -> Result<i64, StoreError> {
    let locked = queue_row::lock(tx, queue).await?;
    let deleted = || {
        refused(
            StoreErrorKind::Other,
            ENQUEUE,
            format!("the queue `{queue}` was deleted, and is created again"),
        )
    };
    Ok(locked.ok_or_else(deleted)?.last_seq)
}

/// Reduces the subjects and headers of messages to ASCII, which a database of any encoding can store. Otherwise one header
/// with a character that the encoding lacks would stop the consumer.
pub(crate) fn to_ascii(messages: &mut [(WireMessage, StreamPosition)]) {
    for (message, _) in messages {
        let headers = message.headers.iter();
        message.headers = headers
            .map(|(name, value)| (ascii(name), ascii(value)))
            .collect();
        message.subject = ascii(&message.subject);
    }
}

async fn commit_appending(
    store: &SeaOrm,
    tx: SystemTransaction<'_>,
    queue: &str,
    after: i64,
    TransferredPage {
        messages,
        position: in_broker,
    }: TransferredPage<'_>,
) -> Result<(), StoreError> {
    let rows: Vec<_> = (after + 1..)
        .zip(messages)
        .map(|(seq, (message, origin))| NewMessageRow {
            queue: Some(queue),
            seq,
            origin_stream: &origin.stream,
            origin_seq: origin.sequence.try_into().unwrap_or(i64::MAX),
            stored_at: origin.stored_at,
            message,
        })
        .collect();
    let last_seq = rows.last().map_or(after, |row| row.seq);
    let in_broker = in_broker.map(|position| sql!(", source_position = ${position}"));
    let update = sql!(
        "UPDATE {store.tables().queue} SET last_seq = ${last_seq}{in_broker.unwrap_or_default()} WHERE name = ${queue}"
    );
    let mut statements = insert_rows(&tx, &rows).await?;
    statements.push(store.statement(update));
    tx.execute_all(statements).await?;
    tx.commit().await?;
    store.inner.appended.record(queue, last_seq);
    if !messages.is_empty() {
        store.notify_queues(&[queue]);
    }
    Ok(())
}
