//! A graceful stop finishes or returns all work at once.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures_util::StreamExt;
use outbox::{Bus, JetStream, RelayOptions, StreamSpec};
use outbox_tests::{
    Database, Direction, Log, NatsServer, Postgres, Proxy, TestDatabase, eventually,
    on_every_database, set_periods,
};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::filter::LevelFilter;

use crate::support::shop::{Act, DEADLINE, Script, Shop, relay, run_until, shipping};

on_every_database! {
    /// A relay that stops gives its lease up, so that the next does not wait for it to run out.
    async fn a_relay_that_stops_hands_over_at_once(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let long = || relay().lease_duration(Duration::from_secs(600));
        let first = shop.relay_with(long());
        for number in 1..=300 {
            shop.order(number).await;
        }
        let stopped = first.stop().await;
        assert!(stopped.relay_released);
        let began = Instant::now();
        let second = shop.relay_with(long());
        shop.await_published(1..=300).await;
        assert!(began.elapsed() < Duration::from_secs(60), "a lease of ten minutes was waited for");
        second.stop().await;
        assert_eq!(shop.stream().await.len(), 300, "what was in flight was settled");
    }

    /// Messages that were pulled and not started go to the next process at once.
    async fn a_consumer_that_stops_hands_its_messages_back_at_once(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::new(|_, before| if before == 0 { Act::Hang } else { Act::Ship });
        let relay = shop.relay_with(RelayOptions::default());
        for number in 1..=12 {
            shop.order(number).await;
        }
        shop.await_published(1..=12).await;
        let slow = shipping().ack_wait(Duration::from_secs(600)).concurrency(4);
        let first = shop.consumer_within(&script, slow, Duration::from_millis(300));
        // SQLite has one writer, so one handler hangs and the others wait for it.
        let hanging = if shop.db.kind == Database::Sqlite { 1 } else { 4 };
        eventually("the handlers hang", DEADLINE, async || {
            (1..=12).filter(|number| script.starts(*number) > 0).count() == hanging
        })
        .await;
        first.stop().await;
        let script = Script::always_ship();
        let second = shop.consumer(&script, shipping().ack_wait(Duration::from_secs(600)));
        shop.await_effects(1..=12).await;
        second.stop().await;
        relay.stop().await;
    }
}

/// As when `main` returns an error. Tokio then cancels all tasks, in any order.
#[test]
fn a_program_that_ends_without_a_stop_reports_no_panic() {
    for round in 0..100 {
        let logs = Arc::<Mutex<Vec<Log>>>::default();
        let program = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(4)
            .enable_all()
            .on_thread_start({
                let logs = logs.clone();
                move || {
                    let (log, guard) = Log::of_this_thread(LevelFilter::ERROR);
                    logs.lock().unwrap().push(log);
                    std::mem::forget(guard);
                }
            })
            .build()
            .unwrap();
        program.block_on(async {
            let db = sea_orm::Database::connect("sqlite::memory:").await.unwrap();
            let bus = Bus::new("shop", db);
            bus.migrate().await.unwrap();
            let running = bus.runtime().start().await.unwrap();
            if round % 2 == 0 {
                std::mem::forget(running);
            }
        });
        drop(program);
        let logs = logs.lock().unwrap();
        let lines: Vec<_> = logs.iter().flat_map(Log::lines).collect();
        assert!(lines.iter().all(String::is_empty), "{lines:#?}");
    }
}

/// Events wait for ever if nobody notices that nothing runs.
#[tokio::test]
async fn a_dropped_runtime_says_so() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let (log, _guard) = Log::of_this_thread(LevelFilter::WARN);
    let start = || shop.bus.runtime().start();
    start().await.unwrap().stop().await.unwrap();
    assert_eq!(log.lines(), [""]);
    drop(start().await.unwrap());
    assert!(log.lines()[0].contains("`Running` was dropped"), "{log:?}");
}

/// A stop ends in time, even if a handler, the database or the broker hangs.
#[tokio::test(flavor = "multi_thread")]
async fn a_stop_ends_in_its_time_whatever_hangs() {
    let server = Postgres::start().await;
    let db = TestDatabase::on(Database::Postgres, server.create_database().await).await;
    let shop = Shop::open(db).await;
    let script = Script::new(|_, _| Act::Hang);
    let stop = CancellationToken::new();
    let runtime = shop
        .bus
        .runtime()
        .broker(shop.broker.clone())
        .state(script.clone())
        .stop_timeout(Duration::from_secs(3))
        .relay(relay())
        .consumer(shipping());
    let running = tokio::spawn(run_until(runtime, stop.clone()));
    shop.order(1).await;
    eventually("the handler hangs", DEADLINE, async || {
        script.starts(1) == 1
    })
    .await;
    server.freeze();
    shop.nats.freeze();
    let began = Instant::now();
    stop.cancel();
    let stopped = running.await.unwrap().unwrap();
    let took = began.elapsed();
    assert_eq!(stopped.abandoned, 1);
    // The time-outs of the database and the broker would add five seconds or more.
    assert!(took < Duration::from_secs(6), "{took:?}");
}

/// An idle consumer stops while it asks for its backlog, although it would wait an hour for the answer.
#[tokio::test(flavor = "multi_thread")]
async fn a_stop_during_a_broker_outage_ends_at_once() {
    const HOUR: Duration = Duration::from_hours(1);
    // After the start, each request is then about the backlog, until a pull misses its heartbeats.
    set_periods(|periods| {
        periods.consumer_backlog = Duration::from_millis(100);
        periods.consumer_watch = HOUR;
        periods.settings_check = HOUR;
        periods.stream_watch = HOUR;
    });
    let nats = NatsServer::start().await;
    let proxy = Proxy::start(nats.nats().url()).await;
    let broker = JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.>"]));
    let broker = broker.request_timeout(HOUR).ping_interval(HOUR);
    let broker = broker.connect(proxy.through(nats.nats().url())).await;
    let shop = Shop::open_on(Database::Postgres.fresh().await, nats, broker.unwrap()).await;
    let consumer = shop.consumer_within(&Script::always_ship(), shipping(), HOUR);
    eventually("a consumer that knows its backlog", DEADLINE, async || {
        let report = consumer.health.report();
        report.consumers[0].backlog.is_some()
    })
    .await;
    let observer = shop.nats.nats().connect().await;
    let requests = async |count| {
        let requests = observer.subscribe("$JS.API.CONSUMER.INFO.SHOP.shop_shipping");
        timeout(DEADLINE, requests.await.unwrap().take(count).count()).await
    };
    // The checks at the start send the same request.
    requests(20).await.expect("requests for the backlog");
    proxy.drop_direction(Direction::Downstream);
    requests(1).await.expect("a request without an answer");
    let stopped = timeout(DEADLINE, consumer.stop()).await;
    stopped.expect("it does not wait for the answer");
}
