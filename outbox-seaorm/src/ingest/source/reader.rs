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

use super::{arrivals::Arrivals, bound::Bound, checks, watch::Watch};
use crate::{
    SeaOrm,
    ingest::{
        input::{Input, Received},
        problems::Problems,
        tick::next_tick,
        time_limit::{answer, no_answer},
    },
    queue::{self, Level, broker_error},
};

/// Messages that are moved with one transaction.
const PAGE: usize = 250;
/// How long a call waits for messages, or for room.
const IDLE: Duration = Duration::from_secs(3);
/// The first and the longest pause before the next look at a full queue.
const FULL_POLL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// The source of a queue that is full for so long is closed. Brokers drop a reader that acknowledges nothing for some minutes.
const CLOSE_AFTER: Duration = Duration::from_mins(2);
/// Shorter than the transfer's lease, which is not renewed meanwhile.
const ACK_TIMEOUT: Duration = Duration::from_secs(4);
/// Shorter than the stop of a transfer, which also releases the lease.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Reader {
    store: SeaOrm,
    broker: Arc<dyn SourceBroker>,
    spec: SourceSpec,
    source: Option<Box<dyn Source>>,
    bound: Bound,
    arrivals: Arrivals,
    watch: Watch,
    created_at: Instant,
    checked_at: Instant,
    /// The number that the last message got.
    sequence: u64,
    /// The time that it got.
    stored_at: SystemTime,
    /// The next `receive` returns it.
    ack_error: Option<BrokerError>,
    full_since: Option<Instant>,
    /// When the source last had no message. Nothing was added since, so a level of that time is recent enough.
    idle_at: Option<Instant>,
}

impl Reader {
    pub(super) fn new(
        store: SeaOrm,
        broker: Arc<dyn SourceBroker>,
        spec: SourceSpec,
        problems: Problems,
    ) -> Self {
        Self {
            watch: Watch::new(broker.describe().kind, spec.name.clone(), problems),
            created_at: Instant::now(),
            store,
            broker,
            spec,
            source: None,
            bound: Bound::default(),
            arrivals: Arrivals::default(),
            checked_at: Instant::now(),
            sequence: 0,
            stored_at: SystemTime::UNIX_EPOCH,
            ack_error: None,
            full_since: None,
            idle_at: None,
        }
    }

    /// Reads the queue's row, and adopts its subjects. A newer build in another process can have added some.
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
            // An operator has removed these. The tool may have had no connection to the broker.
            let mut removed = self.spec.clone();
            removed.subjects.retain(|it| !level.subjects.contains(it));
            if !removed.subjects.is_empty() {
                answer(&self.broker, self.broker.unbind(&removed)).await?;
            }
            self.spec.subjects.clone_from(&level.subjects);
        }
        self.sequence = self.sequence.max(level.last_seq);
        Ok(level)
    }

    /// Waits until the queue has room for `count` messages. `None` if it is still full after some seconds.
    async fn room(&mut self, count: usize) -> Result<Option<Level>, BrokerError> {
        let (began, (shortest, longest)) = (Instant::now(), FULL_POLL);
        while began.elapsed() < IDLE {
            let level = self.level().await?;
            let (store, spec) = (&self.store, &self.spec);
            let has_room = self
                .bound
                .has_room(store, &spec.name, &level, count, spec.ordered);
            if has_room.await.map_err(broker_error)? {
                self.full_since = None;
                return Ok(Some(level));
            }
            self.idle_at = None;
            let full_for = self.full_since.get_or_insert_with(Instant::now).elapsed();
            if full_for > CLOSE_AFTER {
                self.close_source().await;
            }
            sleep(full_for.clamp(shortest, longest)).await;
        }
        Ok(None)
    }

    /// Asks the broker for its backlog. Declares the consumer again, because an operator can have deleted a part of it.
    async fn check(&mut self) -> Result<SourceBacklog, BrokerError> {
        let backlog = checks::observe(&self.store, &self.broker, &mut self.spec, true).await?;
        if backlog.is_missing || self.checked_at.elapsed() > Periods::current().source_check {
            answer(&self.broker, self.broker.declare(&self.spec)).await?;
            self.checked_at = Instant::now();
        }
        self.watch.observe(&backlog);
        if self.watch.needs_new_source() {
            self.close_source().await;
        }
        let now = self.level().await?.read_at;
        self.arrivals.counted(self.sequence + backlog.pending, now);
        Ok(backlog)
    }

    /// The next messages. None if the source has had none for some seconds.
    async fn next(&mut self, max: usize) -> Result<Vec<WireMessage>, BrokerError> {
        let source = match &mut self.source {
            Some(source) => source,
            empty @ None => {
                queue::check_insert(&self.store)
                    .await
                    .map_err(broker_error)?;
                let age = self.created_at.elapsed();
                // The subscription has checked that the broker remembers the consumer.
                if age > Periods::current().position_expiry {
                    let consumer = checks::consumer(&self.store, &self.spec);
                    let handled = self.store.handled(consumer).await.map_err(broker_error)?;
                    // Not the latest row: after a pause, the handlers take messages from the queue before the source is open.
                    self.spec.idle_for = handled.map(|ages| ages.oldest.min(age));
                }
                checks::prepare(&self.store, &self.broker, &mut self.spec, true).await?;
                empty.insert(answer(&self.broker, self.broker.open(&self.spec)).await?)
            }
        };
        let received = timeout_at(next_tick(IDLE), source.receive(max)).await;
        self.idle_at = received.is_err().then(Instant::now);
        match received {
            Ok(_) => self.watch.active(),
            Err(_) => self.watch.idle(),
        }
        let mut messages = received.unwrap_or_else(|_| Ok(Vec::new()))?;
        // A source can skip the messages of a subject that was added meanwhile. The next source reads all of them again, in order.
        self.level().await?;
        if self.source.is_none() {
            messages.clear();
        }
        Ok(messages)
    }

    async fn close_source(&mut self) {
        if let Some(source) = self.source.take() {
            // The broker also returns the messages when the connection ends.
            let _ = timeout(CLOSE_TIMEOUT, source.close()).await;
        }
    }
}

#[async_trait]
impl Input for Reader {
    fn page_size(&self) -> usize {
        PAGE
    }

    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError> {
        if let Some(error) = self.ack_error.take() {
            return Err(error);
        }
        let mut caught_up = false;
        if self.watch.is_idle() || self.checked_at.elapsed() > Periods::current().source_check {
            caught_up = self.check().await?.pending == 0;
        }
        let Some(level) = self.room(max).await? else {
            self.watch.active();
            return Ok(Received::Messages {
                messages: Vec::new(),
                caught_up: false,
            });
        };
        let began = Instant::now();
        let messages = self.next(max).await?;
        // Dead letters are identified by their position, and these brokers have none that is unique within a consumer.
        let stream = self.broker.describe().kind;
        let now = level.read_at + began.elapsed();
        let with_position = |mut message| {
            foreign::identify(&mut message);
            self.sequence += 1;
            // The times are estimates. Replays are sorted by them, so they must not fall.
            self.stored_at = self
                .stored_at
                .max(self.arrivals.of(self.sequence).unwrap_or(now));
            let position = StreamPosition::new(stream.clone(), self.sequence, self.stored_at);
            (message, position)
        };
        Ok(Received::Messages {
            // The backlog need not count messages that the source has fetched.
            caught_up: caught_up && messages.is_empty(),
            messages: messages.into_iter().map(with_position).collect(),
        })
    }

    async fn ack(&mut self) {
        let Some(source) = &mut self.source else {
            return;
        };
        let acknowledged = timeout(ACK_TIMEOUT, source.ack()).await;
        self.ack_error = acknowledged
            .unwrap_or_else(|_| Err(no_answer(&self.broker, ACK_TIMEOUT)))
            .err();
    }

    async fn close(&mut self) {
        self.close_source().await;
        self.watch.reset();
        self.arrivals = Arrivals::default();
        (self.ack_error, self.full_since, self.idle_at) = (None, None, None);
    }
}
