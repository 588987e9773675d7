//! Random histories of the relay's state machine, against a model of the tables.
//!
//! Writers commit late or roll back. Statements take effect and are answered at any later time, or never. Streams fail,
//! refuse rows, and lose confirmations. Relays die while their last statements still arrive. At all times: of one key,
//! the first publication of each row is in the order of the rows. In the end: no row is left.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use fastrand::Rng;
use tokio::time::Instant;
use uuid::Uuid;

use super::super::{
    RelayOptions,
    options::RequeueLimits,
    requeue::{HeldSearch, Requeuer},
    scheduler::{PendingMove, RelayScheduler},
    skip::{ReadStart, SkippedRanges},
};
use crate::{
    broker::{FailureKind, PublishAck, PublishFailure},
    policy::{Backoff, DeadKeyPolicy},
    store::{ConfirmedRow, HeldFrom, HeldReason, HeldSummary, OutboxRow, SeqRuns, WatermarkProbe},
};

const KEYS: usize = 5;
const ROWS: i64 = 80;
/// Rows that one read, and one search, returns at most.
const READ: usize = 6;
const FOUND: usize = 4;
const REQUEUE_LIMITS: RequeueLimits = RequeueLimits {
    rows: FOUND as u32,
    bytes: 3,
};

struct Held {
    row: OutboxRow,
    seq: Option<i64>,
    reason: HeldReason,
    due: Instant,
}

/// The model of the database.
#[derive(Default)]
struct Tables {
    next: i64,
    outbox: BTreeMap<i64, OutboxRow>,
    held: BTreeMap<i64, Held>,
    last_held: i64,
    /// Rows of transactions that are not over.
    open: Vec<OutboxRow>,
    lease: u32,
}

impl Tables {
    fn hold(&mut self, moves: &[PendingMove], on_dead_event: DeadKeyPolicy, now: Instant) -> bool {
        if moves
            .iter()
            .any(|one| !self.outbox.contains_key(&one.hold.seq))
        {
            return false;
        }
        for PendingMove { hold, .. } in moves {
            if let Some(mut row) = self.outbox.remove(&hold.seq) {
                row.attempts = hold.attempts;
                let keeps =
                    hold.reason != HeldReason::Dead || on_dead_event == DeadKeyPolicy::Block;
                self.last_held += 1;
                let id = self.last_held;
                let held = Held {
                    row,
                    seq: keeps.then_some(hold.seq),
                    reason: hold.reason,
                    due: now + hold.due_in,
                };
                self.held.insert(id, held);
            }
        }
        true
    }

    fn requeue(&mut self, heads: &[HeldSummary]) {
        for head in heads {
            let Some(held) = self.held.remove(&head.id) else {
                panic!("held row {head:?} is gone");
            };
            let seq = held.seq.unwrap_or_else(|| {
                self.next += 1;
                self.next
            });
            self.outbox.insert(seq, OutboxRow { seq, ..held.row });
        }
    }

    fn head(&self, id: i64, now: Instant) -> HeldSummary {
        let held = &self.held[&id];
        HeldSummary {
            id,
            seq: held.seq,
            key: held.row.key.clone(),
            service: None,
            subject: held.row.subject.clone(),
            reason: held.reason,
            due: held.due <= now,
            attempts: held.row.attempts,
            size: 1,
        }
    }

    fn search(&self, search: &HeldSearch, open: &[String], now: Instant) -> Vec<HeldSummary> {
        let all = self.held.keys().map(|id| self.head(*id, now));
        let mut found: Vec<_> = match search {
            HeldSearch::Due => all
                .filter(|head| head.due && head.reason == HeldReason::Retrying)
                .filter(|head| !open.contains(&head.subject))
                .collect(),
            HeldSearch::Walk(HeldFrom::Number(from)) => all
                .filter(|head| head.key.is_none() && head.seq >= Some(*from))
                .collect(),
            HeldSearch::Walk(HeldFrom::Key(from)) => all
                .filter(|head| head.key.as_ref() >= Some(from) && head.seq.is_some())
                .collect(),
            HeldSearch::Key(from) => all
                .filter(|head| head.key.as_deref() >= Some(&**from) && head.seq.is_some())
                .collect(),
        };
        found.sort_by_key(|head| (head.key.clone(), head.seq));
        found.truncate(FOUND);
        found
    }

    fn read(&self, low_watermark: i64, exclude: &SeqRuns, limit: usize) -> Vec<OutboxRow> {
        let excluded = |seq: i64| {
            let runs = exclude.as_slice();
            runs.iter().any(|(from, to)| (*from..=*to).contains(&seq))
        };
        let rows = self
            .outbox
            .values()
            .filter(|row| row.seq > low_watermark && !excluded(row.seq));
        rows.take(limit).cloned().collect()
    }

    fn lowest(&self) -> HashMap<String, i64> {
        let mut lowest = HashMap::new();
        for held in self.held.values() {
            if let (Some(key), Some(seq)) = (&held.row.key, held.seq) {
                let known = lowest.entry(key.clone()).or_insert(seq);
                *known = seq.min(*known);
            }
        }
        lowest
    }
}

/// A read of the outbox, and the question for lower held rows after it.
struct Read {
    low_watermark: i64,
    exclude: SeqRuns,
    began: ReadStart,
    returned: HashSet<i64>,
    ask: bool,
    rows: Option<Vec<OutboxRow>>,
    lowest: Option<HashMap<String, i64>>,
}

/// A statement, or several that follow each other. It takes effect, and is answered later.
enum Task {
    Delete(Vec<ConfirmedRow>, bool),
    Hold(Vec<PendingMove>, bool),
    BringBack(Vec<HeldSummary>, Box<Self>),
    Read(Box<Read>),
    Search(HeldSearch, Vec<String>, Option<Vec<HeldSummary>>),
}

struct Relay {
    lease: u32,
    scheduler: RelayScheduler,
    requeuer: Requeuer,
    skipped: SkippedRanges,
    table: bool,
    searching: bool,
    window: Vec<i64>,
    /// The writers that were there when a number was chosen that is to be proved.
    probe: Option<(i64, BTreeSet<Uuid>)>,
}

struct World {
    rng: Rng,
    options: RelayOptions,
    now: Instant,
    tables: Tables,
    relay: Relay,
    tasks: Vec<(u32, Task)>,
    /// The numbers of each key's rows in the order of their first publication.
    published: HashMap<String, Vec<i64>>,
    seen: HashSet<Uuid>,
    /// Streams that fail, and rows that are refused.
    broken: HashSet<String>,
    poison: HashSet<Uuid>,
    /// Rows that were dead and got a new number, while a writer of their key may have had a lower one.
    replayed: HashSet<Uuid>,
    healthy: bool,
    written: i64,
}

impl World {
    fn new(seed: u64, policy: DeadKeyPolicy) -> Self {
        let options = RelayOptions::default()
            .on_dead_event(policy)
            .max_attempts(3)
            .read_batch_size(READ as u32)
            .max_buffered_rows(3 * READ)
            .backoff(Backoff::fixed(Duration::from_secs(2)));
        let now = Instant::now();
        Self {
            rng: Rng::with_seed(seed),
            relay: Relay::new(0, &options, now),
            options,
            now,
            tables: Tables::default(),
            tasks: Vec::new(),
            published: HashMap::new(),
            seen: HashSet::new(),
            broken: HashSet::new(),
            poison: HashSet::new(),
            replayed: HashSet::new(),
            healthy: false,
            written: 0,
        }
    }

    /// A writer takes a number. Those of one key wait for each other.
    fn write(&mut self) {
        let key = (self.rng.usize(..4) > 0).then(|| format!("k{}", self.rng.usize(..KEYS)));
        if key.is_some() && self.tables.open.iter().any(|row| row.key == key) {
            return;
        }
        self.written += 1;
        self.tables.next += 1;
        let row = OutboxRow {
            seq: self.tables.next,
            id: Uuid::from_u128(self.written as u128),
            event_type: "t".into(),
            version: 1,
            subject: format!("s{}", self.rng.usize(..3)),
            key,
            headers: String::new(),
            payload: Bytes::new(),
            occurred_at: SystemTime::UNIX_EPOCH,
            attempts: 0,
        };
        if self.rng.usize(..8) == 0 {
            self.poison.insert(row.id);
        }
        self.tables.open.push(row);
    }

    /// A writer commits or rolls back, in any order.
    fn end_a_writer(&mut self) {
        if !self.tables.open.is_empty() {
            let row = self.rng.usize(..self.tables.open.len());
            let row = self.tables.open.swap_remove(row);
            if self.rng.usize(..7) > 0 {
                self.tables.outbox.insert(row.seq, row);
            }
        }
    }

    fn publish(&mut self, row: &OutboxRow) {
        if let Some(key) = &row.key
            && self.seen.insert(row.id)
            && !self.replayed.contains(&row.id)
        {
            let order = self.published.entry(key.clone()).or_default();
            order.push(row.seq);
            assert!(
                order.is_sorted(),
                "key {key} was published out of order: {order:?}"
            );
        }
    }

    fn answer(&mut self) {
        if self.relay.window.is_empty() {
            return;
        }
        let index = self.rng.usize(..self.relay.window.len());
        let seq = self.relay.window.swap_remove(index);
        let Some(row) = self.relay.scheduler.row(seq).cloned() else {
            panic!("a row in flight left memory")
        };
        let flaky = !self.healthy && self.rng.usize(..7) == 0;
        let kind = if self.poison.contains(&row.id) {
            match row.id.as_u128() % 3 {
                0 => FailureKind::TimedOut,
                _ => FailureKind::Rejected,
            }
        } else if self.broken.contains(&row.subject) || flaky {
            match self.rng.usize(..4) {
                _ if row.subject == "s0" && !flaky => FailureKind::Unroutable,
                0 => FailureKind::Disconnected,
                2 => FailureKind::Unroutable,
                1 => FailureKind::TimedOut,
                _ => FailureKind::Unavailable,
            }
        } else {
            self.publish(&row);
            let receipt = PublishAck {
                stream: Arc::from("S"),
                sequence: 1,
                duplicate: false,
            };
            self.relay.scheduler.on_confirmed(seq, &receipt, self.now);
            return;
        };
        // A message whose confirmation is lost may have been stored.
        if kind == FailureKind::TimedOut && !self.poison.contains(&row.id) && self.rng.bool() {
            self.publish(&row);
        }
        let failure = PublishFailure::new(kind, "no");
        self.relay.scheduler.on_failed(seq, &failure, self.now);
    }

    /// The steps of the engine before it waits.
    fn begin(&mut self) {
        let relay = &mut self.relay;
        let now = self.now;
        if relay.scheduler.take_walk_request() {
            relay.requeuer.request_walk(now);
        }
        relay
            .requeuer
            .add_freed_keys(relay.scheduler.take_freed_keys());
        if let Some(at) = relay.scheduler.take_next_retry_at() {
            relay.requeuer.on_row_due_at(at);
        }
        let confirmed = relay.scheduler.take_confirmed();
        if !confirmed.is_empty() {
            self.tasks
                .push((relay.lease, Task::Delete(confirmed, false)));
        }
        let has_room = relay.scheduler.has_room_for(READ);
        if !relay.table {
            if !has_room && !relay.scheduler.has_ready() {
                relay.scheduler.make_room(now);
            }
            let moves = relay.scheduler.take_moves(3);
            if !moves.is_empty() {
                relay.table = true;
                self.tasks.push((relay.lease, Task::Hold(moves, false)));
            }
        }
        if !relay.searching
            && has_room
            && let Some(search) = relay.requeuer.next_search(now)
        {
            relay.searching = true;
            relay.scheduler.circuits.close_empty(now);
            let open = relay.scheduler.circuits.open_subjects();
            self.tasks
                .push((relay.lease, Task::Search(search, open, None)));
        }
        if !relay.table && has_room && (relay.requeuer.has_chosen() || self.rng.usize(..4) == 0) {
            let task = relay.start_read(now);
            self.tasks.push((relay.lease, task));
        }
        while relay.window.len() < 5
            && let Some(seq) = relay.scheduler.next_to_send(now)
        {
            relay.scheduler.on_sent(seq);
            relay.window.push(seq);
        }
    }

    /// One statement takes its next step.
    fn go_on(&mut self) {
        if self.tasks.is_empty() {
            return;
        }
        let index = self.rng.usize(..self.tasks.len());
        let (lease, task) = self.tasks.swap_remove(index);
        let tables = &mut self.tables;
        let now = self.now;
        let on_dead_event = self.relay.scheduler.on_dead_event;
        let owns = lease == tables.lease;
        let next = match task {
            Task::Delete(rows, false) => {
                for row in &rows {
                    if tables
                        .outbox
                        .get(&row.seq)
                        .is_some_and(|found| found.id == row.id)
                    {
                        tables.outbox.remove(&row.seq);
                    }
                }
                Task::Delete(rows, true)
            }
            // Everything but deletions is fenced, or of no use without its answer.
            _ if !owns => return,
            Task::Hold(moves, false) => {
                if !tables.hold(&moves, on_dead_event, now) {
                    // The relay before had published one of them, and its deletion came late.
                    return self.die();
                }
                Task::Hold(moves, true)
            }
            Task::BringBack(heads, read) => {
                tables.requeue(&heads);
                *read
            }
            Task::Read(mut read) if read.lowest.is_none() => {
                if read.rows.is_none() {
                    let limit = self.rng.usize(1..=READ);
                    read.rows = Some(tables.read(read.low_watermark, &read.exclude, limit));
                } else {
                    let lowest = || tables.lowest();
                    read.lowest = Some(read.ask.then(lowest).unwrap_or_default());
                }
                Task::Read(read)
            }
            Task::Search(search, open, None) => {
                let found = tables.search(&search, &open, now);
                Task::Search(search, open, Some(found))
            }
            answered => return self.answered(answered),
        };
        self.tasks.push((lease, next));
    }

    fn answered(&mut self, task: Task) {
        let relay = &mut self.relay;
        let now = self.now;
        match task {
            Task::Delete(rows, _) => {
                relay.skipped.on_deleted(rows.iter().map(|row| row.seq));
                relay.scheduler.on_deleted(&rows);
            }
            Task::Hold(moves, _) => {
                relay.table = false;
                relay.requeuer.on_moved(&moves, now);
                relay.scheduler.on_moved(&moves);
            }
            Task::Read(read) => {
                relay.table = false;
                relay.requeuer.on_requeue_ended();
                let rows = read.rows.unwrap_or_default();
                let lowest = read.lowest.unwrap_or_default();
                relay.skipped.on_read(read.began, &rows, now);
                relay
                    .scheduler
                    .admit(rows, &lowest, &HashSet::new(), &read.returned);
            }
            Task::Search(search, _, found) => {
                relay.searching = false;
                if search == HeldSearch::Due {
                    relay
                        .requeuer
                        .schedule_due_search(None, Duration::from_secs(1), now);
                }
                let found = found.unwrap_or_default();
                relay
                    .requeuer
                    .on_found(search, found, REQUEUE_LIMITS, &mut relay.scheduler, now);
            }
            Task::BringBack(..) => {}
        }
    }

    /// A step of proving that no row up to a number can appear any more.
    fn probe(&mut self) {
        let open = || self.tables.open.iter().map(|row| row.id);
        let relay = &mut self.relay;
        let proved = |candidate, passed| {
            Some(WatermarkProbe {
                candidate,
                marker: 1,
                passed,
            })
        };
        match relay.probe.take() {
            None if relay.skipped.wants_proof() => {
                relay.probe = Some((self.tables.next, open().collect()));
                relay.skipped.on_probed(proved(self.tables.next, false));
            }
            Some((candidate, writers)) if !open().any(|id| writers.contains(&id)) => {
                relay.skipped.on_probed(proved(candidate, true));
            }
            other => relay.probe = other,
        }
    }

    /// The relay dies, or does not know what became of a statement. Another one begins.
    fn die(&mut self) {
        self.tables.lease += 1;
        self.relay = Relay::new(self.tables.lease, &self.options, self.now);
    }

    fn replay_the_dead(&mut self) {
        self.poison.clear();
        for held in self.tables.held.values_mut() {
            if held.reason == HeldReason::Dead {
                if held.seq.is_none() {
                    self.replayed.insert(held.row.id);
                }
                held.reason = HeldReason::Retrying;
                held.due = self.now;
                held.row.attempts = 0;
            }
        }
    }

    fn step(&mut self) {
        match self.rng.usize(..14) {
            0 if !self.healthy && self.written < ROWS => self.write(),
            1 => self.end_a_writer(),
            2..=4 => self.answer(),
            5..=9 => self.go_on(),
            10 if !self.healthy && self.rng.usize(..8) == 0 => {
                self.now += Duration::from_millis(self.rng.u64(1..4000));
                let subject = format!("s{}", self.rng.usize(..3));
                if !self.broken.remove(&subject) && self.rng.bool() {
                    self.broken.insert(subject);
                }
                // A limit was raised.
                if let Some(id) = self
                    .poison
                    .iter()
                    .next()
                    .copied()
                    .filter(|_| self.rng.bool())
                {
                    self.poison.remove(&id);
                }
            }
            11 if !self.healthy && self.rng.usize(..60) == 0 => self.die(),
            12 if self.rng.usize(..5) == 0 => self.probe(),
            13 => self.now += Duration::from_millis(30),
            _ => {}
        }
        self.begin();
    }
}

impl Relay {
    fn new(lease: u32, options: &RelayOptions, now: Instant) -> Self {
        Self {
            lease,
            scheduler: RelayScheduler::new(options),
            requeuer: Requeuer::new(now),
            skipped: SkippedRanges::default(),
            table: false,
            searching: false,
            window: Vec::new(),
            probe: None,
        }
    }

    fn start_read(&mut self, now: Instant) -> Task {
        self.table = true;
        let heads = self.requeuer.take_chosen();
        let returned: HashSet<i64> = heads.iter().filter_map(|head| head.seq).collect();
        self.skipped.on_requeued(returned.iter().copied());
        let plan = self.skipped.plan_read(self.scheduler.in_memory(), now);
        let read = Task::Read(Box::new(Read {
            low_watermark: plan.low_watermark,
            exclude: plan.exclude,
            began: plan.start,
            returned,
            ask: self.requeuer.keys_may_be_held(),
            rows: None,
            lowest: None,
        }));
        if heads.is_empty() {
            read
        } else {
            Task::BringBack(heads, Box::new(read))
        }
    }
}

fn run(seed: u64, policy: DeadKeyPolicy) {
    fastrand::seed(seed); // the jitter of pauses and backoff
    let mut world = World::new(seed, policy);
    for _ in 0..4000 {
        world.step();
    }
    world.healthy = true;
    world.broken.clear();
    for round in 0..9000 {
        if round % 20 == 0 {
            world.now += Duration::from_millis(500);
        }
        if [3000, 5000, 7000].contains(&round) {
            world.replay_the_dead();
        }
        world.step();
    }
    let Tables { outbox, held, .. } = &world.tables;
    assert!(outbox.is_empty(), "left in the outbox: {:?}", outbox.keys());
    let left: Vec<_> = held
        .values()
        .map(|held| (held.seq, held.reason, &held.row.key))
        .collect();
    assert!(left.is_empty(), "left in the held table: {left:?}");
    assert!(!world.relay.scheduler.has_ready() && world.relay.window.is_empty());
}

/// `OUTBOX_SIMULATION=FROM..TO` runs other seeds, for example `0..100000`.
#[test]
fn any_history_keeps_order_and_loses_nothing() {
    let seeds = std::env::var("OUTBOX_SIMULATION").unwrap_or_else(|_| "0..150".to_owned());
    let (from, to) = seeds.split_once("..").unwrap();
    for seed in from.parse().unwrap()..to.parse::<u64>().unwrap() {
        for policy in [DeadKeyPolicy::Skip, DeadKeyPolicy::Block] {
            let result = std::panic::catch_unwind(|| run(seed, policy));
            assert!(
                result.is_ok(),
                "OUTBOX_SIMULATION={seed}..{} reproduces it, with {policy:?}",
                seed + 1
            );
        }
    }
}
