//! The subscription of a consumer that runs on every instance. Each instance reads the stream into its own memory.
//!
//! The subscription only reads, so it leaves no row behind and takes no lock. The stream's numbers are assigned under a
//! lock, so they become visible in order, and a reader that continues after its last number misses nothing.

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

use super::{message, stream::summary::MessageSummary};
use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{Fragment, sql},
    },
    state::{broadcast::BroadcastBuffer, poll_rate::Poller, stored::StoredMessage},
    task::spawn,
};

const READ: &str = "read the stream for this instance";
/// The largest number of the stream's messages that one read scans.
const PAGE: usize = 200;
/// A page ends with the message at which its payloads reach this size.
const PAGE_BYTES: i64 = 4 << 20;
/// The shortest time between two polls for messages that other processes have stored.
const MIN_POLL: Duration = Duration::from_millis(25);
/// The longest time between two polls, in a process that receives notifications.
const MAX_POLL: Duration = Duration::from_millis(250);
/// The time between two polls while no messages flow, in a process without notifications. It is longer than
/// [`MAX_POLL`], because the relay and the queues of such a process also poll.
const IDLE_POLL: Duration = Duration::from_millis(500);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct BroadcastSubscription {
    store: SeaOrm,
    buffer: Arc<BroadcastBuffer>,
    /// The signal that wakes all subscriptions. It is needed here because a test fires it after moving its manual
    /// clock, which can make a retry due.
    changes: watch::Receiver<Option<Instant>>,
    _reading: AbortOnDropHandle<()>,
}

impl BroadcastSubscription {
    /// Starts to read at the end of the stream. A subscription that opens later than its runtime (`instance.is_late`)
    /// starts earlier, so that it gets the messages that were stored since the runtime's start.
    pub(crate) async fn open(
        store: &SeaOrm,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> Result<Self, StoreError> {
        let start_seq = if instance.is_late {
            last_seq_older_than(store, instance.started.elapsed()).await?
        } else {
            read_bounds(store, &mut Instant::now()).await?.last_seq
        };
        let buffer = Arc::new(BroadcastBuffer::new(start_seq, store.clock.clone()));
        store.inner.subscriptions.add_broadcast(&buffer);
        let reading = spawn(follow_stream(
            store.clone(),
            spec.clone(),
            Arc::clone(&buffer),
        ));
        Ok(Self {
            store: store.clone(),
            buffer,
            changes: store.inner.subscriptions.changes(),
            _reading: AbortOnDropHandle::new(reading),
        })
    }
}

#[async_trait]
impl Subscription for BroadcastSubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        loop {
            let messages = self.pull_waiting(demand.max(1)).await?;
            if !messages.is_empty() {
                return Ok(messages);
            }
            let retry_in = self.buffer.next_due();
            tokio::select! {
                () = self.buffer.added.notified() => {}
                _ = self.changes.changed(), if retry_in.is_some() => {}
                () = sleep(retry_in.unwrap_or_default().max(MIN_POLL)), if retry_in.is_some() => {}
            }
        }
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        Ok(self.buffer.take(demand, &self.store.inner.in_flight))
    }

    /// Returns nothing, because no other process could take over the buffered messages.
    async fn close(&mut self) -> Vec<Delivered> {
        Vec::new()
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        Box::pin(std::future::ready(Ok(self.buffer.backlog())))
    }

    fn problem(&self) -> Option<String> {
        self.buffer.state.lock().error.clone()
    }
}

/// The result of one attempt to read the stream.
enum StreamRead {
    /// A page was read. `messages` is the number of its messages that match the consumer's subjects.
    Page { messages: usize },
    /// The stream has no new message, or the buffer has no room.
    Nothing,
}

/// Reads the stream into `buffer` whenever the buffer has room. After an error, reading continues at the same message.
async fn follow_stream(store: SeaOrm, spec: ConsumerSpec, buffer: Arc<BroadcastBuffer>) {
    let mut last_page_at = Instant::now();
    let mut read_at = Instant::now();
    let mut is_poll = false;
    loop {
        let read = read_next(&store, &spec, &buffer, &mut read_at).await;
        record_error(&spec, &buffer, read.as_ref().err());
        match read {
            Ok(StreamRead::Page { messages }) => {
                last_page_at = Instant::now();
                // Only messages that other processes have stored make this reader poll faster, because the relay of
                // this process wakes the reader. If such a wake is pending, the poll has probably found that relay's
                // messages.
                if messages > 0 && is_poll && buffer.wake_reader.notified().now_or_never().is_none()
                {
                    store.inner.poll_rate.found(Poller::Stream);
                }
            }
            Ok(StreamRead::Nothing) => {
                let interval = poll_interval(&store, last_page_at);
                // The reader pauses for at least `MIN_POLL`, even if the query took longer than the interval.
                let poll_at = (read_at + interval).max(Instant::now() + MIN_POLL);
                is_poll = timeout_at(poll_at, buffer.wake_reader.notified())
                    .await
                    .is_err();
                if !is_poll {
                    read_at = Instant::now();
                }
            }
            Err(_) => sleep(PAUSE_AFTER_ERROR).await,
        }
    }
}

/// Sets or clears the subscription's problem. Only the first error of a series is logged.
fn record_error(spec: &ConsumerSpec, buffer: &BroadcastBuffer, error: Option<&StoreError>) {
    let text = error.map(|error| match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    });
    let previous = std::mem::replace(&mut buffer.state.lock().error, text.clone());
    if let (None, Some(error)) = (previous, text) {
        tracing::warn!(
            consumer = spec.name,
            error,
            "the stream cannot be read; the consumer continues when it can"
        );
    }
}

fn poll_interval(store: &SeaOrm, last_page_at: Instant) -> Duration {
    if store.inner.notifier.is_receiving() {
        return (last_page_at.elapsed() / 4).clamp(MIN_POLL, MAX_POLL);
    }
    store
        .inner
        .poll_rate
        .interval(&Poller::Stream)
        .unwrap_or(IDLE_POLL)
}

/// Reads the next page into `buffer`, if the stream has one and the buffer has room.
async fn read_next(
    store: &SeaOrm,
    spec: &ConsumerSpec,
    buffer: &BroadcastBuffer,
    read_at: &mut Instant,
) -> Result<StreamRead, StoreError> {
    let bounds = read_bounds(store, read_at).await?;
    let after_seq = {
        let mut state = buffer.state.lock();
        let after_seq = state.read_seq.max(bounds.pruned_seq).min(bounds.last_seq);
        if after_seq != state.read_seq {
            tracing::warn!(
                consumer = spec.name,
                "this instance can have missed messages: they were older than the retention, or the database was restored"
            );
        }
        state.read_seq = after_seq;
        state.last_seq = bounds.last_seq;
        if after_seq == bounds.last_seq || !state.has_room() {
            return Ok(StreamRead::Nothing);
        }
        after_seq
    };
    let page = read_page(store, &spec.subjects, after_seq, bounds.last_seq).await?;
    let messages = page.messages.len();
    let mut state = buffer.state.lock();
    state.undelivered.extend(page.messages);
    state.read_seq = page.scanned_seq;
    buffer.added.notify_one();
    Ok(StreamRead::Page { messages })
}

struct BroadcastPage {
    messages: Vec<StoredMessage>,
    /// The last number that the page covers, including the messages of other subjects.
    scanned_seq: i64,
}

/// Reads the next messages of `subjects`. A first query finds them, so that no payload of another subject is read.
async fn read_page(
    store: &SeaOrm,
    subjects: &[String],
    after_seq: i64,
    last_seq: i64,
) -> Result<BroadcastPage, StoreError> {
    let table = &store.tables().stream_message;
    let scan = sql!(
        "SELECT {MessageSummary::columns(store)} FROM {table} WHERE seq > ${after_seq} AND seq <= ${last_seq} \
         ORDER BY seq LIMIT {PAGE}"
    );
    let scan = store.statement(scan);
    let mut wanted = Vec::new();
    let mut scanned_seq = last_seq;
    let mut bytes = 0;
    for summary in store.fetch(READ, scan, MessageSummary::read).await? {
        scanned_seq = summary.seq;
        if subjects
            .iter()
            .any(|filter| subject::matches(filter, &summary.subject))
        {
            wanted.push(summary.seq);
            bytes += summary.size;
        }
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    let Some(&first) = wanted.first() else {
        return Ok(BroadcastPage {
            messages: Vec::new(),
            scanned_seq,
        });
    };
    // The list is padded to a power of two, so that the driver prepares only a few different statements.
    wanted.resize(wanted.len().next_power_of_two(), first);
    let select = sql!(
        "SELECT {message::stream_columns(store)} FROM {table} WHERE seq IN ({Fragment::list(wanted)}) ORDER BY seq"
    );
    let messages = store
        .fetch(READ, store.statement(select), message::read)
        .await?;
    Ok(BroadcastPage {
        messages,
        scanned_seq,
    })
}

/// The stream has the messages after `pruned_seq`, up to and including `last_seq`.
#[derive(Default)]
struct StreamBounds {
    pruned_seq: i64,
    last_seq: i64,
}

/// Reads the bounds of the stream, with a query that the consumers of a process share.
///
/// The query has begun after `read_at`. This function sets `read_at` to the time at which the query began.
async fn read_bounds(store: &SeaOrm, read_at: &mut Instant) -> Result<StreamBounds, StoreError> {
    let tables = store.tables();
    let stream = &tables.stream;
    // If the counter's row was deleted, the stream continues after its last message.
    let sql = sql!(
        "SELECT 'stream' AS name, COALESCE(MAX(pruned_seq), 0) AS pruned_seq, \
         COALESCE(MAX(last_seq), (SELECT MAX(seq) FROM {tables.stream_message}), 0) AS last_seq FROM {stream} WHERE singleton = 1"
    );
    let bounds = store
        .fetch_shared(READ, &sql, "stream", *read_at, |row| {
            Ok(StreamBounds {
                pruned_seq: row.get("pruned_seq")?,
                last_seq: row.get("last_seq")?,
            })
        })
        .await?;
    *read_at = bounds.read_at;
    Ok(bounds.row.unwrap_or_default())
}

/// Returns the number of the last message that is older than `age`.
async fn last_seq_older_than(store: &SeaOrm, age: Duration) -> Result<i64, StoreError> {
    let bounds = read_bounds(store, &mut Instant::now()).await?;
    // The margin covers the time for which the statement waits for a connection. Starting too early is harmless: the
    // instance then only gets some messages from before its start, about changes that it has already loaded.
    let min_age = duration_micros(age + Duration::from_secs(10));
    let stored_for = store.age("stored_at");
    let sql = sql!(
        "SELECT seq FROM {store.tables().stream_message} WHERE {stored_for} > ${min_age} ORDER BY seq DESC LIMIT 1"
    );
    let last_seq = store.fetch_one(READ, store.statement(sql), |row| row.get("seq"));
    Ok(last_seq.await?.unwrap_or(bounds.pruned_seq))
}
