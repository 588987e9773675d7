//! Decides what becomes of each row that the relay has in memory. The scheduler is a state machine without I/O.
//!
//! ```text
//!              admit           next_to_send          on_confirmed
//! outbox ─┬──────────► ready ─────────────► in flight ─────────► deleted from the outbox
//!         │             ▲ ▲                  │ │ │ refused
//!         ├► key's ─────┘ │ circuit closes   │ │ └─────────────► moved to the held table,
//!         │  queue        └─ circuit's ◄─────┘ │                 and requeued later
//!         │                  queue             │ disconnected
//!         │                                    └───────────────► ready
//!         └ an earlier row of its key is held ─────────────────► moved to the held table
//! ```
//!
//! The state of a row is the collection that has the row's number:
//!
//! | state | collection | the row waits for |
//! |---|---|---|
//! | behind its key | `KeyState::followers` | the confirmation of the key's previous row |
//! | ready | `ready` | room in the window |
//! | behind a circuit | `circuits` | its stream to take events again |
//! | waiting as a probe | `probes` | room in the probes' share of the window |
//! | in flight | the engine's window | the broker's answer |
//! | confirmed | `confirmed` | the statement that deletes the row |
//! | moving | `moves` | the statement that moves the row to the held table |
//!
//! When memory is full, rows that wait behind a key, behind a circuit or as probes also move to the held table.
//!
//! The order of a key rests on three rules:
//!
//! * Only one row of a key is in flight at a time. The next row is sent when that row is confirmed, or is stored as dead. If
//!   the broker is in the outbox's database, a row can take its followers along, because one commit stores them all.
//! * When a row moves to the held table, the rows of its key that wait in memory move too.
//! * A row that is read moves to the held table if an earlier row of its key is held, or is moving there.
//!
//! The announcement of a dead letter leaves its key when it has to wait for its stream, or moves to the held table. Often
//! nobody reads its subject, and the broker never takes it. `passing.rs` has the two other exceptions.

use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use super::{
    circuits::{CircuitDecision, Circuits},
    options::RelayOptions,
    probes::SubjectProbes,
    row_origin::RowOrigin,
};
use crate::{
    broker::{FailureKind, PublishAck, PublishFailure},
    policy::{Backoff, DeadKeyPolicy},
    store::{ConfirmedRow, FieldValues, HeldReason, HeldSummary, HoldMove, OutboxRow, SeqRuns},
};

/// How many waiting rows each open circuit may keep in memory when memory is full. The other rows move to the held
/// table. The scheduler tries these limits in turn, until half of the memory is free.
const KEPT_PER_CIRCUIT: [usize; 3] = [64, 8, 1];
/// How many waiting rows each ordering key may keep in memory when memory is full. The others move to the held table.
const KEPT_PER_KEY: usize = 64;
/// The time for which a row stays in the held table if its publish may have broken the connection to the broker.
const BROKEN_CONNECTION_PAUSE: Backoff =
    Backoff::exponential(Duration::from_secs(5), Duration::from_mins(5));
/// The most entries in `keys_with_dead_event` and in `broken_connections`. A full collection is cleared.
const MAX_REMEMBERED: usize = 10_000;

/// A row that is still to be published.
#[derive(Debug)]
struct PendingRow {
    data: OutboxRow,
    key: Option<Arc<str>>,
    origin: RowOrigin,
    /// The position of the row's latest send among all sends of this scheduler.
    send_number: u64,
    /// `true` if the row has timed out before, although its stream has answered later rows of its subject.
    has_timed_out_alone: bool,
}

/// The state of an ordering key that has rows in memory.
#[derive(Debug, Default)]
struct KeyState {
    /// `true` while a row of the key is active: the row is ready, in flight, or waits for its stream.
    has_active_row: bool,
    /// The rows that wait behind the active row, in their order.
    followers: VecDeque<i64>,
    /// The number of the key's rows that are moving to the held table, and that later rows must wait for.
    moving: usize,
    /// `true` if the key's rows in the held table must not be requeued yet, because earlier rows of the key are in
    /// memory. When those rows are published, the key is added to `freed_keys`.
    defers_held_rows: bool,
}

/// A row that is to be moved to the held table.
#[derive(Debug)]
pub(super) struct PendingMove {
    pub(super) hold: HoldMove,
    pub(super) key: Option<Arc<str>>,
    /// The row's subject, if the subject's stream took no events when the move was decided.
    paused_subject: Option<PausedSubject>,
}

#[derive(Debug)]
struct PausedSubject {
    subject: String,
    filter: String,
}

/// The reason why a row moves to the held table, with the details that operators see.
struct HoldCause {
    reason: HeldReason,
    due_in: Duration,
    error: Option<String>,
}

impl HoldCause {
    /// The cause for a row that has not failed, and only waits for its key or its stream.
    const BLOCKED: Self = Self {
        reason: HeldReason::Blocked,
        due_in: Duration::ZERO,
        error: None,
    };
}

/// The scheduler's reaction to a publish that the broker has not confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FailureReaction {
    /// The connection or the answer was lost. The row becomes ready again, and no attempt counts.
    Resend,
    /// The row is the cause, so an attempt counts.
    CountAttempt,
    /// The stream is the cause. The row waits behind the subject's circuit.
    OpenCircuit,
    /// The stream is the cause, but the limit on open circuits is reached. The row moves to the held table, until the
    /// next scan of that table (a walk) requeues it.
    HoldWithoutCircuit,
    /// The broker has no destination for the subject. All waiting rows of the subject move to the held table, where
    /// each scan of that table (a walk) tries one of them again.
    HoldSubject,
}

/// The kinds of failure that a row itself causes. The kind decides whether the row is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RowFault {
    /// The broker has refused the row or never answers it. The row is retried until it has no attempts left.
    Refused,
    /// The row cannot be encoded, so another attempt cannot help.
    Unencodable,
}

/// The counts of published rows, of failed attempts, and of rows that have become dead events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PublishCounts {
    pub(super) published: u64,
    pub(super) failed: u64,
    pub(super) dead: u64,
}

#[derive(Debug)]
pub(super) struct RelayScheduler {
    max_attempts: u32,
    backoff: Backoff,
    pub(super) on_dead_event: DeadKeyPolicy,
    max_rows: usize,
    max_bytes: usize,

    /// The `seq` values of all rows that were read and are not yet deleted or moved. Reads leave these rows out.
    in_memory: BTreeSet<i64>,
    /// The rows that are still to be published, by their numbers.
    rows: HashMap<i64, PendingRow>,
    /// The total size of `rows`.
    bytes: usize,
    keys: HashMap<Arc<str>, KeyState>,
    ready: VecDeque<i64>,
    pub(super) circuits: Circuits,
    pub(super) probes: SubjectProbes,
    confirmed: Vec<ConfirmedRow>,
    moves: VecDeque<PendingMove>,

    /// The keys whose latest row has become dead. Their held rows are requeued one by one, because the next row may fail
    /// for the same reason.
    keys_with_dead_event: HashSet<Arc<str>>,
    /// For each row, by its `seq`: how often the connection to the broker has ended while only this row was in flight.
    broken_connections: HashMap<i64, u32>,
    /// The number of sends so far, which is also the latest send number.
    sends: u64,

    /// The earliest time at which a newly held row is due for a retry.
    next_retry_at: Option<Instant>,
    /// `true` if a stream takes events again. A scan of the held table (a walk) should then requeue the stream's rows.
    wants_walk: bool,
    /// The ordering keys whose rows in memory are all published, so that their next held rows can be requeued.
    freed_keys: Vec<Arc<str>>,

    pub(super) counts: PublishCounts,
    /// The subject filters of the rows that were confirmed since the engine's last report, by the rows' event types.
    pub(super) confirmed_subjects: HashMap<String, HashSet<String>>,
    /// The values of the fields in the subjects of those rows.
    pub(super) confirmed_values: FieldValues,
}

impl RelayScheduler {
    pub(super) fn new(options: &RelayOptions) -> Self {
        Self {
            max_attempts: options.max_attempts,
            backoff: options.backoff,
            on_dead_event: options.on_dead_event,
            max_rows: options.buffered.max(2 * options.batch as usize),
            max_bytes: options.buffered_bytes.max(1),
            in_memory: BTreeSet::new(),
            rows: HashMap::new(),
            bytes: 0,
            keys: HashMap::new(),
            ready: VecDeque::new(),
            circuits: Circuits::default(),
            probes: SubjectProbes::new(options.window),
            confirmed: Vec::new(),
            moves: VecDeque::new(),
            keys_with_dead_event: HashSet::new(),
            broken_connections: HashMap::new(),
            sends: 0,
            next_retry_at: None,
            wants_walk: false,
            freed_keys: Vec::new(),
            counts: PublishCounts::default(),
            confirmed_subjects: HashMap::new(),
            confirmed_values: FieldValues::default(),
        }
    }

    /// Returns whether `more` rows fit into memory.
    pub(super) fn has_room_for(&self, more: usize) -> bool {
        self.in_memory.len() + more <= self.max_rows && self.bytes < self.max_bytes
    }

    /// Returns the numbers of all rows in memory, which a read leaves out.
    pub(super) fn in_memory(&self) -> SeqRuns {
        SeqRuns::of(self.in_memory.iter().copied())
    }

    pub(super) fn contains(&self, seq: i64) -> bool {
        self.in_memory.contains(&seq)
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn has_moves(&self) -> bool {
        !self.moves.is_empty()
    }

    /// Returns whether any row waits to be deleted or moved.
    pub(super) fn has_pending_writes(&self) -> bool {
        !self.confirmed.is_empty() || self.has_moves()
    }

    /// Returns the keys whose rows in memory are published, so that their next held rows can be requeued.
    pub(super) fn take_freed_keys(&mut self) -> Vec<Arc<str>> {
        mem::take(&mut self.freed_keys)
    }

    /// Returns whether a stream has recovered since the last call, so that the held table needs a walk.
    pub(super) const fn take_walk_request(&mut self) -> bool {
        mem::replace(&mut self.wants_walk, false)
    }

    /// Returns the earliest retry of the rows that have failed since the last call.
    pub(super) const fn take_next_retry_at(&mut self) -> Option<Instant> {
        self.next_retry_at.take()
    }

    /// Returns a row that is still to be published.
    pub(super) fn row(&self, seq: i64) -> Option<&OutboxRow> {
        self.rows.get(&seq).map(|row| &row.data)
    }

    /// Returns the state of the key of the row `seq`, if the row has a key.
    fn key_of(&mut self, seq: i64) -> Option<&mut KeyState> {
        let name = self.rows.get(&seq)?.key.as_ref()?;
        self.keys.get_mut(name)
    }

    // ===== admitting rows =====

    /// Takes the rows of a read into memory, in their order. `lowest_held` has the lowest `seq` in the held table for
    /// each ordering key. `requeued` has the `seq` values of the rows that returned from the held table just before the
    /// read. The rows in `passing` need not wait for the held rows of their keys.
    pub(super) fn admit(
        &mut self,
        rows: Vec<OutboxRow>,
        lowest_held: &HashMap<String, i64>,
        passing: &HashSet<i64>,
        requeued: &HashSet<i64>,
    ) {
        for row in rows {
            if !self.in_memory.insert(row.seq) {
                continue;
            }
            let origin = if requeued.contains(&row.seq) {
                RowOrigin::Requeued
            } else {
                RowOrigin::New
            };
            let lowest_held_of_key = row
                .key
                .as_ref()
                .and_then(|key| lowest_held.get(key))
                .copied();
            if !passing.contains(&row.seq) {
                self.admit_row(row, origin, lowest_held_of_key);
                continue;
            }
            // The row is still held if a row of its key is moving. A search then finds out whether it can pass that row.
            if let Some(key) = row.key.as_deref().and_then(|name| self.keys.get_mut(name)) {
                key.defers_held_rows |= key.moving > 0;
            }
            self.admit_row(row, origin, None);
        }
    }

    fn admit_row(&mut self, data: OutboxRow, origin: RowOrigin, lowest_held: Option<i64>) {
        let seq = data.seq;
        self.bytes += data.size();
        let key_name = data.key.as_deref().map(|name| self.intern_key(name));
        let row = PendingRow {
            data,
            key: key_name.clone(),
            origin,
            send_number: 0,
            has_timed_out_alone: false,
        };
        self.rows.insert(seq, row);
        let Some(key_name) = key_name else {
            self.ready.push_back(seq);
            return;
        };
        let key = self.keys.entry(key_name).or_default();
        key.defers_held_rows |= origin == RowOrigin::Requeued;
        if lowest_held.is_some_and(|lowest| lowest < seq) || key.moving > 0 {
            self.hold_row(seq, HoldCause::BLOCKED);
        } else if key.has_active_row {
            key.followers.push_back(seq);
        } else {
            key.has_active_row = true;
            self.ready.push_back(seq);
        }
    }

    /// Returns the name of a key, and shares the allocation with the key's other rows.
    fn intern_key(&self, name: &str) -> Arc<str> {
        match self.keys.get_key_value(name) {
            Some((known, _)) => Arc::clone(known),
            None => Arc::from(name),
        }
    }

    /// Returns whether a held row may return to the outbox now. The row's ordering key must not be waiting for earlier
    /// rows in memory, and the circuit of the row's subject must allow the row.
    pub(super) fn permit_requeue(&mut self, held: &HeldSummary, now: Instant) -> bool {
        let key = held.key.as_deref().and_then(|name| self.keys.get(name));
        let is_deferred = key.is_some_and(|key| key.defers_held_rows);
        !is_deferred && self.circuits.permit_requeue(&held.subject, now)
    }

    /// Returns whether a held row must be requeued without the later rows of its key, because the row is likely to
    /// fail. After such a failure, the later rows would only move back to the held table unsent.
    pub(super) fn must_requeue_alone(&self, held: &HeldSummary) -> bool {
        let key = held.key.as_deref();
        self.circuits.is_open(&held.subject)
            || held.attempts > 0
            || key.is_some_and(|key| self.keys_with_dead_event.contains(key))
    }

    // ===== sending rows =====

    /// Returns the `seq` of the next row that may be sent now. A row that tests a half-open circuit (a canary) comes
    /// first, then a ready row, and then a row whose subject may not answer (a probe).
    pub(super) fn next_to_send(&mut self, now: Instant) -> Option<i64> {
        if let Some(seq) = self.circuits.next_canary(now) {
            return Some(seq);
        }
        while let Some(seq) = self.ready.pop_front() {
            let row = self.rows.get(&seq)?;
            match self.circuits.admit(&row.data, row.origin, now) {
                CircuitDecision::Send => return Some(seq),
                CircuitDecision::Probe => {
                    self.probes.push(seq, &row.data.subject, row.origin);
                    self.step_aside(seq);
                }
                CircuitDecision::Queued => self.step_aside(seq),
                CircuitDecision::Hold { reason } => self.hold_until_walk(seq, Some(reason)),
            }
        }
        // A row that a circuit has just queued can be that circuit's next canary.
        self.circuits
            .next_canary(now)
            .or_else(|| self.probes.next_to_send())
    }

    /// Removes and returns up to `limit` rows that have the ordering key of the row `first` and wait behind it, so that
    /// the queue writer can store them together. The list ends before a row whose circuit is open, because only single
    /// rows test a circuit.
    pub(super) fn take_followers(&mut self, first: i64, limit: usize) -> Vec<i64> {
        let has_closed_circuit = |seq: &i64| {
            let row = self.rows.get(seq);
            row.is_some_and(|row| !self.circuits.is_open(&row.data.subject))
        };
        let name = self.rows.get(&first).and_then(|row| row.key.as_ref());
        match name.and_then(|name| self.keys.get_mut(name)) {
            Some(key) if has_closed_circuit(&first) => {
                let candidates = key.followers.iter().take(limit);
                let count = candidates.take_while(|seq| has_closed_circuit(seq)).count();
                key.followers.drain(..count).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Puts rows from [`Self::take_followers`] that the queue writer has not stored back at the front of their key's
    /// waiting rows.
    pub(super) fn return_followers(&mut self, followers: &[i64]) {
        for &seq in followers.iter().rev() {
            if let Some(key) = self.key_of(seq) {
                key.followers.push_front(seq);
            }
        }
    }

    /// Gives a row that is now in flight the next send number. Send numbers show which of two rows was sent later.
    pub(super) fn on_sent(&mut self, seq: i64) {
        self.sends += 1;
        if let Some(row) = self.rows.get_mut(&seq) {
            row.send_number = self.sends;
        }
    }

    /// Turns a row that cannot be encoded as a message into a dead event.
    pub(super) fn on_unencodable(&mut self, seq: i64, error: String, now: Instant) {
        self.end_without_answer(seq, now);
        self.count_attempt(seq, error, RowFault::Unencodable, now);
    }

    // ===== the broker's answers =====

    /// Schedules the deletion of a row that the broker has confirmed, and lets the next row of its key go.
    pub(super) fn on_confirmed(&mut self, seq: i64, ack: &PublishAck, now: Instant) {
        let Some(row) = self.remove_published(seq, now) else {
            return;
        };
        self.confirmed.push(ConfirmedRow {
            seq,
            id: row.data.id,
            stream: Arc::clone(&ack.stream),
            stream_seq: ack.sequence,
        });
        if let Some(key) = row.key {
            self.advance_key(&key);
        }
    }

    /// Forgets the rows `run`, which the queue writer has stored in the consumers' queues with one commit. The writer
    /// has also deleted these rows from the outbox.
    pub(super) fn on_run_stored(&mut self, run: &[i64], now: Instant) {
        let mut key = None;
        for seq in run {
            key = self.remove_published(*seq, now).and_then(|row| row.key);
            self.in_memory.remove(seq);
        }
        if let Some(key) = key {
            self.advance_key(&key);
        }
    }

    /// Counts a row that the broker has stored, and removes it from the pending rows.
    fn remove_published(&mut self, seq: i64, now: Instant) -> Option<PendingRow> {
        self.end_probe(seq);
        self.end_with_answer(seq, now);
        let row = self.remove(seq)?;
        self.counts.published += 1;
        let filter = row.data.subject_filter();
        let event_type = &row.data.event_type;
        let of_type = self.confirmed_subjects.get(event_type);
        if !of_type.is_some_and(|subjects| subjects.contains(filter)) {
            let of_type = self.confirmed_subjects.entry(event_type.clone());
            of_type.or_default().insert(filter.to_owned());
        }
        self.confirmed_values.add(filter, &row.data.subject);
        self.broken_connections.remove(&seq);
        if let Some(key) = &row.key {
            self.keys_with_dead_event.remove(key);
        }
        Some(row)
    }

    /// Reacts to a publish that the broker has not confirmed.
    pub(super) fn on_failed(&mut self, seq: i64, failure: &PublishFailure, now: Instant) {
        self.end_probe(seq);
        let Some(row) = self.rows.get_mut(&seq) else {
            return;
        };
        let reaction = choose_reaction(row, failure.kind(), &self.circuits);
        row.has_timed_out_alone |= timed_out_alone(row, failure.kind(), &self.circuits);
        match reaction {
            FailureReaction::Resend => {
                self.end_without_answer(seq, now);
                self.make_ready_in_order(seq);
            }
            FailureReaction::CountAttempt => {
                self.end_with_answer(seq, now);
                self.count_attempt(seq, failure.to_string(), RowFault::Refused, now);
            }
            FailureReaction::OpenCircuit => {
                let timeout = (failure.kind() == FailureKind::TimedOut).then_some(row.send_number);
                self.circuits
                    .on_failed(&row.data, timeout, &failure.to_string(), now);
                self.step_aside(seq);
            }
            FailureReaction::HoldWithoutCircuit => {
                self.circuits.forget_answers(&row.data.subject);
                self.hold_until_walk(seq, Some(failure.to_string()));
            }
            FailureReaction::HoldSubject => {
                let reason = failure.to_string();
                for seq in self.circuits.on_unroutable(&row.data, failure, now) {
                    self.hold_until_walk(seq, Some(reason.clone()));
                }
                // The broker has just shown that no new consumer has bound all subjects, so other rows can be tried now.
                self.wants_walk |= failure.is_unbound && self.circuits.close_untested();
            }
        }
    }

    /// Puts a row back into `ready`, ahead of the rows with a higher `seq`. A row that breaks the connection thus
    /// reaches the front. After a reconnect, the engine sends the front row alone (slow start), which shows whether
    /// that row is the cause.
    fn make_ready_in_order(&mut self, seq: i64) {
        let first_later = self.ready.iter().position(|other| *other > seq);
        self.ready
            .insert(first_later.unwrap_or(self.ready.len()), seq);
    }

    /// Moves a row to the held table for a while, because the connection has ended while only this row was in flight.
    /// The row may be the cause, so the other rows go first. No attempt counts, because an outage can also be the
    /// cause.
    pub(super) fn on_connection_broken_by(
        &mut self,
        seq: i64,
        failure: &PublishFailure,
        now: Instant,
    ) {
        let Some(row) = self.rows.get(&seq) else {
            return;
        };
        let error =
            format!("the connection to the broker ended while this event was sent: {failure}");
        tracing::warn!(
            seq, message_id = %row.data.id, subject = %row.data.subject, error,
            "an event is held, and others go first"
        );
        self.end_without_answer(seq, now);
        if self.broken_connections.len() >= MAX_REMEMBERED {
            self.broken_connections.clear();
        }
        let times = self.broken_connections.entry(seq).or_default();
        *times += 1;
        let pause = BROKEN_CONNECTION_PAUSE.delay(*times);
        self.retry_after(pause, seq, error, now);
    }

    /// If the row `seq` was a probe, which tests whether its subject answers, moves the subject's waiting probes back
    /// to `ready`. `next_to_send` then decides about them again, by the result of this probe.
    fn end_probe(&mut self, seq: i64) {
        if self.probes.end(seq)
            && let Some(row) = self.rows.get(&seq)
        {
            let others = self.probes.take_subject(&row.data.subject);
            self.ready.extend(others);
        }
    }

    /// Informs the row's circuit that the stream has confirmed or refused the row.
    fn end_with_answer(&mut self, seq: i64, now: Instant) {
        if let Some(row) = self.rows.get(&seq)
            && let Some(released) =
                self.circuits
                    .on_answered(&row.data.subject, seq, row.send_number, now)
        {
            self.on_circuit_closed(released);
        }
    }

    /// Informs the row's circuit that the stream will not answer the row.
    fn end_without_answer(&mut self, seq: i64, now: Instant) {
        if let Some(row) = self.rows.get(&seq)
            && let Some(released) = self.circuits.on_unanswered(&row.data.subject, seq, now)
        {
            self.on_circuit_closed(released);
        }
    }

    /// Puts the rows that waited for a circuit ahead of the ready rows, and requests a walk for the subject's held rows.
    fn on_circuit_closed(&mut self, mut released: VecDeque<i64>) {
        released.append(&mut self.ready);
        self.ready = released;
        self.wants_walk = true;
    }

    /// If the row `seq`, which is its key's active row, blocks no key: lets the next row of its key go.
    fn step_aside(&mut self, seq: i64) {
        if let Some(name) = self.leave_key(seq) {
            self.advance_key(&name);
        }
    }

    /// If the row `seq` blocks no key: removes its key, and returns that key.
    fn leave_key(&mut self, seq: i64) -> Option<Arc<str>> {
        let row = self.rows.get_mut(&seq)?;
        row.key.take_if(|_| row.data.blocks_no_key())
    }

    /// Makes the next row of a key ready.
    fn advance_key(&mut self, name: &Arc<str>) {
        let Some(key) = self.keys.get_mut(name) else {
            return;
        };
        let next = key.followers.pop_front();
        key.has_active_row = next.is_some();
        match next {
            Some(seq) => self.ready.push_back(seq),
            None => self.forget_key_if_idle(name),
        }
    }

    /// Forgets an ordering key that has no row left to send or to move. If rows of the key were waiting for that in the
    /// held table, adds the key to `freed_keys`, so that they are requeued.
    fn forget_key_if_idle(&mut self, name: &Arc<str>) {
        if let Some(key) = self.keys.get(name)
            && !key.has_active_row
            && key.moving == 0
        {
            if key.defers_held_rows {
                self.freed_keys.push(Arc::clone(name));
            }
            self.keys.remove(name);
        }
    }

    /// Counts a failure that the row has caused. The row is held for a retry, or as dead.
    fn count_attempt(&mut self, seq: i64, error: String, fault: RowFault, now: Instant) {
        let Some(row) = self.rows.get_mut(&seq) else {
            return;
        };
        row.data.attempts = row.data.attempts.saturating_add(1);
        let attempts = row.data.attempts;
        let dead = fault == RowFault::Unencodable || attempts >= self.max_attempts;
        tracing::warn!(
            seq, message_id = %row.data.id, subject = %row.data.subject, attempts, dead, error,
            "an event could not be published"
        );
        self.counts.failed += 1;
        if dead {
            self.counts.dead += 1;
            let cause = HoldCause {
                reason: HeldReason::Dead,
                due_in: Duration::ZERO,
                error: Some(error),
            };
            self.hold_with_followers(seq, cause);
        } else {
            self.retry_after(self.backoff.delay(attempts), seq, error, now);
        }
    }

    fn retry_after(&mut self, due_in: Duration, seq: i64, error: String, now: Instant) {
        let due_at = now + due_in;
        self.next_retry_at = Some(self.next_retry_at.map_or(due_at, |next| next.min(due_at)));
        let cause = HoldCause {
            reason: HeldReason::Retrying,
            due_in,
            error: Some(error),
        };
        self.hold_with_followers(seq, cause);
    }

    // ===== moving rows to the held table =====

    /// Schedules the move of the row `seq` to the held table. The later rows of its ordering key move too, if they must
    /// wait for that row.
    fn hold_with_followers(&mut self, seq: i64, cause: HoldCause) {
        self.step_aside(seq);
        let reason = cause.reason;
        let Some(name) = self.hold_row(seq, cause) else {
            return;
        };
        if !self.blocks_key(reason) {
            // The row is dead and does not block its key. The key's later rows still wait until `on_moved` reports that
            // the row is in the held table. Until then, the row is in the outbox, and a relay that takes over would
            // publish it after the later rows.
            return;
        }
        if let Some(key) = self.keys.get_mut(&name) {
            key.has_active_row = false;
            for follower in mem::take(&mut key.followers) {
                self.hold_row(follower, HoldCause::BLOCKED);
            }
        }
    }

    /// Moves a row to the held table, until the next scan of that table (a walk). No search for the row's key is
    /// requested, because such a search would requeue the row at once, again and again. The exception is a row that others
    /// can pass, whose circuit keeps it in the held table.
    fn hold_until_walk(&mut self, seq: i64, error: Option<String>) {
        self.step_aside(seq);
        let may_be_passed = self.may_be_passed(seq);
        if let Some(key) = self.key_of(seq) {
            key.defers_held_rows = may_be_passed;
        }
        self.hold_with_followers(
            seq,
            HoldCause {
                error,
                ..HoldCause::BLOCKED
            },
        );
    }

    /// Returns whether the subject of the row `seq` is unbound, and its key can have later rows that pass it.
    fn may_be_passed(&self, seq: i64) -> bool {
        let is_unbound = |seq: &i64| {
            let row = self.row(*seq);
            row.is_some_and(|row| self.circuits.is_unbound(&row.subject))
        };
        let name = self.rows.get(&seq).and_then(|row| row.key.as_ref());
        let key = name.and_then(|name| self.keys.get(name));
        is_unbound(&seq)
            && key.is_some_and(|key| key.defers_held_rows || !key.followers.iter().all(is_unbound))
    }

    /// Returns whether the later rows of a key must wait for a row that is held for this reason.
    fn blocks_key(&self, reason: HeldReason) -> bool {
        reason != HeldReason::Dead || self.on_dead_event == DeadKeyPolicy::Block
    }

    /// Schedules the move of one row to the held table. Returns the row's key.
    fn hold_row(&mut self, seq: i64, cause: HoldCause) -> Option<Arc<str>> {
        if let Some(name) = self.leave_key(seq) {
            self.forget_key_if_idle(&name);
        }
        let row = self.remove(seq)?;
        if self.blocks_key(cause.reason)
            && let Some(key) = row.key.as_ref().and_then(|name| self.keys.get_mut(name))
        {
            key.moving += 1;
        }
        let subject = &row.data.subject;
        let filter = row.data.subject_filter();
        let waits_for_stream =
            cause.reason == HeldReason::Blocked && self.is_paused(subject, filter);
        let paused_subject = waits_for_stream.then(|| PausedSubject {
            subject: subject.clone(),
            filter: filter.to_owned(),
        });
        let hold = HoldMove {
            seq,
            id: row.data.id,
            reason: cause.reason,
            due_in: cause.due_in,
            attempts: row.data.attempts,
            error: cause.error,
        };
        self.moves.push_back(PendingMove {
            hold,
            key: row.key.clone(),
            paused_subject,
        });
        row.key
    }

    /// Returns whether the subject's circuit is open, or whether the limit on open circuits keeps the subject from
    /// getting one. In both cases, the subject's stream may take no events.
    fn is_paused(&self, subject: &str, filter: &str) -> bool {
        self.circuits.is_open(subject) || !self.circuits.has_room_for(filter)
    }

    fn remove(&mut self, seq: i64) -> Option<PendingRow> {
        self.probes.end(seq);
        let row = self.rows.remove(&seq)?;
        self.bytes = self.bytes.saturating_sub(row.data.size());
        Some(row)
    }

    /// Moves waiting rows to the held table, so that rows which can be sent fit into memory. The engine calls this method when
    /// memory is full and no row is ready.
    ///
    /// A few rows stay in memory to test each circuit. If even those rows take too much memory, they move too.
    pub(super) fn make_room(&mut self, now: Instant) {
        let quarter = self.max_rows / 4;
        self.hold_probes_beyond(quarter / 4, quarter);
        for keep in KEPT_PER_CIRCUIT {
            for seq in self.circuits.take_all_but(keep) {
                self.hold_with_followers(seq, HoldCause::BLOCKED);
            }
            self.hold_followers_of_paused_rows();
            if self.is_below_half(self.rows.len(), self.bytes) {
                return;
            }
        }
        self.shorten_long_keys();
        let paused = self.paused_rows();
        let paused_bytes = paused
            .iter()
            .filter_map(|seq| self.row(*seq))
            .map(OutboxRow::size)
            .sum();
        if !self.is_below_half(paused.len(), paused_bytes) {
            for seq in self.circuits.take_all(now) {
                self.hold_with_followers(seq, HoldCause::BLOCKED);
            }
            self.hold_probes_beyond(0, 0);
        }
    }

    fn hold_probes_beyond(&mut self, keep_new: usize, keep_requeued: usize) {
        for seq in self.probes.take_all_but(keep_new, keep_requeued) {
            self.hold_until_walk(seq, None);
        }
    }

    fn hold_followers_of_paused_rows(&mut self) {
        for seq in self.paused_rows() {
            if let Some(name) = self.rows.get(&seq).and_then(|row| row.key.clone()) {
                self.hold_followers_beyond(&name, 0);
            }
        }
    }

    fn shorten_long_keys(&mut self) {
        let long_keys = self
            .keys
            .iter()
            .filter(|(_, key)| key.followers.len() > KEPT_PER_KEY);
        let mut names: Vec<_> = long_keys.map(|(name, _)| Arc::clone(name)).collect();
        // The order of a hash map is random. Sorting lets the simulation tests reproduce a run from their random seed.
        names.sort_unstable();
        for name in names {
            self.hold_followers_beyond(&name, KEPT_PER_KEY);
        }
    }

    /// Returns the rows that wait for a circuit, or to be sent as a probe.
    fn paused_rows(&self) -> Vec<i64> {
        let mut paused = self.circuits.waiting();
        paused.extend(self.probes.waiting());
        paused
    }

    /// Returns whether this number of rows and of bytes takes less than half of the memory.
    const fn is_below_half(&self, rows: usize, bytes: usize) -> bool {
        2 * rows < self.max_rows && 2 * bytes < self.max_bytes
    }

    /// Moves the rows that wait behind an ordering key's active row to the held table, except the first `keep` rows.
    fn hold_followers_beyond(&mut self, name: &Arc<str>, keep: usize) {
        let Some(key) = self.keys.get_mut(name) else {
            return;
        };
        if key.followers.len() > keep {
            key.defers_held_rows = true;
            for seq in key.followers.split_off(keep) {
                self.hold_row(seq, HoldCause::BLOCKED);
            }
        }
    }

    // ===== the engine's statements =====

    /// Returns the number of confirmed rows that wait for their deletion.
    pub(super) const fn confirmed_len(&self) -> usize {
        self.confirmed.len()
    }

    pub(super) fn take_confirmed(&mut self) -> Vec<ConfirmedRow> {
        mem::take(&mut self.confirmed)
    }

    /// Takes back the rows of a failed deletion, so that the next deletion includes them.
    pub(super) fn on_deletion_failed(&mut self, mut rows: Vec<ConfirmedRow>) {
        rows.append(&mut self.confirmed);
        self.confirmed = rows;
    }

    pub(super) fn on_deleted(&mut self, rows: &[ConfirmedRow]) {
        for row in rows {
            self.in_memory.remove(&row.seq);
        }
    }

    /// Removes and returns up to `limit` moves, oldest first.
    pub(super) fn take_moves(&mut self, limit: usize) -> Vec<PendingMove> {
        let count = self.moves.len().min(limit);
        self.moves.drain(..count).collect()
    }

    /// Forgets rows that are now stored in the held table, and updates their keys.
    pub(super) fn on_moved(&mut self, moves: &[PendingMove]) {
        for moved in moves {
            self.in_memory.remove(&moved.hold.seq);
            // A stream's recovery starts a scan of the held table (a walk). If the stream has recovered during the
            // move, that walk may have missed this row, so another walk is requested.
            if let Some(paused) = &moved.paused_subject {
                self.wants_walk |= !self.is_paused(&paused.subject, &paused.filter);
            }
            let Some(name) = &moved.key else { continue };
            if self.blocks_key(moved.hold.reason) {
                if let Some(key) = self.keys.get_mut(name) {
                    key.moving = key.moving.saturating_sub(1);
                }
                self.forget_key_if_idle(name);
            } else {
                self.remember_dead_event(name);
                self.advance_key(name);
            }
        }
    }

    fn remember_dead_event(&mut self, key: &Arc<str>) {
        if self.keys_with_dead_event.len() >= MAX_REMEMBERED {
            self.keys_with_dead_event.clear();
        }
        self.keys_with_dead_event.insert(Arc::clone(key));
    }
}

/// Returns whether a row has timed out although its stream has answered a later row of the same subject.
fn timed_out_alone(row: &PendingRow, kind: FailureKind, circuits: &Circuits) -> bool {
    kind == FailureKind::TimedOut && circuits.has_answered_since(&row.data.subject, row.send_number)
}

/// Decides whether the connection, the row or the stream has caused a failure, and so what becomes of the row.
fn choose_reaction(row: &PendingRow, kind: FailureKind, circuits: &Circuits) -> FailureReaction {
    if timed_out_alone(row, kind, circuits) {
        // The stream works. The first time-out can be a lost answer, but a repeated failure points to the row.
        let has_failed_before = row.has_timed_out_alone || row.data.attempts > 0;
        return if has_failed_before {
            FailureReaction::CountAttempt
        } else {
            FailureReaction::Resend
        };
    }
    let gets_circuit =
        || circuits.is_open(&row.data.subject) || circuits.has_room_for(row.data.subject_filter());
    match kind {
        FailureKind::Disconnected => FailureReaction::Resend,
        FailureKind::Rejected => FailureReaction::CountAttempt,
        _ if !gets_circuit() => FailureReaction::HoldWithoutCircuit,
        FailureKind::Unroutable => FailureReaction::HoldSubject,
        FailureKind::Unavailable | FailureKind::NoStream | FailureKind::TimedOut => {
            FailureReaction::OpenCircuit
        }
    }
}
