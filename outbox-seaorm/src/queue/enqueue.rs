//! Publishing: messages are stored in the queues of all consumers that want them.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{FailureKind, PublishAck, PublishFailure, Publisher, StreamPosition, WireMessage},
    error::{StoreError, StoreErrorKind},
    store::Lease,
    subject,
};
use sea_orm::Statement;
use tokio::{sync::Mutex, time::Instant};

use super::{
    claims::{Claim, claims},
    consumer_queue::Queue,
    head,
    message::{STREAM, content},
    source_gate::SourceGate,
    stream::counter,
};
use crate::{
    SeaOrm,
    db::{
        batches::Batches,
        clock::moment,
        dialect::{Column, Items},
        error::refused,
        packet::PacketLimit,
        system_transaction::SystemTransaction,
    },
    state::stored::{Stored, Taken},
};

const STORE: &str = "store messages in the queues";
/// Messages of one transaction.
const MESSAGES: usize = 500;

/// The publishing side of a [`DatabaseBroker`](super::DatabaseBroker).
#[derive(Debug)]
pub(super) struct DatabasePublisher {
    messages: Batches<WireMessage, Result<PublishAck, PublishFailure>>,
    #[cfg(feature = "testing")]
    store: SeaOrm,
}

impl DatabasePublisher {
    pub(crate) fn new(store: SeaOrm) -> Self {
        #[cfg(feature = "testing")]
        let tested = store.clone();
        let gate = Arc::<Mutex<SourceGate>>::default();
        let messages = Batches::new(
            MESSAGES,
            Duration::ZERO,
            move |messages: Vec<WireMessage>| {
                let (store, gate) = (store.clone(), Arc::clone(&gate));
                async move {
                    let count = messages.len();
                    let results = publish(&store, &mut *gate.lock().await, messages).await;
                    results.unwrap_or_else(|error| vec![Err(failure(&error)); count])
                }
            },
        );
        Self {
            messages,
            #[cfg(feature = "testing")]
            store: tested,
        }
    }
}

impl Publisher for DatabasePublisher {
    fn publish(
        &self,
        message: WireMessage,
    ) -> BoxFuture<'static, Result<PublishAck, PublishFailure>> {
        let messages = self.messages.clone();
        #[cfg(feature = "testing")]
        let disconnected = self.is_disconnected();
        Box::pin(async move {
            #[cfg(feature = "testing")]
            if disconnected {
                let message = "a test has disconnected the broker";
                return Err(PublishFailure::new(FailureKind::Disconnected, message));
            }
            subject::validate(&message.subject)
                .map_err(|error| PublishFailure::new(FailureKind::Rejected, error.to_string()))?;
            let stored = messages.ask(message).await;
            stored.unwrap_or_else(|| {
                Err(PublishFailure::new(
                    FailureKind::Disconnected,
                    "the tokio runtime has ended, or the database driver panicked",
                ))
            })
        })
    }

    fn connection(&self) -> Option<u64> {
        #[cfg(feature = "testing")]
        if self.is_disconnected() {
            return None;
        }
        Some(1)
    }
}

#[cfg(feature = "testing")]
impl DatabasePublisher {
    fn is_disconnected(&self) -> bool {
        let faults = &self.store.inner.faults;
        faults
            .disconnected
            .load(std::sync::atomic::Ordering::Relaxed)
    }
}

fn receipt(sequence: i64) -> PublishAck {
    PublishAck {
        stream: STREAM.into(),
        sequence: sequence.try_into().unwrap_or_default(),
        duplicate: false,
    }
}

fn failure(error: &StoreError) -> PublishFailure {
    let kind = match error.kind() {
        StoreErrorKind::Unavailable | StoreErrorKind::Busy | StoreErrorKind::CommitUnknown => {
            FailureKind::Disconnected
        }
        _ => FailureKind::Unavailable,
    };
    let cause = std::error::Error::source(error).map(ToString::to_string);
    PublishFailure::new(kind, format!("{error}: {}", cause.unwrap_or_default()))
}

/// Stores the messages that `gate` lets pass. Returns a result for each message.
async fn publish(
    store: &SeaOrm,
    gate: &mut SourceGate,
    messages: Vec<WireMessage>,
) -> Result<Vec<Result<PublishAck, PublishFailure>>, StoreError> {
    gate.refresh(store).await?;
    let passing: Vec<_> = messages
        .iter()
        .filter(|message| gate.holder_of(&message.subject).is_none())
        .collect();
    let mut sequence = match passing.is_empty() {
        true => 0,
        false => enqueue(store, &passing).await?,
    };
    let result = |message: &WireMessage| match gate.holder_of(&message.subject) {
        Some(consumer) => {
            let why = format!(
                "the ordered consumer `{consumer}` first gets the earlier events from its other broker. If this lasts, check \
                 that this broker is available and the consumer is not paused, or stop the runtimes that use this broker"
            );
            Err(PublishFailure::new(FailureKind::Unavailable, why))
        }
        None => {
            sequence += 1;
            Ok(receipt(sequence))
        }
    };
    Ok(messages.iter().map(result).collect())
}

/// Stores messages, and hands them to subscriptions of this process that ask for some. Returns the number before the first one.
async fn enqueue(store: &SeaOrm, messages: &[&WireMessage]) -> Result<i64, StoreError> {
    let (tx, stream) = counter::lock(store, STORE).await?;
    let subjects = messages.iter().map(|message| &*message.subject).collect();
    let queues = head::lock_live(&tx, &subjects).await?;
    let numbered = || (stream.last_seq + 1..).zip(messages.iter().copied());
    let copy = |queue, seq, (number, message)| Copy {
        queue,
        seq,
        stream: STREAM,
        number,
        stored_at: moment(stream.read_at),
        message,
    };
    let (mut copies, mut numbers, mut handed) = (Vec::new(), Vec::new(), Vec::new());
    for queue in &queues {
        let wanted = numbered().filter(|(_, message)| queue.wants(&message.subject));
        let wanted = (queue.last_seq + 1..).zip(wanted);
        let mine: Vec<_> = wanted
            .map(|(seq, one)| copy(Some(&queue.name), seq, one))
            .collect();
        let Some(last) = mine.last().map(|copy| copy.seq) else {
            continue;
        };
        let mut delivered = queue.delivered_seq;
        // Not before messages that wait already.
        if delivered == queue.last_seq
            && let Some((ready, room)) = store.inner.subscriptions.asking(&queue.name)
            && !ready.ordered
        {
            let mine = mine.get(..room).unwrap_or(&mine);
            delivered += i64::try_from(mine.len()).unwrap_or_default();
            handed.push((
                Queue {
                    ack_wait: ready.ack_wait,
                    ..Queue::named(store, Arc::clone(&ready.queue))
                },
                ready,
                mine.iter()
                    .map(|copy| copy.taken(store))
                    .collect::<Vec<_>>(),
            ));
        }
        copies.extend(mine);
        numbers.push((queue.name.as_str(), last, delivered));
    }
    let in_stream: Vec<_> = numbered().map(|one| copy(None, one.0, one)).collect();
    let sql = format!(
        "UPDATE {} SET last_seq = last_seq + ? WHERE singleton = 1",
        store.tables().stream
    );
    let mut statements = insert(&tx, &in_stream).await?;
    statements.push(store.sql(
        &sql,
        vec![i64::try_from(messages.len()).unwrap_or_default().into()],
    ));
    statements.extend(insert(&tx, &copies).await?);
    let claimed = handed.iter().flat_map(|(queue, _, messages)| {
        let seqs = messages.iter().map(|(seq, ..)| *seq);
        seqs.map(|seq| Claim::delivered(queue, seq))
    });
    statements.extend(claims(store, &claimed.collect::<Vec<_>>()));
    if !numbers.is_empty() {
        statements.push(head::set_numbers(store, &numbers));
    }
    let claimed = Instant::now();
    tx.execute_all(statements).await?;
    tx.commit().await?;
    for (queue, ready, messages) in handed {
        queue.return_soon(ready.add(messages, claimed, false));
    }
    for tail in store.inner.subscriptions.tails() {
        tail.read.notify_one();
    }
    let waiting = numbers
        .iter()
        .filter(|(_, last, delivered)| delivered < last);
    store.notify_queues(&Vec::from_iter(waiting.map(|(name, ..)| *name)));
    Ok(stream.last_seq)
}

/// Adds messages of another broker to the queue of one consumer, in this order. Renews the lease, and fails if it was lost.
pub(crate) async fn add(
    store: &SeaOrm,
    queue: &str,
    messages: &[(WireMessage, StreamPosition)],
    lease: &Lease,
    caught_up: bool,
) -> Result<(), StoreError> {
    let tx = SystemTransaction::fenced_with(store, STORE, lease, caught_up).await?;
    let Some(head) = head::lock(&tx, queue).await? else {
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
    statements.push(head::set_numbers(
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

impl Copy<'_> {
    /// The message as a subscription would read it.
    fn taken(&self, store: &SeaOrm) -> Taken {
        let stored = Stored {
            message: self.message.clone(),
            replay: None,
            origin: StreamPosition::new(
                self.stream.to_owned(),
                self.number.try_into().unwrap_or_default(),
                self.stored_at,
            ),
        };
        (self.seq, 1, stored, store.inner.in_flight.clone())
    }
}

/// Inserts messages into their queues, or all into the stream. The last statement is returned, to be run together with others.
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
        let count = store.dialect().chunk(fit.count().max(1));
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

/// Fails if the queues' table is missing, locked or forbidden. A source that is opened in vain uses up a delivery of its messages.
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
