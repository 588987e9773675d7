//! The relay's side: each committed event is published, and a bad row stops no other.

use std::{
    assert_matches,
    time::{Duration, Instant},
};

use outbox::{
    Backoff, Bus, IntegrationEvent, PublishOptions, RelayOptions, SeaOrm,
    admin::MessageFilter,
    error::DispatchError,
    health::RelayState,
    relay::Relay,
    store::{Clock, ManualClock},
};
use outbox_tests::{
    Database, NatsConfig, NatsServer, SqliteFile, TestDatabase, eventually, on_every_database,
};
use outbox_tests::{Operate, sentences};
use sea_orm::{ConnectionTrait, TransactionTrait};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::support::server::{Server, on_servers};
use crate::support::shop::{
    Act, DEADLINE, OrderPlaced, Script, Shop, numbers, relay, run_until, shipping,
};

on_every_database! {
    /// However little memory it may use, a relay publishes: one row at a time if need be.
    async fn a_relay_without_memory_publishes(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let mut expected = Vec::new();
        for (round, bytes) in [1, 500].into_iter().enumerate() {
            let numbers = round as i64 * 20 + 1..=round as i64 * 20 + 20;
            for number in numbers.clone() {
                shop.order_for(number, (number % 2 == 0).then_some("k")).await;
            }
            // The second one is to be held.
            let spoil = "UPDATE outbox_event SET headers = 'nonsense' \
                         WHERE seq = (SELECT seq FROM (SELECT MIN(seq) + 1 AS seq FROM outbox_event) AS o)";
            shop.db.connection.execute_unprepared(spoil).await.unwrap();
            let relay = shop.relay_with(relay().max_buffered_bytes(bytes).on_dead_event(outbox::DeadKeyPolicy::Skip));
            expected.extend(numbers.filter(|number| *number != round as i64 * 20 + 2));
            shop.await_published(expected.clone()).await;
            relay.stop().await;
        }
    }

    /// The broker is unavailable when the events are written, and comes back.
    async fn events_wait_for_a_broker_that_is_unavailable(db: TestDatabase) {
        let shop = Shop::open(db).await;
        // A failure that is counted makes its row dead at once.
        let relay = shop.relay_with(relay().max_attempts(1));
        shop.order(1).await;
        shop.await_published([1]).await;
        // Some are on their way when it goes.
        shop.nats.freeze();
        for number in 2..=20 {
            shop.order(number).await;
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
        shop.nats.kill();
        for number in 21..=50 {
            shop.order(number).await;
        }
        shop.nats.restart().await;
        shop.await_published(1..=50).await;
        shop.await_empty("outbox_event").await;
        assert_eq!(shop.count("outbox_held").await, 0, "an outage is not counted");
        relay.stop().await;
    }

    /// The relay dies between any two steps, again and again.
    async fn a_relay_that_dies_loses_nothing(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=200 {
            shop.order(number).await;
        }
        let options = || relay().read_batch_size(20).max_in_flight(10);
        for round in 0..10 {
            let relay = shop.relay_with(options());
            shop.await_messages(1 + 19 * round).await;
            shop.crash_relay(relay).await;
        }
        let relay = shop.relay_with(options());
        shop.await_published(1..=200).await;
        shop.await_empty("outbox_event").await;
        relay.stop().await;
    }

    /// Of two relays, one is the leader. The standby takes over when the leader stops.
    async fn one_relay_is_active_and_the_other_takes_over(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let first = shop.relay();
        shop.order(1).await;
        shop.await_published([1]).await;
        let second = shop.relay();
        let is_standby = async || second.health.report().relay.is_some_and(|relay| relay.state == RelayState::Standby);
        eventually("a standby", DEADLINE, is_standby).await;
        for number in 2..=20 {
            shop.order(number).await;
        }
        shop.await_published(1..=20).await;
        first.stop().await;
        shop.order(21).await;
        shop.await_published(1..=21).await;
        second.stop().await;
        assert_eq!(shop.stream().await.len(), 21, "no event was published twice");
    }

    /// A row that the broker refuses is held alone, ends dead with its reason, and goes out
    /// when it is replayed.
    async fn a_row_that_is_refused_is_held_and_stops_nobody(db: TestDatabase) {
        let nats = NatsServer::start_with(NatsConfig::default().max_payload(8 * 1024)).await;
        let shop = Shop::open_with(db, nats).await;
        let relay = shop.relay_with(relay().max_attempts(2));
        shop.order(1).await;
        shop.order_for(2, Some(&"x".repeat(200))).await;
        let blob = "79".repeat(10_000);
        let payload = match shop.db.kind {
            Database::Postgres => format!("decode('{blob}', 'hex')"),
            Database::MariaDb | Database::MySql | Database::Sqlite => format!("X'{blob}'"),
        };
        let sql = format!(
            "UPDATE outbox_event SET payload = {payload} WHERE seq = (SELECT s FROM (SELECT MAX(seq) AS s FROM outbox_event) AS m)"
        );
        relay.stop().await;
        shop.order(3).await;
        shop.db.connection.execute_unprepared(&sql).await.unwrap();
        shop.order(4).await;
        let relay = shop.relay_with(self::relay().max_attempts(2));
        shop.await_published([1, 2, 4]).await;
        let dead = shop.await_dead_letters(1).await;
        assert_eq!(dead[0].attempts, 2);
        assert!(dead[0].error.contains("size limit"), "{:?}", dead[0]);
        relay.stop().await;
    }

    /// The oldest rows, more than a batch of them, can never go: the others go, each once.
    async fn rows_that_always_fail_fill_no_batch(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let js = shop.nats.nats().jetstream().await;
        let mut config = js.get_stream("SHOP").await.unwrap().cached_info().config.clone();
        config.max_message_size = 2_000;
        // So that a row that is sent twice is stored twice.
        config.duplicate_window = Duration::from_millis(100);
        js.update_stream(config).await.unwrap();
        for number in 1..=25 {
            shop.order(number).await;
        }
        let blob = "79".repeat(5_000);
        let payload = match shop.db.kind {
            Database::Postgres => format!("decode('{blob}', 'hex')"),
            Database::MariaDb | Database::MySql | Database::Sqlite => format!("X'{blob}'"),
        };
        shop.db.connection.execute_unprepared(&format!("UPDATE outbox_event SET payload = {payload}")).await.unwrap();
        for number in 26..=45 {
            shop.order(number).await;
        }
        let slow = Backoff::fixed(Duration::from_secs(1));
        let relay = shop.relay_with(relay().read_batch_size(10).max_attempts(3).backoff(slow));
        shop.await_published(26..=45).await;
        assert_eq!(shop.count("outbox_held WHERE reason = 'dead'").await, 0, "the good ones did not wait for the others");
        let dead = shop.await_dead_letters(25).await;
        assert!(dead.iter().all(|letter| letter.attempts == 3 && letter.error.contains("size")), "{dead:?}");
        shop.await_empty("outbox_event").await;
        relay.stop().await;
        assert_eq!(shop.stream().await.len(), 20);
    }

    /// A second target has an outbox and a separate relay, and its own held rows.
    async fn a_second_target_is_relayed_by_itself(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let store = SeaOrm::builder(shop.db.connection.clone()).target("analytics").build().unwrap();
        store.migrate().await.unwrap();
        let bus = Bus::new("shop", store).with_target("analytics");
        let place = async |number: i64| {
            let tx = shop.db.connection.begin().await.unwrap();
            Shop::write_order(&bus, &tx, number, None).await.unwrap();
            tx.commit().await.unwrap();
        };
        for number in 1..=10 {
            place(number).await;
        }
        let sql = "UPDATE outbox_event_analytics SET headers = 'nonsense' WHERE seq = (SELECT s FROM (SELECT MIN(seq) AS s FROM outbox_event_analytics) AS m)";
        shop.db.connection.execute_unprepared(sql).await.unwrap();
        let stop = CancellationToken::new();
        let runtime = bus.runtime().broker(shop.broker.clone()).relay(relay());
        let running = tokio::spawn(run_until(runtime, stop.clone()));
        let other = shop.relay();
        shop.await_published(2..=10).await;
        shop.await_empty("outbox_event_analytics").await;
        assert_eq!(shop.count("outbox_held WHERE reason = 'dead' AND target = 'analytics'").await, 1);
        shop.db.connection.execute_unprepared("UPDATE outbox_held SET headers = ''").await.unwrap();
        let letters = bus.admin().broker(shop.broker.clone());
        let letter = letters.dead_letters(&MessageFilter::default()).await.unwrap();
        assert!(letters.replay(letter[0].id).await.unwrap());
        shop.await_published(1..=10).await;
        shop.await_empty("outbox_held").await;
        stop.cancel();
        running.await.unwrap().unwrap();
        other.stop().await;
        assert_eq!(shop.stream().await.len(), 10);
    }

    /// The database's clock and that of the hosts differ by far: what counts is the time that passes.
    async fn a_clock_that_disagrees_with_the_hosts_harms_nothing(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let clock = ManualClock::new(ManualClock::default().now() - Duration::from_secs(600));
        let ticking = tokio::spawn({
            let clock = clock.clone();
            async move {
                let mut last = Instant::now();
                loop {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    clock.advance(last.elapsed());
                    last = Instant::now();
                }
            }
        });
        let open = || SeaOrm::builder(shop.db.connection.clone()).clock(Clock::Manual(clock.clone())).build().unwrap();
        let bus = Bus::new("shop", open());
        let stop = CancellationToken::new();
        let relays: Vec<_> = [bus.clone(), Bus::new("shop", open())]
            .into_iter()
            .map(|bus| {
                let options = relay().max_attempts(3).backoff(Backoff::fixed(Duration::from_millis(400)));
                let runtime = bus.runtime().broker(shop.broker.clone()).relay(options);
                tokio::spawn(run_until(runtime, stop.clone()))
            })
            .collect();
        let js = shop.nats.nats().jetstream().await;
        let mut config = js.get_stream("SHOP").await.unwrap().cached_info().config.clone();
        config.max_message_size = 2_000;
        js.update_stream(config).await.unwrap();
        for (round, number) in [10, 20, 30].into_iter().enumerate() {
            // Ten minutes behind, an hour ahead, and three days ahead.
            clock.advance(Duration::from_secs([0, 4_200, 255_600][round]));
            let began = Instant::now();
            let tx = shop.db.connection.begin().await.unwrap();
            Shop::write_order(&bus, &tx, number, None).await.unwrap();
            let large = PublishOptions::new().header("large", "x".repeat(3_000));
            bus.publish_with(&tx, &OrderPlaced { number: number + 1, customer: None }, large).await.unwrap();
            let delayed = PublishOptions::new().delay(Duration::from_secs(1));
            bus.publish_with(&tx, &OrderPlaced { number: number + 2, customer: None }, delayed).await.unwrap();
            tx.commit().await.unwrap();
            bus.notify_relay();
            eventually("the fresh event", DEADLINE, async || shop.published().await.contains(&number)).await;
            eventually("the delayed event", DEADLINE, async || shop.published().await.contains(&(number + 2))).await;
            assert!(began.elapsed() >= Duration::from_secs(1), "it was sent early");
            eventually("the row that fails", DEADLINE, async || {
                shop.count("outbox_held WHERE reason = 'dead' AND attempts = 3").await == round as i64 + 1
            })
            .await;
            assert!(began.elapsed() >= Duration::from_millis(400), "two delays of 200 ms at least");
        }
        stop.cancel();
        for relay in relays {
            relay.await.unwrap().unwrap();
        }
        ticking.abort();
        assert_eq!(shop.stream().await.len(), 6);
    }

    /// The relay's connections are cut and its table is missing for a while; it goes on by
    /// itself, and says what is wrong meanwhile.
    async fn a_relay_survives_what_befalls_its_database(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let runtime = shop.bus.runtime().broker(shop.broker.clone()).relay(relay());
        let health = runtime.health();
        let stop = CancellationToken::new();
        let running = tokio::spawn(run_until(runtime, stop.clone()));
        shop.order(1).await;
        shop.await_published([1]).await;

        let others = match shop.db.kind {
            Database::Postgres => Some(
                "SELECT COUNT(pg_terminate_backend(pid)) AS number FROM pg_stat_activity \
                 WHERE datname = current_database() AND pid <> pg_backend_pid()",
            ),
            Database::MariaDb | Database::MySql => Some(
                "SELECT CAST(id AS SIGNED) AS number FROM information_schema.processlist WHERE db = DATABASE() AND id <> CONNECTION_ID()",
            ),
            Database::Sqlite => None,
        };
        if let Some(others) = others {
            let one = shop.db.connect(1).await;
            let found = numbers(&one, others).await;
            if shop.db.kind.speaks_mysql() {
                for id in found {
                    // It may have ended meanwhile.
                    let _ = one.execute_unprepared(&format!("KILL {id}")).await;
                }
            }
            eventually("the test's own connections work again", DEADLINE, async || {
                shop.db.connection.execute_unprepared("SELECT 1").await
            })
            .await;
            shop.order(2).await;
            shop.await_published([1, 2]).await;
        } else {
            shop.order(2).await;
        }

        shop.order(3).await;
        shop.await_published([1, 2, 3]).await;
        let rename = async |from: &str, to: &str| {
            let sql = format!("ALTER TABLE {from} RENAME TO {to}");
            eventually("the table renamed", DEADLINE, async || shop.db.connection.execute_unprepared(&sql).await).await;
        };
        rename("outbox_event", "elsewhere").await;
        eventually("a report that names the database", DEADLINE, async || {
            let report = health.report();
            let seen = !report.ready && sentences(&report).iter().any(|problem| problem.contains("database"));
            if seen { Ok(()) } else { Err(format!("{report:?}")) }
        })
        .await;
        rename("elsewhere", "outbox_event").await;
        shop.order(4).await;
        shop.await_published(1..=4).await;
        eventually("a report without problems", DEADLINE, async || {
            let report = health.report();
            if report.ready && report.problems.is_empty() { Ok(()) } else { Err(format!("{report:?}")) }
        })
        .await;
        stop.cancel();
        running.await.unwrap().unwrap();
    }

    /// Rows that were edited by hand are held alone, without touching the connection.
    async fn broken_rows_are_held_alone(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=20 {
            shop.order(number).await;
        }
        for (position, edit) in [
            "subject = ''", "subject = 'a..b'", "subject = 'a b'", "subject = 'shop.*'", "event_type = ''",
            "event_version = -1", "headers = 'nonsense'",
        ]
        .iter()
        .enumerate()
        {
            let nth = position + 3;
            let sql = format!(
                "UPDATE outbox_event SET {edit} WHERE seq = (SELECT s FROM (SELECT MIN(seq) + {nth} AS s FROM outbox_event) AS m)"
            );
            shop.db.connection.execute_unprepared(&sql).await.unwrap();
        }
        let relay = shop.relay();
        shop.await_published((1..=20).filter(|number| !(4..=10).contains(number))).await;
        let dead = shop.await_dead_letters(7).await;
        assert!(dead.iter().all(|letter| !letter.error.is_empty()));
        shop.await_empty("outbox_event").await;
        relay.stop().await;
    }

    /// A subject that no stream carries waits, uncounted, and goes out when a stream carries it.
    async fn a_subject_without_a_stream_waits_and_stops_nobody(db: TestDatabase) {
        let shop = Shop::open(db).await;
        shop.order(1).await;
        shop.order(2).await;
        let sql = "UPDATE outbox_event SET subject = 'elsewhere.orders' WHERE seq = (SELECT s FROM (SELECT MIN(seq) AS s FROM outbox_event) AS m)";
        shop.db.connection.execute_unprepared(sql).await.unwrap();
        let relay = shop.relay();
        shop.await_published([2]).await;
        eventually("one row that waits", DEADLINE, async || shop.count("outbox_event").await == 1).await;
        let js = shop.nats.nats().jetstream().await;
        outbox_tests::create_stream(&js, "ELSEWHERE", &["elsewhere.>"]).await;
        eventually("the row in the new stream", DEADLINE, async || {
            outbox_tests::count_messages(&js, "ELSEWHERE").await == 1
        })
        .await;
        shop.await_empty("outbox_event").await;
        assert_eq!(shop.count("outbox_held").await, 0);
        relay.stop().await;
    }

    /// A stream that is full holds its own events back, however many, and no others.
    async fn a_full_stream_stops_no_other(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let js = shop.nats.nats().jetstream().await;
        let full = async_nats::jetstream::stream::Config {
            name: "FULL".to_owned(),
            subjects: vec!["full.>".to_owned()],
            max_messages: 5,
            discard: async_nats::jetstream::stream::DiscardPolicy::New,
            ..Default::default()
        };
        js.create_stream(full.clone()).await.unwrap();
        for number in 1..=100 {
            shop.order(number).await;
        }
        shop.db.connection.execute_unprepared("UPDATE outbox_event SET subject = 'full.orders'").await.unwrap();
        for number in 101..=200 {
            shop.order(number).await;
        }
        // A small buffer: the rows of the full stream must make room.
        // And none of their waiting counts as a failure: the first would make a row dead.
        let relay = shop.relay_with(small_hands().max_attempts(1));
        shop.await_published(101..=200).await;
        let roomy = async_nats::jetstream::stream::Config { max_messages: 1000, ..full };
        js.update_stream(roomy).await.unwrap();
        eventually("all rows in the stream that was full", DEADLINE, async || {
            outbox_tests::count_messages(&js, "FULL").await == 100
        })
        .await;
        shop.await_empty("outbox_event").await;
        shop.await_empty("outbox_held").await;
        relay.stop().await;
    }

    /// One batch without a runtime: all answers awaited and settled, counts returned; refused while
    /// another relay is the leader.
    async fn a_batch_is_dispatched_without_a_runtime(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = Relay::new(shop.bus.clone(), shop.broker.clone()).with_options(RelayOptions::default().read_batch_size(50));
        assert_eq!(relay.dispatch_batch().await.unwrap().published, 0);
        for number in 1..=60 {
            shop.order(number).await;
        }
        let sql = "UPDATE outbox_event SET headers = 'nonsense' WHERE seq = (SELECT s FROM (SELECT MIN(seq) AS s FROM outbox_event) AS m)";
        shop.db.connection.execute_unprepared(sql).await.unwrap();
        let done = relay.dispatch_batch().await.unwrap();
        assert_eq!((done.published, done.failed, done.dead), (49, 1, 1));
        assert_eq!(shop.count("outbox_event").await, 10);
        assert_eq!(shop.stream().await.len(), 49);
        let active = shop.relay();
        eventually("another leader", DEADLINE, async || shop.count("outbox_event").await == 0).await;
        let refused = relay.dispatch_batch().await.unwrap_err();
        assert_matches!(refused, DispatchError::NotLeader { .. });
        active.stop().await;
        assert_eq!(relay.dispatch_batch().await.unwrap().published, 0);
    }
}

/// Publisher, relay, consumer and an operator over one connection to SQLite, with failures.
#[tokio::test(flavor = "multi_thread")]
async fn everything_works_over_one_sqlite_connection() {
    let file = SqliteFile::new();
    for url in [file.url(), "sqlite::memory:".to_owned()] {
        let mut options = sea_orm::ConnectOptions::new(url);
        options.max_connections(1);
        let db = sea_orm::Database::connect(options).await.unwrap();
        for table in ["orders", "effects"] {
            let sql = format!("CREATE TABLE {table} (number BIGINT NOT NULL)");
            db.execute_unprepared(&sql).await.unwrap();
        }
        let store = SeaOrm::new(db.clone());
        store.migrate().await.unwrap();
        let bus = Bus::new("shop", store);
        let broker = bus.broker();
        let script = Script::new(|number, before| match (number % 10, before) {
            (7, _) => Act::Reject,
            (3, 0) => Act::Fail,
            (5, 0) => Act::FailAfterTheEffect,
            _ => Act::Ship,
        });
        let stop = CancellationToken::new();
        let runtime = bus
            .runtime()
            .broker(broker.clone())
            .state(script)
            .relay(relay())
            .consumer(shipping());
        let running = tokio::spawn(run_until(runtime, stop.clone()));
        for number in 1..=100 {
            let tx = db.begin().await.unwrap();
            Shop::write_order(&bus, &tx, number, None).await.unwrap();
            tx.commit().await.unwrap();
        }
        let effects = "SELECT number FROM effects ORDER BY number";
        let expected: Vec<i64> = (1..=100).filter(|number| number % 10 != 7).collect();
        eventually("all effects", DEADLINE, async || {
            let found = numbers(&db, effects).await;
            if found == expected {
                Ok(())
            } else {
                Err(format!("{found:?}"))
            }
        })
        .await;
        let letters = bus.admin().broker(broker);
        eventually("all dead letters", DEADLINE, async || {
            letters
                .dead_letters(&MessageFilter::default())
                .await
                .unwrap()
                .len()
                == 10
        })
        .await;
        eventually("an empty outbox", DEADLINE, async || {
            bus.admin().backlog().await.unwrap().pending == 0
        })
        .await;
        stop.cancel();
        assert_eq!(running.await.unwrap().unwrap().abandoned, 0);
    }
}

/// A backup or a forgotten session keeps dead row versions, and a relay with a backlog does not pass
/// over all of them with each read. On PostgreSQL, which has a low watermark.
#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_behind_dead_rows_is_read_once() {
    const DEAD: i64 = 20_000;
    const BACKLOG: i64 = 3_000;
    // So many reads that the periodic reads of the whole table do not matter, however slow the machine is.
    const BATCH: i64 = 10;
    // A separate server, because a writer in another database delays the proof of a low watermark.
    let (_server, db) = Server::start(Database::Postgres).await;
    let shop = Shop::open(db).await;
    let db = &shop.db.connection;
    shop.order(1).await;
    let columns = "event_type, event_version, subject, ordering_key, headers, payload, occurred_at";
    let copies = |count: i64| {
        format!(
            "INSERT INTO outbox_event (message_id, {columns}) SELECT gen_random_uuid(), {columns} \
             FROM (SELECT * FROM outbox_event LIMIT 1) AS first, generate_series(1, {count})"
        )
    };
    db.execute_unprepared(&copies(DEAD)).await.unwrap();
    let level = sea_orm::IsolationLevel::RepeatableRead;
    let snapshot = db.begin_with_config(Some(level), None).await.unwrap();
    let see = "SELECT COUNT(*) FROM outbox_event";
    snapshot.execute_unprepared(see).await.unwrap();
    db.execute_unprepared(&copies(BACKLOG)).await.unwrap();
    let dead = format!("DELETE FROM outbox_event WHERE seq <= {}", DEAD + 1);
    db.execute_unprepared(&dead).await.unwrap();
    db.execute_unprepared("ANALYZE outbox_event").await.unwrap();

    // A server's counts of a session are complete when it has ended.
    let store = SeaOrm::new(db.clone());
    // One after the other, and only what is read next is in memory: reads are spread over the drain.
    let options = relay()
        .read_batch_size(BATCH as u32)
        .max_buffered_rows(2 * BATCH as usize)
        .max_in_flight(1);
    let runtime = Bus::new("shop", store)
        .runtime()
        .broker(shop.broker.clone())
        .relay(options);
    let stop = CancellationToken::new();
    let running = tokio::spawn(run_until(runtime, stop.clone()));
    shop.await_messages(BACKLOG).await;
    stop.cancel();
    running.await.unwrap().unwrap();
    let deleted =
        "SELECT n_tup_del AS number FROM pg_stat_user_tables WHERE relname = 'outbox_event'";
    eventually("the sessions' counts", DEADLINE, async || {
        numbers(db, deleted).await[0] > DEAD + BACKLOG
    })
    .await;
    let read = "SELECT SUM(idx_tup_read)::bigint AS number FROM pg_stat_user_indexes WHERE relname = 'outbox_event'";
    let read = numbers(db, read).await[0];
    assert!(
        read < DEAD * BACKLOG / BATCH / 2,
        "{read} entries were read, {DEAD} by each read from the beginning"
    );
    assert_eq!(shop.count("outbox_event").await, 0);
    snapshot.rollback().await.unwrap();
}

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.notes")]
struct Noted {
    text: String,
}

on_servers! {
    /// Neither what the relay itself has deleted, while something keeps its remains: on PostgreSQL a
    /// transaction that has written and stays open, beside which no low watermark can be proved; on MariaDB, which
    /// has no low watermark, an old snapshot.
    async fn a_drain_does_not_pass_over_its_own_dead_rows(kind: Database) {
        const ROWS: i64 = 12_000;
        const BATCH: i64 = 20;
        let (_server, db) = Server::start(kind).await;
        let shop = Shop::open(db).await;
        let db = &shop.db.connection;
        let level = sea_orm::IsolationLevel::RepeatableRead;
        let old = db.begin_with_config(Some(level), None).await.unwrap();
        old.execute_unprepared("INSERT INTO orders VALUES (0)").await.unwrap();
        old.execute_unprepared("SELECT COUNT(*) FROM outbox_event").await.unwrap();
        // So long that only a few fit on a page.
        let notes = vec![Noted { text: "n".repeat(3_000) }; 1_000];
        for _ in 0..ROWS / 1_000 {
            let tx = db.begin().await.unwrap();
            shop.bus.publish_all(&tx, &notes).await.unwrap();
            tx.commit().await.unwrap();
        }
        // A session's counts are complete when it has ended.
        let read = match kind {
            Database::Postgres => "SELECT idx_tup_read::bigint AS number FROM pg_stat_user_indexes WHERE indexrelname = 'outbox_event_pkey'",
            Database::MySql => "SELECT count AS number FROM information_schema.innodb_metrics WHERE name = 'buffer_pool_read_requests'",
            _ => "SELECT CAST(variable_value AS SIGNED) AS number FROM information_schema.global_status \
                  WHERE variable_name = 'Innodb_buffer_pool_read_requests'",
        };
        let before = numbers(db, read).await[0];
        let began = Instant::now();
        let stop = CancellationToken::new();
        // Only the relay that has deleted the rows knows their numbers, so it must keep its lease.
        let options = relay().lease_duration(10 * DEADLINE).read_batch_size(BATCH as u32).max_buffered_rows(10 * BATCH as usize);
        let runtime = Bus::new("shop", db.clone()).runtime().broker(shop.broker.clone()).relay(options);
        let running = tokio::spawn(run_until(runtime, stop.clone()));
        // A count of the table's rows would also read the deleted ones.
        shop.await_messages(ROWS).await;
        stop.cancel();
        running.await.unwrap().unwrap();
        if kind == Database::Postgres {
            let deleted = "SELECT n_tup_del AS number FROM pg_stat_user_tables WHERE relname = 'outbox_event'";
            eventually("the sessions' counts", DEADLINE, async || numbers(db, deleted).await[0] >= ROWS).await;
        }
        let read = numbers(db, read).await[0] - before;
        // 430,000 index entries, and 290,000 pages; without passing over them, over 3,600,000 and 1,000,000.
        let most = if kind == Database::Postgres { 1_200_000 } else { 500_000 };
        let seconds = began.elapsed().as_secs() as i64;
        // The periodic checks and counts of the backlog do read deleted rows, so a slow machine reads more.
        let most = most + 2_500 * seconds;
        assert!((ROWS..most).contains(&read), "{read} index entries or pages were read in {seconds} s");
        assert_eq!(shop.count("outbox_event").await, 0);
        old.rollback().await.unwrap();
    }

    /// A table that is emptied with its sequence hands out numbers again that are gone, while the relay's
    /// connections live on.
    async fn numbers_that_come_again_hide_nothing(kind: Database) {
        let (_server, db) = Server::start(kind).await;
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let tx = shop.db.connection.begin().await.unwrap();
        let notes = vec![Noted { text: "n".to_owned() }; 6_000];
        shop.bus.publish_all(&tx, &notes).await.unwrap();
        tx.commit().await.unwrap();
        shop.await_empty("outbox_event").await;
        let empty = match kind {
            Database::Postgres => "TRUNCATE outbox_event RESTART IDENTITY",
            _ => "TRUNCATE TABLE outbox_event",
        };
        shop.db.connection.execute_unprepared(empty).await.unwrap();
        for number in 1..=10 {
            shop.order(number).await;
        }
        shop.await_published(1..=10).await;
        relay.stop().await;
    }

    /// A number of a transaction that is still open lies in the middle of many that are gone.
    async fn an_open_number_among_deleted_ones_keeps_its_position(kind: Database) {
        let (_server, db) = Server::start(kind).await;
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let publish = async |count| {
            let tx = shop.db.connection.begin().await.unwrap();
            let notes = vec![Noted { text: "n".to_owned() }; count];
            shop.bus.publish_all(&tx, &notes).await.unwrap();
            tx.commit().await.unwrap();
        };
        publish(6_000).await;
        let late = shop.db.connection.begin().await.unwrap();
        shop.order_in(&late, 1, Some("late")).await;
        publish(6_000).await;
        shop.await_empty("outbox_event").await;
        late.commit().await.unwrap();
        shop.order_for(2, Some("late")).await;
        shop.await_empty("outbox_event").await;
        assert_eq!(shop.published().await, [1, 2]);
        relay.stop().await;
    }
}

fn small_hands() -> RelayOptions {
    relay().read_batch_size(10).max_buffered_rows(30)
}

#[tokio::test]
async fn the_relay_learns_of_other_processes_events_postgres() {
    learn_of_others_events(Database::Postgres).await;
}

#[tokio::test]
async fn the_relay_learns_of_other_processes_events_sqlite() {
    learn_of_others_events(Database::Sqlite).await;
}

/// The leader learns at once of events that other processes commit, although it looks for itself only each minute.
async fn learn_of_others_events(database: Database) {
    let shop = Shop::open(database.fresh().await).await;
    let relay = shop.relay_with(relay().idle_poll(Duration::from_secs(60)));
    eventually("a leader", DEADLINE, async || {
        let report = relay.health.report();
        report
            .relay
            .is_some_and(|relay| relay.state == RelayState::Leader)
    })
    .await;
    let other = Bus::new("shop", shop.db.connection.clone());
    other.migrate().await.unwrap();
    let tx = other.begin().await.unwrap();
    Shop::write_order(&other, &tx, 1, None).await.unwrap();
    tx.commit().await.unwrap();
    let published = shop.await_published([1]);
    timeout(Duration::from_secs(20), published)
        .await
        .expect("the relay learns of the event");
    relay.stop().await;
}
