//! Recurring events.

use std::time::{Duration, SystemTime};

use outbox::{
    Broker, Bus, Context, HandlerError, IntegrationEvent, PublishOptions, Running, Schedule,
    SeaOrm,
    admin::{Action, MessageFilter, MessageState},
    error::RuntimeError,
    handler, handlers,
    health::Problem,
    relay::Relay,
    store::{Clock, ManualClock},
    testing::Test,
};
use outbox_tests::{
    Database, Log, NatsServer, Operate, TestDatabase, eventually, on_every_database,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tracing::level_filters::LevelFilter;

use crate::support::shop::{DEADLINE, connect, numbers};

const DAY: Duration = Duration::from_hours(24);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.days.closed")]
struct CloseDay(u8);

/// `text` is the month, the day and the time in UTC, in a year that is always in the past.
fn at(text: &str) -> SystemTime {
    OffsetDateTime::parse(&format!("2025-{text}:00Z"), &Rfc3339)
        .unwrap()
        .into()
}

fn text(time: SystemTime) -> String {
    let text = OffsetDateTime::from(time).format(&Rfc3339).unwrap();
    text.replace("2025-", "").replace(":00Z", "")
}

fn nightly(expression: &str) -> Schedule {
    Schedule::cron("nightly", expression)
}

struct Service {
    db: TestDatabase,
    store: SeaOrm,
    bus: Bus,
    clock: ManualClock,
}

impl Service {
    async fn open(db: TestDatabase, now: &str) -> Self {
        let clock = ManualClock::new(at(now));
        let store = SeaOrm::builder(db.connection.clone()).clock(Clock::Manual(clock.clone()));
        let store = store.build().unwrap();
        let bus = Bus::new("shop", store.clone());
        bus.migrate().await.unwrap();
        Self {
            db,
            store,
            bus,
            clock,
        }
    }

    /// Starts a process without a relay, so that the test decides when timers are taken.
    async fn start(&self, schedule: Option<Schedule>, payload: u8) -> Running {
        let mut runtime = self.bus.runtime().without_relay();
        if let Some(schedule) = schedule {
            runtime = runtime.schedule(schedule, CloseDay(payload));
        }
        runtime.start().await.unwrap()
    }

    /// Moves the clock from period to period.
    async fn run_until(&self, end: &str) {
        loop {
            let ahead = eventually("the next timer", DEADLINE, async || {
                let left = self.bus.store().unfinished().await.unwrap();
                left.next_period.filter(|ahead| !ahead.is_zero())
            });
            let next = ahead.await + Duration::from_millis(1);
            if self.clock.now() + next > at(end) {
                return self.clock.set(at(end));
            }
            self.clock.advance(next);
        }
    }

    /// Runs the relay once, and returns the times of all published events. A payload follows unless it is 0.
    async fn published(&self) -> Vec<String> {
        let relay = Relay::new(self.bus.clone(), self.bus.broker());
        relay.dispatch_batch().await.unwrap();
        let messages = self.bus.store().published().await.unwrap();
        let describe = |message| {
            let event = outbox_core::wire::incoming(message, SystemTime::now()).unwrap();
            match &*event.payload {
                b"0" => text(event.occurred_at),
                other => format!(
                    "{} {}",
                    text(event.occurred_at),
                    String::from_utf8_lossy(other)
                ),
            }
        };
        let mut times: Vec<_> = messages.iter().map(describe).collect();
        times.sort();
        times
    }

    async fn scheduled(&self) -> Vec<String> {
        let (admin, all) = (self.bus.admin(), MessageFilter::default());
        let messages = admin.messages(MessageState::Scheduled, &all).await.unwrap();
        messages
            .into_iter()
            .filter_map(|message| message.name)
            .collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_continues_after_the_clock_was_ahead() {
    let service = Service::open(Database::Sqlite.fresh().await, "06-02T11:00").await;
    let running = service.start(Some(nightly("30 * * * *")), 0).await;
    service.run_until("06-02T11:01").await;
    running.stop().await.unwrap();

    service.clock.set(at("06-02T03:00"));
    let running = service.start(Some(nightly("30 * * * *")), 0).await;
    service.clock.set(at("06-02T03:31"));
    assert_eq!(service.published().await, ["06-02T03:30"]);
    running.stop().await.unwrap();
}

#[tokio::test]
async fn periods_that_an_outage_has_skipped_are_logged() {
    let service = Service::open(Database::Sqlite.fresh().await, "06-02T03:01").await;
    let (log, _guard) = Log::of_this_thread(LevelFilter::WARN);
    for now in ["06-02T03:01", "06-02T04:30", "06-02T08:30"] {
        service.clock.set(at(now));
        let running = service.start(Some(nightly("*/60 * * * *")), 0).await;
        running.stop().await.unwrap();
    }
    let mut lines = log.lines();
    lines.retain(|line| line.contains("skipped"));
    let [line] = &lines[..] else {
        panic!("{lines:?}")
    };
    for part in ["nightly", "periods=3", "T06:00:00Z", "T09:00:00Z"] {
        assert!(line.contains(part), "{line}");
    }
}

/// Rejects the first period, and records the minutes since then for the others.
#[handler(consumer = "closing")]
async fn close(_: CloseDay, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
    let minutes = cx
        .occurred_at()
        .duration_since(at("06-02T03:00"))?
        .as_secs()
        / 60;
    if minutes == 0 {
        return Err(HandlerError::reject("the books do not balance"));
    }
    tx.execute_unprepared(&format!("INSERT INTO closed VALUES ({minutes})"))
        .await?;
    Ok(())
}

async fn three_processes_handle_each_period_once(service: Service, broker: Broker) {
    let db = &service.db.connection;
    db.execute_unprepared("CREATE TABLE closed (number BIGINT NOT NULL)")
        .await
        .unwrap();
    let mut processes = Vec::new();
    for _ in 0..3 {
        let runtime = service.bus.runtime().broker(broker.clone());
        let runtime = runtime.schedule(nightly("0 3 * * *"), CloseDay(0));
        processes.push(runtime.consumer(handlers![close]).start().await.unwrap());
    }
    service.run_until("06-02T12:00").await;
    let (admin, all) = (service.bus.admin().broker(broker), MessageFilter::default());
    eventually("the dead letter", DEADLINE, async || {
        !admin.dead_letters(&all).await.unwrap().is_empty()
    })
    .await;
    service.run_until("06-12T12:00").await;
    let closed = async || numbers(db, "SELECT number FROM closed ORDER BY number").await;
    eventually("ten periods", DEADLINE, async || closed().await.len() >= 10).await;
    assert_eq!(service.scheduled().await, ["schedule:nightly"]);
    for process in processes {
        process.stop().await.unwrap();
    }
    assert_eq!(
        closed().await,
        Vec::from_iter((1..=10).map(|day| day * 24 * 60))
    );
}

on_every_database! {
    async fn a_schedule_runs_once_per_period_and_survives_a_dead_letter(db: TestDatabase) {
        let service = Service::open(db, "06-01T12:00").await;
        let broker = service.bus.broker();
        three_processes_handle_each_period_once(service, broker).await;
    }

    async fn a_schedule_follows_deploys_and_downtime(db: TestDatabase) {
        let service = Service::open(db, "06-01T12:00").await;
        let other = Bus::new("billing", service.store.clone()).runtime().without_relay();
        let other = other.start().await.unwrap();
        let old = [service.start(Some(nightly("0 3 * * *")), 0).await, service.start(Some(nightly("0 3 * * *")), 0).await];
        // A process in another role does not remove the schedule.
        let web = service.start(None, 0).await;
        service.run_until("06-03T12:00").await;

        // The new release counts while the old one still runs. After a rollback, the old one counts again.
        let new = service.start(Some(nightly("0 5 * * *")), 1).await;
        service.run_until("06-05T12:00").await;
        new.stop().await.unwrap();
        let again = service.start(Some(nightly("0 3 * * *")), 0).await;
        service.run_until("06-06T12:00").await;
        let mut expected = vec!["06-02T03:00", "06-03T03:00", "06-04T05:00 1", "06-05T05:00 1", "06-06T03:00"];
        assert_eq!(service.published().await, expected);

        // The whole service is down for three periods.
        for process in [web, again].into_iter().chain(old) {
            process.stop().await.unwrap();
        }
        service.clock.set(at("06-09T12:00"));
        let worker = service.start(Some(nightly("0 3 * * *")), 0).await;
        expected.push("06-07T03:00");
        assert_eq!(service.published().await, expected);

        // A release without the schedule.
        let web = service.start(None, 0).await;
        worker.stop().await.unwrap();
        service.clock.advance(Duration::from_secs(1));
        eventually("no timer", DEADLINE, async || service.scheduled().await.is_empty()).await;
        service.clock.set(at("06-12T12:00"));
        assert_eq!(service.published().await, expected);

        // It was only down.
        let worker = service.start(Some(nightly("0 3 * * *")), 0).await;
        service.run_until("06-13T12:00").await;
        expected.extend(["06-10T03:00", "06-13T03:00"]);
        assert_eq!(service.published().await, expected);
        for process in [web, worker, other] {
            process.stop().await.unwrap();
        }
    }
}

/// Two processes have read the same state. The inbox would hide the second timer for some days.
async fn only_one_process_sets_the_timer_of_a_period(kind: Database) {
    use outbox_core::store::{OutboxRecord, RuntimeStore};
    let service = Service::open(kind.fresh().await, "06-01T12:00").await;
    let store = service.bus.store();
    let mut record = OutboxRecord::new(uuid::Uuid::now_v7(), "a", "shop.a", "0");
    record.name = Some("schedule:nightly".to_owned());
    store.add_schedule("nightly").await.unwrap();
    for period in ["06-02T03:00", "06-03T03:00"] {
        let read = store.schedules().await.unwrap().remove(0);
        let set = || store.set_period(&read, read.definition, at(period), &["default"], &record);
        let (first, second) = tokio::join!(set(), set());
        assert_ne!(first.unwrap(), second.unwrap());
    }
    assert_eq!(service.scheduled().await.len(), 2);
}

outbox_tests::test_on!(only_one_process_sets_the_timer_of_a_period: postgres, mariadb, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_runs_once_per_period_over_jetstream() {
    let service = Service::open(Database::Sqlite.fresh().await, "06-01T12:00").await;
    let nats = NatsServer::start().await;
    three_processes_handle_each_period_once(service, Broker::new(connect(&nats).await)).await;
}

/// Berlin skips 02:00 to 03:00 on 30 March at 01:00 UTC, and repeats that hour on 26 October from 01:00 UTC.
#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_is_right_at_both_changes_of_daylight_saving_time() {
    let cases: [(_, _, _, &[&str]); 6] = [
        (
            "30 2 * * *",
            "03-29T00:00",
            "03-31T12:00",
            &["03-29T01:30", "03-30T01:00", "03-31T00:30"],
        ),
        (
            "30 2 * * *",
            "10-25T00:00",
            "10-27T12:00",
            &["10-25T00:30", "10-26T00:30", "10-27T01:30"],
        ),
        (
            "30 2,14 * * *",
            "10-26T00:00",
            "10-26T20:00",
            &["10-26T00:30", "10-26T13:30"],
        ),
        // A process starts in the second pass.
        ("30 2 * * *", "10-26T01:10", "10-27T12:00", &["10-27T01:30"]),
        (
            "30 * * * *",
            "03-30T00:00",
            "03-30T02:00",
            &["03-30T00:30", "03-30T01:30"],
        ),
        (
            "30 * * * *",
            "10-26T00:00",
            "10-26T03:00",
            &["10-26T00:30", "10-26T01:30", "10-26T02:30"],
        ),
    ];
    for (expression, start, end, expected) in cases {
        let service = Service::open(Database::Sqlite.fresh().await, start).await;
        let running = service
            .start(Some(nightly(expression).time_zone("Europe/Berlin")), 0)
            .await;
        service.run_until(end).await;
        assert_eq!(
            service.published().await,
            expected,
            "{expression} from {start}"
        );
        running.stop().await.unwrap();
    }
}

on_every_database! {
    async fn an_operator_adds_a_run_to_a_schedule_or_skips_one_period(db: TestDatabase) {
        let service = Service::open(db, "06-01T12:00").await;
        let old = service.start(Some(nightly("0 3 * * *")), 0).await;
        let admin = service.bus.admin();
        let schedule = async || admin.schedules().await.unwrap().remove(0);
        assert_eq!(schedule().await.last_run_at, None);
        let plan = admin.plan(schedule().await.run_now()).await.unwrap();
        assert!(plan.warnings().concat().contains("`nightly` gets an extra run"), "{plan:?}");
        admin.apply(&plan, "ann", "").await.unwrap();
        assert_eq!(service.published().await, ["06-01T12:00"]);
        assert_eq!(schedule().await.last_run_at, Some(at("06-01T12:00")));
        service.run_until("06-02T12:00").await;
        assert_eq!(schedule().await.last_run_at, Some(at("06-02T03:00")));
        assert_eq!(service.published().await, ["06-01T12:00", "06-02T03:00"]);

        assert!(admin.act(Action::Cancel(MessageFilter::default().into())).await.unwrap());
        assert_eq!(schedule().await.next_run_at, None);
        // Deploys before the period's time do not bring it back.
        let mut processes = vec![old];
        for payload in [1, 2] {
            processes.push(service.start(Some(nightly("0 3 * * *")), payload).await);
        }
        service.run_until("06-03T12:00").await;
        assert_eq!(schedule().await.last_run_at, Some(at("06-02T03:00")));
        service.run_until("06-04T12:00").await;
        assert_eq!(service.published().await, ["06-01T12:00", "06-02T03:00", "06-04T03:00 2"]);
        for process in processes {
            process.stop().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_that_does_not_continue_is_a_problem() {
    let service = Service::open(Database::Sqlite.fresh().await, "06-01T12:00").await;
    let running = service.start(Some(nightly("0 3 * * *")), 0).await;
    let sql = async |sql| service.db.connection.execute_unprepared(sql).await.unwrap();
    let overview = async || service.bus.admin().overview().await.problems;
    let says = |problems: Vec<Problem>, code: &str, text: &str| {
        let mut problems = problems.iter();
        problems.any(|it| it.code() == code && it.to_string().contains(text))
    };
    let health = || running.health().report().problems;

    // Its statements fail.
    sql("CREATE TRIGGER deny BEFORE INSERT ON outbox_timer BEGIN SELECT RAISE(ABORT, 'denied'); END").await;
    service.clock.set(at("06-02T03:00"));
    eventually("the cause", DEADLINE, async || {
        [health(), overview().await]
            .into_iter()
            .all(|problems| says(problems, "operation-failing", "denied"))
    })
    .await;
    sql("DROP TRIGGER deny").await;
    eventually("the recovery", DEADLINE, async || {
        !says(health(), "operation-failing", "")
    })
    .await;

    // The service is down, and another relay publishes the last period.
    running.stop().await.unwrap();
    assert!(!says(overview().await, "no-process", "`nightly`"));
    service.clock.set(at("06-03T03:02"));
    assert_eq!(service.published().await, ["06-02T03:00", "06-03T03:00"]);
    assert!(says(overview().await, "no-process", "`nightly`"));

    // Its process was killed a minute ago, and had no other work.
    sql("UPDATE outbox_process SET stopped_at = NULL, heartbeat_at = heartbeat_at - 60000000")
        .await;
    assert!(says(overview().await, "no-process", "no heartbeat"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_survives_a_dead_event() {
    let service = Service::open(Database::Sqlite.fresh().await, "06-01T12:00").await;
    let running = service.start(Some(nightly("0 3 * * *")), 0).await;
    let spoil = "UPDATE outbox_held SET headers = 'nonsense'";
    service
        .db
        .connection
        .execute_unprepared(spoil)
        .await
        .unwrap();
    service.run_until("06-02T12:00").await;
    assert!(service.published().await.is_empty());
    let dead = service
        .bus
        .admin()
        .dead_letters(&MessageFilter::default())
        .await;
    assert_eq!(dead.unwrap().len(), 1);
    service.run_until("06-03T12:00").await;
    assert_eq!(service.published().await, ["06-03T03:00"]);
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_schedule_is_refused_at_the_start() {
    let service = Service::open(Database::Sqlite.fresh().await, "06-01T12:00").await;
    for (schedule, expected) in [
        (
            nightly("0 25 * * *"),
            "`0 25 * * *` is not a cron expression",
        ),
        (nightly("*/90 * * * *"), "the step of `*/90`"),
        (nightly("0 0,1-23/36 * * *"), "the step of `1-23/36`"),
        (nightly("0 0 */45 * *"), "the step of `*/45`"),
        (nightly("*/120 * * * * *"), "the step of `*/120`"),
        (nightly("0 3 30 2 *"), "no date matches"),
        (
            nightly("@daily").time_zone("Europe/Bielefeld"),
            "`Europe/Bielefeld` is unknown",
        ),
        (Schedule::cron("every night", "@daily"), "is not allowed"),
        (Schedule::cron("first", "0 3 L * *"), "added twice"),
    ] {
        let runtime = service
            .bus
            .runtime()
            .schedule(Schedule::cron("first", "0 3 * * MON#2"), CloseDay(0));
        let error = runtime
            .schedule(schedule, CloseDay(0))
            .start()
            .await
            .unwrap_err();
        assert!(
            matches!(error, RuntimeError::Schedule(_)) && error.to_string().contains(expected),
            "{error}"
        );
    }
    assert!(service.scheduled().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_test_clock_drives_a_schedule() {
    let db = Database::Sqlite.fresh().await;
    let test = Test::new(db.connection.clone()).await.unwrap();
    test.clock().set(at("06-01T12:00"));
    let runtime = test
        .bus()
        .runtime()
        .schedule(nightly("0 3 * * *"), CloseDay(0));
    let running = runtime.start().await.unwrap();
    let count = async || test.published::<CloseDay>().await.unwrap().len();
    test.settle().await.unwrap();
    assert_eq!(count().await, 0);
    // The last period is exactly at the end.
    test.settle_within(2 * DAY + Duration::from_hours(15))
        .await
        .unwrap();
    assert_eq!(count().await, 3);

    // A jump over a long delay is a downtime.
    let (tx, later) = (
        test.bus().begin().await.unwrap(),
        PublishOptions::new().delay(300 * DAY),
    );
    test.bus()
        .publish_with(&tx, &CloseDay(1), later)
        .await
        .unwrap();
    tx.commit().await.unwrap();
    test.settle().await.unwrap();
    assert_eq!(count().await, 5);
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_follows_the_clock_of_the_database() {
    let db = Database::Postgres.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let running = bus.runtime().schedule(nightly("* * * * * *"), CloseDay(0));
    let running = running.start().await.unwrap();
    // Sooner than two of the checks that happen without a period.
    eventually("three periods", Duration::from_secs(30), async || {
        bus.store().published().await.unwrap().len() >= 3
    })
    .await;
    running.stop().await.unwrap();
}
