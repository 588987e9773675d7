//! The subscription of one instance to the stream. It only reads, so it leaves no row behind and takes no lock.
//!
//! The stream's numbers are given under a lock, so they become visible in order. Reading from the last number on misses nothing.

use std::{error::Error, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{FutureExt, future::BoxFuture};
use outbox_core::{
    broker::{BrokerError, ConsumerBacklog, ConsumerSpec, Delivered, Instance, Subscription},
    error::StoreError,
    subject,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

use super::message;
use crate::{
    SeaOrm,
    db::clock::duration_micros,
    state::{broadcast::BroadcastBuffer, poll_rate::Poller, stored::StoredMessage},
};

const READ: &str = "read the stream for this instance";
/// Messages of the stream that one read looks at.
const PAGE: usize = 200;
/// Bytes that one read returns, or one message.
const PAGE_BYTES: i64 = 4 << 20;
/// The shortest and the longest time between two looks for messages that other processes have stored.
const POLL: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(250));
/// Without notifications, the process's other polls need a part of the rate. This is the time between two looks while no messages flow.
const IDLE_POLL: Duration = Duration::from_millis(500);
const AFTER_ERROR: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct BroadcastSubscription {
    store: SeaOrm,
    tail: Arc<BroadcastBuffer>,
    /// Changes when a test has moved its clock.
    changes: watch::Receiver<Option<Instant>>,
    _reading: AbortOnDropHandle<()>,
}

impl BroadcastSubscription {
    pub(crate) async fn open(
        store: &SeaOrm,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> Result<Self, StoreError> {
        let start = match instance.is_late {
            true => last_before(store, instance.started.elapsed()).await?,
            false => numbers(store, &mut Instant::now()).await?.1,
        };
        let tail = Arc::new(BroadcastBuffer::new(start, store.clock.clone()));
        store.inner.subscriptions.add_broadcast(&tail);
        let reading = tokio::spawn(follow(store.clone(), spec.clone(), Arc::clone(&tail)));
        Ok(Self {
            store: store.clone(),
            tail,
            changes: store.inner.subscriptions.changes(),
            _reading: AbortOnDropHandle::new(reading),
        })
    }
}

#[async_trait]
impl Subscription for BroadcastSubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        loop {
            let taken = self.pull_waiting(demand.max(1)).await?;
            if !taken.is_empty() {
                return Ok(taken);
            }
            let due = self.tail.next_due();
            tokio::select! {
                () = self.tail.added.notified() => {}
                _ = self.changes.changed(), if due.is_some() => {}
                () = sleep(due.unwrap_or_default().max(POLL.0)), if due.is_some() => {}
            }
        }
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        Ok(self.tail.take(demand, &self.store.inner.in_flight))
    }

    /// No other process can take these messages.
    async fn close(&mut self) -> Vec<Delivered> {
        Vec::new()
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        Box::pin(std::future::ready(Ok(self.tail.backlog())))
    }

    fn problem(&self) -> Option<String> {
        self.tail.state.lock().error.clone()
    }
}

/// Reads the stream, whenever the consumer has room. After an error, it continues at the same message.
async fn follow(store: SeaOrm, spec: ConsumerSpec, tail: Arc<BroadcastBuffer>) {
    let (mut moved_at, mut read_at) = (Instant::now(), Instant::now());
    let mut is_poll = false;
    loop {
        let read = read(&store, &spec, &tail, &mut read_at).await;
        let error = read.as_ref().err().map(|error| match error.source() {
            Some(cause) => format!("{error}: {cause}"),
            None => error.to_string(),
        });
        let before = std::mem::replace(&mut tail.state.lock().error, error.clone());
        if let (None, Some(error)) = (before, error) {
            tracing::warn!(
                consumer = spec.name,
                error,
                "the stream cannot be read; the consumer continues when it can"
            );
        }
        match read {
            Ok(Some(messages)) => {
                moved_at = Instant::now();
                // The relay of this process wakes the reader, also for a message that a poll has just found.
                if messages > 0 && is_poll && tail.read.notified().now_or_never().is_none() {
                    store.inner.poll_rate.found(Poller::Stream);
                }
            }
            Ok(None) => {
                let pause = match store.inner.notifier.is_receiving() {
                    true => (moved_at.elapsed() / 4).clamp(POLL.0, POLL.1),
                    false => store
                        .inner
                        .poll_rate
                        .interval(&Poller::Stream)
                        .unwrap_or(IDLE_POLL),
                };
                // If the query took longer than the pause, the shortest pause still follows.
                let next = (read_at + pause).max(Instant::now() + POLL.0);
                is_poll = timeout_at(next, tail.read.notified()).await.is_err();
                if !is_poll {
                    read_at = Instant::now();
                }
            }
            Err(_) => sleep(AFTER_ERROR).await,
        }
    }
}

/// Reads the next page, if there is one and the consumer has room. Returns how many of its messages are for the consumer.
async fn read(
    store: &SeaOrm,
    spec: &ConsumerSpec,
    tail: &BroadcastBuffer,
    read_at: &mut Instant,
) -> Result<Option<usize>, StoreError> {
    let (pruned_seq, last_seq) = numbers(store, read_at).await?;
    let after = {
        let mut state = tail.state.lock();
        let possible = state.read_seq.max(pruned_seq).min(last_seq);
        if possible != state.read_seq {
            tracing::warn!(
                consumer = spec.name,
                "this instance can have missed messages: they were older than the retention, or the database was restored"
            );
        }
        (state.read_seq, state.last_seq) = (possible, last_seq);
        if possible == last_seq || !state.has_room() {
            return Ok(None);
        }
        possible
    };
    let (messages, read_seq) = page(store, &spec.subjects, after, last_seq).await?;
    let mut state = tail.state.lock();
    let count = messages.len();
    state.unread.extend(messages);
    state.read_seq = read_seq;
    tail.added.notify_one();
    Ok(Some(count))
}

/// The next messages of these subjects, and the number that they reach.
async fn page(
    store: &SeaOrm,
    subjects: &[String],
    after: i64,
    last: i64,
) -> Result<(Vec<StoredMessage>, i64), StoreError> {
    let (table, dialect) = (&store.tables().stream_message, store.dialect());
    let sql = format!(
        "SELECT seq, subject, CAST({} AS {}) AS size FROM {table} WHERE seq > ? AND seq <= ? ORDER BY seq LIMIT {PAGE}",
        dialect.payload_size(),
        dialect.bigint_type(),
    );
    let page = store.fetch(
        READ,
        store.sql(&sql, vec![after.into(), last.into()]),
        |row| {
            Ok((
                row.get::<i64>("seq")?,
                row.get::<String>("subject")?,
                row.get::<i64>("size")?,
            ))
        },
    );
    let (mut wanted, mut reached, mut bytes) = (Vec::new(), last, 0);
    for (seq, subject, size) in page.await? {
        reached = seq;
        if subjects
            .iter()
            .any(|filter| subject::matches(filter, &subject))
        {
            wanted.push(seq);
            bytes += size;
        }
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    let Some(&first) = wanted.first() else {
        return Ok((Vec::new(), reached));
    };
    // Few different lengths, so that the driver prepares few statements.
    wanted.resize(wanted.len().next_power_of_two(), first);
    let sql = format!(
        "SELECT {} FROM {table} WHERE seq IN ({}) ORDER BY seq",
        message::stream_columns(store),
        vec!["?"; wanted.len()].join(", ")
    );
    let values = wanted.into_iter().map(Into::into).collect();
    let messages = store.fetch(READ, store.sql(&sql, values), message::read);
    Ok((messages.await?, reached))
}

/// The last number that the stream has deleted, and the last one that it has given.
///
/// The consumers of a process share this query. It began after `read_at`, and `read_at` is set to its start.
async fn numbers(store: &SeaOrm, read_at: &mut Instant) -> Result<(i64, i64), StoreError> {
    let tables = store.tables();
    // Without its row, the stream continues after its last message.
    let sql = format!(
        "SELECT 'stream' AS name, COALESCE((SELECT pruned_seq FROM {stream} WHERE singleton = 1), 0) AS pruned_seq, \
         COALESCE((SELECT last_seq FROM {stream} WHERE singleton = 1), (SELECT MAX(seq) FROM {}), 0) AS last_seq",
        tables.stream_message,
        stream = tables.stream
    );
    let numbers = store.fetch_shared(READ, &sql, "stream", *read_at, |row| {
        Ok((row.get("pruned_seq")?, row.get("last_seq")?))
    });
    let numbers = numbers.await?;
    *read_at = numbers.read_at;
    Ok(numbers.row.unwrap_or_default())
}

/// The number of the last message that is older than `age`.
async fn last_before(store: &SeaOrm, age: Duration) -> Result<i64, StoreError> {
    let (pruned_seq, _) = numbers(store, &mut Instant::now()).await?;
    let sql = format!(
        "SELECT seq FROM {} WHERE {} > ? ORDER BY seq DESC LIMIT 1",
        store.tables().stream_message,
        store.age("stored_at")
    );
    // The statement can wait for a connection. A start that is too early only repeats what the application has loaded.
    let values = vec![duration_micros(age + Duration::from_secs(10)).into()];
    let last = store.fetch_one(READ, store.sql(&sql, values), |row| row.get("seq"));
    Ok(last.await?.unwrap_or(pruned_seq))
}
