//! Circuit breakers. Each subject has one, because one stream can be full while others work.
//!
//! A circuit opens when a publish fails and the event is not the cause. After a pause it is half-open: one row is sent,
//! then two, then four. It closes when enough of them are confirmed, or when no row waits for it.
//!
//! An unroutable subject can stay so for days. Its rows wait in the held table, where the first row of each key has the reason. Each walk returns
//! one of them, and the first answer closes the circuit.
//!
//! A subject with fields has one circuit per value, because each tenant can have its own stream. The number of circuits is
//! limited. A failed row for which there is no circuit moves to the held table, and a walk returns it.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    time::Duration,
};

use tokio::time::Instant;

use crate::{policy::Backoff, store::OutboxRow};

/// How long a circuit stays open after a failure.
const PAUSE: Backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(5));
/// How long a circuit stays open without rows.
const EMPTY: Duration = Duration::from_secs(5);
/// The circuit closes once so many rows may try it at the same time.
const TRUSTED: usize = 64;
/// Circuits that are open at the same time, at most.
const MOST: usize = 256;
/// The same for the subjects of one filter, so that other events still find a circuit.
const MOST_PER_FILTER: usize = 32;
/// Subjects whose last answer is remembered, at most.
const REMEMBERED: usize = 10_000;

/// The open circuit of a subject.
#[derive(Debug)]
struct Circuit {
    /// The subject with `*` for its fields.
    filter: String,
    reason: String,
    since: Instant,
    /// Half-open from then on.
    until: Instant,
    /// Failures without a success in between.
    rounds: u32,
    /// The `sent` number of its first row that timed out.
    silent_since: Option<u64>,
    /// Rows that wait for it, in their order.
    queue: VecDeque<i64>,
    /// Those that timed out. They are tried last, as one of them may be the cause.
    late: VecDeque<i64>,
    /// The rows that test the half-open circuit now.
    canaries: Vec<i64>,
    /// How many may do so at the same time.
    allowed: usize,
    /// Its rows wait in the held table.
    is_unroutable: bool,
}

impl Circuit {
    fn waiting(&self) -> usize {
        self.queue.len() + self.late.len()
    }

    fn is_empty(&self) -> bool {
        self.waiting() + self.canaries.len() == 0
    }

    fn takes_a_canary(&self) -> bool {
        self.canaries.len() < self.allowed && self.waiting() > 0
    }

    fn end_canary(&mut self, seq: i64) -> bool {
        let before = self.canaries.len();
        self.canaries.retain(|canary| *canary != seq);
        self.canaries.len() < before
    }
}

#[derive(Debug, Default)]
pub(super) struct Circuits {
    open: BTreeMap<String, Circuit>,
    /// For each subject, the highest `sent` number that its stream has confirmed or refused.
    answered: HashMap<String, u64>,
}

impl Circuits {
    pub(super) fn is_open(&self, subject: &str) -> bool {
        self.open.contains_key(subject)
    }

    /// Whether another subject of this filter can get a circuit.
    pub(super) fn has_room_for(&self, filter: &str) -> bool {
        self.open.len() < MOST && self.count(filter) < MOST_PER_FILTER
    }

    fn count(&self, filter: &str) -> usize {
        let circuits = self.open.values();
        circuits.filter(|circuit| circuit.filter == filter).count()
    }

    /// One entry per filter for operators, with a reason. It names the subject if only one is unavailable.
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

    /// The subjects with an open circuit, each with the reason.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.open
            .iter()
            .map(|(subject, circuit)| (subject.as_str(), circuit.reason.as_str()))
    }

    /// Whether the stream has confirmed or refused a row of this subject that was sent later.
    pub(super) fn answered_since(&self, subject: &str, sent: u64) -> bool {
        self.answered.get(subject).is_some_and(|last| *last > sent)
    }

    /// Whether another subject of the row's filter has timed out, and the row's subject has not answered since.
    pub(super) fn needs_probe(&self, row: &OutboxRow) -> bool {
        let silent = self.open.values().filter_map(|circuit| {
            let since = circuit.silent_since?;
            (circuit.filter == row.subject_filter()).then_some(since)
        });
        silent
            .max()
            .is_some_and(|since| !self.answered_since(&row.subject, since))
    }

    /// A subject that has no circuit does not answer any more.
    pub(super) fn forget_answer(&mut self, subject: &str) {
        self.answered.remove(subject);
    }

    /// A row that is to try a circuit.
    pub(super) fn next_canary(&mut self, now: Instant) -> Option<i64> {
        let mut half_open = self
            .open
            .values_mut()
            .filter(|circuit| circuit.until <= now);
        let circuit = half_open.find(|circuit| circuit.takes_a_canary())?;
        let seq = circuit
            .queue
            .pop_front()
            .or_else(|| circuit.late.pop_front())?;
        circuit.canaries.push(seq);
        Some(seq)
    }

    /// When a row may try a circuit next.
    pub(super) fn next_canary_at(&self) -> Option<Instant> {
        let waiting = self
            .open
            .values()
            .filter(|circuit| circuit.takes_a_canary());
        waiting.map(|circuit| circuit.until).min()
    }

    /// The reason, if a row of this subject is to be held now. A row that has `returned` tries the circuit instead.
    pub(super) fn holds(&mut self, subject: &str, returned: bool, now: Instant) -> Option<String> {
        let circuit = self.open.get_mut(subject).filter(|it| it.is_unroutable)?;
        if circuit.is_empty() && (returned || circuit.until <= now) {
            circuit.until = now;
            return None;
        }
        Some(circuit.reason.clone())
    }

    /// Whether a held row of this subject may return. An unroutable subject gets one row at a time.
    pub(super) fn takes_held(&mut self, subject: &str, now: Instant) -> bool {
        let Some(circuit) = self.open.get_mut(subject) else {
            return true;
        };
        let takes = circuit.is_unroutable && circuit.is_empty() && circuit.until <= now;
        if takes {
            circuit.until = now + EMPTY;
        }
        takes
    }

    /// Closes the circuits of unroutable subjects for which a whole walk has found no row.
    pub(super) fn close_unused(&mut self, walk_began: Instant) {
        self.open
            .retain(|_, it| !it.is_unroutable || !it.is_empty() || it.until > walk_began);
    }

    /// Keeps a row if its circuit is open.
    pub(super) fn keep(&mut self, subject: &str, seq: i64) -> bool {
        let circuit = self.open.get_mut(subject);
        circuit
            .map(|circuit| circuit.queue.push_back(seq))
            .is_some()
    }

    /// The stream has answered a row. If that closes the circuit, returns the rows that waited.
    pub(super) fn answered(
        &mut self,
        subject: &str,
        seq: i64,
        sent: u64,
        now: Instant,
    ) -> Option<VecDeque<i64>> {
        match self.answered.get_mut(subject) {
            Some(last) => *last = sent.max(*last),
            None => {
                if self.answered.len() >= REMEMBERED {
                    self.answered.clear();
                }
                self.answered.insert(subject.to_owned(), sent);
            }
        }
        let circuit = self.open.get_mut(subject)?;
        circuit.end_canary(seq);
        circuit.allowed += 1;
        circuit.rounds = 0;
        let done = circuit.is_unroutable || circuit.allowed > TRUSTED || circuit.is_empty();
        done.then(|| self.close(subject, now)).flatten()
    }

    /// A row has left without an answer. Returns the rows that waited if no row is left to try the circuit.
    pub(super) fn left(&mut self, subject: &str, seq: i64, now: Instant) -> Option<VecDeque<i64>> {
        let circuit = self.open.get_mut(subject)?;
        circuit.end_canary(seq);
        circuit
            .is_empty()
            .then(|| self.close(subject, now))
            .flatten()
    }

    fn close(&mut self, subject: &str, now: Instant) -> Option<VecDeque<i64>> {
        let mut circuit = self.open.remove(subject)?;
        if self.count(&circuit.filter) == 0 {
            tracing::info!(subject, paused_for = ?(now - circuit.since), "the stream takes events again");
        }
        circuit.queue.append(&mut circuit.late);
        Some(circuit.queue)
    }

    /// A publish failed, and the event is not the cause. The row waits. After a time-out, `timed_out` has its `sent` number.
    pub(super) fn failed(
        &mut self,
        row: &OutboxRow,
        timed_out: Option<u64>,
        reason: &str,
        now: Instant,
    ) {
        let (seq, subject, filter) = (row.seq, row.subject.as_str(), row.subject_filter());
        if !self.is_open(subject) && self.count(filter) == 0 {
            tracing::warn!(
                subject,
                reason,
                "the stream takes no events of this subject; they wait"
            );
        }
        let circuit = self
            .open
            .entry(subject.to_owned())
            .or_insert_with(|| Circuit {
                filter: filter.to_owned(),
                reason: String::new(),
                since: now,
                until: now,
                rounds: 0,
                silent_since: None,
                queue: VecDeque::new(),
                late: VecDeque::new(),
                canaries: Vec::new(),
                allowed: 1,
                is_unroutable: false,
            });
        // Rows that were sent together fail together, and count as one failure.
        if circuit.end_canary(seq) || circuit.rounds == 0 {
            circuit.rounds = circuit.rounds.saturating_add(1);
            circuit.until = now + PAUSE.delay(circuit.rounds);
            reason.clone_into(&mut circuit.reason);
        }
        (circuit.allowed, circuit.is_unroutable) = (1, false);
        circuit.silent_since = circuit.silent_since.or(timed_out);
        if timed_out.is_some() {
            circuit.late.push_back(seq);
        } else {
            circuit.queue.push_back(seq);
        }
    }

    /// The broker has no destination for the row's subject. Returns the rows to hold, this one included.
    pub(super) fn unroutable(&mut self, row: &OutboxRow, reason: &str, now: Instant) -> Vec<i64> {
        self.failed(row, None, reason, now);
        let Some(circuit) = self.open.get_mut(&row.subject) else {
            return Vec::new();
        };
        circuit.is_unroutable = true;
        reason.clone_into(&mut circuit.reason);
        circuit
            .queue
            .drain(..)
            .chain(circuit.late.drain(..))
            .collect()
    }

    /// The rows that wait for a circuit.
    pub(super) fn waiting(&self) -> Vec<i64> {
        let rows = |circuit: &Circuit| {
            circuit
                .queue
                .iter()
                .chain(&circuit.late)
                .copied()
                .collect::<Vec<_>>()
        };
        self.open.values().flat_map(rows).collect()
    }

    /// Takes all waiting rows out of memory. Their circuits stay open for a while, so that the rows do not come back at once.
    pub(super) fn take_all(&mut self, now: Instant) -> Vec<i64> {
        for circuit in self.open.values_mut() {
            circuit.until = now + EMPTY;
        }
        self.take_all_but(0)
    }

    /// Closes the circuits whose rows were taken out of memory some time ago.
    pub(super) fn close_empty(&mut self, now: Instant) {
        self.open
            .retain(|_, it| it.is_unroutable || !it.is_empty() || it.until > now);
    }

    /// Takes the rows out of memory that wait behind the first `few` of each circuit, the last ones first.
    pub(super) fn take_all_but(&mut self, few: usize) -> Vec<i64> {
        let mut taken = Vec::new();
        for circuit in self.open.values_mut() {
            while circuit.waiting() > few {
                taken.extend(circuit.late.pop_back().or_else(|| circuit.queue.pop_back()));
            }
        }
        taken
    }
}
