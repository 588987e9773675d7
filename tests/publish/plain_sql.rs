//! The SQL statements of the guide, with which triggers and other languages publish.

use outbox::{
    Broker, Bus, Envelope, HandlerError, IntegrationEvent, admin::MessageFilter, handler, handlers,
};
use outbox_core::store::RelayStore;
use outbox_tests::{
    Database, NatsServer, Operate, TestDatabase, eventually, on_databases, on_every_database,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, TransactionTrait};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::support::shop::{DEADLINE, Running, connect, numbers};

const GUIDE: &str = include_str!("../../docs/guide/other-writers.md");

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = order_id)]
struct OrderPlaced {
    order_id: i64,
}

#[handler(consumer = "shipping")]
async fn ship(
    message: Envelope<OrderPlaced>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    assert_eq!(message.source, "shop");
    let age = message
        .occurred_at
        .elapsed()
        .unwrap_or_else(|ahead| ahead.duration());
    assert!(age < DEADLINE * 2, "{age:?}");
    let effect = format!("INSERT INTO effects VALUES ({})", message.payload.order_id);
    tx.execute_unprepared(&effect).await?;
    Ok(())
}

/// Returns the first block of code after the line `title` of the guide.
fn code_after(title: &str) -> &'static str {
    let (_, rest) = GUIDE.split_once(&format!("\n{title}\n\n```")).expect(title);
    let (_language, rest) = rest.split_once('\n').unwrap();
    rest.split_once("```").unwrap().0
}

/// Returns the statement that publishes the order 42.
fn statement(db: &TestDatabase) -> &'static str {
    code_after(match db.connection.get_database_backend() {
        DbBackend::Postgres => "PostgreSQL:",
        DbBackend::MySql => "MySQL and MariaDB:",
        _ => "SQLite:",
    })
}

async fn run(db: &impl ConnectionTrait, sql: &str) {
    db.execute_unprepared(sql).await.expect(sql);
}

async fn open(db: &TestDatabase) -> Bus {
    run(
        &db.connection,
        "CREATE TABLE orders (id INTEGER PRIMARY KEY)",
    )
    .await;
    run(&db.connection, "CREATE TABLE effects (number BIGINT)").await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    bus
}

fn start(bus: &Bus, broker: Broker) -> Running {
    Running::start(
        bus.runtime()
            .broker(broker)
            .consumer(handlers![ship].ordered()),
    )
}

async fn await_effects(db: &TestDatabase, expected: &[i64]) {
    eventually("the effects", DEADLINE, async || {
        let found = numbers(&db.connection, "SELECT number FROM effects ORDER BY number").await;
        if found == expected {
            Ok(())
        } else {
            Err(format!("{found:?}"))
        }
    })
    .await;
}

/// Returns the statements that create a trigger, which publishes each new order.
fn trigger(db: &TestDatabase) -> String {
    let publish = statement(db).replace("'42'", "NEW.id");
    let publish = publish.replace(r#"'{"order_id": 42}'"#, "json_object('order_id', NEW.id)");
    match db.kind {
        Database::Postgres => code_after("### A trigger").to_owned(),
        _ => format!(
            "CREATE TRIGGER order_placed AFTER INSERT ON orders FOR EACH ROW BEGIN {publish} END"
        ),
    }
}

/// Returns mistakes in the statement, as the right text and its replacement.
fn mistakes(database: Database) -> Vec<(&'static str, String)> {
    // A random text cannot be compressed, so it is too long for an index.
    let long: String = (0..400)
        .map(|_| Uuid::new_v4().simple().to_string())
        .collect();
    let (text_key, binary_key) = match database {
        Database::Postgres => ("'42'", r"E'\xff42'"),
        Database::MariaDb | Database::MySql => ("CONVERT('42' USING utf8mb4)", "X'ff42'"),
        Database::Sqlite => ("'42'", "CAST(X'ff42' AS TEXT)"),
    };
    vec![
        ("'ce-source: shop'", "'{}'".to_owned()),
        ("'ce-source: shop'", r#"'{"tenant": "acme"}'"#.to_owned()),
        ("'ce-source: shop'", "'Nats-Rollup: all'".to_owned()),
        ("'ce-source: shop'", "'ce-id: 1'".to_owned()),
        ("'ce-source: shop'", "NULL".to_owned()),
        ("'shop.orders.placed', 1", "'', 1".to_owned()),
        ("'shop.orders.placed', 1", format!("'{long}', 1")),
        (", 1, ", ", 0, ".to_owned()),
        (", 1, ", ", 70000, ".to_owned()),
        ("1, 'shop.orders.placed'", "1, 'shop orders'".to_owned()),
        ("1, 'shop.orders.placed'", "1, 'shop.*'".to_owned()),
        ("1, 'shop.orders.placed'", format!("1, 'shop.{long}'")),
        ("'42'", format!("'{long}'")),
        ("'42'", "''".to_owned()),
        ("'42'", "'42\n'".to_owned()),
        (text_key, binary_key.to_owned()),
        (r#"{"order_id": 42}"#, "no JSON".to_owned()),
    ]
}

/// Writes each wrong row, and then a right one.
async fn write_wrong_rows(db: &TestDatabase, bus: &Bus, broker: Broker) {
    let mut accepted = 0;
    for (right, wrong) in mistakes(db.kind) {
        assert!(statement(db).contains(right), "{right}");
        let written = db
            .connection
            .execute_unprepared(&statement(db).replace(right, &wrong))
            .await;
        accepted += usize::from(written.is_ok());
    }
    // The replacement character is valid UTF-8, and must not be mistaken for a binary key.
    let right = statement(db).replace("'42'", "'\u{fffd}'");
    run(&db.connection, &right.replace("42", "43")).await;
    let running = start(bus, broker);
    await_effects(db, &[43]).await;
    eventually("each wrong row is dead", DEADLINE, async || {
        // Most rows have one key.
        let all = MessageFilter::default();
        bus.admin().release_key(all).await.unwrap();
        let dead = bus
            .admin()
            .dead_letters(&MessageFilter::default())
            .await
            .unwrap();
        let has_reasons = dead.iter().all(|letter| !letter.error.is_empty());
        if dead.len() == accepted && has_reasons {
            Ok(())
        } else {
            Err(format!("{} of {accepted}: {dead:?}", dead.len()))
        }
    })
    .await;
    running.stop().await;
    await_effects(db, &[43]).await;
}

on_every_database! {
    async fn the_statement_of_the_guide_publishes_what_commits(db: TestDatabase) {
        let bus = open(&db).await;
        let running = start(&bus, bus.broker());
        run(&db.connection, statement(&db)).await;
        await_effects(&db, &[42]).await;

        run(&db.connection, &trigger(&db)).await;
        let tx = bus.begin().await.unwrap();
        run(&tx, "INSERT INTO orders VALUES (9)").await;
        tx.rollback().await.unwrap();
        run(&db.connection, "INSERT INTO orders VALUES (1), (2), (3)").await;
        await_effects(&db, &[1, 2, 3, 42]).await;
        running.stop().await;
    }

    async fn a_wrong_row_is_refused_or_dead(db: TestDatabase) {
        let bus = open(&db).await;
        write_wrong_rows(&db, &bus, bus.broker()).await;
    }

    async fn a_wrong_row_is_refused_or_dead_with_jetstream(db: TestDatabase) {
        let bus = open(&db).await;
        let nats = NatsServer::start().await;
        write_wrong_rows(&db, &bus, Broker::new(connect(&nats).await)).await;
    }
}

on_databases! {
    [mariadb, mysql]
    async fn a_key_from_a_latin1_column_keeps_its_letters(db: TestDatabase) {
        let bus = open(&db).await;
        run(&db.connection, "CREATE TABLE customers (name VARCHAR(20) CHARACTER SET latin1)").await;
        let publish = statement(&db).replace("'42'", "NEW.name");
        let trigger = format!("CREATE TRIGGER joined AFTER INSERT ON customers FOR EACH ROW BEGIN {publish} END");
        run(&db.connection, &trigger).await;
        run(&db.connection, "INSERT INTO customers VALUES ('Zoë')").await;

        let found = bus.admin().with_key("Zoë").await.unwrap();
        assert_eq!(found.messages.len(), 1, "{found:?}");
    }
}

/// The relay's reads skip the numbers up to a low watermark, once all older transactions have ended.
#[tokio::test(flavor = "multi_thread")]
async fn the_relay_waits_for_a_statement_that_has_only_its_number() {
    let db = Database::Postgres.fresh().await;
    let bus = open(&db).await;
    // The first number of a sequence is logged, and so brings a transaction id with it. The next numbers do not.
    run(&db.connection, &statement(&db).replace("42", "1")).await;
    let wait = "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END'; \
        CREATE TRIGGER wait BEFORE INSERT ON outbox_event FOR EACH ROW EXECUTE FUNCTION wait()";
    run(&db.connection, wait).await;
    let gate = db.connection.begin().await.unwrap();
    run(&gate, "SELECT pg_advisory_xact_lock(1)").await;
    let (connection, publish) = (db.connection.clone(), statement(&db));
    let writer = tokio::spawn(async move { run(&connection, publish).await });
    let waiting = "SELECT COALESCE(backend_xid::text::bigint, 0) AS number FROM pg_stat_activity \
        WHERE wait_event = 'advisory' AND datname = current_database()";
    let has_number = async || numbers(&db.connection, waiting).await.len() == 1;
    eventually("the writer has a number", DEADLINE, has_number).await;

    // Transactions of other tests can also hold the proof back. So the test checks the writer's id, too.
    assert_ne!(numbers(&db.connection, waiting).await, [0]);
    let started = bus.store().probe_watermark("default", None).await.unwrap();
    let probe = bus
        .store()
        .probe_watermark("default", started)
        .await
        .unwrap()
        .unwrap();
    assert_eq!((probe.candidate, probe.passed), (2, false));

    let running = start(&bus, bus.broker());
    await_effects(&db, &[1]).await;
    gate.rollback().await.unwrap();
    writer.await.unwrap();
    await_effects(&db, &[1, 42]).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_python_program_of_the_guide_publishes() {
    let db = Database::Sqlite.fresh().await;
    let bus = open(&db).await;
    let running = start(&bus, bus.broker());
    let options = db.connection.get_sqlite_connection_pool().connect_options();
    let program =
        code_after("### Python").replace("shop.db", options.get_filename().to_str().unwrap());
    let output = tokio::process::Command::new("python3")
        .args(["-c", &program])
        .output()
        .await
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    await_effects(&db, &[1]).await;
    running.stop().await;
}
