//! The relay's engine: one task that reads, publishes and settles, overlapping all three.
//!
//! This file has the loop and the sending. `statements` starts statements, `results` takes their results. `queues` has the shortcuts
//! for the broker in the database.
//!
//! Statements run in separate tasks; publishes are futures of this task, bounded by a window. No transaction is open
//! and no row locked while the broker is called.
//!
//! Deletions overlap everything. Reads and moves take turns: a read asks whether lower rows of its keys are held, and
//! the answer must still be true when its rows are taken.

mod done;
mod queues;
mod results;
mod statements;

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use self::done::Done;
use super::{
    loss_check::LossCheck,
    options::RelayOptions,
    poll::Poll,
    resend,
    returning::Returning,
    scheduler::{Scheduler, Tally},
    skip::Skipped,
    status::SharedStatus,
};
use crate::{
    broker::{FailureKind, PublishAck, PublishFailure, Publisher, WireMessage},
    bus::Signal,
    message::wire,
    store::{EncodedRow, Lease, OutboxRow, QueueWriter, RelayStore, WriteOutcome},
    telemetry::{self, OutageLog},
};

pub(super) use self::done::Undeleted;

/// How long the relay sends slowly over a new connection. The first row may be one that its stream never answers.
const SLOWLY: Duration = Duration::from_millis(500);
/// How often the connection is looked at while it is down.
const BROKER_POLL: Duration = Duration::from_millis(50);

/// Why an engine ended.
#[derive(Debug)]
pub(super) enum End {
    /// It was asked to, and everything in flight is settled.
    Stopped,
    /// The lease ran out or was taken over.
    LeaseLost,
    /// The broker was out of reach for longer than a lease.
    BrokerUnavailable,
    /// The outcome of a statement is unknown: memory is to be rebuilt from the tables.
    Rebuild,
    /// A stream has lost events. The next engine returns them to the outbox.
    EventsLost,
}

/// The dependencies of an engine.
pub(super) struct Parts<S> {
    pub(super) store: S,
    pub(super) publisher: Arc<dyn Publisher>,
    pub(super) signal: Arc<Signal>,
    pub(super) options: RelayOptions,
    pub(super) source_name: String,
    pub(super) status: SharedStatus,
}

/// How much an engine is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Go on until stopped.
    Run,
    /// One read with the due held rows, all answers awaited.
    Once,
}

/// The broker's answer for rows in flight.
enum Answer {
    Published {
        seq: i64,
        result: Result<PublishAck, PublishFailure>,
    },
    Written {
        run: Vec<i64>,
        result: Result<WriteOutcome, PublishFailure>,
    },
}

/// The statements that are running.
#[derive(Debug, Default)]
struct Busy {
    read_or_move: bool,
    delete: bool,
    search: bool,
    renew: bool,
    watermark: bool,
    prune: bool,
}

pub(super) struct Engine<S: RelayStore> {
    parts: Parts<S>,
    /// Set if the broker is in the outbox's database. It replaces the publisher's `publish`.
    queue_writer: Option<Arc<dyn QueueWriter>>,
    /// The rows that are sent and not answered.
    in_flight: usize,
    lease: Lease,
    /// Until when the lease is certainly ours, by the local monotonic clock.
    lease_until: Instant,
    scheduler: Scheduler,
    returning: Returning,
    skip: Skipped,
    poll: Poll,
    mode: Mode,
    busy: Busy,
    tasks: JoinSet<Done>,
    reads: u32,
    /// Whether rows were lost that the store had received. They are found in the table.
    reread: bool,
    watermark_at: Instant,
    /// When kept events are pruned next.
    prune_at: Instant,
    /// Used only with `keep_confirmed`.
    loss_check: Arc<LossCheck>,
    /// The streams with kept events that could not be checked, each with the reason.
    unchecked: Vec<(String, String)>,
    /// Ends the checks in tasks, which would delay a stop and keep the publisher alive.
    end_checks: CancellationToken,
    /// How many rows may be in flight, and until when that holds. One after a lost connection, and one more with each
    /// confirmation, so that a row at which the connection ends is found.
    allowed: usize,
    slowly_until: Instant,
    /// The row that was sent last while no other was in flight, and the connection that it was sent over.
    alone: Option<(i64, u64)>,
    /// Confirmed rows collect until then.
    delete_at: Instant,
    store_retry_at: Option<Instant>,
    store_outage: OutageLog,
    broker_down_since: Option<Instant>,
    broker_outage: OutageLog,
    stopping: bool,
    reported: Tally,
    /// How many events were published at some moments of the last minute.
    published: VecDeque<(u64, Instant)>,
}

impl<S: RelayStore> Engine<S> {
    pub(super) fn new(parts: Parts<S>, lease: Lease, acquired: Instant, mode: Mode) -> Self {
        let now = Instant::now();
        let options = &parts.options;
        // A writer deletes the rows that `keep_confirmed` would keep.
        let queue_writer = match options.keep_confirmed {
            None => parts.store.queue_writer(&lease.target, &*parts.publisher),
            Some(_) => None,
        };
        Self {
            queue_writer,
            in_flight: 0,
            scheduler: Scheduler::new(options),
            returning: Returning::new(now),
            poll: Poll::new(options.idle_poll, parts.signal.seen(), now),
            lease_until: acquired + lease.length,
            loss_check: Arc::new(LossCheck::new(
                Arc::clone(&parts.publisher),
                lease.length / 3,
            )),
            lease,
            skip: Skipped::default(),
            mode,
            busy: Busy::default(),
            tasks: JoinSet::new(),
            reads: 0,
            reread: true,
            watermark_at: now,
            prune_at: now,
            unchecked: Vec::new(),
            end_checks: CancellationToken::new(),
            allowed: usize::MAX,
            slowly_until: now,
            alone: None,
            delete_at: now,
            store_retry_at: None,
            store_outage: OutageLog::new("the relay's database"),
            broker_down_since: None,
            broker_outage: OutageLog::new("the relay's broker connection"),
            stopping: false,
            reported: Tally::default(),
            published: VecDeque::from([(0, now)]),
            parts,
        }
    }

    /// Called after a lost connection.
    fn start_slowly(&mut self) {
        self.allowed = 1;
        self.slowly_until = Instant::now() + SLOWLY;
    }

    /// Runs until something ends it.
    pub(super) async fn run(&mut self, stop: &CancellationToken) -> End {
        // The engine before this one may have ended during an outage.
        self.parts.status.update(|status| {
            (status.broker_connected, status.problem) = (true, None);
            status.broker_error = None;
        });
        if !self.connected() {
            self.broker_down(Instant::now(), None);
        }
        let mut window: FuturesUnordered<_> = FuturesUnordered::new();
        let mut timer = pin!(sleep_until(Instant::now()));
        self.end_checks = stop.child_token();
        let _end_checks = self.end_checks.clone().drop_guard();
        let mut lost = pin!(self.loss_check.lost.clone().cancelled_owned());
        let takes_rows = self.queue_writer.is_some() && self.mode == Mode::Run;
        let _taking = takes_rows.then(|| self.parts.signal.take_rows());
        if self.keeps() {
            let returned = tokio::select! {
                returned = self.return_lost() => returned,
                () = stop.cancelled() => return End::Stopped,
            };
            if let Err(end) = returned {
                return end;
            }
        }
        loop {
            let now = Instant::now();
            if now >= self.publish_until() {
                return End::LeaseLost;
            }
            if self.broker_is_unavailable(now) {
                return End::BrokerUnavailable;
            }
            if now >= self.slowly_until {
                self.allowed = usize::MAX;
            }
            self.start_statements(now);
            while self.window_room() > 0
                && let Some(row) = self.next_message(now)
            {
                if self.allowed == 1 && window.is_empty() {
                    self.alone = self
                        .parts
                        .publisher
                        .connection()
                        .map(|link| (row.seq, link));
                }
                self.in_flight += 1;
                window.push(match self.queue_writer.clone() {
                    Some(writer) => self.send_run(&*writer, row).left_future(),
                    None => self.publish(row).right_future(),
                });
            }
            // Choosing the next message can hold rows.
            if self.scheduler.has_moves() && self.store_retry_at.is_none() {
                self.start_move(now);
            }
            if self.finished(window.is_empty()) {
                return End::Stopped;
            }
            let wake_at = self.next_wake(now);
            if timer.deadline() != wake_at {
                timer.as_mut().reset(wake_at);
            }
            tokio::select! {
                biased;
                () = lost.as_mut(), if self.keeps() => return End::EventsLost,
                Some(answer) = window.next(), if !window.is_empty() => {
                    let now = Instant::now();
                    let others = std::iter::from_fn(|| window.next().now_or_never().flatten());
                    let mut answers = std::iter::once(answer).chain(others);
                    let answered = answers.try_for_each(|answer| self.answered(answer, now));
                    self.report();
                    if let Err(end) = answered {
                        return end;
                    }
                }
                Some(done) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                    let Ok(done) = done else { return End::Rebuild };
                    if let Err(end) = self.done(done, Instant::now()) {
                        return end;
                    }
                }
                () = stop.cancelled(), if !self.stopping => self.stopping = true,
                () = self.parts.signal.notified() => self.poll.signalled(self.parts.signal.seen(), Instant::now()),
                () = timer.as_mut() => {}
            }
        }
    }

    /// The counts of published, failed and dead rows.
    pub(super) const fn tally(&self) -> Tally {
        self.scheduler.tally
    }

    /// Drops the publisher and everything in flight, and keeps what is confirmed and not deleted.
    pub(super) fn into_undeleted(self) -> Undeleted<S> {
        Undeleted {
            keep: self.keeps(),
            store: self.parts.store,
            target: self.lease.target,
            scheduler: self.scheduler,
            tasks: self.tasks,
        }
    }

    fn keeps(&self) -> bool {
        self.parts.options.keep_confirmed.is_some()
    }

    async fn return_lost(&mut self) -> Result<(), End> {
        let returned = resend::return_lost(&self.parts.store, &self.loss_check, &self.lease).await;
        let renewed = self.store_result(returned, Instant::now())?;
        self.lease_until = renewed.ok_or(End::Rebuild)? + self.lease.length;
        Ok(())
    }

    /// Publishing stops this long before the lease ends, so that no publish outlives it.
    fn publish_until(&self) -> Instant {
        self.lease_until - self.lease.length / 5
    }

    /// Whether the broker has been unavailable for longer than a lease, so that another host, which may
    /// reach it, gets its turn.
    fn broker_is_unavailable(&mut self, now: Instant) -> bool {
        match self.broker_down_since {
            Some(since) if self.connected() && now - since >= BROKER_POLL => {
                self.broker_down_since = None;
                self.start_slowly();
                self.broker_outage.worked(&self.lease.target);
                self.parts
                    .status
                    .update(|status| (status.broker_connected, status.problem) = (true, None));
                tracing::debug!(down_for = ?(now - since), "the broker is connected again");
                false
            }
            Some(since) => now - since > self.lease.length || self.mode == Mode::Once,
            None => {
                if !self.connected() {
                    self.broker_down(now, None);
                }
                false
            }
        }
    }

    fn connected(&self) -> bool {
        self.parts.publisher.connection().is_some()
    }

    fn broker_down(&mut self, now: Instant, failure: Option<&PublishFailure>) {
        if self.broker_down_since.is_none() {
            self.broker_down_since = Some(now);

            self.parts.status.update(|status| {
                status.broker_connected = false;
                status.problem = self.parts.publisher.outage().map(|it| it.to_string());
                status.broker_error = failure.map(|it| crate::telemetry::Chain(it).to_string());
            });
            let unknown =
                PublishFailure::new(FailureKind::Disconnected, "the broker is not connected");
            self.broker_outage
                .failed(&self.lease.target, failure.unwrap_or(&unknown));
        }
    }

    fn finished(&self, window_empty: bool) -> bool {
        let settled = window_empty && self.scheduler.settled_all() && self.tasks.is_empty();
        if self.stopping {
            return settled;
        }
        self.mode == Mode::Once && self.reads > 0 && settled && !self.scheduler.has_ready()
    }

    /// How many more rows may be in flight.
    fn window_room(&self) -> usize {
        self.parts
            .options
            .window
            .min(self.allowed)
            .saturating_sub(self.in_flight)
    }

    /// The next row to publish.
    fn next_message(&mut self, now: Instant) -> Option<EncodedRow> {
        if self.stopping || self.broker_down_since.is_some() {
            return None;
        }
        loop {
            let seq = self.scheduler.next(now)?;
            match self.encode(self.scheduler.row(seq)?) {
                Ok(message) => {
                    self.scheduler.sent(seq);
                    return Some(EncodedRow { seq, message });
                }
                Err(error) => self.scheduler.unsendable(seq, error, now),
            }
        }
    }

    /// A row that was edited by hand may hold anything, so even a panic only concerns that row.
    fn encode(&self, row: &OutboxRow) -> Result<WireMessage, String> {
        let encode = AssertUnwindSafe(|| wire::outgoing(row, &self.parts.source_name));
        match catch_unwind(encode) {
            Ok(encoded) => encoded.map_err(|error| error.to_string()),
            Err(_) => Err("the row's encoding panicked".to_owned()),
        }
    }

    fn publish(&self, row: EncodedRow) -> impl Future<Output = Answer> + use<S> {
        let EncodedRow { seq, message } = row;
        let span = telemetry::sending(&message);
        let publish = if self.keeps() {
            Arc::clone(&self.loss_check).publish(message).boxed()
        } else {
            self.parts.publisher.publish(message)
        };
        publish
            .instrument(span)
            .map(move |result| Answer::Published { seq, result })
    }

    fn answered(&mut self, answer: Answer, now: Instant) -> Result<(), End> {
        match answer {
            Answer::Published { seq, result } => {
                self.in_flight -= 1;
                match result {
                    Ok(receipt) => {
                        self.count_confirmation(seq);
                        self.scheduler.confirmed(seq, &receipt, now);
                    }
                    Err(failure) => self.publish_failed(seq, &failure, now),
                }
                Ok(())
            }
            Answer::Written { run, result } => {
                self.in_flight -= run.len();
                self.run_written(&run, result, now)
            }
        }
    }

    fn count_confirmation(&mut self, seq: i64) {
        self.allowed = self.allowed.saturating_add(1);
        if cfg!(feature = "metrics")
            && let Some(row) = self.scheduler.row(seq)
            && let Ok(lag) = SystemTime::now().duration_since(row.occurred_at)
        {
            telemetry::publish_lag(&self.lease.target, lag);
        }
    }

    fn publish_failed(&mut self, seq: i64, failure: &PublishFailure, now: Instant) {
        if failure.kind() == FailureKind::Disconnected {
            self.broker_down(now, Some(failure));
            let alone = self
                .alone
                .filter(|(alone, _)| self.allowed == 1 && *alone == seq);
            if alone.is_some_and(|(_, link)| self.parts.publisher.connection() != Some(link)) {
                return self.scheduler.ended_connection(seq, failure, now);
            }
        }
        self.scheduler.failed(seq, failure, now);
    }

    fn report(&mut self) {
        let tally = self.scheduler.tally;
        let published = tally.published - self.reported.published;
        if published > 0 {
            telemetry::published(&self.lease.target, published);
            self.parts.status.update(|status| {
                status.last_published = Some(std::time::Instant::now());
                status.broker_error = None;
                for subject in self.scheduler.subjects.drain() {
                    status.add_subject(subject);
                }
            });
        }
        if tally.failed > self.reported.failed {
            telemetry::publish_failed(&self.lease.target, tally.failed - self.reported.failed);
        }
        let unavailable = self.scheduler.circuits.unavailable();
        let unavailable = unavailable.chain(self.unchecked.iter().cloned()).collect();
        self.parts
            .status
            .update(|status| status.unavailable = unavailable);
        self.reported = tally;
    }

    fn next_wake(&self, now: Instant) -> Instant {
        let mut wake = self.publish_until();
        if !self.busy.renew && self.store_retry_at.is_none() {
            wake = wake.min(self.lease_until - self.lease.length * 2 / 3);
        }
        let mut at = |instant: Instant| wake = wake.min(instant);
        if self.allowed < usize::MAX {
            at(self.slowly_until);
        }
        if self.broker_down_since.is_some() {
            at(now + BROKER_POLL);
        } else if let Some(canary) = self.scheduler.circuits.next_canary_at() {
            at(canary);
        }
        if let Some(retry) = self.store_retry_at {
            at(retry);
        } else if !self.stopping {
            if !self.busy.read_or_move
                && self.has_room()
                && (self.mode == Mode::Run || self.reads == 0)
            {
                at(self.poll.next());
            }
            if self.searches_now() && self.returning.may_search() {
                at(self.returning.next());
            }
            if self.prunes_now() {
                at(self.prune_at);
            }
            if !self.busy.delete && self.scheduler.confirmed_len() > 0 {
                at(self.delete_at);
            }
        }
        wake.max(now + Duration::from_millis(1))
    }
}
