//! The rows that the relay has in memory, and what becomes of each. A state machine without I/O.
//!
//! ```text
//!              read               next               confirmed
//! outbox ─┬──────────► ready ─────────────► in flight ─────────► deleted from the outbox
//!         │             ▲ ▲                  │ │ │ refused
//!         ├► key's ─────┘ │ circuit closes   │ │ └─────────────► moved to the held table,
//!         │  queue        └─ circuit's ◄─────┘ │                 and back when it may go
//!         │                  queue             │ disconnected
//!         │                                    └───────────────► ready
//!         └ a lower row of its key is held ────────────────────► moved to the held table
//! ```
//!
//! When memory is full, rows that wait in a queue move to the held table as well.
//!
//! The order of a key rests on three rules:
//!
//! * One row of a key is in flight at a time. The next one goes when that one is confirmed, or stored as dead. If the broker is in
//!   the outbox's database, the row can take its followers along, because they are stored in the same commit.
//! * When a row moves to the held table, the rows of its key that wait in memory follow.
//! * A row that is read moves as well while a lower row of its key is held, or is on its way there.

use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use super::{circuits::Circuits, options::RelayOptions, probes::Probes};
use crate::{
    broker::{FailureKind, PublishAck, PublishFailure},
    policy::{Backoff, DeadKeyPolicy},
    store::{HeldReason, HeldSummary, HoldMove, OutboxRow, SeqRuns, Settled},
};

/// When memory is full, so many rows stay to try each circuit with; if that is not enough, fewer.
const CANARIES: [usize; 3] = [64, 8, 1];
/// And so many rows of each key.
const KEY_QUEUE: usize = 64;
/// How long a row is held at which the connection ended.
const CONNECTION_PAUSE: Backoff =
    Backoff::exponential(Duration::from_secs(5), Duration::from_mins(5));
/// Keys whose last row is dead, and rows at which the connection ended, that are remembered at most.
const REMEMBERED: usize = 10_000;

/// A row that is to be published.
#[derive(Debug)]
struct Row {
    data: OutboxRow,
    key: Option<Arc<str>>,
    /// When it was sent last, counted in rows.
    sent: u64,
    /// It timed out while later rows of its subject were confirmed.
    timed_out: bool,
    /// It came back from the held table.
    returned: bool,
}

/// An ordering key of which rows are in memory, or on their way to the held table.
#[derive(Debug, Default)]
struct Key {
    /// A row of it is on its way, so that the others wait.
    busy: bool,
    /// The rows that wait for that one, in order.
    queue: VecDeque<i64>,
    /// Rows on their way to the held table that later ones must wait for.
    moving: usize,
    /// Its held rows stay where they are until those in memory are published.
    held_stay: bool,
}

/// A move to the held table, and the key that it belongs to.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) hold: HoldMove,
    pub(super) key: Option<Arc<str>>,
    /// The subject and its filter, if the row waits for its stream.
    waits_for: Option<(String, String)>,
}

/// The counts of published, failed and dead rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) published: u64,
    pub(super) failed: u64,
    pub(super) dead: u64,
}

#[derive(Debug)]
pub(super) struct Scheduler {
    max_attempts: u32,
    backoff: Backoff,
    pub(super) on_dead_event: DeadKeyPolicy,
    capacity: usize,
    capacity_bytes: usize,
    /// The numbers of all rows that were read and are neither deleted nor moved. Reads leave them out.
    numbers: BTreeSet<i64>,
    /// Those of them that are still to be published.
    rows: HashMap<i64, Row>,
    bytes: usize,
    ready: VecDeque<i64>,
    keys: HashMap<Arc<str>, Key>,
    /// Keys whose last row is dead: their next rows come back one by one, as the cause may be the same.
    doubtful: HashSet<Arc<str>>,
    /// How often the connection ended while only this row was in flight.
    lost_connections: HashMap<i64, u32>,
    pub(super) circuits: Circuits,
    pub(super) probes: Probes,
    sent: u64,
    confirmed: Vec<Settled>,
    moves: VecDeque<Move>,
    next_due: Option<Instant>,
    may_return: bool,
    /// Keys whose next held rows may come back.
    free_keys: Vec<Arc<str>>,
    pub(super) tally: Tally,
    /// The subjects of the rows that were confirmed since the last report.
    pub(super) subjects: HashSet<String>,
}

impl Scheduler {
    pub(super) fn new(options: &RelayOptions) -> Self {
        Self {
            max_attempts: options.max_attempts,
            backoff: options.backoff,
            on_dead_event: options.on_dead_event,
            capacity: options.buffered.max(2 * options.batch as usize),
            capacity_bytes: options.buffered_bytes.max(1),
            numbers: BTreeSet::new(),
            rows: HashMap::new(),
            bytes: 0,
            ready: VecDeque::new(),
            keys: HashMap::new(),
            doubtful: HashSet::new(),
            lost_connections: HashMap::new(),
            circuits: Circuits::default(),
            probes: Probes::new(options.window),
            sent: 0,
            confirmed: Vec::new(),
            moves: VecDeque::new(),
            next_due: None,
            may_return: false,
            free_keys: Vec::new(),
            tally: Tally::default(),
            subjects: HashSet::new(),
        }
    }

    /// Whether `more` rows fit into memory.
    pub(super) fn has_room_for(&self, more: usize) -> bool {
        self.numbers.len() + more <= self.capacity && self.bytes < self.capacity_bytes
    }

    /// The numbers that a read is to leave out.
    pub(super) fn numbers(&self) -> SeqRuns {
        SeqRuns::of(self.numbers.iter().copied())
    }

    /// Whether the row of this number is in memory.
    pub(super) fn contains(&self, seq: i64) -> bool {
        self.numbers.contains(&seq)
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn has_moves(&self) -> bool {
        !self.moves.is_empty()
    }

    /// Nothing waits to be deleted or moved.
    pub(super) fn settled_all(&self) -> bool {
        self.confirmed.is_empty() && self.moves.is_empty()
    }

    /// The keys whose next held rows may come back, since those in memory are through.
    pub(super) fn take_free_keys(&mut self) -> Vec<Arc<str>> {
        mem::take(&mut self.free_keys)
    }

    /// Whether a stream takes events again, so that those that waited for it may come back.
    pub(super) const fn take_may_return(&mut self) -> bool {
        mem::replace(&mut self.may_return, false)
    }

    /// When the next row that was refused is due.
    pub(super) const fn take_next_due(&mut self) -> Option<Instant> {
        self.next_due.take()
    }

    // ===== rows come in =====

    /// Takes rows that were read, in the order of their numbers. `lowest` has the lowest held number of each key,
    /// `returned` the numbers that have just come back.
    pub(super) fn admit(
        &mut self,
        rows: Vec<OutboxRow>,
        lowest: &HashMap<String, i64>,
        returned: &HashSet<i64>,
    ) {
        for data in rows {
            let seq = data.seq;
            if !self.numbers.insert(seq) {
                continue;
            }
            self.bytes += data.size();
            let follows = data.key.as_ref().and_then(|key| lowest.get(key));
            let follows = follows.is_some_and(|lowest| *lowest < seq);
            let key = data.key.as_deref().map(|name| {
                let known = self.keys.get_key_value(name);
                known.map_or_else(|| Arc::from(name), |(name, _)| Arc::clone(name))
            });
            let row = Row {
                data,
                key: key.clone(),
                sent: 0,
                timed_out: false,
                returned: returned.contains(&seq),
            };
            self.rows.insert(seq, row);
            let Some(name) = key else {
                self.ready.push_back(seq);
                continue;
            };
            let key = self.keys.entry(name).or_default();
            key.held_stay |= returned.contains(&seq);
            if follows || key.moving > 0 {
                self.move_out(seq, HeldReason::Blocked, Duration::ZERO, None);
            } else if key.busy {
                key.queue.push_back(seq);
            } else {
                key.busy = true;
                self.ready.push_back(seq);
            }
        }
    }

    /// Whether held rows of this subject and key may come back.
    pub(super) fn takes(&mut self, head: &HeldSummary, now: Instant) -> bool {
        let shut = head.key.as_deref().and_then(|key| self.keys.get(key));
        !shut.is_some_and(|key| key.held_stay) && self.circuits.takes_held(&head.subject, now)
    }

    /// Whether this row is to come back alone, since the next one of its key may fail as well.
    pub(super) fn comes_alone(&self, head: &HeldSummary) -> bool {
        let key = head.key.as_deref();
        // An unroutable subject gets one row per walk. A later row of this key would be that row, and be held again unsent.
        self.circuits.is_open(&head.subject)
            || head.attempts > 0
            || key.is_some_and(|key| self.doubtful.contains(key))
    }

    // ===== rows go out =====

    /// The next row to send, if one may go now.
    pub(super) fn next(&mut self, now: Instant) -> Option<i64> {
        if let Some(seq) = self.circuits.next_canary(now) {
            return Some(seq);
        }
        while let Some(seq) = self.ready.pop_front() {
            let row = self.rows.get(&seq)?;
            if let Some(reason) = self.circuits.holds(&row.data.subject, row.returned, now) {
                self.hold_until_walk(seq, Some(reason));
                continue;
            }
            if self.circuits.keep(&row.data.subject, seq) {
                continue;
            }
            if !self.circuits.needs_probe(&row.data) {
                return Some(seq);
            }
            self.probes.push(seq, &row.data.subject, row.returned);
        }
        self.circuits
            .next_canary(now)
            .or_else(|| self.probes.next())
    }

    /// Takes up to `limit` rows that wait behind the row `first` for their key. An open circuit is tried with single rows.
    pub(super) fn take_followers(&mut self, first: i64, limit: usize) -> Vec<i64> {
        let is_closed = |seq: &i64| {
            let row = self.rows.get(seq);
            row.is_some_and(|row| !self.circuits.is_open(&row.data.subject))
        };
        let name = self.rows.get(&first).and_then(|row| row.key.as_ref());
        match name.and_then(|name| self.keys.get_mut(name)) {
            Some(key) if is_closed(&first) => {
                let count = key
                    .queue
                    .iter()
                    .take(limit)
                    .take_while(|seq| is_closed(seq))
                    .count();
                key.queue.drain(..count).collect()
            }
            _ => Vec::new(),
        }
    }

    /// These followers were not stored, and wait for their key again.
    pub(super) fn return_followers(&mut self, followers: &[i64]) {
        for seq in followers.iter().rev() {
            let name = self.rows.get(seq).and_then(|row| row.key.as_ref());
            if let Some(key) = name.and_then(|name| self.keys.get_mut(name)) {
                key.queue.push_front(*seq);
            }
        }
    }

    /// A row that is to be published.
    pub(super) fn row(&self, seq: i64) -> Option<&OutboxRow> {
        self.rows.get(&seq).map(|row| &row.data)
    }

    /// Notes that a row is in flight.
    pub(super) fn sent(&mut self, seq: i64) {
        self.sent += 1;
        if let Some(row) = self.rows.get_mut(&seq) {
            row.sent = self.sent;
        }
    }

    /// A row cannot be encoded as a message.
    pub(super) fn unsendable(&mut self, seq: i64, error: String, now: Instant) {
        if let Some(row) = self.rows.get(&seq) {
            let waited = self.circuits.left(&row.data.subject, seq, now);
            self.ready_again(waited);
        }
        self.refused(seq, error, true, now);
    }

    // ===== answers =====

    /// The broker confirmed a row.
    pub(super) fn confirmed(&mut self, seq: i64, receipt: &PublishAck, now: Instant) {
        let Some(row) = self.published(seq, now) else {
            return;
        };
        self.confirmed.push(Settled {
            seq,
            id: row.data.id,
            stream: Arc::clone(&receipt.stream),
            stream_seq: receipt.sequence,
        });
        if let Some(key) = row.key {
            self.advance(&key);
        }
    }

    /// A row and its followers are in the queues of the database, and no longer in the outbox.
    pub(super) fn queued(&mut self, run: &[i64], now: Instant) {
        let mut key = None;
        for seq in run {
            key = self.published(*seq, now).and_then(|row| row.key);
            self.numbers.remove(seq);
        }
        if let Some(key) = key {
            self.advance(&key);
        }
    }

    /// Counts a row that the broker has stored, and returns it.
    fn published(&mut self, seq: i64, now: Instant) -> Option<Row> {
        self.end_probe(seq);
        self.stream_answered(seq, now);
        let row = self.remove(seq)?;
        self.tally.published += 1;
        let filter = row.data.subject_filter();
        if !self.subjects.contains(filter) {
            self.subjects.insert(filter.to_owned());
        }
        self.lost_connections.remove(&seq);
        if let Some(key) = &row.key {
            self.doubtful.remove(key);
        }
        Some(row)
    }

    /// The broker did not confirm a row.
    pub(super) fn failed(&mut self, seq: i64, failure: &PublishFailure, now: Instant) {
        self.end_probe(seq);
        let Some(row) = self.rows.get_mut(&seq) else {
            return;
        };
        let subject = &row.data.subject;
        let mut kind = failure.kind();
        if kind == FailureKind::TimedOut && self.circuits.answered_since(subject, row.sent) {
            // Later rows were confirmed meanwhile. The first time, the answer may have been lost. After that it is the row.
            let again = mem::replace(&mut row.timed_out, true) || row.data.attempts > 0;
            kind = if again {
                FailureKind::Rejected
            } else {
                FailureKind::Disconnected
            };
        }
        match kind {
            FailureKind::Disconnected => {
                let waited = self.circuits.left(subject, seq, now);
                self.ready_again(waited);
                // In order. Otherwise, a row at which the connection ends might never be the only one in flight.
                let later = self.ready.iter().position(|other| *other > seq);
                self.ready.insert(later.unwrap_or(self.ready.len()), seq);
            }
            FailureKind::Rejected => {
                self.stream_answered(seq, now);
                self.refused(seq, failure.to_string(), false, now);
            }
            _ if !self.circuits.is_open(subject)
                && !self.circuits.has_room_for(row.data.subject_filter()) =>
            {
                self.circuits.forget_answer(subject);
                self.hold_until_walk(seq, Some(failure.to_string()));
            }
            FailureKind::Unroutable => {
                let reason = failure.to_string();
                for seq in self.circuits.unroutable(&row.data, &reason, now) {
                    self.hold_until_walk(seq, Some(reason.clone()));
                }
            }
            FailureKind::Unavailable | FailureKind::NoStream | FailureKind::TimedOut => {
                let late = (kind == FailureKind::TimedOut).then_some(row.sent);
                self.circuits
                    .failed(&row.data, late, &failure.to_string(), now);
            }
        }
    }

    /// The connection ended while only this row was in flight, so the row may be the cause. It is held for a while, and the
    /// others go first. This is not a failed attempt, because an outage may be the cause.
    pub(super) fn ended_connection(&mut self, seq: i64, failure: &PublishFailure, now: Instant) {
        let Some(row) = self.rows.get(&seq) else {
            return;
        };
        let error =
            format!("the connection to the broker ended while this event was sent: {failure}");
        tracing::warn!(seq, message_id = %row.data.id, subject = %row.data.subject, error, "an event is held, and others go first");
        let waited = self.circuits.left(&row.data.subject, seq, now);
        self.ready_again(waited);
        if self.lost_connections.len() >= REMEMBERED {
            self.lost_connections.clear();
        }
        let times = self.lost_connections.entry(seq).or_default();
        *times += 1;
        let pause = CONNECTION_PAUSE.delay(*times);
        self.retry_after(pause, seq, error, now);
    }

    /// The result of a probe decides about the other rows of its subject, so they are looked at again.
    fn end_probe(&mut self, seq: i64) {
        if self.probes.ended(seq)
            && let Some(row) = self.rows.get(&seq)
        {
            let others = self.probes.take_subject(&row.data.subject);
            self.ready.extend(others);
        }
    }

    fn stream_answered(&mut self, seq: i64, now: Instant) {
        if let Some(row) = self.rows.get(&seq) {
            let waited = self
                .circuits
                .answered(&row.data.subject, seq, row.sent, now);
            self.ready_again(waited);
        }
    }

    /// A circuit has closed: the rows that waited for it go first, and held ones may come back.
    fn ready_again(&mut self, waited: Option<VecDeque<i64>>) {
        if let Some(mut waited) = waited {
            waited.append(&mut self.ready);
            self.ready = waited;
            self.may_return = true;
        }
    }

    /// The next row of a key may go.
    fn advance(&mut self, name: &Arc<str>) {
        let Some(key) = self.keys.get_mut(name) else {
            return;
        };
        let next = key.queue.pop_front();
        key.busy = next.is_some();
        match next {
            Some(seq) => self.ready.push_back(seq),
            None => self.forget_idle(name),
        }
    }

    /// Forgets a key of which nothing is in memory or on its way to the held table.
    fn forget_idle(&mut self, name: &Arc<str>) {
        if let Some(key) = self.keys.get(name)
            && !key.busy
            && key.moving == 0
        {
            if key.held_stay {
                self.free_keys.push(Arc::clone(name));
            }
            self.keys.remove(name);
        }
    }

    /// A failure that concerns this row.
    fn refused(&mut self, seq: i64, error: String, fatal: bool, now: Instant) {
        let Some(row) = self.rows.get_mut(&seq) else {
            return;
        };
        row.data.attempts = row.data.attempts.saturating_add(1);
        let attempts = row.data.attempts;
        let dead = fatal || attempts >= self.max_attempts;
        tracing::warn!(seq, message_id = %row.data.id, subject = %row.data.subject, attempts, dead, error, "an event could not be published");
        self.tally.failed += 1;
        if dead {
            self.tally.dead += 1;
            self.hold(seq, HeldReason::Dead, Duration::ZERO, Some(error));
        } else {
            self.retry_after(self.backoff.delay(attempts), seq, error, now);
        }
    }

    fn retry_after(&mut self, due_in: Duration, seq: i64, error: String, now: Instant) {
        let due = now + due_in;
        self.next_due = Some(self.next_due.map_or(due, |next| next.min(due)));
        self.hold(seq, HeldReason::Retrying, due_in, Some(error));
    }

    // ===== rows move to the held table =====

    /// Moves the row of its key that is out, and all that wait for it.
    fn hold(&mut self, seq: i64, reason: HeldReason, due_in: Duration, error: Option<String>) {
        let Some(name) = self.move_out(seq, reason, due_in, error) else {
            return;
        };
        if !self.blocks(reason) {
            // The key goes on when the death is stored. Otherwise another relay could publish the dead row after those.
            return;
        }
        if let Some(key) = self.keys.get_mut(&name) {
            key.busy = false;
            for follower in mem::take(&mut key.queue) {
                self.move_out(follower, HeldReason::Blocked, Duration::ZERO, None);
            }
        }
    }

    /// Holds a row that no circuit keeps in memory. A search for its key would return it at once, again and again.
    fn hold_until_walk(&mut self, seq: i64, error: Option<String>) {
        let name = self.rows.get(&seq).and_then(|row| row.key.as_ref());
        if let Some(key) = name.and_then(|name| self.keys.get_mut(name)) {
            key.held_stay = false;
        }
        self.hold(seq, HeldReason::Blocked, Duration::ZERO, error);
    }

    /// Whether later rows of its key wait for a row that is held for this reason.
    fn blocks(&self, reason: HeldReason) -> bool {
        reason != HeldReason::Dead || self.on_dead_event == DeadKeyPolicy::Block
    }

    /// Takes a row out of memory, to the held table. Returns its key.
    fn move_out(
        &mut self,
        seq: i64,
        reason: HeldReason,
        due_in: Duration,
        error: Option<String>,
    ) -> Option<Arc<str>> {
        let row = self.remove(seq)?;
        if self.blocks(reason)
            && let Some(key) = row.key.as_ref().and_then(|name| self.keys.get_mut(name))
        {
            key.moving += 1;
        }
        let (subject, filter) = (&row.data.subject, row.data.subject_filter());
        let waits = reason == HeldReason::Blocked && self.waits_for_stream(subject, filter);
        let waits_for = waits.then(|| (subject.clone(), filter.to_owned()));
        let hold = HoldMove {
            seq,
            id: row.data.id,
            reason,
            due_in,
            attempts: row.data.attempts,
            error,
        };
        let key = row.key.clone();
        self.moves.push_back(Move {
            hold,
            key: row.key,
            waits_for,
        });
        key
    }

    /// Whether the subject's circuit is open, or would be if there were room for it.
    fn waits_for_stream(&self, subject: &str, filter: &str) -> bool {
        self.circuits.is_open(subject) || !self.circuits.has_room_for(filter)
    }

    fn remove(&mut self, seq: i64) -> Option<Row> {
        self.probes.ended(seq);
        let row = self.rows.remove(&seq)?;
        self.bytes = self.bytes.saturating_sub(row.data.size());
        Some(row)
    }

    /// Called when memory is full and nothing is ready: rows that cannot go now move to the held table, so that others
    /// find a place. A few stay to try each circuit with. If that is not enough, none stay.
    pub(super) fn make_room(&mut self, now: Instant) {
        let quarter = self.capacity / 4;
        for seq in self.probes.take_all_but(quarter / 4, quarter) {
            self.hold_until_walk(seq, None);
        }
        for few in CANARIES {
            for seq in self.circuits.take_all_but(few) {
                self.hold(seq, HeldReason::Blocked, Duration::ZERO, None);
            }
            for seq in self.waiting() {
                if let Some(name) = self.rows.get(&seq).and_then(|row| row.key.clone()) {
                    self.shorten(&name, 0);
                }
            }
            if self.is_at_most_half(self.rows.len(), self.bytes) {
                return;
            }
        }
        let long = |(name, key): (&Arc<str>, &Key)| {
            (key.queue.len() > KEY_QUEUE).then(|| Arc::clone(name))
        };
        let mut names: Vec<_> = self.keys.iter().filter_map(long).collect();
        // So that a history can be repeated.
        names.sort_unstable();
        for name in names {
            self.shorten(&name, KEY_QUEUE);
        }
        let waiting = self.waiting();
        let rows = waiting.iter().filter_map(|seq| self.rows.get(seq));
        let bytes = rows.map(|row| row.data.size()).sum();
        if !self.is_at_most_half(waiting.len(), bytes) {
            for seq in self.circuits.take_all(now) {
                self.hold(seq, HeldReason::Blocked, Duration::ZERO, None);
            }
            for seq in self.probes.take_all_but(0, 0) {
                self.hold_until_walk(seq, None);
            }
        }
    }

    /// The rows that wait for a circuit, or to be sent as a probe.
    fn waiting(&self) -> Vec<i64> {
        let mut waiting = self.circuits.waiting();
        waiting.extend(self.probes.waiting());
        waiting
    }

    /// Whether so many rows take less than half of the memory.
    const fn is_at_most_half(&self, rows: usize, bytes: usize) -> bool {
        2 * rows < self.capacity && 2 * bytes < self.capacity_bytes
    }

    /// Moves the rows of a key that wait behind the first `few`.
    fn shorten(&mut self, name: &Arc<str>, few: usize) {
        let Some(key) = self.keys.get_mut(name) else {
            return;
        };
        if key.queue.len() > few {
            key.held_stay = true;
            for seq in key.queue.split_off(few) {
                self.move_out(seq, HeldReason::Blocked, Duration::ZERO, None);
            }
        }
    }

    // ===== statements =====

    /// How many confirmed rows are to be deleted.
    pub(super) const fn confirmed_len(&self) -> usize {
        self.confirmed.len()
    }

    pub(super) fn take_confirmed(&mut self) -> Vec<Settled> {
        mem::take(&mut self.confirmed)
    }

    /// Gives confirmed rows back whose deletion failed.
    pub(super) fn return_confirmed(&mut self, mut rows: Vec<Settled>) {
        rows.append(&mut self.confirmed);
        self.confirmed = rows;
    }

    /// These rows are deleted.
    pub(super) fn deleted(&mut self, rows: &[Settled]) {
        for row in rows {
            self.numbers.remove(&row.seq);
        }
    }

    /// Up to `limit` moves.
    pub(super) fn take_moves(&mut self, limit: usize) -> Vec<Move> {
        let count = self.moves.len().min(limit);
        self.moves.drain(..count).collect()
    }

    /// These rows are held.
    pub(super) fn moved(&mut self, moves: &[Move]) {
        for done in moves {
            self.numbers.remove(&done.hold.seq);
            // The stream may have recovered meanwhile.
            if let Some((subject, filter)) = &done.waits_for {
                self.may_return |= !self.waits_for_stream(subject, filter);
            }
            let Some(name) = &done.key else { continue };
            if !self.blocks(done.hold.reason) {
                if self.doubtful.len() >= REMEMBERED {
                    self.doubtful.clear();
                }
                self.doubtful.insert(Arc::clone(name));
                self.advance(name);
                continue;
            }
            if let Some(key) = self.keys.get_mut(name) {
                key.moving = key.moving.saturating_sub(1);
            }
            self.forget_idle(name);
        }
    }
}
