//! Publishing: messages are stored in the queues of all consumers that want them.

use std::{sync::Arc, time::Duration};

use outbox_core::{
    broker::{FailureKind, Origin, PublishFailure, Publisher, Receipt, WireMessage},
    error::{StoreError, StoreErrorKind},
    store::Lease,
    subject,
};
use sea_orm::Statement;
use tokio::time::Instant;

use super::{
    claims::{Claim, claims},
    consumer_queue::Queue,
    consumers::{self, ALL},
    fetch::counters,
    message::{STREAM, Stored, Taken, content, nanos, time},
};
use crate::{
    SeaOrm,
    batches::Batches,
    dialect::{Column, Items},
    hints::News,
    packet::PacketLimit,
    system_transaction::SystemTransaction,
};

const STORE: &str = "store messages in the queues";
/// Messages of one transaction.
const MESSAGES: usize = 500;

/// The publishing side of a [`DatabaseBroker`](super::DatabaseBroker).
#[derive(Debug)]
pub struct DatabasePublisher {
    messages: Batches<WireMessage, Result<Receipt, PublishFailure>>,
    #[cfg(feature = "testing")]
    store: SeaOrm,
}

impl DatabasePublisher {
    pub(super) fn new(store: SeaOrm) -> Self {
        #[cfg(feature = "testing")]
        let tested = store.clone();
        let messages = Batches::new(
            MESSAGES,
            Duration::ZERO,
            move |messages: Vec<WireMessage>| {
                let store = store.clone();
                async move {
                    let count = messages.len();
                    match enqueue(&store, &messages).await {
                        Ok(first) => (first..)
                            .take(count)
                            .map(|sequence| Ok(receipt(sequence)))
                            .collect(),
                        Err(error) => vec![Err(failure(&error)); count],
                    }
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
    ) -> impl Future<Output = Result<Receipt, PublishFailure>> + Send + 'static {
        let messages = self.messages.clone();
        #[cfg(feature = "testing")]
        let disconnected = self.is_disconnected();
        async move {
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
        }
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

fn receipt(sequence: i64) -> Receipt {
    Receipt {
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

/// Stores messages, and hands them to subscriptions of this process that ask for some. Returns the number of the first one;
/// the others follow.
async fn enqueue(store: &SeaOrm, messages: &[WireMessage]) -> Result<i64, StoreError> {
    let tx = SystemTransaction::begin(store, STORE).await?;
    let consumers = consumers::all(store, &tx).await?;
    let all = consumers.iter().find(|consumer| consumer.name == ALL);
    let (last, now) = all.map_or((0, 0), |all| (all.stored, all.read_at));
    let first = last + 1;
    let numbered = || (first..).zip(messages);
    let copy = |queue, seq, (number, message)| Copy {
        queue,
        seq,
        stream: STREAM,
        number,
        stored_at: now * 1000,
        message,
    };
    let mut copies: Vec<_> = numbered().map(|one| copy(ALL, one.0, one)).collect();
    let stored = last + i64::try_from(messages.len()).unwrap_or_default();
    let count = i64::try_from(consumers.len()).unwrap_or_default();
    let mut counters = vec![(ALL, stored, count)];
    let mut handed = Vec::new();
    for consumer in consumers.iter().filter(|consumer| consumer.name != ALL) {
        let wanted = numbered().filter(|(_, message)| consumer.wants(&message.subject));
        let wanted = (consumer.stored + 1..).zip(wanted);
        let mine: Vec<_> = wanted
            .map(|(seq, one)| copy(&consumer.name, seq, one))
            .collect();
        let Some(last) = mine.last().map(|copy| copy.seq) else {
            continue;
        };
        let mut delivered = consumer.delivered;
        // Not before messages that wait already.
        if delivered == consumer.stored
            && let Some((ready, room)) = store.inner.subscriptions.asking(&consumer.name)
            && !ready.ordered
        {
            let mine = mine.get(..room).unwrap_or(&mine);
            delivered += i64::try_from(mine.len()).unwrap_or_default();
            handed.push((
                Queue::new(store, Arc::clone(&ready.queue), ready.ack_wait, None),
                ready,
                mine.iter()
                    .map(|copy| copy.taken(store))
                    .collect::<Vec<_>>(),
            ));
        }
        copies.extend(mine);
        counters.push((&consumer.name, last, delivered));
    }
    let mut statements = insert(store, &tx, &copies).await?;
    let claimed = handed.iter().flat_map(|(queue, _, messages)| {
        let seqs = messages.iter().map(|(seq, ..)| *seq);
        seqs.map(|seq| Claim::delivered(queue, seq))
    });
    statements.extend(claims(store, &claimed.collect::<Vec<_>>()));
    statements.push(consumers::set(store, &counters));
    let claimed = Instant::now();
    tx.execute_all(statements).await?;
    tx.commit().await?;
    for (queue, ready, messages) in handed {
        queue.return_soon(ready.add(messages, claimed, false));
    }
    if counters
        .iter()
        .any(|(queue, stored, delivered)| *queue != ALL && delivered < stored)
    {
        store.inner.subscriptions.look();
        store.tell(News::Messages);
    }
    Ok(first)
}

/// Adds messages of another broker to the queue of one consumer, in this order. Renews the lease, and fails if it was lost.
pub(crate) async fn add(
    store: &SeaOrm,
    queue: &str,
    messages: &[(&WireMessage, &Origin)],
    lease: &Lease,
) -> Result<(), StoreError> {
    let tx = SystemTransaction::fenced(store, STORE, lease).await?;
    let (stored, delivered) = counters(store, &tx, queue).await?;
    let copies: Vec<_> = (stored + 1..)
        .zip(messages)
        .map(|(seq, (message, origin))| Copy {
            queue,
            seq,
            stream: &origin.stream,
            number: origin.sequence.try_into().unwrap_or(i64::MAX),
            stored_at: nanos(origin.stored_at),
            message,
        })
        .collect();
    let last = copies.last().map_or(stored, |copy| copy.seq);
    let mut statements = insert(store, &tx, &copies).await?;
    statements.push(consumers::set(store, &[(queue, last, delivered)]));
    tx.execute_all(statements).await?;
    tx.commit().await?;
    store.inner.subscriptions.look();
    store.tell(News::Messages);
    Ok(())
}

/// A message in a queue.
struct Copy<'a> {
    queue: &'a str,
    /// Its number there.
    seq: i64,
    stream: &'a str,
    /// Its number in the stream.
    number: i64,
    /// In nanoseconds since 1970.
    stored_at: i64,
    message: &'a WireMessage,
}

impl Copy<'_> {
    /// What a subscription would read.
    fn taken(&self, store: &SeaOrm) -> Taken {
        let stored = Stored {
            message: self.message.clone(),
            origin: Origin {
                stream: self.stream.to_owned(),
                sequence: self.number.try_into().unwrap_or_default(),
                stored_at: time(self.stored_at),
            },
            replays: 0,
        };
        (self.seq, 1, stored, store.inner.in_flight.clone())
    }
}

/// Inserts messages into their queues. The last statement is returned, to be run together with others.
async fn insert(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    mut copies: &[Copy<'_>],
) -> Result<Vec<Statement>, StoreError> {
    let size = |copy: &Copy<'_>| {
        let message = copy.message;
        message.payload.len()
            + message.headers.size()
            + message.subject.len()
            + copy.queue.len()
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
        let messages: Vec<_> = chunk.iter().map(|copy| copy.message).collect();
        let texts = |text: fn(&Copy<'_>) -> String| Items::Texts(chunk.iter().map(text).collect());
        let numbers =
            |number: fn(&Copy<'_>) -> i64| Items::Numbers(chunk.iter().map(number).collect());
        let mut columns = content(&messages);
        columns.extend([
            Column::new("consumer", texts(|copy| copy.queue.to_owned())),
            Column::new("seq", numbers(|copy| copy.seq)),
            Column::new("origin_stream", texts(|copy| copy.stream.to_owned())),
            Column::new("origin_seq", numbers(|copy| copy.number)),
            Column::new("stored_at", numbers(|copy| copy.stored_at)),
            Column::constant("replays", "0"),
        ]);
        let table = &store.tables().queue_message;
        last = vec![store.dialect().insert(table, &columns, count)];
        copies = rest;
    }
    Ok(last)
}
