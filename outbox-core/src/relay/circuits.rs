//! Pauses the subjects whose stream takes no events. Each subject has its own circuit breaker, because one stream can be full
//! while others work.
//!
//! | state | the subject's rows | next state |
//! |---|---|---|
//! | closed | are sent | open, when a publish fails and the event is not the cause |
//! | open | wait in memory | half-open, after a pause |
//! | half-open | are sent as canaries: 1, 2, 4, .. | open after a failure; closed after enough answers, or without rows |
//! | unroutable | wait in the held table | closed, at the first answer |
//!
//! A *canary* is a row that is sent to test whether the stream takes events again. A subject is *unroutable* if the
//! broker has no destination for it, which can last for days. Each *walk*, a scan of the held table, requeues one row
//! of such a subject as a canary. An unroutable subject is *unbound* if the cause is that nobody has subscribed to it. Other
//! rows can pass its rows (`passing.rs`).
//!
//! A subject can contain values of the event's fields, such as a tenant. Each resulting subject has its own circuit,
//! because each tenant can have its own stream. The number of circuits is limited. A failed row that gets no circuit
//! moves to the held table, until a walk requeues the row.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    mem,
    time::Duration,
};

use tokio::time::Instant;

use super::row_origin::RowOrigin;
use crate::{broker::PublishFailure, policy::Backoff, store::OutboxRow};

/// The time for which a circuit stays open after a failure.
const OPEN_PAUSE: Backoff =
    Backoff::exponential(Duration::from_millis(100), Duration::from_secs(5));
/// The time for which a circuit stays open while it has no rows in memory.
const OPEN_WITHOUT_ROWS: Duration = Duration::from_secs(5);
/// A half-open circuit sends rows as tests (canaries), and each answer allows one more of them in flight. The circuit
/// closes when that allowance exceeds this value.
const MAX_CANARIES: usize = 64;
/// The most circuits that are open at the same time.
const MAX_OPEN: usize = 256;
/// The most open circuits for the subjects of one filter, such as `shop.*.orders.placed`. Without this limit, one type
/// of event could use up all `MAX_OPEN` circuits.
const MAX_OPEN_PER_FILTER: usize = 32;
/// The most subjects whose last answer is remembered.
const MAX_ANSWERED_SUBJECTS: usize = 10_000;

/// The circuit of a subject, in any state but closed.
#[derive(Debug)]
struct Circuit {
    /// The subject with `*` for the values of the event's fields, such as `shop.*.orders.placed`.
    filter: String,
    /// The text of the failure, for operators.
    reason: String,
    opened_at: Instant,
    half_open_at: Instant,
    /// The number of failures since the stream's last answer.
    failures: u32,
    /// The send number of the subject's first row that has timed out. The scheduler numbers all its sends in order.
    first_timeout: Option<u64>,
    /// The rows that wait for the circuit to close, in their order.
    waiting: VecDeque<i64>,
    /// The waiting rows whose publish has timed out. They are tried last, because the cause may be one of these rows
    /// and not the stream.
    timed_out: VecDeque<i64>,
    /// The rows in flight that test the half-open circuit.
    canaries: Vec<i64>,
    /// The most canaries that may be in flight. Each answer raises the limit by one.
    canary_limit: usize,
    is_unroutable: bool,
    /// This is `None` unless the subject is unbound.
    unbound: Option<UnboundRows>,
}

/// What the walks have found out about the held rows of an unbound subject.
#[derive(Debug, Default)]
struct UnboundRows {
    /// The current walk has found a row.
    is_seen: bool,
    /// The last walk has found rows and no canary, because each row waits behind a row of another subject.
    is_untested: bool,
}

impl Circuit {
    fn new(filter: &str, now: Instant) -> Self {
        Self {
            filter: filter.to_owned(),
            reason: String::new(),
            opened_at: now,
            half_open_at: now,
            failures: 0,
            first_timeout: None,
            waiting: VecDeque::new(),
            timed_out: VecDeque::new(),
            canaries: Vec::new(),
            canary_limit: 1,
            is_unroutable: false,
            unbound: None,
        }
    }

    fn waiting_len(&self) -> usize {
        self.waiting.len() + self.timed_out.len()
    }

    fn is_empty(&self) -> bool {
        self.waiting_len() + self.canaries.len() == 0
    }

    /// Returns when the next canary may be sent, or `None` if no row waits or enough canaries are in flight.
    fn canary_due(&self) -> Option<Instant> {
        let can_send = self.canaries.len() < self.canary_limit && self.waiting_len() > 0;
        can_send.then_some(self.half_open_at)
    }

    /// Records that a row is no longer in flight. Returns whether the row was a canary.
    fn end_canary(&mut self, seq: i64) -> bool {
        let before = self.canaries.len();
        self.canaries.retain(|canary| *canary != seq);
        self.canaries.len() < before
    }
}

/// The circuits' decision about a row that is ready to be sent.
#[derive(Debug)]
pub(super) enum CircuitDecision {
    /// The row is sent now.
    Send,
    /// A subject of the same type of event has timed out, so the row's subject may not answer either. The row waits in
    /// `SubjectProbes`, which limits how many such rows are in flight.
    Probe,
    /// The subject's circuit has queued the row.
    Queued,
    /// The subject is unroutable, so the row moves to the held table.
    Hold { reason: String },
}

/// The circuits of all subjects. A subject without an entry has a closed circuit.
#[derive(Debug, Default)]
pub(super) struct Circuits {
    open: BTreeMap<String, Circuit>,
    /// For each subject, the send number of the latest send that the stream has confirmed or refused. The scheduler
    /// numbers all its sends in order.
    last_answered: HashMap<String, u64>,
}

impl Circuits {
    /// Returns whether the subject's circuit is open, half-open or unroutable.
    pub(super) fn is_open(&self, subject: &str) -> bool {
        self.open.contains_key(subject)
    }

    /// Returns whether another subject of this filter can get a circuit.
    pub(super) fn has_room_for(&self, filter: &str) -> bool {
        self.open.len() < MAX_OPEN && self.count_open(filter) < MAX_OPEN_PER_FILTER
    }

    fn count_open(&self, filter: &str) -> usize {
        let circuits = self.open.values();
        circuits.filter(|circuit| circuit.filter == filter).count()
    }

    /// Returns a name and a reason per filter, for the relay's status. The name is the subject if only one subject of the
    /// filter is unavailable, and otherwise the filter.
    pub(super) fn unavailable(&self) -> impl Iterator<Item = (String, String)> {
        let mut by_filter = BTreeMap::new();
        for (subject, circuit) in &self.open {
            by_filter
                .entry(&circuit.filter)
                .and_modify(|(name, _)| *name = &circuit.filter)
                .or_insert((subject, &circuit.reason));
        }
        let entries = by_filter.into_values();
        entries.map(|(name, reason)| (name.clone(), reason.clone()))
    }

    pub(super) fn open_subjects(&self) -> Vec<String> {
        self.open.keys().cloned().collect()
    }

    /// Returns whether the stream has confirmed or refused a row of this subject that was sent after `send_number`.
    pub(super) fn has_answered_since(&self, subject: &str, send_number: u64) -> bool {
        self.last_answered
            .get(subject)
            .is_some_and(|last| *last > send_number)
    }

    /// Returns whether another subject of the row's filter has timed out, and the row's subject has not answered since.
    fn needs_probe(&self, row: &OutboxRow) -> bool {
        let timeouts = self.open.values().filter_map(|circuit| {
            let timeout = circuit.first_timeout?;
            (circuit.filter == row.subject_filter()).then_some(timeout)
        });
        timeouts
            .max()
            .is_some_and(|timeout| !self.has_answered_since(&row.subject, timeout))
    }

    /// Forgets that the stream has answered rows of this subject. The scheduler calls this method when the subject has
    /// failed and no circuit is left for it. An old answer would make `needs_probe` treat the subject as working.
    pub(super) fn forget_answers(&mut self, subject: &str) {
        self.last_answered.remove(subject);
    }

    /// Returns a waiting row that may test its half-open circuit now.
    pub(super) fn next_canary(&mut self, now: Instant) -> Option<i64> {
        let mut circuits = self.open.values_mut();
        let circuit =
            circuits.find(|circuit| circuit.canary_due().is_some_and(|due_at| due_at <= now))?;
        let seq = circuit
            .waiting
            .pop_front()
            .or_else(|| circuit.timed_out.pop_front())?;
        circuit.canaries.push(seq);
        Some(seq)
    }

    /// Returns the earliest time at which a row may test its circuit.
    pub(super) fn next_canary_at(&self) -> Option<Instant> {
        self.open.values().filter_map(Circuit::canary_due).min()
    }

    /// Decides whether a ready row is sent now. If the row has to wait for its circuit, the circuit queues the row.
    pub(super) fn admit(
        &mut self,
        row: &OutboxRow,
        origin: RowOrigin,
        now: Instant,
    ) -> CircuitDecision {
        let Some(circuit) = self.open.get_mut(&row.subject) else {
            return if self.needs_probe(row) {
                CircuitDecision::Probe
            } else {
                CircuitDecision::Send
            };
        };
        if circuit.is_unroutable {
            // A requeued row need not wait for `half_open_at`, because it was requeued in order to test the circuit.
            let is_canary = circuit.is_empty()
                && (origin == RowOrigin::Requeued || circuit.half_open_at <= now);
            if !is_canary {
                return CircuitDecision::Hold {
                    reason: circuit.reason.clone(),
                };
            }
            circuit.half_open_at = now;
        }
        circuit.waiting.push_back(row.seq);
        CircuitDecision::Queued
    }

    /// Returns whether a held row of this subject may return to the outbox. A closed circuit allows every row. An
    /// unroutable subject is allowed one row as a test, and then none for `OPEN_WITHOUT_ROWS`. Other circuits allow no
    /// row.
    pub(super) fn permit_requeue(&mut self, subject: &str, now: Instant) -> bool {
        let Some(circuit) = self.open.get_mut(subject) else {
            return true;
        };
        let needs_canary =
            circuit.is_unroutable && circuit.is_empty() && circuit.half_open_at <= now;
        if needs_canary {
            circuit.half_open_at = now + OPEN_WITHOUT_ROWS;
        }
        needs_canary
    }

    /// Closes the circuits of unroutable subjects that have no rows left: none in memory, and none that was requeued
    /// during the complete scan of the held table that began at `walk_began`.
    pub(super) fn close_unused(&mut self, walk_began: Instant) {
        self.open.retain(|_, circuit| {
            let is_used =
                !circuit.is_unroutable || !circuit.is_empty() || circuit.half_open_at > walk_began;
            let Some(rows) = &mut circuit.unbound else {
                return is_used;
            };
            rows.is_untested = mem::take(&mut rows.is_seen) && !is_used;
            is_used || rows.is_untested
        });
    }

    pub(super) fn is_unbound(&self, subject: &str) -> bool {
        let circuit = self.open.get(subject);
        circuit.is_some_and(|circuit| circuit.unbound.is_some())
    }

    pub(super) fn unbound_subjects(&self) -> Vec<String> {
        let subjects = self.open.keys().filter(|subject| self.is_unbound(subject));
        subjects.cloned().collect()
    }

    /// Records that the held table has a row of this subject.
    pub(super) fn on_held_row(&mut self, subject: &str) {
        let circuit = self.open.get_mut(subject);
        if let Some(rows) = circuit.and_then(|circuit| circuit.unbound.as_mut()) {
            rows.is_seen = true;
        }
    }

    /// Closes the circuits of the unbound subjects that get no canary, so that their rows pass and are tried. Returns whether
    /// there was such a circuit.
    pub(super) fn close_untested(&mut self) -> bool {
        self.close_unbound(|rows| rows.is_untested)
    }

    fn close_unbound(&mut self, is_wanted: impl Fn(&UnboundRows) -> bool) -> bool {
        let before = self.open.len();
        self.open.retain(|_, circuit| {
            !(circuit.is_empty() && circuit.unbound.as_ref().is_some_and(&is_wanted))
        });
        self.open.len() < before
    }

    /// Records that the stream has confirmed or refused a row. If the circuit closes, returns the rows that waited for it.
    pub(super) fn on_answered(
        &mut self,
        subject: &str,
        seq: i64,
        send_number: u64,
        now: Instant,
    ) -> Option<VecDeque<i64>> {
        self.remember_answer(subject, send_number);
        let circuit = self.open.get_mut(subject)?;
        circuit.end_canary(seq);
        circuit.canary_limit += 1;
        circuit.failures = 0;
        if circuit.is_unroutable || circuit.canary_limit > MAX_CANARIES || circuit.is_empty() {
            return self.close(subject, now);
        }
        None
    }

    fn remember_answer(&mut self, subject: &str, send_number: u64) {
        if let Some(last) = self.last_answered.get_mut(subject) {
            *last = send_number.max(*last);
            return;
        }
        if self.last_answered.len() >= MAX_ANSWERED_SUBJECTS {
            self.last_answered.clear();
        }
        self.last_answered.insert(subject.to_owned(), send_number);
    }

    /// Records that a row is no longer in flight, although its stream has not answered. Closes the circuit if no row is
    /// left to test it. Returns `Some` with an empty list if the circuit has closed.
    pub(super) fn on_unanswered(
        &mut self,
        subject: &str,
        seq: i64,
        now: Instant,
    ) -> Option<VecDeque<i64>> {
        let circuit = self.open.get_mut(subject)?;
        circuit.end_canary(seq);
        if circuit.is_empty() {
            return self.close(subject, now);
        }
        None
    }

    fn close(&mut self, subject: &str, now: Instant) -> Option<VecDeque<i64>> {
        let mut circuit = self.open.remove(subject)?;
        // A new consumer binds all its subjects together. No row may pass the rows of the others until they are tried again.
        if circuit.unbound.is_some() {
            self.close_unbound(|_| true);
        }
        if self.count_open(&circuit.filter) == 0 {
            tracing::info!(subject, paused_for = ?(now - circuit.opened_at), "the stream takes events again");
        }
        circuit.waiting.append(&mut circuit.timed_out);
        Some(circuit.waiting)
    }

    /// Opens the circuit after a failure that the event has not caused, and queues the row. If the publish has timed out,
    /// `timeout` is its send number.
    pub(super) fn on_failed(
        &mut self,
        row: &OutboxRow,
        timeout: Option<u64>,
        reason: &str,
        now: Instant,
    ) {
        let subject = row.subject.as_str();
        let filter = row.subject_filter();
        if !self.is_open(subject) && self.count_open(filter) == 0 {
            tracing::warn!(
                subject,
                reason,
                "the stream takes no events of this subject; they wait"
            );
        }
        let circuit = self
            .open
            .entry(subject.to_owned())
            .or_insert_with(|| Circuit::new(filter, now));
        // Rows that were sent together fail together, and should count as one failure. So only the first failed row and
        // each failed test row (canary) lengthen the pause.
        if circuit.end_canary(row.seq) || circuit.failures == 0 {
            circuit.failures = circuit.failures.saturating_add(1);
            circuit.half_open_at = now + OPEN_PAUSE.delay(circuit.failures);
            reason.clone_into(&mut circuit.reason);
        }
        circuit.canary_limit = 1;
        circuit.is_unroutable = false;
        circuit.unbound = None;
        circuit.first_timeout = circuit.first_timeout.or(timeout);
        match timeout {
            Some(_) => circuit.timed_out.push_back(row.seq),
            None => circuit.waiting.push_back(row.seq),
        }
    }

    /// Records that the broker has no destination for the row's subject. Returns the rows to hold, including `row`.
    pub(super) fn on_unroutable(
        &mut self,
        row: &OutboxRow,
        failure: &PublishFailure,
        now: Instant,
    ) -> Vec<i64> {
        let reason = failure.to_string();
        self.on_failed(row, None, &reason, now);
        let Some(circuit) = self.open.get_mut(&row.subject) else {
            return Vec::new();
        };
        circuit.is_unroutable = true;
        circuit.unbound = failure.is_unbound.then(UnboundRows::default);
        circuit.reason = reason;
        circuit
            .waiting
            .drain(..)
            .chain(circuit.timed_out.drain(..))
            .collect()
    }

    /// Returns the rows that wait for any circuit.
    pub(super) fn waiting(&self) -> Vec<i64> {
        let circuits = self.open.values();
        let rows = circuits.flat_map(|circuit| circuit.waiting.iter().chain(&circuit.timed_out));
        rows.copied().collect()
    }

    /// Removes and returns all waiting rows. Their circuits stay open for a while, so that the rows are not requeued at once.
    pub(super) fn take_all(&mut self, now: Instant) -> Vec<i64> {
        for circuit in self.open.values_mut() {
            circuit.half_open_at = now + OPEN_WITHOUT_ROWS;
        }
        self.take_all_but(0)
    }

    /// Closes the circuits whose pause has ended and that have no row in memory, so that their held rows can be requeued.
    pub(super) fn close_empty(&mut self, now: Instant) {
        self.open.retain(|_, circuit| {
            circuit.is_unroutable || !circuit.is_empty() || circuit.half_open_at > now
        });
    }

    /// Removes and returns the waiting rows, last rows first, until each circuit has at most `keep` rows left.
    pub(super) fn take_all_but(&mut self, keep: usize) -> Vec<i64> {
        let mut taken = Vec::new();
        for circuit in self.open.values_mut() {
            while circuit.waiting_len() > keep {
                taken.extend(
                    circuit
                        .timed_out
                        .pop_back()
                        .or_else(|| circuit.waiting.pop_back()),
                );
            }
        }
        taken
    }
}
