//! The problems of the overview, each with its fault provoked.

use std::time::Duration;

use outbox::{
    Bus, HandlerError, PublishOptions, SeaOrm, State,
    admin::{Action, Advice, Component, Overview, Step, View},
    broker::IntoBroker,
    handler, handlers,
    health::Severity,
    store::{Clock, ManualClock},
};
use outbox_tests::{
    Database, NatsServer, Periods, Postgres, PostgresConfig, TestDatabase, eventually,
    on_every_database, test_on,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};

use crate::support::shop::{
    Act, DEADLINE, OrderPlaced, OrderShipped, Running, Script, Shop, connect, numbers, relay,
    shipping,
};

fn codes(overview: &Overview) -> Vec<String> {
    overview
        .problems
        .iter()
        .map(|problem| problem.code())
        .collect()
}

async fn await_problems(
    what: &str,
    bus: &Bus,
    broker: &(impl IntoBroker + Clone),
    expected: &[&str],
) -> Overview {
    eventually(what, DEADLINE, async || {
        let mut overview = bus.admin().broker(broker.clone()).overview().await;
        // The tests share a server, and can exceed its connection limit together.
        overview
            .problems
            .retain(|problem| problem.code() != "settings");
        // On a slow machine, the work behind an expected problem becomes late.
        if !expected.is_empty() {
            overview
                .problems
                .retain(|problem| problem.code() != "stalled");
        }
        match codes(&overview) == expected {
            true => Ok(overview),
            false => Err(format!("{overview:?}")),
        }
    })
    .await
}

on_every_database! {
    /// From a new outbox to a broken deploy, and back.
    async fn each_problem_is_found_and_goes(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let broker = shop.broker.clone();
        let found = async |what: &str, expected: &[&str]| {
            await_problems(what, &shop.bus, &broker, expected).await
        };
        found("nothing runs, and nothing waits", &[]).await;
        let relay = shop.relay();
        found("all is well", &[]).await;

        // A deploy has broken the handler.
        let script = Script::new(|number, _| if (1..=6).contains(&number) { Act::Reject } else { Act::Ship });
        let consumer = shop.consumer(&script, shipping());
        shop.order(0).await;
        shop.await_effects([0]).await;
        for number in 1..=6 {
            shop.order(number).await;
        }
        shop.await_dead_letters(6).await;
        let overview = found("a broken deploy", &["dead-letters", "handlers-failing"]).await;
        assert!(overview.problems[1].summary().contains("`shipping`"), "{overview:?}");
        assert!(overview.problems[0].error().unwrap().contains("never goes there"), "{overview:?}");

        assert_eq!(overview.dead_messages, Some(6));
        let progress = &overview.consumers[0].progress.clone().unwrap();
        assert_eq!((progress.name.as_str(), progress.pending), ("shipping", 0));
        assert_eq!(progress.subjects, ["shop.orders.placed"]);
        shop.order(7).await;
        found("a corrected deploy", &["dead-letters"]).await;

        let part = Component::Consumer("shipping".to_owned());
        shop.bus.admin().run(Action::Pause(part.clone()), "ann", "a strike").await.unwrap();
        let overview = found("a pause", &["dead-letters", "paused"]).await;
        assert!(overview.problems[1].summary().contains("ann: a strike"), "{overview:?}");
        shop.bus.admin().run(Action::Resume(part), "ann", "").await.unwrap();

        shop.nats.stop().await;
        found("no broker", &["broker", "operation-failing", "operation-failing", "dead-letters"]).await;
        relay.stop().await;
        consumer.stop().await;
    }

    /// Events and messages that wait for more than a minute.
    async fn what_is_late_is_a_problem(db: TestDatabase) {
        let clock = ManualClock::default();
        let store = SeaOrm::builder(db.connection.clone())
            .clock(Clock::Manual(clock.clone()))
            .target("partner");
        let bus = Bus::new("shop", store.build().unwrap());
        bus.migrate().await.unwrap();
        let partner = bus.with_target("partner");
        for (bus, number) in [(&bus, 1), (&partner, 2)] {
            let tx = bus.begin().await.unwrap();
            let event = OrderShipped { number };
            bus.publish(&tx, &event).await.unwrap();
            tx.commit().await.unwrap();
        }
        // A relay of a broker that is not there keeps its lease.
        let nats = NatsServer::start().await;
        let nobody = connect(&nats).await;
        nats.kill();
        let lease = relay().lease_duration(Duration::from_secs(3600));
        let running = Running::start(bus.runtime().broker(nobody.clone()).relay(lease));
        await_problems("a relay", &bus, &nobody, &["broker", "operation-failing", "no-process"]).await;
        clock.advance(Duration::from_secs(120));
        let overview = bus.admin().overview().await;
        let late = overview.problems.iter().find(|it| it.summary().contains("no process runs the relay of target `partner`"));
        let since = late.unwrap().since().unwrap();
        let waits = since.elapsed().unwrap();
        assert!(waits > Duration::from_secs(100) && waits < Duration::from_secs(240), "{waits:?}");
        running.stop().await;
    }
}

on_every_database! {
    /// The stream takes no message.
    async fn refused_events_are_a_problem(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let jetstream = shop.nats.nats().jetstream().await;
        let mut config = jetstream.get_stream("SHOP").await.unwrap().cached_info().config.clone();
        config.max_message_size = 1;
        jetstream.update_stream(config).await.unwrap();
        let relay = shop.relay_with(relay().max_attempts(10_000));
        shop.order(1).await;
        let overview = await_problems("a refused event", &shop.bus, &shop.broker, &["retrying"]).await;
        let problem = &overview.problems[0];
        let error = problem.error().unwrap();
        assert!(problem.summary().contains("`shop.orders.placed`") && error.contains("size"), "{problem:?}");
        relay.stop().await;
    }

    /// A message waits, and the processes of its consumer have ended.
    async fn a_consumer_that_is_behind_is_a_problem(db: TestDatabase) {
        let clock = ManualClock::default();
        let store = SeaOrm::builder(db.connection.clone()).clock(Clock::Manual(clock.clone()));
        let bus = Bus::new("shop", store.build().unwrap());
        bus.migrate().await.unwrap();
        let broker = bus.broker();
        let waiting = async |what: &str, expected: u64| {
            eventually(what, DEADLINE, async || {
                let consumers = bus.admin().overview().await.consumers;
                consumers.first().and_then(|it| it.progress.as_ref()).is_some_and(|shipping| shipping.pending == expected)
            })
            .await;
        };
        let consumer = bus.runtime().without_relay().state(Script::always_ship()).consumer(shipping());
        let running = Running::start(consumer);
        waiting("a consumer", 0).await;
        running.stop().await;
        let lease = relay().lease_duration(Duration::from_secs(3600));
        let running = Running::start(bus.runtime().relay(lease));
        let tx = bus.begin().await.unwrap();
        bus.publish(&tx, &OrderPlaced { number: 1, customer: None }).await.unwrap();
        tx.commit().await.unwrap();
        waiting("a message", 1).await;
        clock.advance(Duration::from_secs(120));
        await_problems("a late message", &bus, &broker, &["no-process"]).await;
        // A running handler is progress.
        let failing = bus.runtime().without_relay().state(Script::new(|_, _| Act::Hang)).consumer(shipping());
        let failing = Running::start(failing);
        await_problems("a late message and a process", &bus, &broker, &["behind"]).await;
        // The problem is a notice until the backlog has grown for ten minutes.
        let problems = bus.admin().overview().await.problems;
        let advice = Vec::from_iter(problems.into_iter().map(|problem| Advice::of(&problem.notice_if(false)).text));
        assert!(advice.concat().contains("`messages_per_transaction`"), "{advice:?}");
        failing.abort().await;
        running.stop().await;
    }
}

/// The overview does not wait for the lock until its statements time out.
async fn a_locked_table_is_named(kind: Database) {
    let db = kind.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let session = db.connect(1).await.begin().await.unwrap();
    let lock = match kind {
        Database::Postgres => "LOCK TABLE outbox_event",
        _ => "LOCK TABLES outbox_event WRITE",
    };
    session.execute_unprepared(lock).await.unwrap();
    assert_eq!(codes(&bus.admin().overview().await), ["database-wait"]);
}

test_on!(a_locked_table_is_named: postgres, mariadb, mysql);

#[handler(consumer = "shipping")]
async fn take_from_stock(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    script: State<Script>,
) -> Result<(), HandlerError> {
    script.start(order.number);
    tx.execute_unprepared("UPDATE stock SET items = items - 1")
        .await?;
    Ok(())
}

/// Each call waits for the lock until its time-out, so a third failure would come minutes late.
async fn a_long_wait_for_a_row_is_an_error_before_the_third_call(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    let stock = "CREATE TABLE stock (items BIGINT); INSERT INTO stock VALUES (1000)";
    shop.db.connection.execute_unprepared(stock).await.unwrap();
    let session = shop.db.connect(1).await.begin().await.unwrap();
    let lock = "UPDATE stock SET items = 500";
    session.execute_unprepared(lock).await.unwrap();

    let timeout = Periods::current().late;
    let script = Script::always_ship();
    let handlers = handlers![take_from_stock].options(move |options| options.timeout(timeout));
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, handlers));
    shop.order(1).await;
    let admin = shop.bus.admin().broker(shop.broker.clone());
    eventually("an error", 4 * timeout, async || {
        let problems = admin.overview().await.problems;
        let mut errors = problems.iter().filter(|problem| !problem.is_notice());
        errors.any(|problem| problem.code() == "retrying")
    })
    .await;
    assert!(script.starts(1) < 3, "{} calls", script.starts(1));

    session.rollback().await.unwrap();
    await_problems("the lock is released", &shop.bus, &shop.broker, &[]).await;
    let items = numbers(&shop.db.connection, "SELECT items AS number FROM stock").await;
    assert_eq!(items, [999]);
    relay.stop().await;
    consumer.stop().await;
}

test_on!(a_long_wait_for_a_row_is_an_error_before_the_third_call: postgres, mariadb, mysql);

/// A consumer whose processes are gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_nobody_reads_is_found() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let relay = shop.relay();
    shop.consumer(&Script::always_ship(), shipping())
        .stop()
        .await;
    shop.order(1).await;
    shop.await_published([1]).await;
    let an_hour_later = "UPDATE outbox_process SET heartbeat_at = heartbeat_at - 3600000000 WHERE stopped_at IS NOT NULL";
    shop.db
        .connection
        .execute_unprepared(an_hour_later)
        .await
        .unwrap();
    let problem = eventually("a problem", DEADLINE, async || {
        shop.bus
            .admin()
            .broker(shop.broker.clone())
            .overview()
            .await
            .problems
            .pop()
    })
    .await;
    assert_eq!(problem.code(), "no-process", "{problem:?}");
    relay.stop().await;
}

/// It is cheap enough to be read every few seconds.
#[tokio::test(flavor = "multi_thread")]
async fn an_overview_takes_few_statements() {
    let config = PostgresConfig::default()
        .setting("shared_preload_libraries", "pg_stat_statements")
        .setting("pg_stat_statements.track_utility", "off");
    let server = Postgres::start_with(config).await;
    let db = TestDatabase::on(Database::Postgres, server.create_database().await).await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let create = "CREATE EXTENSION pg_stat_statements";
    db.connection.execute_unprepared(create).await.unwrap();
    let calls = "SELECT coalesce(sum(calls), 0)::bigint AS number FROM pg_stat_statements WHERE query LIKE '%outbox%' OR query LIKE '%queue_%'";
    let before = numbers(&db.connection, calls).await[0];
    bus.admin().overview().await;
    let after = numbers(&db.connection, calls).await[0];
    assert!((4..=18).contains(&(after - before)), "{}", after - before);
}

/// A database that does not answer is a problem, no error.
#[tokio::test(flavor = "multi_thread")]
async fn an_overview_survives_its_database() {
    let server = Postgres::start().await;
    let db = TestDatabase::on(Database::Postgres, server.create_database().await).await;
    let bus = Bus::new("shop", db.connection.clone());
    let nats = NatsServer::start().await;
    let broker = connect(&nats).await;
    assert_eq!(
        codes(&bus.admin().broker(broker.clone()).overview().await),
        ["schema"]
    );
    bus.migrate().await.unwrap();
    server.kill();
    let overview = bus.admin().broker(broker.clone()).overview().await;
    assert_eq!(codes(&overview), ["database"], "{overview:?}");
}

/// The failures spread from one key to one tenant, and then to all tenants. Then a second process starts.
#[tokio::test(flavor = "multi_thread")]
async fn a_pause_is_advised_only_if_the_failures_share_nothing() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let start = || {
        let consumer = shipping().concurrency_per_tenant(1);
        let rejects = Script::new(|_, _| Act::Reject);
        Running::start(bus.runtime().state(rejects).consumer(consumer))
    };
    let order = async |customer: &str, tenant: &str| {
        let event = OrderPlaced {
            number: 1,
            customer: Some(customer.to_owned()),
        };
        let options = PublishOptions::new().header("tenant", tenant);
        let tx = bus.begin().await.unwrap();
        bus.publish_with(&tx, &event, options).await.unwrap();
        tx.commit().await.unwrap();
    };
    let advice_for = async |summary: &str| {
        eventually(summary, DEADLINE, async || {
            let problems = bus.admin().overview().await.problems;
            let found = problems
                .iter()
                .find(|problem| problem.summary().contains(summary));
            found.map(Advice::of).ok_or(format!("{problems:?}"))
        })
        .await
    };
    let details = Step::Show(View::Consumer("shipping".to_owned()));

    let failing = start();
    for _ in 0..3 {
        order("ann", "acme").await;
    }
    assert_eq!(
        advice_for("in a row, all with key `ann` (in").await.step,
        details
    );
    order("bob", "acme").await;
    assert_eq!(
        advice_for("in a row, all for tenant `acme` (in").await.step,
        details
    );
    order("eve", "globex").await;
    let pause = Action::Pause(Component::Consumer("shipping".to_owned()));
    assert_eq!(advice_for("in a row (in").await.step, Step::Apply(pause));

    let healthy = start();
    let advice = advice_for("` (1 of 2 processes)").await;
    assert_eq!(advice.step, Step::Show(View::Processes));
    let own = format!("process {}", std::process::id());
    assert!(advice.text.contains(&own), "{advice:?}");
    failing.stop().await;
    healthy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_processes_are_a_notice_until_a_message_is_late() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let execute = async |sql: &str| {
        db.connection
            .execute_unprepared(sql)
            .await
            .unwrap()
            .rows_affected()
    };
    let await_severity = async |expected: Severity| {
        eventually("three killed processes", DEADLINE, async || {
            let problems = bus.admin().overview().await.problems;
            let found = problems.iter().any(|problem| {
                problem
                    .summary()
                    .starts_with("3 processes send no heartbeat")
                    && problem.severity() == expected
            });
            found.then_some(()).ok_or(format!("{problems:?}"))
        })
        .await;
    };
    let relay = Running::start(bus.runtime().relay(relay()));
    let worker = bus.runtime().without_relay().state(Script::always_ship());
    let worker = Running::start(worker.consumer(shipping()));
    eventually("the consumer's queue", DEADLINE, async || {
        let consumers = bus.admin().overview().await.consumers;
        consumers
            .iter()
            .any(|consumer| consumer.processes == 1 && consumer.progress.is_some())
    })
    .await;
    worker.stop().await;
    // Each copy of the worker has started after the last heartbeat of the copy before it.
    for seconds in [300, 200, 100] {
        let killed = format!(
            "INSERT INTO outbox_process (id, service, description, status, started_at, heartbeat_at) \
             SELECT randomblob(16), service, description, status, started_at - {seconds}000000, \
             started_at - {seconds}000000 FROM outbox_process WHERE stopped_at IS NOT NULL"
        );
        assert_eq!(execute(&killed).await, 1);
    }
    await_severity(Severity::Notice).await;

    let tx = bus.begin().await.unwrap();
    bus.publish(
        &tx,
        &OrderPlaced {
            number: 1,
            customer: None,
        },
    )
    .await
    .unwrap();
    tx.commit().await.unwrap();
    let an_hour_old = "UPDATE outbox_queue_message SET stored_at = stored_at - 3600000000";
    eventually("a queued message", DEADLINE, async || {
        execute(an_hour_old).await == 1
    })
    .await;
    await_severity(Severity::Error).await;
    relay.stop().await;
}
