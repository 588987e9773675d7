//! The database, the broker and the test clock of one cell.

use std::{sync::Arc, time::Duration};

use async_nats::jetstream;
use outbox::{
    Bus, Consumer, DeadKeyPolicy, IntegrationEvent, JetStream, Running, Runtime, SeaOrm,
    admin::{Action, Admin, AdminError, ConsumerProgress, DeadLetterSummary, MessageFilter},
    health::ConsumerState,
    store::{Clock, ManualClock},
};
use outbox_core::store::QueueStore;
use outbox_tests::{Database, NatsServer, Operate, TestDatabase, eventually, sentences};
use sea_orm::ConnectionTrait;

use super::{
    cell::{Broker, Cell, Mode},
    clock::DelayedNaks,
    job_service::{Job, Probe},
    source::Source,
};
use crate::support::shop::{DEADLINE, await_count, connect, numbers};

pub(super) struct World {
    pub(super) cell: Cell,
    pub(super) db: TestDatabase,
    pub(super) bus: Bus,
    pub(super) clock: ManualClock,
    pub(super) probe: Arc<Probe>,
    pub(super) nats: Option<Nats>,
    pub(super) source: Option<Source>,
    /// The test creates a stream again, so health can say that a consumer may have lost messages.
    pub(super) recreates_stream: bool,
}

pub(super) struct Nats {
    pub(super) server: NatsServer,
    pub(super) broker: JetStream,
    pub(super) jetstream: jetstream::Context,
    delayed: DelayedNaks,
}

impl World {
    pub(super) async fn open(cell: Cell) -> Self {
        Self::on(cell, cell.database.fresh().await).await
    }

    /// A world in a database that the test has prepared.
    pub(super) async fn on(cell: Cell, db: TestDatabase) -> Self {
        let clock = ManualClock::default();
        let store = SeaOrm::builder(db.connection.clone()).clock(Clock::Manual(clock.clone()));
        let bus = Bus::new("shop", store.build().unwrap());
        bus.migrate().await.unwrap();
        let mut nats = None;
        if cell.broker == Broker::JetStream {
            let server = NatsServer::start().await;
            nats = Some(Nats {
                broker: connect(&server).await,
                jetstream: server.nats().jetstream().await,
                delayed: DelayedNaks::observe(server.nats().connect().await, clock.clone()).await,
                server,
            });
        }
        let world = Self {
            cell,
            db,
            bus,
            clock,
            probe: Arc::default(),
            nats,
            source: Box::pin(Source::start(cell.broker)).await,
            recreates_stream: false,
        };
        world.declare("worker", Job::SUBJECT).await;
        let id = match cell.database {
            Database::Postgres => "BIGSERIAL",
            Database::MariaDb | Database::MySql => "BIGINT AUTO_INCREMENT",
            Database::Sqlite => "INTEGER",
        };
        for table in ["effects", "mails"] {
            world
                .run(&format!(
                    "CREATE TABLE {table} (id {id} PRIMARY KEY, number BIGINT NOT NULL)"
                ))
                .await;
        }
        world
    }

    pub(super) fn broker(&self) -> outbox::Broker {
        match (&self.source, &self.nats) {
            (Some(source), _) => {
                super::source::with_client!(&source.client, broker, _ => outbox::Broker::new(broker))
            }
            (None, Some(nats)) => outbox::Broker::new(nats.broker.clone()),
            (None, None) => self.bus.broker(),
        }
    }

    pub(super) fn admin(&self) -> Admin {
        self.bus.admin().broker(self.broker())
    }

    pub(super) async fn run(&self, sql: &str) {
        // SQLite's ALTER TABLE does not notice that another connection has changed the schema. A query does.
        let reload = match self.cell.database {
            Database::Sqlite => "SELECT COUNT(*) FROM sqlite_master; ",
            _ => "",
        };
        self.db
            .connection
            .execute_unprepared(&format!("{reload}{sql}"))
            .await
            .unwrap();
    }

    /// Starts the cell's consumer.
    pub(super) async fn start(&self) -> Running {
        self.start_consumer(self.cell.consumer()).await
    }

    /// Starts a consumer of the cell's mode whose dead letters block no key, for a test that needs a key to continue.
    pub(super) async fn start_skipping(&self, consumer: Consumer) -> Running {
        let consumer = match self.cell.mode {
            Mode::Ordered => consumer.on_dead_event(DeadKeyPolicy::Skip),
            _ => consumer,
        };
        self.start_consumer(consumer).await
    }

    pub(super) async fn start_consumer(&self, consumer: Consumer) -> Running {
        self.start_runtime(self.bus.runtime().consumer(consumer))
            .await
    }

    /// A bus with the database's clock, which other processes have, too.
    pub(super) fn real_clock_bus(&self) -> Bus {
        Bus::new("shop", self.db.connection.clone())
    }

    pub(super) async fn start_on_real_clock(&self, consumer: Consumer) -> Running {
        self.start_runtime(self.real_clock_bus().runtime().consumer(consumer))
            .await
    }

    /// Waits for so many effects, and does not move the clock.
    pub(super) async fn await_effects(&self, count: i64) {
        await_count("the effects", count, async || self.count("effects").await).await;
    }

    pub(super) async fn start_runtime(&self, runtime: Runtime) -> Running {
        let runtime = runtime.without_relay().state(Arc::clone(&self.probe));
        self.start_as_it_is(runtime).await
    }

    /// Adds only the broker.
    pub(super) async fn start_as_it_is(&self, runtime: Runtime) -> Running {
        let running: Running = Box::pin(runtime.broker(self.broker()).start())
            .await
            .unwrap();
        // A runtime also starts if a busy RabbitMQ has not declared its queues in time.
        if self.source.is_some() {
            eventually("the subscriptions", DEADLINE, async || {
                let mut consumers = running.health().report().consumers.into_iter();
                consumers.all(|consumer| consumer.state == ConsumerState::Running)
            })
            .await;
        }
        running
    }

    /// Waits for a condition. Whenever nothing runs, the clock jumps to the next retry.
    pub(super) async fn until(&self, what: &str, condition: impl AsyncFn() -> bool) {
        let (mut last, mut is_transferred) = (None, false);
        eventually(what, DEADLINE, async || {
            if condition().await {
                return Ok(());
            }
            let left = self.bus.store().unfinished().await.unwrap();
            let in_database = left.next_due.filter(|due| *due < Duration::from_hours(1));
            let in_database = in_database.map(|due| self.clock.now() + due);
            let in_nats = self.nats.as_ref().and_then(|nats| nats.delayed.next_due());
            let due = in_database.into_iter().chain(in_nats).min();
            let state = (left, due, self.probe.calls());
            let is_idle =
                last.replace(state) == Some(state) && !left.running && self.probe.running() == 0;
            is_transferred =
                is_transferred || is_idle && due.is_some() && self.is_transferred().await;
            if is_idle
                && is_transferred
                && let Some(due) = due
            {
                self.advance(due.duration_since(self.clock.now()).unwrap_or_default())
                    .await;
            }
            Err(format!("{state:?}, effects {:?}", self.effects().await))
        })
        .await;
    }

    pub(super) async fn advance(&self, time: Duration) {
        self.clock.advance(time + Duration::from_millis(1));
        self.bus.store().wake_consumers();
        if let Some(nats) = &self.nats {
            nats.delayed.redeliver_until(self.clock.now()).await;
        }
    }

    pub(super) async fn count(&self, from: &str) -> i64 {
        numbers(
            &self.db.connection,
            &format!("SELECT COUNT(*) AS number FROM {from}"),
        )
        .await[0]
    }

    /// The numbers of the jobs, in the order of their effects.
    pub(super) async fn effects(&self) -> Vec<i64> {
        numbers(
            &self.db.connection,
            "SELECT number FROM effects ORDER BY id",
        )
        .await
    }

    pub(super) async fn until_effects(&self, count: i64) {
        self.until("the effects", async || self.count("effects").await >= count)
            .await;
    }

    /// Waits until health names the consumer with `text`.
    pub(super) async fn until_stuck(&self, running: &Running, text: &str) {
        let names_it = |problem: &String| problem.contains("`worker`") && problem.contains(text);
        self.until("a problem in health", async || {
            problems(running).iter().any(names_it)
        })
        .await;
    }

    /// Whether the broker has no message for any consumer.
    pub(super) async fn is_settled(&self) -> bool {
        if self.nats.is_some() {
            let consumers = self.bus.store().consumers(&self.broker()).await.unwrap();
            if consumers
                .iter()
                .any(|consumer| consumer.pending + consumer.ack_pending > 0)
            {
                return false;
            }
        }
        // One statement, because a backfill can fill the queue and end between two.
        let waiting = "(SELECT 1 AS one FROM outbox_queue WHERE state <> 'live' UNION ALL SELECT 1 FROM outbox_queue_message \
                       UNION ALL SELECT 1 FROM outbox_dead_letter WHERE state = 'replaying') AS waiting";
        self.is_transferred().await && self.count(waiting).await == 0
    }

    /// Whether RabbitMQ or Kafka has passed all messages to the queues in the database.
    async fn is_transferred(&self) -> bool {
        let Some(source) = &self.source else {
            return true;
        };
        let queues = self.bus.broker();
        for queue in self.bus.store().consumers(&queues).await.unwrap() {
            let stored = source.count_stored(&queue.subjects);
            // In Kafka, the backlog of a stopped consumer also has the records that it would skip.
            if stored == 0 {
                continue;
            }
            let name = format!("shop.{}", queue.name);
            let sql = format!("SELECT last_seq AS number FROM outbox_queue WHERE name = '{name}'");
            // RabbitMQ's backlog lacks the messages that it has delivered, and that are not acknowledged yet.
            let is_complete = self.cell.broker.keeps_all_messages()
                || numbers(&self.db.connection, &sql).await[0] >= stored;
            if !is_complete || Box::pin(source.backlog(name, queue.subjects)).await > 0 {
                return false;
            }
        }
        true
    }

    /// Waits until all messages are settled and health is clean.
    pub(super) async fn settle(&self, running: &Running) {
        self.until("all messages are settled", async || self.is_settled().await)
            .await;
        eventually("clean health", DEADLINE, async || {
            // Recent failures stay a notice, even if their messages are settled.
            let mut report = running.health().report();
            report
                .problems
                .retain(|it| !(it.is_notice() && it.code() == "handlers-failing"));
            let mut problems = own_problems(&report);
            problems.retain(|it| !(self.recreates_stream && it.contains("was created again")));
            problems.is_empty().then_some(()).ok_or(problems.join("; "))
        })
        .await;
    }

    /// Asserts that exactly these jobs have had one effect and one event, and the reasons of the dead letters.
    pub(super) async fn assert_result(&self, jobs: impl IntoIterator<Item = i64>, dead: &[&str]) {
        let mut effects = self.effects().await;
        effects.sort_unstable();
        let letters = self.dead_letters().await;
        assert_eq!(effects, Vec::from_iter(jobs), "{letters:?}");
        assert_eq!(
            self.count("outbox_held").await,
            effects.len() as i64,
            "events"
        );
        let mut reasons: Vec<_> = letters
            .iter()
            .map(|letter| letter.reason.as_str())
            .collect();
        reasons.sort_unstable();
        assert_eq!(reasons, dead, "{letters:?}");
    }

    /// Asserts that each job with steps has a dead letter `transaction-ended`, and each other job one effect.
    pub(super) async fn assert_ended_transactions(&self, jobs: &[Job]) {
        let (effects, letters) = (self.effects().await, self.dead_letters().await);
        assert!(
            letters
                .iter()
                .all(|letter| letter.reason == "transaction-ended"),
            "{letters:?}"
        );
        for job in jobs {
            let effects = effects
                .iter()
                .filter(|number| **number == job.number)
                .count();
            let letters = letters
                .iter()
                .filter(|letter| letter.key == job.key)
                .count();
            match (job.steps.is_empty(), effects, letters) {
                (true, 1, 0) | (false, 0 | 1, 1) => {}
                // One call had all messages of the batch.
                (true, 0 | 1, 1) if self.cell.mode == Mode::Batch => {}
                // An earlier message of the call has ended the transaction, and this job inserts its effect a second time.
                (false, 2, 1)
                    if self.cell.mode == Mode::Batch
                        && self.probe.attempts(job.number).len() == 1 => {}
                _ => panic!("{job:?} has {effects} effects and {letters} dead letters"),
            }
        }
    }

    /// Releases the keys that dead letters block, until the consumers have no message left.
    pub(super) async fn release_keys(&self) {
        self.until("all keys are free", async || {
            let all = MessageFilter::default();
            self.admin().release_key(all).await.unwrap();
            self.is_settled().await
        })
        .await;
    }

    /// Settles, stops, and asserts the result. The expected dead letters may have blocked their keys until now.
    pub(super) async fn finish(
        &self,
        running: Running,
        jobs: impl IntoIterator<Item = i64>,
        dead: &[&str],
    ) {
        if !dead.is_empty() {
            self.release_keys().await;
        }
        self.settle(&running).await;
        running.stop().await.unwrap();
        self.assert_result(jobs, dead).await;
    }

    pub(super) async fn dead_letters(&self) -> Vec<DeadLetterSummary> {
        let all = MessageFilter::default();
        self.admin().dead_letters(&all).await.unwrap()
    }

    pub(super) async fn until_dead(&self) -> DeadLetterSummary {
        self.until("a dead letter", async || {
            !self.dead_letters().await.is_empty()
        })
        .await;
        self.dead_letters().await.remove(0)
    }

    pub(super) async fn replay(&self, letter: &DeadLetterSummary) {
        assert!(self.admin().replay(letter.id).await.unwrap());
    }

    pub(super) async fn discard(&self, letter: &DeadLetterSummary) {
        assert!(self.admin().discard(letter.id).await.unwrap());
    }

    pub(super) async fn remove_consumer(&self, name: &str) -> Result<(), AdminError> {
        self.admin()
            .act(Action::RemoveConsumer(name.to_owned()))
            .await
            .map(drop)
    }

    /// The consumers as operators see them.
    pub(super) async fn consumers(&self) -> Vec<ConsumerProgress> {
        self.admin()
            .overview()
            .await
            .consumers
            .into_iter()
            .map(|it| it.progress.unwrap())
            .collect()
    }

    /// Lets the database refuse dead letters, or accept them again.
    pub(super) async fn refuse_dead_letters(&self, refuse: bool) {
        let change = if refuse {
            "error TO other"
        } else {
            "other TO error"
        };
        self.run(&format!(
            "ALTER TABLE outbox_dead_letter RENAME COLUMN {change}"
        ))
        .await;
    }
}

/// The problems in health, except the connection limit of the server that all tests share.
pub(super) fn problems(running: &Running) -> Vec<String> {
    own_problems(&running.health().report())
}

fn own_problems(report: &outbox::health::HealthReport) -> Vec<String> {
    let mut problems = sentences(report);
    problems.retain(|problem| !problem.contains("the server's `max_connections`"));
    problems
}
