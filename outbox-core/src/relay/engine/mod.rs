//! Runs the leader's work: one task that reads rows, publishes them and deletes them, all at the same time.
//!
//! Each iteration of the loop starts everything that is due, and then waits for the next result or deadline. SQL
//! statements run in separate tasks. Publishes are futures of the engine's task. The publishes that await the broker's
//! answer form the *window*, whose size is limited. No transaction is open and no row is locked while the broker is
//! called.
//!
//! | file | part |
//! |---|---|
//! | `deadlines` | says when each statement is due, and so how long the engine sleeps |
//! | `statements`, `results` | start the statements, and apply their results |
//! | `sending`, `slow_start` | fill the window, and apply the broker's answers |
//! | `queues` | has the shortcuts for the broker in the database |
//!
//! A deletion of confirmed rows can run at the same time as any other statement. A read of the outbox never runs at the
//! same time as a move to or from `outbox_held`. The read finds out which ordering keys have earlier rows in
//! `outbox_held`, and a concurrent move would make that answer wrong.

mod deadlines;
mod deletion;
mod outcomes;
mod queues;
mod results;
mod running;
mod sending;
mod slow_start;
mod statements;
mod throughput;

use std::{mem, pin::pin, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use self::{
    deletion::Disposal,
    outcomes::{StatementOutcome, UncheckedStream},
    running::RunningStatements,
    slow_start::SlowStart,
    throughput::ThroughputMeter,
};
use super::{
    loss_check::LossCheck,
    options::RelayOptions,
    poll::PollTimer,
    requeue::Requeuer,
    resend,
    scheduler::{PublishCounts, RelayScheduler},
    skip::SkippedRanges,
    status::{PublishedKind, SharedStatus},
};
use crate::{
    broker::{FailureKind, PublishFailure, Publisher},
    store::{Lease, QueueWriter, RelayStore},
    telemetry::{self, Metrics, OutageLog},
    wake::signal::WakeSignal,
};

pub(super) use self::deletion::UndeletedRows;

/// The interval at which the engine checks whether a lost connection to the broker is back.
const BROKER_POLL: Duration = Duration::from_millis(50);

/// The reason why an engine has ended.
#[derive(Debug)]
pub(super) enum EngineExit {
    /// The engine was asked to stop or has finished its one batch, and no row is in flight.
    Stopped,
    /// The lease is about to expire, or another relay has taken it.
    LeaseLost,
    /// The broker was unreachable for longer than the lease's duration.
    BrokerUnavailable,
    /// The rows in memory may differ from the tables. A new engine has to read the tables again.
    Rebuild,
    /// A stream of the broker has lost events that it had confirmed. The next engine moves the copies that
    /// `keep_confirmed` has kept back to the outbox.
    EventsLost,
}

/// The dependencies of an engine.
pub(super) struct EngineParts<S> {
    pub(super) store: S,
    pub(super) publisher: Arc<dyn Publisher>,
    pub(super) signal: Arc<WakeSignal>,
    pub(super) options: RelayOptions,
    /// The CloudEvents `source` for rows whose headers name none.
    pub(super) source_name: String,
    pub(super) messaging_system: &'static str,
    pub(super) metrics: Metrics,
    pub(super) status: SharedStatus,
}

/// The amount of work that an engine does before it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EngineMode {
    /// The engine runs until it is stopped.
    Continuous,
    /// The engine requeues the held rows that are due, reads once, and waits for all answers of the broker.
    OneBatch,
}

pub(super) struct Engine<S: RelayStore> {
    parts: EngineParts<S>,
    mode: EngineMode,
    /// `true` after the request to stop. The engine then only completes the rows in flight.
    stopping: bool,

    lease: Lease,
    /// The earliest time at which the lease can expire, by the local monotonic clock.
    lease_until: Instant,

    scheduler: RelayScheduler,
    requeuer: Requeuer,
    skipped: SkippedRanges,
    poll_timer: PollTimer,

    /// The number of rows that are sent to the broker and not yet answered.
    in_flight: usize,
    slow_start: SlowStart,
    /// The writer that moves rows directly into the consumers' queues, if the broker is in the outbox's database. The
    /// engine then sends rows to this writer instead of the publisher.
    queue_writer: Option<Arc<dyn QueueWriter>>,
    broker_down_since: Option<Instant>,
    broker_outage: OutageLog,

    running: RunningStatements,
    tasks: JoinSet<StatementOutcome>,
    /// The number of reads that this engine has started.
    reads: u32,
    /// `true` if the next read must query the outbox's table, instead of taking rows from logical replication.
    /// Replication delivers each row only once, so only a query finds the rows that the engine has missed. The flag is
    /// set at the start, after a failed read, and when a read has not returned all rows that were just requeued.
    must_read_table: bool,
    next_deletion_at: Instant,
    next_watermark_probe_at: Instant,
    next_pruning_at: Instant,
    /// The end of the backoff after a failed statement. No statement starts while the value is set.
    store_retry_at: Option<Instant>,
    store_outage: OutageLog,

    /// The check for events that the broker has lost. The engine uses the check only with `keep_confirmed`.
    loss_check: Arc<LossCheck>,
    /// The streams that the last loss check could not check. The relay's status lists them.
    unchecked_streams: Vec<UncheckedStream>,
    /// Cancels the loss checks that run in separate tasks, when the engine is stopped or ends. A check that waits for
    /// the broker would otherwise delay the stop, and keep the publisher from being dropped.
    cancel_checks: CancellationToken,

    /// The scheduler's counts at the last call of `report`. The next call adds only the increase to the metrics.
    reported: PublishCounts,
    throughput: ThroughputMeter,
}

impl<S: RelayStore> Engine<S> {
    /// Creates an engine. `renewed_at` is the time just before the lease was last acquired or renewed.
    pub(super) fn new(
        parts: EngineParts<S>,
        lease: Lease,
        renewed_at: Instant,
        mode: EngineMode,
    ) -> Self {
        let now = Instant::now();
        let options = &parts.options;
        // With `keep_confirmed`, the engine uses no queue writer. The writer would delete each row when it stores the
        // message, but `keep_confirmed` must move the row to `outbox_confirmed`.
        let queue_writer = match options.keep_confirmed {
            None => parts.store.queue_writer(&lease.target, &*parts.publisher),
            Some(_) => None,
        };
        let loss_check = LossCheck::new(Arc::clone(&parts.publisher), lease.length / 3);
        Self {
            mode,
            stopping: false,
            lease_until: renewed_at + lease.length,
            lease,
            scheduler: RelayScheduler::new(options),
            requeuer: Requeuer::new(now),
            skipped: SkippedRanges::default(),
            poll_timer: PollTimer::new(options.idle_poll, parts.signal.counts(), now),
            in_flight: 0,
            slow_start: SlowStart::inactive(),
            queue_writer,
            broker_down_since: None,
            broker_outage: OutageLog::new("the relay's broker connection", &parts.metrics),
            running: RunningStatements::default(),
            tasks: JoinSet::new(),
            reads: 0,
            must_read_table: true,
            next_deletion_at: now,
            next_watermark_probe_at: now,
            next_pruning_at: now,
            store_retry_at: None,
            store_outage: OutageLog::new("the relay's database", &parts.metrics),
            loss_check: Arc::new(loss_check),
            unchecked_streams: Vec::new(),
            cancel_checks: CancellationToken::new(),
            reported: PublishCounts::default(),
            throughput: ThroughputMeter::new(now),
            parts,
        }
    }

    /// Reads, publishes and deletes rows until the engine has to end. An engine runs only once.
    pub(super) async fn run(&mut self, stop: &CancellationToken) -> EngineExit {
        self.reset_broker_status();
        let mut window = FuturesUnordered::new();
        let mut timer = pin!(sleep_until(Instant::now()));
        self.cancel_checks = stop.child_token();
        let _cancel_checks = self.cancel_checks.clone().drop_guard();
        let mut events_lost = pin!(self.loss_check.lost.clone().cancelled_owned());
        let _accepting_offers = self
            .accepts_offers()
            .then(|| self.parts.signal.accept_offers());
        if let Err(exit) = self.restore_lost_events(stop).await {
            return exit;
        }
        loop {
            let now = Instant::now();
            if let Err(exit) = self
                .check_lease(now)
                .and_then(|()| self.check_connection(now))
            {
                return exit;
            }
            self.slow_start.end_if_due(now);
            self.start_statements(now);
            while let Some(row) = self.next_to_send(now) {
                window.push(self.send(row));
            }
            // `next_to_send` can decide that some rows must move to `outbox_held`. That move starts before the sleep.
            if self.scheduler.has_moves() {
                self.start_move(now);
            }
            if self.is_finished() {
                return EngineExit::Stopped;
            }
            let wake_at = self.next_wake(now);
            if timer.deadline() != wake_at {
                timer.as_mut().reset(wake_at);
            }
            tokio::select! {
                biased;
                () = events_lost.as_mut(), if self.keeps_confirmed() => return EngineExit::EventsLost,
                Some(first) = window.next(), if !window.is_empty() => {
                    let also_ready = std::iter::from_fn(|| window.next().now_or_never().flatten());
                    if let Err(exit) = self.apply_answers(std::iter::once(first).chain(also_ready)) {
                        return exit;
                    }
                }
                Some(joined) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                    // If the task has panicked, the effect of its statement is unknown.
                    let Ok(outcome) = joined else { return EngineExit::Rebuild };
                    if let Err(exit) = self.apply_outcome(outcome, Instant::now()) {
                        return exit;
                    }
                }
                () = stop.cancelled(), if !self.stopping => self.stopping = true,
                () = self.parts.signal.notified() => self.poll_timer.on_signal(self.parts.signal.counts(), Instant::now()),
                () = timer.as_mut() => {}
            }
        }
    }

    pub(super) const fn counts(&self) -> PublishCounts {
        self.scheduler.counts
    }

    /// Drops the engine with its publisher, and keeps only the confirmed rows that are still to be deleted.
    pub(super) fn into_undeleted(self) -> UndeletedRows<S> {
        UndeletedRows {
            disposal: self.disposal(),
            store: self.parts.store,
            target: self.lease.target,
            scheduler: self.scheduler,
            tasks: self.tasks,
        }
    }

    fn keeps_confirmed(&self) -> bool {
        self.parts.options.keep_confirmed.is_some()
    }

    fn disposal(&self) -> Disposal {
        if self.keeps_confirmed() {
            Disposal::Keep
        } else {
            Disposal::Delete
        }
    }

    /// Returns whether this process's transactions may pass their committed rows to the engine in memory, which saves a
    /// read. This needs a queue writer, because only that writer checks that a row really is in the outbox's table.
    fn accepts_offers(&self) -> bool {
        self.queue_writer.is_some() && self.mode == EngineMode::Continuous
    }

    /// Returns whether the rows of one more read fit within the limits for rows in memory.
    fn has_room(&self) -> bool {
        self.scheduler
            .has_room_for(self.parts.options.batch as usize)
    }

    fn is_finished(&self) -> bool {
        let is_idle =
            self.in_flight == 0 && !self.scheduler.has_pending_writes() && self.tasks.is_empty();
        let has_sent_its_batch =
            self.mode == EngineMode::OneBatch && self.reads > 0 && !self.scheduler.has_ready();
        is_idle && (self.stopping || has_sent_its_batch)
    }

    /// With `keep_confirmed`, moves the events that the broker has lost back into the outbox before any new event is published.
    async fn restore_lost_events(&mut self, stop: &CancellationToken) -> Result<(), EngineExit> {
        if !self.keeps_confirmed() {
            return Ok(());
        }
        let restored = tokio::select! {
            restored = resend::restore_lost_events(&self.parts.store, &self.loss_check, &self.lease) => restored,
            () = stop.cancelled() => return Err(EngineExit::Stopped),
        };
        let Some(renewed_at) = self.check_store_result(restored, Instant::now())? else {
            return Err(EngineExit::Rebuild);
        };
        self.lease_until = renewed_at + self.lease.length;
        Ok(())
    }

    fn check_lease(&self, now: Instant) -> Result<(), EngineExit> {
        if now >= self.publish_until() {
            return Err(EngineExit::LeaseLost);
        }
        Ok(())
    }

    /// Notices that the connection to the broker is lost or back. Ends the engine after an outage that outlasts the lease's
    /// duration, because a relay on another host may be able to reach the broker.
    fn check_connection(&mut self, now: Instant) -> Result<(), EngineExit> {
        let Some(down_since) = self.broker_down_since else {
            if !self.is_connected() {
                self.on_broker_down(now, None);
            }
            return Ok(());
        };
        let down_for = now - down_since;
        if self.is_connected() && down_for >= BROKER_POLL {
            self.on_broker_up(down_for);
        } else if down_for > self.lease.length || self.mode == EngineMode::OneBatch {
            return Err(EngineExit::BrokerUnavailable);
        }
        Ok(())
    }

    fn is_connected(&self) -> bool {
        self.parts.publisher.connection().is_some()
    }

    /// Resets the broker's fields in the relay's status. The previous engine may have ended during an outage, and left
    /// that outage in the status.
    fn reset_broker_status(&mut self) {
        self.parts.status.update(|status| {
            status.broker_connected = true;
            status.problem = None;
            status.broker_error = None;
        });
        if !self.is_connected() {
            self.on_broker_down(Instant::now(), None);
        }
    }

    fn on_broker_up(&mut self, down_for: Duration) {
        self.broker_down_since = None;
        self.slow_start.begin(Instant::now());
        self.broker_outage.worked(&self.lease.target);
        self.parts.status.update(|status| {
            status.broker_connected = true;
            status.problem = None;
        });
        tracing::debug!(?down_for, "the broker is connected again");
    }

    fn on_broker_down(&mut self, now: Instant, failure: Option<&PublishFailure>) {
        if self.broker_down_since.is_some() {
            return;
        }
        self.broker_down_since = Some(now);
        self.parts.status.update(|status| {
            status.broker_connected = false;
            status.problem = self
                .parts
                .publisher
                .outage()
                .map(|outage| outage.to_string());
            status.broker_error = failure.map(|failure| telemetry::Chain(failure).to_string());
        });
        let not_connected =
            PublishFailure::new(FailureKind::Disconnected, "the broker is not connected");
        self.broker_outage
            .failed(&self.lease.target, failure.unwrap_or(&not_connected));
    }

    /// Updates the metrics and the relay's status with the changes since the last report.
    fn report(&mut self) {
        let counts = self.scheduler.counts;
        let published = counts.published - self.reported.published;
        if published > 0 {
            self.parts.metrics.published(&self.lease.target, published);
            self.parts.status.update(|status| {
                status.last_published = Some(std::time::Instant::now());
                status.broker_error = None;
                let values = mem::take(&mut self.scheduler.confirmed_values);
                status.field_values.merge(&values);
                for (event_type, subjects) in self.scheduler.confirmed_subjects.drain() {
                    for subject in subjects {
                        status.add_published(PublishedKind {
                            event_type: event_type.clone(),
                            subject,
                        });
                    }
                }
            });
        }
        if counts.failed > self.reported.failed {
            self.parts
                .metrics
                .publish_failed(&self.lease.target, counts.failed - self.reported.failed);
        }
        let unchecked = self
            .unchecked_streams
            .iter()
            .map(|stream| (stream.name.clone(), stream.reason.clone()));
        let unavailable = self
            .scheduler
            .circuits
            .unavailable()
            .chain(unchecked)
            .collect();
        self.parts
            .status
            .update(|status| status.unavailable = unavailable);
        self.reported = counts;
    }
}
