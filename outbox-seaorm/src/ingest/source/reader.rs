//! Reads a [`Source`] for a transfer, while the queue has room.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use outbox_core::{
    broker::{
        BrokerError, BrokerErrorKind, Source, SourceBacklog, SourceBroker, SourceSpec,
        StreamPosition, WireMessage,
    },
    foreign,
    periods::Periods,
    store::InboxStore,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    arrivals::Arrivals,
    bound::Bound,
    checks::{self, Declared},
    rewind,
    watchdog::SourceWatchdog,
};
use crate::{
    SeaOrm,
    ingest::{
        input::{Input, Received, ReceivedPage},
        problems::IngestProblems,
        tick::next_tick,
        time_limit::{no_answer, with_time_limit},
    },
    queue::{self, Level, broker_error},
};

/// The largest number of messages that one transaction moves.
const PAGE: usize = 250;
/// The time for which one `receive` waits for messages, or for room in the queue.
const MAX_WAIT: Duration = Duration::from_secs(3);
/// The first pause between two polls of a full queue. The pause grows with the time for which the queue has been full.
const MIN_FULL_POLL: Duration = Duration::from_millis(20);
const MAX_FULL_POLL: Duration = Duration::from_secs(1);
/// The source is closed if the queue has been full for this time, because brokers drop a reader that acknowledges
/// nothing for some minutes.
const CLOSE_AFTER: Duration = Duration::from_mins(2);
/// The time-out for acknowledging a page. It is shorter than the transfer's lease, because the lease is not renewed
/// during an acknowledgement.
const ACK_TIMEOUT: Duration = Duration::from_secs(4);
/// The time-out for closing the source. It is shorter than the time-out for stopping a transfer, which leaves time to
/// release the lease.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The input of a transfer from a source broker. It opens its source on demand, and closes it when subjects change.
pub(super) struct SourceReader {
    store: SeaOrm,
    broker: Arc<dyn SourceBroker>,
    spec: SourceSpec,
    source: Option<Box<dyn Source>>,
    /// The limit of the queue's size. It is `None` if the consumer takes its whole backlog into the database.
    bound: Option<Bound>,
    arrivals: Arrivals,
    watchdog: SourceWatchdog,
    created_at: Instant,
    /// The time for which the consumer had handled nothing when this reader was created.
    idle_before: Duration,
    checked_at: Instant,
    /// The sequence number that this reader has put into the [`StreamPosition`] of the last message.
    sequence: u64,
    /// The time that this reader has put into the [`StreamPosition`] of the last message.
    stored_at: SystemTime,
    /// The error of the last `ack`, which cannot return an error. The next `receive` returns it.
    ack_error: Option<BrokerError>,
    full_since: Option<Instant>,
    /// The time at which the source last timed out without a message. This reader has added nothing to the queue since.
    /// So it can reuse any read of the queue's row that this process has begun after that time.
    idle_at: Option<Instant>,
}

impl SourceReader {
    pub(super) fn new(
        store: SeaOrm,
        broker: Arc<dyn SourceBroker>,
        spec: SourceSpec,
        idle_before: Duration,
        bound: Option<Bound>,
        problems: IngestProblems,
    ) -> Self {
        Self {
            watchdog: SourceWatchdog::new(broker.describe().kind, spec.name.clone(), problems),
            created_at: Instant::now(),
            idle_before,
            store,
            broker,
            spec,
            source: None,
            bound,
            arrivals: Arrivals::default(),
            checked_at: Instant::now(),
            sequence: 0,
            stored_at: SystemTime::UNIX_EPOCH,
            ack_error: None,
            full_since: None,
            idle_at: None,
        }
    }

    /// Reads the queue's row, and adopts its subjects. A process with a newer version of the service can have added
    /// subjects. If the subjects have changed, the source is closed, so that it is opened again with the new ones.
    async fn level(&mut self) -> Result<Level, BrokerError> {
        let after = self.idle_at.unwrap_or_else(Instant::now);
        let level = queue::level(&self.store, &self.spec.name, after).await;
        let level = level.map_err(broker_error)?.ok_or_else(|| {
            let message = format!(
                "the queue `{}` was deleted, and is created again",
                self.spec.name
            );
            BrokerError::new(BrokerErrorKind::Unavailable, message)
        })?;
        if level.subjects != self.spec.subjects && !level.subjects.is_empty() {
            self.close_source().await;
            // An operator has removed the subjects that the row lacks. They are unbound here too, because the operator's
            // tool may have had no connection to the broker.
            let mut removed = self.spec.clone();
            removed
                .subjects
                .retain(|subject| !level.subjects.contains(subject));
            if !removed.subjects.is_empty() {
                with_time_limit(&self.broker, self.broker.unbind(&removed)).await?;
            }
            self.spec.subjects.clone_from(&level.subjects);
        }
        self.sequence = self.sequence.max(level.last_seq);
        Ok(level)
    }

    /// Waits until the queue has room for `count` messages. Returns `None` if it is still full after some seconds.
    async fn wait_for_room(&mut self, count: usize) -> Result<Option<Level>, BrokerError> {
        let began = Instant::now();
        while began.elapsed() < MAX_WAIT {
            let level = self.level().await?;
            let Some(bound) = &mut self.bound else {
                return Ok(Some(level));
            };
            let has_room = bound.has_room(&self.store, &self.spec, &level, count);
            if has_room.await.map_err(broker_error)? {
                self.full_since = None;
                return Ok(Some(level));
            }
            self.idle_at = None;
            let full_for = self.full_since.get_or_insert_with(Instant::now).elapsed();
            if full_for > CLOSE_AFTER {
                self.close_source().await;
            }
            sleep(full_for.clamp(MIN_FULL_POLL, MAX_FULL_POLL)).await;
        }
        Ok(None)
    }

    /// Asks the broker for the backlog. From time to time it also declares the consumer again, because an operator can
    /// have deleted a part of the consumer, such as a binding.
    async fn check(&mut self) -> Result<SourceBacklog, BrokerError> {
        let backlog =
            checks::observe(&self.store, &self.broker, &mut self.spec, Declared::Before).await?;
        if backlog.is_missing || self.checked_at.elapsed() > Periods::current().source_check {
            with_time_limit(&self.broker, self.broker.declare(&self.spec)).await?;
            self.checked_at = Instant::now();
        }
        self.watchdog.observe(&backlog);
        if self.watchdog.needs_new_source() {
            self.close_source().await;
        }
        let now = self.level().await?.read_at;
        self.arrivals.counted(self.sequence + backlog.pending, now);
        Ok(backlog)
    }

    /// Receives the next messages, and opens the source first if necessary. The result is empty after [`MAX_WAIT`].
    async fn next_messages(&mut self, max: usize) -> Result<Vec<WireMessage>, BrokerError> {
        let source = match &mut self.source {
            Some(source) => source,
            empty @ None => {
                queue::check_insert(&self.store)
                    .await
                    .map_err(broker_error)?;
                let age = self.idle_before + self.created_at.elapsed();
                // A broker can forget the position of a consumer that has not read for long, and would then deliver old
                // messages again. With `idle_for`, the adapter checks for that. The check ran when the subscription
                // began, and is repeated only if the position can have expired since.
                if age > Periods::current().position_expiry {
                    let consumer = checks::consumer(&self.store, &self.spec);
                    let handled = self.store.handled(consumer).await.map_err(broker_error)?;
                    // `idle_for` must be an upper bound of the time without a read from the broker. The age of the
                    // latest inbox row can be too low, because after a pause the handlers take messages from the queue
                    // before the source is open. So the age of the oldest row is used.
                    self.spec.idle_for = handled.map(|ages| ages.oldest.min(age));
                }
                checks::prepare(&self.store, &self.broker, &mut self.spec, Declared::Before)
                    .await?;
                rewind::to_stored_position(&self.store, &self.broker, &mut self.spec).await?;
                empty.insert(with_time_limit(&self.broker, self.broker.open(&self.spec)).await?)
            }
        };
        let received = timeout_at(next_tick(MAX_WAIT), source.receive(max)).await;
        self.idle_at = received.is_err().then(Instant::now);
        match received {
            Ok(_) => self.watchdog.set_active(),
            Err(_) => self.watchdog.set_idle(),
        }
        let mut messages = received.unwrap_or_else(|_| Ok(Vec::new()))?;
        // If a subject was added meanwhile, this source can have skipped its messages. `level` then closes the source,
        // and this page is dropped, so that the next source reads all messages again in their order.
        self.level().await?;
        if self.source.is_none() {
            messages.clear();
        }
        Ok(messages)
    }

    async fn close_source(&mut self) {
        if let Some(source) = self.source.take() {
            // A time-out is harmless, because the broker also takes the messages back when the connection ends.
            let _ = timeout(CLOSE_TIMEOUT, source.close()).await;
        }
    }
}

#[async_trait]
impl Input for SourceReader {
    fn page_size(&self) -> usize {
        PAGE
    }

    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError> {
        if let Some(error) = self.ack_error.take() {
            return Err(error);
        }
        let mut caught_up = false;
        if self.watchdog.is_idle() || self.checked_at.elapsed() > Periods::current().source_check {
            caught_up = self.check().await?.pending == 0;
        }
        let Some(level) = self.wait_for_room(max).await? else {
            self.watchdog.set_active();
            return Ok(Received::Page(ReceivedPage {
                messages: Vec::new(),
                caught_up: false,
            }));
        };
        if let Some(lost) = self
            .store
            .inner
            .appended
            .lost(&self.spec.name, level.last_seq.cast_signed())
        {
            return Ok(Received::LostCommits(lost));
        }
        let began = Instant::now();
        let messages = self.next_messages(max).await?;
        // Each message needs a position, by which a dead letter can be identified. These brokers have no position that
        // is unique within a consumer, so the reader numbers the messages.
        let stream = self.broker.describe().kind;
        let now = level.read_at + began.elapsed();
        let with_position = |mut message| {
            foreign::identify(&mut message);
            self.sequence += 1;
            // The time is an estimate, but it must never decrease, because replays are sorted by this time.
            self.stored_at = self
                .stored_at
                .max(self.arrivals.of(self.sequence).unwrap_or(now));
            let position = StreamPosition::new(stream.clone(), self.sequence, self.stored_at);
            (message, position)
        };
        Ok(Received::Page(ReceivedPage {
            // The page must be empty too, because the broker's backlog may leave out the messages that its client in
            // this process has prefetched.
            caught_up: caught_up && messages.is_empty(),
            messages: messages.into_iter().map(with_position).collect(),
        }))
    }

    fn position(&self) -> Option<String> {
        self.source.as_ref()?.position()
    }

    async fn ack(&mut self) {
        let Some(source) = &mut self.source else {
            return;
        };
        let ack = async {
            checks::save_skipped(&self.store, &mut self.spec, source.as_mut()).await?;
            source.ack().await
        };
        let acknowledged = timeout(ACK_TIMEOUT, ack).await;
        self.ack_error = acknowledged
            .unwrap_or_else(|_| Err(no_answer(&self.broker, ACK_TIMEOUT)))
            .err();
    }

    async fn close(&mut self) {
        self.close_source().await;
        self.watchdog.reset();
        self.arrivals = Arrivals::default();
        self.ack_error = None;
        self.full_since = None;
        self.idle_at = None;
    }
}
