//! Outages and faults of the database.

use std::{sync::Arc, time::Duration};

use outbox::{
    Bus, HandlerError, IntegrationEvent, PublishOptions, SeaOrm, State, handler, handlers,
};
use outbox_tests::{Database, TestDatabase, connect, eventually, on_every_database, test_on};
use outbox_tests::{Operate, sentences};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, Statement, TransactionTrait};
use serde::{Deserialize, Serialize};
use tokio::sync::Barrier;
use tokio_util::sync::CancellationToken;

use crate::{
    support::server::{Server, end_session, kill_all_others, on_servers},
    support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop, numbers, run_until, shipping},
};

async fn run(db: &impl ConnectionTrait, sql: &str) {
    db.execute_unprepared(sql)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// The id of a connection.
async fn connection_id(db: &impl ConnectionTrait) -> i64 {
    let sql = match db.get_database_backend() {
        sea_orm::DbBackend::Postgres => "SELECT pg_backend_pid()::bigint AS number",
        _ => "SELECT CAST(CONNECTION_ID() AS SIGNED) AS number",
    };
    let statement = sea_orm::Statement::from_string(db.get_database_backend(), sql);
    let row = db.query_one_raw(statement).await.unwrap().unwrap();
    row.try_get("", "number").unwrap()
}

/// How often the consumer's messages have been delivered.
async fn deliveries(shop: &Shop) -> u64 {
    let jetstream = shop.nats.nats().jetstream().await;
    let stream = jetstream.get_stream("SHOP").await.unwrap();
    match stream.consumer_info("shop_shipping").await {
        Ok(info) => info.delivered.consumer_sequence,
        Err(_) => 0,
    }
}

on_every_database! {
    /// The order's commit fails, and its event is not published.
    async fn an_order_whose_commit_fails_is_never_published(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let deferred = !shop.db.kind.speaks_mysql();
        if deferred {
            run(&shop.db.connection, "CREATE TABLE customers (id BIGINT NOT NULL PRIMARY KEY)").await;
            run(
                &shop.db.connection,
                "CREATE TABLE accounts (customer BIGINT NOT NULL REFERENCES customers (id) DEFERRABLE INITIALLY DEFERRED)",
            )
            .await;
        }
        let spoil = async |tx: &DatabaseTransaction| {
            if deferred {
                run(tx, "INSERT INTO accounts (customer) VALUES (7)").await;
            } else {
                end_session(&shop.db.connection, connection_id(tx).await).await;
            }
        };
        let tx = shop.db.connection.begin().await.unwrap();
        shop.order_in(&tx, 1, None).await;
        spoil(&tx).await;
        tx.commit().await.expect_err("the commit fails");
        let tx = shop.bus.begin().await.unwrap();
        shop.order_in(&tx, 2, None).await;
        spoil(&tx).await;
        tx.commit().await.expect_err("the commit fails");
        shop.order(3).await;
        shop.await_published([3]).await;
        shop.await_empty("outbox_event").await;
        shop.await_published([3]).await;
        assert_eq!(numbers(&shop.db.connection, "SELECT number FROM orders").await, [3]);
        relay.stop().await;
    }

    /// A restored backup hands numbers out again, and brings rows back that had been published.
    async fn numbers_that_are_handed_out_twice_hide_nothing(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        for number in 1..=20 {
            shop.order(number).await;
        }
        shop.await_effects(1..=20).await;
        shop.await_empty("outbox_event").await;
        // An earlier backup has rows that wait, and a sequence with a lower value.
        let held_back = shop.db.connection.begin().await.unwrap();
        shop.order_in(&held_back, 21, None).await;
        run(&held_back, "CREATE TABLE backup AS SELECT * FROM outbox_event").await;
        held_back.commit().await.unwrap();
        shop.await_effects(1..=21).await;
        shop.await_empty("outbox_event").await;
        const COLUMNS: &str = "seq, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at";
        let (overriding, again) = match shop.db.kind {
            Database::Postgres => ("OVERRIDING SYSTEM VALUE", "ALTER TABLE outbox_event ALTER COLUMN seq RESTART WITH 1"),
            Database::MariaDb | Database::MySql => ("", "ALTER TABLE outbox_event AUTO_INCREMENT = 1"),
            Database::Sqlite => ("", "UPDATE sqlite_sequence SET seq = 0 WHERE name = 'outbox_event'"),
        };
        let restore = format!("INSERT INTO outbox_event ({COLUMNS}) {overriding} SELECT {COLUMNS} FROM backup");
        run(&shop.db.connection, &restore).await;
        shop.await_empty("outbox_event").await;
        run(&shop.db.connection, again).await;
        kill_all_others(&shop.db.connect(1).await).await;
        // More than there were, at once: the sequence is already beyond its old value.
        eventually("orders on a fresh connection", DEADLINE, async || {
            let tx = shop.db.connection.begin().await.map_err(|error| error.to_string())?;
            for number in 22..=60 {
                Shop::write_order(&shop.bus, &tx, number, None).await.map_err(|error| error.to_string())?;
            }
            tx.commit().await.map_err(|error| error.to_string())
        })
        .await;
        shop.await_effects(1..=60).await;
        shop.await_empty("outbox_event").await;
        assert!(shop.dead_letters().await.is_empty());
        relay.stop().await;
        consumer.stop().await;
    }
}

const STRICT_MYSQL: [(&str, &str); 6] = [
    (
        "sql-mode",
        "ANSI,TRADITIONAL,ONLY_FULL_GROUP_BY,NO_BACKSLASH_ESCAPES",
    ),
    ("innodb-autoinc-lock-mode", "2"),
    ("log-bin", "log"),
    ("binlog-format", "ROW"),
    ("collation-server", "utf8mb4_bin"),
    ("default-time-zone", "+05:30"),
];

const STRICT_POSTGRES: [(&str, &str); 7] = [
    ("default_transaction_isolation", "repeatable read"),
    ("standard_conforming_strings", "off"),
    ("backslash_quote", "off"),
    ("bytea_output", "escape"),
    ("DateStyle", "german"),
    ("TimeZone", "Asia/Kolkata"),
    ("plan_cache_mode", "force_generic_plan"),
];

/// Everything works on servers that are set up strictly, or unlike the defaults.
async fn a_server_with_strict_settings_changes_nothing(kind: Database) {
    let settings: &[_] = if kind.speaks_mysql() {
        &STRICT_MYSQL
    } else {
        &STRICT_POSTGRES
    };
    let (_server, db) = Server::start_with(kind, settings).await;
    let shop = Shop::open(db).await;
    for number in 1..=30 {
        let customer = if number % 2 == 0 { "a\\b" } else { "c'd" };
        shop.order_for(number, Some(customer)).await;
    }
    let spoil = "UPDATE outbox_event SET headers = 'nonsense' WHERE seq = 7";
    run(&shop.db.connection, spoil).await;
    let tx = shop.db.connection.begin().await.unwrap();
    let soon = PublishOptions::new().delay(Duration::from_millis(100));
    let customer = None;
    let order = OrderPlaced {
        number: 31,
        customer,
    };
    shop.bus.publish_with(&tx, &order, soon).await.unwrap();
    tx.commit().await.unwrap();
    let keep = Duration::from_secs(60);
    let relay = shop.relay_with(crate::support::shop::relay().keep_confirmed(keep));
    let script = Script::new(|number, before| match before {
        0 if number % 3 == 0 => Act::Fail,
        _ => Act::Ship,
    });
    let consumer = shop.consumer(&script, shipping());
    let dead = shop.await_dead_letters(1).await;
    let letters = shop.bus.admin().broker(shop.broker.clone());
    assert!(letters.discard(dead[0].id).await.unwrap());
    let expected = (1..=31).filter(|number| *number != 7);
    shop.await_effects(expected).await;
    shop.await_empty("outbox_held").await;
    shop.await_empty("outbox_attempt").await;
    consumer.stop().await;
    relay.stop().await;
}

test_on!(a_server_with_strict_settings_changes_nothing: postgres, mariadb, mysql);

on_every_database! {
    /// A migration changes columns under a running relay and consumers, theirs and the framework's.
    /// Statements that were prepared before are prepared again, with one attempt allowed.
    async fn a_changed_column_spends_no_attempt(db: TestDatabase) {
        let shop = Shop::open(db).await;
        run(&shop.db.connection, "CREATE TABLE prices (name VARCHAR(100) NOT NULL)").await;
        run(&shop.db.connection, "INSERT INTO prices VALUES ('list')").await;
        let change = async |round: i64| {
            // Back and forth, so that each round finds statements of the one before.
            let even = round % 2 == 0;
            let (text, number) = match (shop.db.kind, even) {
                (Database::Postgres, true) => ("TYPE VARCHAR(1000)", "TYPE BIGINT"),
                (Database::Postgres, false) => ("TYPE TEXT", "TYPE INT"),
                (_, true) => ("VARCHAR(1000) NOT NULL", "BIGINT NOT NULL"),
                (_, false) => ("VARCHAR(900) NOT NULL", "INT NOT NULL"),
            };
            let word = if shop.db.kind == Database::Postgres { "ALTER COLUMN" } else { "MODIFY" };
            let columns = format!("{word} subject {text}, {word} event_version {number}");
            for (table, change) in [
                ("prices", format!("{word} name {text}")),
                ("outbox_event", columns.clone()),
                ("outbox_held", columns),
            ] {
                // No type of a column can change on SQLite.
                let change = match shop.db.kind {
                    Database::Sqlite => format!("ADD COLUMN round_{round} TEXT"),
                    _ => change,
                };
                run(&shop.db.connection, &format!("ALTER TABLE {table} {change}")).await;
            }
        };
        let mut round = 0;
        for shared in [false, true] {
            let builder = SeaOrm::builder(shop.db.connect(8).await);
            let builder = if shared { builder.share_connections() } else { builder };
            let bus = Bus::new("shop", builder.build().unwrap());
            let stop = CancellationToken::new();
            let runtime = bus
                .runtime().broker(shop.broker.clone())
                .relay(crate::support::shop::relay())
                .consumer(handlers![price]);
            let running = tokio::spawn(run_until(runtime, stop.clone()));
            for _ in 0..4 {
                for number in round * 20..round * 20 + 20 {
                    shop.order(number).await;
                }
                round += 1;
                shop.await_effects(0..round * 20).await;
                change(round).await;
            }
            stop.cancel();
            running.await.unwrap().unwrap();
        }
        assert!(shop.dead_letters().await.is_empty());
        assert_eq!(shop.count("outbox_held").await, 0);
    }
}

on_servers! {
    /// The database only reads for a while, with one attempt allowed.
    async fn a_database_that_only_reads_spends_no_attempt(kind: Database) {
        let (_server, db) = Server::start(kind).await;
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let start = || shop.consumer(&Script::always_ship(), shipping().options(|options| options.max_attempts(1)));
        let consumer = start();
        eventually("a durable", DEADLINE, async || consumer.health.report().consumers.iter().any(|it| it.backlog.is_some())).await;
        let admin = shop.db.connect(1).await;
        let read_only = |on: bool| match kind {
            Database::Postgres => format!(
                "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET default_transaction_read_only = {}', current_database()); END $$",
                if on { "on" } else { "off" }
            ),
            Database::MySql => format!("SET GLOBAL transaction_read_only = {}", u8::from(on)),
            _ => format!("SET GLOBAL tx_read_only = {}", u8::from(on)),
        };
        run(&admin, &read_only(true)).await;
        kill_all_others(&admin).await;
        // A process that starts now cannot record itself, and waits.
        let late = start();
        for number in 1..=5 {
            crate::consume::formats::identity::publish(&shop, "shop", uuid::Uuid::now_v7(), number).await;
        }
        eventually("deliveries in vain", DEADLINE, async || {
            let seen = deliveries(&shop).await;
            if seen >= 5 { Ok(()) } else { Err(seen) }
        })
        .await;
        eventually("it is seen", DEADLINE, async || {
            let report = consumer.health.report();
            let seen = !report.ready && sentences(&report).iter().any(|problem| problem.contains("cannot write to its database"));
            if seen { Ok(()) } else { Err(format!("{report:?}")) }
        })
        .await;
        assert!(shop.effects().await.is_empty());
        assert!(!late.health.report().ready);
        if kind == Database::Postgres {
            run(&admin, "SET default_transaction_read_only = off").await;
        }
        run(&admin, &read_only(false)).await;
        kill_all_others(&admin).await;
        shop.await_effects(1..=5).await;
        assert!(shop.dead_letters().await.is_empty());
        eventually("it is seen to work", DEADLINE, async || {
            let report = consumer.health.report();
            if report.ready && report.problems.is_empty() { Ok(()) } else { Err(format!("{report:?}")) }
        })
        .await;
        eventually("the late start", DEADLINE, async || late.health.report().ready).await;
        late.stop().await;
        consumer.stop().await;
        relay.stop().await;
    }

    /// Others use up the server's connections for a while, with one attempt allowed.
    async fn a_server_without_free_connections_spends_no_attempt(kind: Database) {
        let (_server, db) = Server::start(kind).await;
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        for number in 1..=5 {
            shop.order(number).await;
        }
        shop.await_published(1..=5).await;
        shop.await_empty("outbox_event").await;
        let mut hogs = Vec::new();
        while let Ok(Ok(hog)) = tokio::time::timeout(Duration::from_secs(3), connect(&shop.db.url, 1)).await {
            hogs.push(hog);
        }
        let consumer = shop.consumer(&Script::always_ship(), shipping().options(|options| options.max_attempts(1)));
        // If the system's pool has a second connection, the handlers take it.
        eventually("deliveries in vain, or all effects", DEADLINE, async || {
            deliveries(&shop).await >= 8 || numbers(&shop.db.connection, "SELECT COUNT(*) AS number FROM effects").await == [5]
        })
        .await;
        for hog in hogs {
            hog.close().await.unwrap();
        }
        shop.await_effects(1..=5).await;
        shop.order(6).await;
        shop.await_effects(1..=6).await;
        assert!(shop.dead_letters().await.is_empty());
        consumer.stop().await;
        relay.stop().await;
    }

    /// Two handlers lock each other out; the database ends one, and it is tried again, uncounted.
    async fn a_deadlock_spends_no_attempt(kind: Database) {
        let (_server, db) = Server::start(kind).await;
        let shop = Shop::open(db).await;
        run(&shop.db.connection, "CREATE TABLE stock (id INT NOT NULL PRIMARY KEY, n INT NOT NULL)").await;
        run(&shop.db.connection, "INSERT INTO stock VALUES (0, 0), (1, 0)").await;
        let both = Both(Arc::new(Barrier::new(2)));
        let stop = CancellationToken::new();
        let runtime = shop
            .bus
            .runtime().broker(shop.broker.clone())
            .relay(crate::support::shop::relay())
            .state(both)
            .consumer(handlers![swap].concurrency(2).options(|options| options.max_attempts(1)));
        let running = tokio::spawn(run_until(runtime, stop.clone()));
        let tx = shop.bus.begin().await.unwrap();
        for first in [0, 1] {
            shop.bus.publish(&tx, &StockMoved { first }).await.unwrap();
        }
        tx.commit().await.unwrap();
        shop.await_effects([0, 1]).await;
        assert_eq!(numbers(&shop.db.connection, "SELECT CAST(SUM(n) AS SIGNED) AS number FROM stock".replace("SIGNED", if kind == Database::Postgres { "BIGINT" } else { "SIGNED" }).as_str()).await, [4]);
        assert!(shop.dead_letters().await.is_empty());
        stop.cancel();
        running.await.unwrap().unwrap();
    }
}

#[handler(consumer = "pricing", max_attempts = 1)]
async fn price(order: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    let sql = "SELECT name FROM prices WHERE name <> ?";
    let sql = match tx.get_database_backend() {
        DbBackend::Postgres => sql.replace('?', "$1"),
        _ => sql.to_owned(),
    };
    // With a parameter, so that it is prepared and kept.
    let query = Statement::from_sql_and_values(tx.get_database_backend(), sql, ["none".into()]);
    let name: String = tx
        .query_one_raw(query)
        .await?
        .unwrap()
        .try_get("", "name")?;
    assert_eq!(name, "list");
    let effect = format!("INSERT INTO effects (number) VALUES ({})", order.number);
    tx.execute_unprepared(&effect).await?;
    Ok(())
}

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.stock.moved")]
struct StockMoved {
    first: i64,
}

/// Two handlers that wait for each other at their first start.
#[derive(Clone)]
struct Both(Arc<Barrier>);

#[handler(consumer = "stock")]
async fn swap(
    moved: StockMoved,
    tx: &DatabaseTransaction,
    both: State<Both>,
    cx: outbox_core::Context,
) -> Result<(), HandlerError> {
    let take = async |id: i64| {
        let sql = format!("UPDATE stock SET n = n + 1 WHERE id = {id}");
        tx.execute_unprepared(&sql).await.map(drop)
    };
    take(moved.first).await?;
    if cx.deliveries() == 1 {
        both.0.0.wait().await;
    }
    take(1 - moved.first).await?;
    run(
        tx,
        &format!("INSERT INTO effects (number) VALUES ({})", moved.first),
    )
    .await;
    Ok(())
}
