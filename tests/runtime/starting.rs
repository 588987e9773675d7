//! Faults that refuse a start, and faults that delay it.

use std::{
    assert_matches,
    time::{Duration, Instant},
};

use outbox::{
    Bus, Consumer, HandlerError, IntegrationEvent, JetStream, Runtime, SeaOrm, State, StreamSpec,
    error::{RuntimeError, StoreErrorKind},
    handler, handlers,
};
use outbox_core::{broker::BrokerErrorKind, store::Store};
use outbox_tests::{
    Database, Log, MySql, MySqlConfig, Postgres, Proxy, TestDatabase, eventually,
    on_every_database, sentences, test_on,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::filter::LevelFilter;

use crate::support::{
    server::kill_all_others,
    shop::{DEADLINE, Script, Shop, numbers, run_until, shipping},
};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "elsewhere.things.happened")]
struct Elsewhere {}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.things.happened")]
struct Happened {}

#[handler(consumer = "things")]
async fn first(_: Happened) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "things", max_attempts = 3)]
async fn second(_: Happened) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "things", max_attempts = 7)]
async fn of_elsewhere(_: Elsewhere) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "others")]
async fn of_another_consumer(_: Elsewhere) -> Result<(), HandlerError> {
    Ok(())
}

#[derive(Clone)]
struct Mailer;

#[handler(consumer = "mails")]
async fn with_state(_: Elsewhere, _: State<Mailer>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "rows")]
async fn with_transaction(_: Elsewhere, _: &DatabaseTransaction) -> Result<(), HandlerError> {
    Ok(())
}

async fn refused(shop: &Shop, consumers: Vec<Consumer>) -> RuntimeError {
    let mut runtime = shop.bus.runtime().broker(shop.broker.clone());
    for consumer in consumers {
        runtime = runtime.consumer(consumer);
    }
    must_not_start(runtime).await
}

async fn must_not_start(runtime: Runtime) -> RuntimeError {
    // On a busy machine, the reason may come after `start` has returned.
    let start = run_until(runtime, CancellationToken::new());
    let ended = tokio::time::timeout(DEADLINE, start).await;
    ended
        .expect("it is refused, and does not run")
        .expect_err("it must not start")
}

/// Consumers that are put together wrongly are refused with their names and what to do.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_consumer_is_refused_at_the_start() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let nothing = tower::layer::util::Identity::new;
    for (consumers, why) in [
        (
            vec![handlers![first], handlers![second]],
            "consumer `things`: it was added twice",
        ),
        (
            vec![handlers![first].batch_size(10)],
            "sets `batch_size`, and handler `integration::runtime::starting::first` takes single events",
        ),
        (
            vec![
                handlers![first]
                    .without_inbox()
                    .layer_in_transaction(nothing()),
            ],
            "use `layer` instead of `layer_in_transaction`",
        ),
        (
            vec![handlers![with_transaction].without_inbox()],
            "handler `integration::runtime::starting::with_transaction` takes a transaction",
        ),
        (
            vec![handlers![with_state]],
            "takes `State<integration::runtime::starting::Mailer>`, and the runtime has no \
             `integration::runtime::starting::Mailer`: add \
             `.state(..)`",
        ),
        (
            vec![handlers![first].options(|options| options.timeout(Duration::ZERO))],
            "has a time-out of zero",
        ),
    ] {
        let error = refused(&shop, consumers).await;
        assert_matches!(error, RuntimeError::Consumer(_));
        assert!(error.to_string().contains(why), "{error}");
    }
}

/// Two values of one type cannot be told apart.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_state_of_one_type_is_refused_at_the_start() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let runtime = shop.bus.runtime().broker(shop.broker.clone());
    let error = must_not_start(runtime.state(Mailer).state(Mailer)).await;
    assert!(
        error.to_string().contains("runtime::starting::Mailer"),
        "{error}"
    );
}

/// A subject that no stream carries is refused with its name.
#[tokio::test(flavor = "multi_thread")]
async fn a_subject_that_no_stream_carries_is_refused_at_the_start() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let error = refused(&shop, vec![handlers![of_another_consumer]]).await;
    let RuntimeError::Broker(error) = error else {
        panic!("{error}")
    };
    assert_eq!(error.kind(), BrokerErrorKind::Configuration, "{error}");
    assert!(
        error.to_string().contains("elsewhere.things.happened"),
        "{error}"
    );
}

/// A runtime that cannot start says why, in the log and in its health, to who does not await it, too.
#[tokio::test]
async fn a_runtime_that_cannot_start_says_why_in_log_and_health() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let empty = Database::Sqlite.fresh().await;
    let (log, _guard) = Log::of_this_thread(LevelFilter::INFO);
    let bus_without_tables = Bus::new("shop", SeaOrm::new(empty.connection.clone()));
    let twice = || handlers![first];
    let runtimes = [
        (
            bus_without_tables.runtime().broker(shop.broker.clone()),
            "bus.migrate()",
        ),
        (
            shop.bus
                .runtime()
                .broker(shop.broker.clone())
                .consumer(handlers![of_another_consumer]),
            "elsewhere.things.happened",
        ),
        (
            shop.bus
                .runtime()
                .broker(shop.broker.clone())
                .consumer(twice())
                .consumer(twice()),
            "added twice",
        ),
    ];
    for (runtime, why) in runtimes {
        let health = runtime.health();
        assert_eq!(sentences(&health.report()), ["the runtime is not running"]);
        let runtime = runtime.relay(crate::support::shop::relay());
        tokio::spawn(run_until(runtime, CancellationToken::new()))
            .await
            .unwrap()
            .expect_err("it must not start");
        let report = health.report();
        assert!(!report.live && !report.ready);
        let problem = sentences(&report).join("; ");
        assert!(
            problem.contains("the runtime could not start: ") && problem.contains(why),
            "{problem}"
        );
        assert!(
            log.lines().iter().any(|line| line.contains(" ERROR ")
                && line.contains("the runtime could not start")
                && line.contains(why)),
            "{why}: {:#?}",
            log.lines()
        );
    }
}

/// A start waits for a locked file, because it records its process. A stop does not wait, neither during the start nor later.
#[tokio::test(flavor = "multi_thread")]
async fn a_stop_does_not_wait_for_a_locked_file() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let runtime = || shop.bus.runtime().broker(shop.broker.clone());
    let relay = runtime().start().await.unwrap();
    let health = relay.health();
    eventually("the first start", DEADLINE, async || health.report().ready).await;
    let writer = shop.bus.begin().await.unwrap();
    let write = "INSERT INTO orders (number) VALUES (1)";
    writer.execute_unprepared(write).await.unwrap();
    let refused = tokio::spawn(must_not_start(runtime().consumer(handlers![of_elsewhere])));
    let starting = runtime().start().await.unwrap();
    assert!(!starting.health().report().ready);
    for running in [starting, relay] {
        let stopped = tokio::time::timeout(DEADLINE, running.stop()).await;
        stopped.expect("it stops").unwrap();
    }
    writer.rollback().await.unwrap();
    let error = refused.await.unwrap();
    assert_matches!(error, RuntimeError::Broker(_));
}

/// A permanent fault is refused by its name: here an outbox that the store does not have.
#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_the_store_does_not_know_is_refused() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let other = shop.bus.with_target("analytics");
    let runtime = other
        .runtime()
        .broker(shop.broker.clone())
        .relay(crate::support::shop::relay());
    let refused = must_not_start(runtime).await;
    let RuntimeError::Store(error) = refused else {
        panic!("{refused}")
    };
    assert_eq!(error.kind(), StoreErrorKind::Configuration, "{error}");
    let text = format!("{error}: {:?}", std::error::Error::source(&error));
    assert!(
        text.contains("analytics") && !text.contains("migrat"),
        "{text}"
    );
}

/// With statements in its binary log, MariaDB refuses what InnoDB writes in READ COMMITTED. That is said
/// at the start; and by health, when the setting is changed under a running relay.
async fn a_binary_log_of_statements_is_refused_by_its_name(kind: Database) {
    let config = MySqlConfig::default().setting("log-bin", "log");
    let server = MySql::start_with(kind, config.setting("binlog-format", "STATEMENT")).await;
    let db = TestDatabase::on(kind, server.create_database().await).await;
    let shop = Shop::open(db).await;
    let error = refused(&shop, vec![]).await;
    let RuntimeError::Store(error) = error else {
        panic!("{error}")
    };
    assert_eq!(error.kind(), StoreErrorKind::Configuration, "{error}");
    let text = format!("{error}: {:?}", std::error::Error::source(&error));
    assert!(text.contains("binlog_format"), "{text}");

    let admin = shop.db.connect(1).await;
    let set = async |format: &str| {
        let sql = format!("SET GLOBAL binlog_format = {format}");
        admin.execute_unprepared(&sql).await.unwrap();
        // It holds for new connections.
        kill_all_others(&admin).await;
    };
    set("MIXED").await;
    // Another setting of the kind.
    let safe = "SET GLOBAL sql_safe_updates = 1";
    admin.execute_unprepared(safe).await.unwrap();
    let store = SeaOrm::new(shop.db.connect(1).await);
    let error = store.check_schema().await.expect_err("it is refused");
    assert!(
        format!("{error:?}").contains("sql_safe_updates"),
        "{error:?}"
    );
    let default = "SET GLOBAL sql_safe_updates = 0";
    admin.execute_unprepared(default).await.unwrap();

    let relay = shop.relay();
    shop.order(1).await;
    shop.await_published([1]).await;
    set("STATEMENT").await;
    let spoiled = shop.db.connection.begin().await.unwrap();
    shop.order_in(&spoiled, 2, None).await;
    let spoil = "UPDATE outbox_event SET headers = 'nonsense'";
    spoiled.execute_unprepared(spoil).await.unwrap();
    spoiled.commit().await.unwrap();
    eventually("a problem that names it", DEADLINE, async || {
        let problems = sentences(&relay.health.report());
        let named = |problem: &String| problem.contains("BINLOG_FORMAT");
        if problems.iter().any(named) {
            Ok(())
        } else {
            Err(format!("{problems:?}"))
        }
    })
    .await;
    set("ROW").await;
    eventually("the row among the held ones", DEADLINE, async || {
        numbers(&admin, "SELECT COUNT(*) AS number FROM outbox_held").await == [1]
    })
    .await;
    relay.stop().await;
}

test_on!(a_binary_log_of_statements_is_refused_by_its_name: mariadb, mysql);

/// A runtime that was dropped is not called alive.
#[tokio::test(flavor = "multi_thread")]
async fn a_runtime_that_was_dropped_does_not_live() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let runtime = shop.bus.runtime().broker(shop.broker.clone());
    let health = runtime.health();
    let running = tokio::spawn(run_until(runtime, CancellationToken::new()));
    eventually("it runs", DEADLINE, async || health.report().live).await;
    running.abort();
    assert!(running.await.expect_err("aborted").is_cancelled());
    // The runtime is a separate task, which ends soon after what held it.
    eventually("it does not live", DEADLINE, async || !health.report().live).await;
}

on_every_database! {
    /// Missing tables are refused with what to run.
    async fn missing_tables_are_refused_with_what_to_run(db: TestDatabase) {
        let nats = outbox_tests::NatsServer::start().await;
        let broker = crate::support::shop::connect(&nats).await;
        let bus = Bus::new("shop", SeaOrm::new(db.connection.clone()));
        let error = bus.runtime().broker(broker).start().await.unwrap_err();
        let RuntimeError::Store(error) = error else { panic!("{error}") };
        let text = format!("{error}: {:?}", std::error::Error::source(&error));
        assert!(text.contains("migrat"), "{text}");
    }

    /// A consumer that is mounted without an inbox handles its messages, without inbox rows.
    async fn a_consumer_without_an_inbox_handles_its_messages(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let stop = CancellationToken::new();
        let runtime = shop
            .bus
            .runtime().broker(shop.broker.clone())
            .relay(crate::support::shop::relay())
            .consumer(handlers![first].without_inbox());
        let running = tokio::spawn(run_until(runtime, stop.clone()));
        let tx = shop.db.connection.begin().await.unwrap();
        shop.bus.publish_all(&tx, &[Happened {}, Happened {}]).await.unwrap();
        tx.commit().await.unwrap();
        let js = shop.nats.nats().jetstream().await;
        eventually("both settled", DEADLINE, async || {
            let Ok(stream) = js.get_stream("SHOP").await else { return false };
            let Ok(mut durable) = stream.get_consumer::<async_nats::jetstream::consumer::pull::Config>("shop_things").await
            else {
                return false;
            };
            let info = durable.info().await.unwrap();
            info.ack_floor.stream_sequence == 2 && info.num_ack_pending == 0
        })
        .await;
        assert_eq!(shop.count("outbox_inbox").await, 0);
        stop.cancel();
        running.await.unwrap().unwrap();
    }

    /// A process that starts while its broker is unavailable waits for it, and stops when it is asked to.
    async fn a_start_without_a_broker_waits_for_it(db: TestDatabase) {
        let shop = Shop::open(db).await;
        shop.order(1).await;
        shop.nats.kill();
        let script = Script::always_ship();
        let in_vain = shop.consumer_within(&script, shipping(), Duration::from_secs(2));
        in_vain.stop().await;
        let consumer = shop.consumer(&script, shipping());
        let relay = shop.relay();
        shop.nats.restart().await;
        shop.await_effects([1]).await;
        consumer.stop().await;
        relay.stop().await;
    }
}

/// A database that does not answer holds up the start, and not a stop during it.
#[tokio::test(flavor = "multi_thread")]
async fn a_start_on_a_frozen_database_can_be_stopped() {
    let server = Postgres::start().await;
    let db = TestDatabase::on(Database::Postgres, server.create_database().await).await;
    let shop = Shop::open(db).await;
    server.freeze();
    let runtime = shop.bus.runtime().broker(shop.broker.clone());
    let running = runtime.start().await.expect("it goes on trying");
    assert!(running.health().report().live);
    let began = Instant::now();
    running.stop().await.unwrap();
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
}

/// Processes start and stop on a link that breaks all the time. Each stop ends in its
/// time, and nothing is lost or done twice.
#[tokio::test(flavor = "multi_thread")]
async fn starts_and_stops_on_a_link_that_breaks_all_the_time_end() {
    const ROUNDS: i64 = 12;
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let url = shop.nats.nats().url().to_owned();
    let proxy = Proxy::start(&url).await;
    let through = proxy.through(&url);
    let breaking = tokio::spawn(async move {
        // One of these times is enough for any machine to get on with its work.
        for after in [50, 100, 200, 400, 800, 1600].into_iter().cycle() {
            tokio::time::sleep(Duration::from_millis(after)).await;
            proxy.reset().await;
        }
    });
    let start = async |url: &str| {
        let broker = JetStream::builder()
            .stream(StreamSpec::new("SHOP", ["shop.>"]))
            .request_timeout(Duration::from_secs(2))
            .connect(url)
            .await
            .unwrap();
        let stop = CancellationToken::new();
        let runtime = shop
            .bus
            .runtime()
            .broker(broker)
            .state(Script::always_ship())
            .stop_timeout(Duration::from_secs(5))
            .relay(crate::support::shop::relay())
            .consumer(shipping().ack_wait(Duration::from_secs(1)));
        (stop.clone(), tokio::spawn(run_until(runtime, stop)))
    };
    for round in 1..=ROUNDS {
        let (stop, running) = start(&through).await;
        shop.order(round).await;
        // Every third process gets on with its work, the others stop at once.
        if round % 3 == 0 {
            shop.await_effects(1..=round).await;
        }
        let began = Instant::now();
        stop.cancel();
        running.await.unwrap().unwrap();
        assert!(
            began.elapsed() < Duration::from_secs(9),
            "round {round}: {:?}",
            began.elapsed()
        );
    }
    breaking.abort();
    let (stop, running) = start(&url).await;
    shop.await_effects(1..=ROUNDS).await;
    shop.await_empty("outbox_event").await;
    assert!(shop.dead_letters().await.is_empty());
    stop.cancel();
    running.await.unwrap().unwrap();
}

/// A service whose database does not answer is not ready.
#[tokio::test(flavor = "multi_thread")]
async fn a_service_with_a_frozen_database_is_not_ready() {
    let server = Postgres::start().await;
    let db = TestDatabase::on(Database::Postgres, server.create_database().await).await;
    let shop = Shop::open(db).await;
    server.freeze();
    let runtime = shop.bus.runtime().broker(shop.broker.clone());
    let running = runtime.start().await.expect("it goes on trying");
    let report = running.health().report();
    assert!(report.live && !report.ready, "{report:?}");
    assert!(!report.problems.is_empty());
    running.stop().await.unwrap();
}

/// A check of the tables whose answer never comes ends, so that it is made again on another connection.
#[tokio::test(flavor = "multi_thread")]
async fn a_check_without_an_answer_ends() {
    const SECOND: Duration = Duration::from_secs(1);
    let db = Database::Postgres.fresh().await;
    let store = SeaOrm::builder(db.connect(2).await)
        .acquire_timeout(SECOND)
        .statement_timeout(SECOND);
    let store = store.build().unwrap();
    store.migrate().await.unwrap();
    let lock = db.connection.begin().await.unwrap();
    let sql = "LOCK TABLE outbox_migration";
    lock.execute_unprepared(sql).await.unwrap();
    let checked = tokio::time::timeout(10 * SECOND, store.check_schema()).await;
    let error = checked.expect("it ends").unwrap_err();
    assert_eq!(error.kind(), StoreErrorKind::Unavailable);
    lock.rollback().await.unwrap();
    store.check_schema().await.unwrap();
}

/// Other parts of the program learn of every end, not only of a graceful stop.
#[tokio::test(flavor = "multi_thread")]
async fn a_runtime_that_is_dropped_says_that_it_stops() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let running = bus.runtime().start().await.unwrap();
    let stopping = running.stopping();
    drop(running);
    let told = tokio::time::timeout(Duration::from_secs(5), stopping).await;
    told.expect("it is told");
}
