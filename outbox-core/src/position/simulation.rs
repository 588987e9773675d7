//! A seeded simulation of the rules in `observation.rs` and `comparison.rs`, without servers.
//!
//! Each step does one request of one process, or one fault. The oracle has two halves:
//!
//! 1. The database has each message before its position at all times. In the end, each message has one effect, in its key's order.
//! 2. Without a loss, no acknowledged message is delivered again, nothing is paused, and nothing is reported.
//!
//! A restore into a running server's tables goes back before the last look of each process. A shorter one leaves no trace. A durable
//! that was created again has forgotten its first start, so no later restore goes back to a record that only names that start.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, UNIX_EPOCH},
};

use fastrand::Rng;

use super::{
    baseline::{Doubt, RecordedPosition},
    comparison::{ConsumerKind, CopyPlan, Finding, Presence, RangeComparison},
    observation::{MissingDurables, Observation, Seen},
};
use crate::{
    broker::{PassedRange, ReadPosition, Resume, StreamPosition, StreamWindow},
    store::DatabaseServer,
};

const STEPS: usize = 1500;
const PROCESSES: usize = 3;
const KEYS: u64 = 3;

/// A message is its time, which is unique among all streams. Its key is the remainder.
type Message = u64;

#[derive(Default)]
struct ModelDurable {
    messages: Vec<Message>,
    delivered: usize,
    unacknowledged: BTreeSet<usize>,
    deliveries: u64,
    generation: u64,
}

impl ModelDurable {
    fn floor(&self) -> usize {
        self.unacknowledged
            .first()
            .copied()
            .unwrap_or(self.delivered)
    }

    fn deliver_new(&mut self) -> Option<usize> {
        let index = Some(self.delivered).filter(|index| *index < self.messages.len())?;
        self.delivered += 1;
        self.deliveries += 1;
        self.unacknowledged.insert(index);
        Some(index)
    }
}

#[derive(Clone, Default)]
struct ModelDatabase {
    record: RecordedPosition,
    queue: VecDeque<Message>,
    appended: usize,
    effects: Vec<Message>,
    /// The process that runs the transfer, by its number of starts.
    lease: Option<u64>,
}

impl ModelDatabase {
    fn has(&self, message: Message) -> bool {
        self.queue.contains(&message) || self.effects.contains(&message)
    }

    fn handle(&mut self, message: Message) {
        if !self.effects.contains(&message) {
            self.effects.push(message);
        }
    }
}

/// A message of a range.
#[derive(Clone, Copy)]
struct Passed {
    stream: usize,
    index: usize,
    is_settled: bool,
}

/// The next request of a process about its position.
#[derive(Default)]
enum NextRequest {
    #[default]
    Idle,
    ReadServer(RecordedPosition),
    ReadDurables(RecordedPosition, DatabaseServer),
    Record(Observation),
    Survey(Observation, RangeComparison, VecDeque<Passed>),
    /// The messages that were looked up, and the later ones.
    Copy(
        Observation,
        RangeComparison,
        CopyPlan,
        Vec<Passed>,
        VecDeque<Passed>,
    ),
    Finish(Observation, RangeComparison),
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct ModelProcess {
    id: u64,
    seen: Option<Seen>,
    seen_revision: u64,
    raised: Option<Doubt>,
    task: NextRequest,
    /// Whether the task goes on to a comparison.
    compares: bool,
    is_leader: bool,
    must_compare: bool,
    appended: Option<usize>,
    /// The messages that the database has committed, and that are not yet acknowledged.
    committed: Vec<(usize, usize)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FaultMix {
    Routine,
    Losses,
}

struct World {
    rng: Rng,
    kind: ConsumerKind,
    durables: Vec<ModelDurable>,
    db: ModelDatabase,
    history: Vec<ModelDatabase>,
    server: DatabaseServer,
    processes: [ModelProcess; PROCESSES],
    clock: u64,
    /// A message that fails until the end, and so holds the ack floor.
    stuck: Option<Message>,
    /// What the second half of the oracle forbids.
    visible: Vec<String>,
    repaired: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let kind = ConsumerKind {
            has_transfer: rng.bool(),
            has_inbox: true,
        };
        let mut world = Self {
            durables: Vec::from_iter((0..rng.usize(1..=2)).map(|_| ModelDurable::default())),
            rng,
            kind,
            db: ModelDatabase::default(),
            history: Vec::new(),
            server: DatabaseServer {
                run: "0".to_owned(),
                ..DatabaseServer::default()
            },
            processes: Default::default(),
            clock: 0,
            stuck: None,
            visible: Vec::new(),
            repaired: 0,
        };
        (0..PROCESSES).for_each(|process| world.restart(process));
        world
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn commit(&mut self, change: impl FnOnce(&mut ModelDatabase)) {
        self.history.push(self.db.clone());
        change(&mut self.db);
    }

    fn restart(&mut self, process: usize) {
        if self.db.lease == Some(self.processes[process].id) {
            self.commit(|db| db.lease = None);
        }
        self.processes[process] = ModelProcess {
            id: self.tick(),
            ..ModelProcess::default()
        };
    }

    fn positions(&mut self) -> Vec<ReadPosition> {
        // The server of a durable can lag behind its stream, and then counts no pending message.
        let lags = self.rng.bool();
        let position = |(stream, durable): (usize, &ModelDurable)| ReadPosition {
            window: StreamWindow {
                stream: stream.to_string(),
                generation: durable.generation.to_string(),
                last_sequence: durable.messages.len() as u64,
                delivered_sequence: durable.delivered as u64,
                deliveries: durable.deliveries,
                pending: if lags {
                    0
                } else {
                    (durable.messages.len() - durable.delivered) as u64
                },
                ack_pending: durable.unacknowledged.len() as u64,
                ..StreamWindow::default()
            },
            resume: Resume::After(durable.floor() as u64),
            ..ReadPosition::default()
        };
        self.durables.iter().enumerate().map(position).collect()
    }

    /// Returns the messages of `ranges` as a scan does.
    fn read(&self, ranges: &[PassedRange]) -> VecDeque<Passed> {
        let mut all = BTreeMap::new();
        let mut end = 0;
        for PassedRange {
            recorded,
            present,
            until,
        } in ranges
        {
            let stream: usize = present.window.stream.parse().unwrap();
            for (sequence, &message) in (1..).zip(&self.durables[stream].messages) {
                if sequence > recorded.settled() && sequence <= *until {
                    all.insert(
                        message,
                        Passed {
                            stream,
                            index: usize::try_from(sequence).unwrap() - 1,
                            is_settled: sequence <= present.settled(),
                        },
                    );
                    end = end.max(if sequence <= present.window.delivered_sequence {
                        message
                    } else {
                        0
                    });
                }
            }
        }
        all.range(..=end).map(|(_, passed)| *passed).collect()
    }

    fn look_up<T>(
        &self,
        Passed {
            stream,
            index,
            is_settled,
        }: Passed,
        decide: impl FnOnce(Finding<'_>) -> T,
    ) -> T {
        let message = self.durables[stream].messages[index];
        let origin = StreamPosition::new(
            stream.to_string(),
            index as u64 + 1,
            UNIX_EPOCH + Duration::from_secs(message),
        );
        let presence = match self.db.has(message) {
            true => Presence::Present,
            false if self.stuck == Some(message) => Presence::Retrying,
            false => Presence::Missing,
        };
        decide(Finding {
            origin: &origin,
            is_settled,
            presence,
        })
    }

    /// Writes a record and `copies`, if the record and the server are still those of `observed`.
    fn write(
        &mut self,
        process: usize,
        observed: &mut Observation,
        mut record: RecordedPosition,
        copies: &[Passed],
    ) -> bool {
        record.write = Some(uuid::Uuid::from_u128(self.rng.u128(..)));
        if self.db.record != observed.recorded || self.server != observed.server {
            return false;
        }
        let messages = Vec::from_iter(
            copies
                .iter()
                .map(|&Passed { stream, index, .. }| self.durables[stream].messages[index]),
        );
        self.commit(|db| {
            db.record = record.clone();
            db.appended += messages.len();
            db.queue.extend(&messages);
        });
        if !copies.is_empty() {
            self.processes[process].appended = Some(self.db.appended);
        }
        observed.recorded = record;
        self.see(process, observed);
        true
    }

    fn see(&mut self, process: usize, observed: &Observation) {
        self.processes[process].seen = Some(observed.seen());
        self.processes[process].seen_revision = observed.recorded.revision;
    }

    fn keep_position(&mut self, process: usize) {
        self.processes[process].task = match std::mem::take(&mut self.processes[process].task) {
            NextRequest::Idle => {
                let own = &mut self.processes[process];
                own.compares = !self.kind.has_transfer || own.is_leader && own.committed.is_empty();
                own.seen_revision = own.seen_revision.min(self.db.record.revision);
                NextRequest::ReadServer(self.db.record.clone())
            }
            NextRequest::ReadServer(recorded) => {
                NextRequest::ReadDurables(recorded, self.server.clone())
            }
            NextRequest::ReadDurables(recorded, server) => NextRequest::Record(Observation {
                recorded,
                earlier_server: None,
                server,
                present: self.positions(),
                now: self.clock,
            }),
            NextRequest::Record(observed) => self.record(process, observed),
            NextRequest::Survey(observed, mut comparison, mut left) => match left.pop_front() {
                Some(passed) => {
                    self.look_up(passed, |finding| comparison.count(finding));
                    NextRequest::Survey(observed, comparison, left)
                }
                None => self.end_survey(observed, comparison),
            },
            NextRequest::Copy(observed, comparison, repair, page, left) => {
                self.copy(process, observed, comparison, repair, &page, left)
            }
            NextRequest::Finish(mut observed, comparison) => {
                if self.write(process, &mut observed, comparison.finish(), &[]) {
                    self.end_comparison(process);
                }
                NextRequest::Idle
            }
        };
    }

    fn record(&mut self, process: usize, mut observed: Observation) -> NextRequest {
        let own = &self.processes[process];
        let doubt = observed.new_doubt(own.seen.as_ref()).max(own.raised);
        if let Some(record) = observed.next_record(doubt, MissingDurables::Keep)
            && !self.write(process, &mut observed, record, &[])
        {
            return NextRequest::Idle;
        }
        self.see(process, &observed);
        let own = &mut self.processes[process];
        own.raised = None;
        match RangeComparison::begin(&observed, self.kind).filter(|_| own.compares) {
            Some(comparison) => {
                // A transfer tries until its comparison has ended.
                own.must_compare = true;
                let messages = self.read(&comparison.ranges());
                NextRequest::Survey(observed, comparison, messages)
            }
            None => {
                if own.compares && self.db.record == observed.recorded {
                    self.end_comparison(process);
                }
                NextRequest::Idle
            }
        }
    }

    fn end_comparison(&mut self, process: usize) {
        let own = &mut self.processes[process];
        own.must_compare = false;
        own.appended = own.appended.max(Some(self.db.appended));
    }

    fn end_survey(&mut self, observed: Observation, comparison: RangeComparison) -> NextRequest {
        let Some(repair) = comparison.repair(Duration::ZERO) else {
            return NextRequest::Finish(observed, comparison);
        };
        if repair.lost > 0 || repair.needs_operator {
            self.visible.push(format!("{repair:?}"));
        }
        let messages = self.read(&comparison.ranges_to_copy());
        NextRequest::Copy(observed, comparison, repair, Vec::new(), messages)
    }

    fn copy(
        &mut self,
        process: usize,
        mut observed: Observation,
        mut comparison: RangeComparison,
        repair: CopyPlan,
        page: &[Passed],
        mut left: VecDeque<Passed>,
    ) -> NextRequest {
        if !page.is_empty() && !self.write(process, &mut observed, comparison.record_page(), page) {
            return NextRequest::Idle;
        }
        for &Passed {
            stream,
            index,
            is_settled,
        } in page
        {
            self.repaired += u64::from(is_settled);
            // A transfer may copy a message that the broker is about to deliver.
            if is_settled || !self.kind.has_transfer {
                self.visible
                    .push(format!("a copy of message {index} of stream {stream}"));
            }
        }
        if left.is_empty() {
            return NextRequest::Finish(observed, comparison);
        }
        let next = left
            .drain(..left.len().min(3))
            .filter(|&passed| self.look_up(passed, |finding| repair.copies(finding)))
            .collect();
        NextRequest::Copy(observed, comparison, repair, next, left)
    }

    /// Takes a message from the broker, and commits its effect.
    fn handle_directly(&mut self, process: usize) {
        let stream = self.rng.usize(..self.durables.len());
        let durable = &mut self.durables[stream];
        let again = self
            .rng
            .choice(&durable.unacknowledged)
            .copied()
            .filter(|_| self.rng.bool());
        if let Some(index) = again.or_else(|| durable.deliver_new())
            && self.stuck != Some(durable.messages[index])
        {
            let message = durable.messages[index];
            self.commit(|db| db.handle(message));
            self.processes[process].committed.push((stream, index));
        }
    }

    /// Acquires the lease, or commits the earliest messages that are not acknowledged.
    fn transfer(&mut self, process: usize) {
        let own = &mut self.processes[process];
        own.is_leader &= self.db.lease == Some(own.id);
        let has_lost = own
            .appended
            .is_some_and(|appended| appended > self.db.appended);
        if !own.is_leader || has_lost {
            let id = own.id;
            if own.is_leader || self.db.lease.is_none() {
                own.raised = own.raised.max(own.is_leader.then_some(Doubt::Loss));
                if own.is_leader {
                    own.appended = Some(self.db.appended);
                }
                own.is_leader = true;
                own.must_compare = true;
                own.task = NextRequest::Idle;
                own.committed.clear();
                self.commit(|db| db.lease = Some(id));
            }
            return;
        }
        if own.must_compare
            || own.compares && !matches!(own.task, NextRequest::Idle)
            || !own.committed.is_empty()
        {
            return;
        }
        let mut waiting = BTreeMap::new();
        for (stream, durable) in self.durables.iter_mut().enumerate() {
            (0..self.rng.usize(1..4)).for_each(|_| _ = durable.deliver_new());
            waiting.extend(
                durable
                    .unacknowledged
                    .iter()
                    .map(|&index| (durable.messages[index], (stream, index))),
            );
        }
        let undelivered = self
            .durables
            .iter()
            .filter_map(|durable| durable.messages.get(durable.delivered))
            .min();
        let page = Vec::from_iter(
            waiting
                .range(..undelivered.copied().unwrap_or(u64::MAX))
                .take(3),
        );
        self.commit(|db| {
            db.appended += page.len();
            db.queue.extend(page.iter().map(|(message, _)| **message));
        });
        self.processes[process].appended = Some(self.db.appended);
        self.processes[process].committed = page.iter().map(|(_, place)| **place).collect();
    }

    fn acknowledge(&mut self, process: usize) {
        let committed = &mut self.processes[process].committed;
        if !committed.is_empty() {
            let (stream, index) = committed.swap_remove(self.rng.usize(..committed.len()));
            // An acknowledgement can get lost.
            if self.rng.u8(..10) > 0 {
                self.durables[stream].unacknowledged.remove(&index);
            }
        }
    }

    fn work(&mut self) {
        let process = self.rng.usize(..PROCESSES);
        match self.rng.u8(..10) {
            0..4 => self.keep_position(process),
            4..6 if self.kind.has_transfer => self.transfer(process),
            4..6 => self.handle_directly(process),
            6..9 => self.acknowledge(process),
            _ => {
                if let Some(&message) = self.db.queue.front() {
                    self.commit(|db| {
                        db.queue.pop_front();
                        db.handle(message);
                    });
                }
            }
        }
    }

    fn strike(&mut self, faults: FaultMix) {
        let time = self.tick();
        let text = time.to_string();
        match self
            .rng
            .u8(..if faults == FaultMix::Routine { 5 } else { 10 })
        {
            0 | 1 => {
                let process = self.rng.usize(..PROCESSES);
                self.restart(process);
            }
            2 => self.server.started = text,
            // A crash with durable commits loses nothing.
            3 => self.server.run = text,
            4 => self.stuck = (!self.kind.has_transfer && self.rng.bool()).then_some(time + 1),
            5 | 6 => {
                self.server.run = text;
                self.lose(|_| true);
            }
            7 => {
                let oldest = self
                    .processes
                    .iter()
                    .map(|process| process.seen_revision)
                    .min()
                    .unwrap_or_default();
                self.lose(|db| db.record.revision < oldest);
            }
            8 => {
                self.lose(|_| true);
                (0..PROCESSES).for_each(|process| self.restart(process));
            }
            _ => self.delete_durable(time),
        }
    }

    /// Returns the database to an earlier state.
    fn lose(&mut self, is_allowed: impl Fn(&ModelDatabase) -> bool) {
        let count = self.history.iter().take_while(|db| is_allowed(db)).count();
        if count > 0 {
            self.history
                .truncate(count - self.rng.usize(..count.min(40)));
            self.db = self.history.pop().unwrap();
        }
        // Only a loss that the record shows can be compared before an acknowledgement arrives that is already on its way.
        let recorded = self.db.record.server.as_ref();
        if self.kind.has_transfer && recorded.is_none_or(|server| server.run == self.server.run) {
            for process in 0..PROCESSES {
                while !self.processes[process].committed.is_empty() {
                    self.acknowledge(process);
                }
            }
        }
    }

    /// The durable is created again at its position.
    fn delete_durable(&mut self, generation: u64) {
        let stream = self.rng.usize(..self.durables.len());
        let settled = self
            .db
            .record
            .in_stream(&stream.to_string())
            .map_or(0, ReadPosition::settled);
        self.history.retain(|db| {
            let position = db.record.in_stream(&stream.to_string());
            position.is_some_and(|position| position.resume != Resume::Origin)
        });
        let messages = std::mem::take(&mut self.durables[stream].messages);
        self.durables[stream] = ModelDurable {
            messages,
            delivered: settled.try_into().unwrap(),
            generation,
            ..ModelDurable::default()
        };
        self.processes
            .iter_mut()
            .for_each(|process| process.committed.clear());
    }

    fn check_position(&self) -> Result<(), String> {
        for position in &self.db.record.streams {
            let durable = &self.durables[position.window.stream.parse::<usize>().unwrap()];
            let mut passed = durable
                .messages
                .iter()
                .take(position.settled().try_into().unwrap());
            if let Some(message) = passed.find(|message| !self.db.has(**message)) {
                return Err(format!(
                    "the position has passed message {message}, which the database lacks"
                ));
            }
        }
        Ok(())
    }

    fn run(&mut self, faults: FaultMix) -> Result<(), String> {
        for _ in 0..STEPS {
            match self.rng.u8(..100) {
                0..2 => self.strike(faults),
                2..8 => {
                    let stream = self.rng.usize(..self.durables.len());
                    let time = self.tick();
                    self.durables[stream].messages.push(time);
                }
                _ => self.work(),
            }
            // A lease without a holder expires.
            if self.db.lease.is_some_and(|id| {
                self.processes
                    .iter()
                    .all(|process| process.id != id || !process.is_leader)
            }) {
                self.commit(|db| db.lease = None);
            }
            self.check_position()?;
        }
        self.stuck = None;
        let all: usize = self
            .durables
            .iter()
            .map(|durable| durable.messages.len())
            .sum();
        for _ in 0..STEPS * 100 {
            if self.db.effects.len() == all && self.db.record.doubt.is_none() {
                return self.check_order();
            }
            self.work();
        }
        Err(format!(
            "{} of {all} effects, with {:?}",
            self.db.effects.len(),
            self.db.record
        ))
    }

    fn check_order(&self) -> Result<(), String> {
        let is_sorted = |key| {
            self.db
                .effects
                .iter()
                .filter(|message| *message % KEYS == key)
                .is_sorted()
        };
        (!self.kind.has_transfer || (0..KEYS).all(is_sorted))
            .ok_or_else(|| format!("the order is {:?}", self.db.effects))
    }
}

/// `POSITION_SEEDS` sets the number of histories.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("POSITION_SEEDS").map_or(150, |count| count.parse().unwrap())
}

#[test]
fn each_message_has_one_effect_in_its_order_whatever_the_database_loses() {
    let mut repaired = 0;
    for seed in seeds() {
        let mut world = World::new(seed);
        assert_eq!(world.run(FaultMix::Losses), Ok(()), "seed {seed}");
        repaired += world.repaired;
    }
    assert!(
        repaired > seeds().end,
        "the histories have lost only {repaired} messages"
    );
}

#[test]
fn without_a_loss_nothing_is_delivered_again_paused_or_reported() {
    for seed in seeds() {
        let mut world = World::new(seed);
        assert_eq!(world.run(FaultMix::Routine), Ok(()), "seed {seed}");
        assert_eq!(world.visible, [""; 0], "seed {seed}");
    }
}
