//! The statements of a runtime follow its traffic, and not its number of consumers. The server counts them.

use std::time::Duration;

use outbox::{Bus, Consumer, HandlerError, IntegrationEvent, Running, SeaOrm, handler, handlers};
use outbox_tests::{Database, Periods, eventually, set_periods, test_on};
use sea_orm::{ConnectionTrait, IsolationLevel, TransactionTrait};
use serde::{Deserialize, Serialize};

use crate::{
    store::support::{number, run},
    support::{
        server::Server,
        shop::{DEADLINE, Script, Shop, await_count, shipping},
    },
};

const CONSUMERS: i64 = 20;
const MESSAGES: i64 = 20;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.unused", key = number)]
struct Unused {
    number: i64,
}

#[handler(consumer = "idle")]
async fn idle(_: Unused) -> Result<(), HandlerError> {
    Ok(())
}

/// A shop on a server that counts statements, with the periods that users get.
async fn open() -> (Server, Shop) {
    set_periods(|periods| *periods = Periods::DEFAULT);
    let settings = [("shared_preload_libraries", "pg_stat_statements")];
    let (server, db) = Server::start_with(Database::Postgres, &settings).await;
    run(&db.connection, "CREATE EXTENSION pg_stat_statements").await;
    (server, Shop::open(db).await)
}

/// The sum of a column for the statements that match a pattern of `LIKE`.
async fn sum(shop: &Shop, column: &str, pattern: &str) -> i64 {
    let sql = format!(
        "SELECT COALESCE(SUM({column}), 0)::bigint FROM pg_stat_statements WHERE query LIKE '{pattern}'"
    );
    number(&shop.db.connection, &sql).await
}

async fn reset(shop: &Shop) {
    run(&shop.db.connection, "SELECT pg_stat_statements_reset()").await;
}

const READS: &str = "SELECT seq, message_id%outbox_event%";

/// Counts from zero until the idle relay has polled so often. It polls once per second.
async fn count_polls(shop: &Shop, polls: i64) {
    reset(shop).await;
    eventually("polls", DEADLINE, async || {
        sum(shop, "calls", READS).await >= polls
    })
    .await;
}

fn idle_runtime(store: SeaOrm, mode: fn(Consumer) -> Consumer) -> outbox::Runtime {
    let consumers =
        (0..CONSUMERS).map(|number| mode(handlers![idle].named(format!("idle-{number}"))));
    consumers.fold(Bus::new("shop", store).runtime(), outbox::Runtime::consumer)
}

/// A process without a relay, in which one of many consumers reads the orders.
async fn start_worker(shop: &Shop) -> Running {
    let runtime = idle_runtime(SeaOrm::new(shop.db.connection.clone()), |it| it);
    let runtime = runtime.without_relay().state(Script::always_ship());
    runtime.consumer(shipping()).start().await.unwrap()
}

async fn order(shop: &Shop, number: i64) {
    let tx = shop.bus.begin().await.unwrap();
    let event = crate::support::shop::OrderPlaced {
        number,
        customer: None,
    };
    shop.bus.publish(&tx, &event).await.unwrap();
    tx.commit().await.unwrap();
}

/// The table of claims has no statistics, as at the start of a burst. The chain fills about 100 pages.
#[tokio::test(flavor = "multi_thread")]
async fn a_settlement_does_not_read_the_whole_chain() {
    let (_server, shop) = open().await;
    let tx = shop.bus.begin().await.unwrap();
    let events = Vec::from_iter((0..6000).map(|_| Unused { number: 0 }));
    shop.bus.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
    let runtime = shop
        .bus
        .runtime()
        .consumer(handlers![idle].concurrency_per_key(1));
    let _running = runtime.start().await.unwrap();
    await_count("a long chain", 4000, async || {
        shop.count("outbox_queue_claim").await
    })
    .await;
    reset(&shop).await;
    const NEXT: &str = "%SELECT wanted.chain, (SELECT claim.seq%";
    await_count("settlements", 20, async || sum(&shop, "calls", NEXT).await).await;
    let pages = sum(&shop, "shared_blks_hit", NEXT).await / sum(&shop, "calls", NEXT).await;
    assert!(pages < 30, "{pages}");
}

/// Each consumer needs the list of processes once per second.
#[tokio::test(flavor = "multi_thread")]
async fn rate_limited_consumers_count_the_processes_together() {
    let (_server, shop) = open().await;
    let limited = |it: Consumer| it.rate_limit(4, Duration::from_secs(1));
    let runtime = idle_runtime(SeaOrm::new(shop.db.connection.clone()), limited);
    let _running = runtime.start().await.unwrap();
    reset(&shop).await;
    let began = std::time::Instant::now();
    let tx = shop.bus.begin().await.unwrap();
    let events = Vec::from_iter((0..10).map(|number| Unused { number }));
    shop.bus.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
    await_count("the messages", 10 * CONSUMERS, async || {
        shop.count("outbox_inbox").await
    })
    .await;
    let lists = sum(&shop, "calls", "SELECT id, service, description%").await;
    let seconds = began.elapsed().as_secs().cast_signed();
    assert!((1..=seconds + 8).contains(&lists), "{lists} in {seconds} s");
}

/// A shared pool gets no notifications, as on MySQL and behind a pooler.
#[tokio::test(flavor = "multi_thread")]
async fn idle_consumers_poll_together_without_notifications() {
    let (_server, shop) = open().await;
    let store = || {
        SeaOrm::builder(shop.db.connection.clone())
            .share_connections()
            .build()
            .unwrap()
    };
    let _queues = idle_runtime(store(), |it| it).start().await.unwrap();
    let on_every_instance = |it: Consumer| {
        let name = format!("{}-cache", it.name());
        it.named(name).on_every_instance()
    };
    let _tails = idle_runtime(store(), on_every_instance)
        .start()
        .await
        .unwrap();
    count_polls(&shop, 4).await;
    count_polls(&shop, 6).await;
    for table in ["%outbox_queue%", "%outbox_stream%"] {
        let statements = sum(&shop, "calls", table).await;
        assert!(
            (1..3 * CONSUMERS).contains(&statements),
            "{table}: {statements}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ordered_consumers_ask_for_their_leases_together() {
    let (_server, shop) = open().await;
    let mut processes = Vec::new();
    for _ in 0..2 {
        let runtime = idle_runtime(SeaOrm::new(shop.db.connection.clone()), Consumer::ordered);
        processes.push(runtime.broker(shop.broker.clone()).start().await.unwrap());
    }
    count_polls(&shop, 3).await;
    count_polls(&shop, 10).await;
    for kind in ["SELECT%outbox_lease%", "UPDATE%outbox_lease%"] {
        let statements = sum(&shop, "calls", kind).await;
        assert!(
            (1..2 * CONSUMERS).contains(&statements),
            "{kind}: {statements}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_wakes_only_its_consumer() {
    let (_server, shop) = open().await;
    let _worker = start_worker(&shop).await;
    let _leader = shop.bus.runtime().start().await.unwrap();
    count_polls(&shop, 2).await;
    reset(&shop).await;
    // Without the notifications, each message would wait 15 s.
    let handling = async {
        for number in 1..=MESSAGES {
            order(&shop, number).await;
            shop.await_effects(1..=number).await;
        }
    };
    tokio::time::timeout(DEADLINE, handling).await.unwrap();
    let reads = sum(&shop, "calls", "SELECT%outbox_queue%").await;
    assert!(reads < 12 * MESSAGES, "{reads}");
}

async fn a_locked_queue_delays_no_other_subject(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    let _worker = start_worker(&shop).await;
    let _leader = shop.bus.runtime().start().await.unwrap();
    let lock = shop.db.connection.begin().await.unwrap();
    run(
        &lock,
        "SELECT name FROM outbox_queue WHERE name = 'shop.idle-0' FOR UPDATE",
    )
    .await;
    order(&shop, 1).await;
    shop.await_effects([1]).await;
    lock.rollback().await.unwrap();
}

test_on!(a_locked_queue_delays_no_other_subject: postgres, mariadb, mysql);

#[tokio::test(flavor = "multi_thread")]
async fn the_relay_reads_once_per_notified_commit() {
    let (_server, shop) = open().await;
    let options = outbox::RelayOptions::default().idle_poll(Duration::from_mins(1));
    let _relay = shop.relay_with(options);
    eventually("a leader", DEADLINE, async || {
        sum(&shop, "calls", READS).await > 0
    })
    .await;
    reset(&shop).await;
    for number in 1..=MESSAGES {
        order(&shop, number).await;
        shop.await_empty("outbox_event").await;
    }
    let reads = sum(&shop, "calls", READS).await;
    assert!((MESSAGES..MESSAGES + 5).contains(&reads), "{reads}");
}

/// The old transaction has written, so the relay cannot prove a low watermark.
#[tokio::test(flavor = "multi_thread")]
async fn a_steady_flow_behind_an_old_snapshot_reads_no_deleted_events() {
    let (_server, shop) = open().await;
    let db = &shop.db.connection;
    let old = db
        .begin_with_config(Some(IsolationLevel::RepeatableRead), None)
        .await
        .unwrap();
    run(&old, "INSERT INTO orders VALUES (0)").await;
    let _relay = shop.relay();
    let fill = "INSERT INTO outbox_event (message_id, event_type, event_version, subject, headers, payload, occurred_at) \
        SELECT gen_random_uuid(), 'a', 1, 'shop.a', '', repeat('x', 1000)::bytea, now() FROM generate_series(1, 900)";
    db.execute_unprepared(fill).await.unwrap();
    shop.await_empty("outbox_event").await;
    run(db, "ANALYZE outbox_event").await;
    // Every few seconds, a read checks the deleted numbers. PostgreSQL can change its plan after five runs.
    let mut pages = Vec::new();
    for number in 1..=MESSAGES {
        reset(&shop).await;
        order(&shop, number).await;
        shop.await_empty("outbox_event").await;
        let read = sum(&shop, "shared_blks_hit / calls", READS).await;
        pages.push(read + sum(&shop, "shared_blks_hit", "DELETE%outbox_event%").await);
    }
    pages.sort_unstable();
    assert!((1..50).contains(&pages[pages.len() / 2]), "{pages:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_that_start_together_write_no_error_to_the_servers_log() {
    let (Server::Postgres(server), shop) = open().await else {
        unreachable!("the server is PostgreSQL");
    };
    let starts = (0..3).map(async |_| {
        let store = SeaOrm::new(shop.db.connection.clone());
        store.migrate().await.unwrap();
        let runtime = idle_runtime(store, Consumer::ordered);
        runtime.broker(shop.broker.clone()).start().await.unwrap()
    });
    let _processes = futures_util::future::join_all(starts).await;
    count_polls(&shop, 2).await;
    // The probe of the driver causes this error on purpose.
    let log = server.log_tail().replace("ERROR:  division by zero", "");
    assert!(!log.contains("ERROR"), "{log}");
}

/// At a stricter level, a lock on a queue's row would fail after each concurrent change of that row.
#[tokio::test(flavor = "multi_thread")]
async fn system_transactions_ignore_the_servers_default_isolation() {
    let (_server, db) = Server::start_with(
        Database::Postgres,
        &[("default_transaction_isolation", "serializable")],
    )
    .await;
    let shop = Shop::open(db).await;
    let check = "ALTER TABLE outbox_queue_message ADD CHECK (current_setting('transaction_isolation') = 'read committed')";
    run(&shop.db.connection, check).await;
    let _running = shop
        .bus
        .runtime()
        .state(Script::always_ship())
        .consumer(shipping())
        .start()
        .await
        .unwrap();
    order(&shop, 1).await;
    shop.await_effects([1]).await;
}

/// The statements that have read cancellations by their messages' ids.
const MARK_SEARCHES: &str = "%outbox_job%message_id IN%";

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_on_jetstream_searches_for_cancellations_only_after_the_first() {
    let (_server, shop) = open().await;
    // A checkpoint is a row of the same table.
    let checkpoint = "INSERT INTO outbox_job (message_id, consumer, kind, attempt_id, service, changed_at) \
        VALUES (gen_random_uuid(), 'shop.imports', 'checkpoint', gen_random_uuid(), 'shop', now())";
    run(&shop.db.connection, checkpoint).await;
    let _relay = shop.relay();
    let runtime = Bus::new("shop", shop.db.connect(2).await)
        .runtime()
        .broker(shop.broker.clone());
    let runtime = runtime.without_relay().state(Script::always_ship());
    let _worker = runtime.consumer(shipping()).start().await.unwrap();
    let searches_for_one = async || {
        reset(&shop).await;
        let before = shop.count("effects").await;
        shop.order(before).await;
        await_count("the effect", before + 1, async || {
            shop.count("effects").await
        })
        .await;
        sum(&shop, "calls", MARK_SEARCHES).await
    };
    // The worker searches until it listens for notifications.
    eventually("no search", DEADLINE, async || {
        searches_for_one().await == 0
    })
    .await;

    let tx = shop.bus.begin().await.unwrap();
    let _ = shop.bus.cancel(&tx, uuid::Uuid::now_v7()).await.unwrap();
    tx.commit().await.unwrap();
    eventually("a search", DEADLINE, async || searches_for_one().await > 0).await;
}
