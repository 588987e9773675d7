//! Incidents in the database.

use std::time::Duration;

use outbox_tests::{connect, eventually};
use sea_orm::TransactionTrait;

use super::fixture::{Broker, CONSUMER, Course, Fault, Fixture, execute};
use crate::support::shop::{DEADLINE, Shop};

const LOCK: &[&str] = &["lock", "blocked"];

pub(super) async fn a_forgotten_session_locks_a_row(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let (psql, pid) = fixture.psql().await;
    execute(&psql, "UPDATE stock SET items = 500").await;
    fixture.keep_ordering().await;
    fixture.await_blocked_session().await;
    let holder = [pid.as_str(), "psql-of-bob"];
    fixture.expect(&[CONSUMER, LOCK, &holder]).await;
}

pub(super) async fn maintenance_locks_the_outbox(broker: Broker) {
    let fixture = Fixture::open(broker).await;
    let (psql, pid) = fixture.psql().await;
    // The lock is granted with the commit of this order, so the relay cannot take it before.
    let tx = fixture.db.connection.begin().await.unwrap();
    Shop::write_order(&fixture.producer, &tx, 1, None)
        .await
        .unwrap();
    tokio::join!(execute(&psql, "LOCK TABLE outbox_event"), async {
        fixture.await_blocked_session().await;
        tx.commit().await.unwrap();
    });
    fixture
        .expect(&[LOCK, &[pid.as_str(), "psql-of-bob"]])
        .await;
}

pub(super) async fn the_database_turns_read_only(broker: Broker) {
    let fixture = Fixture::open(broker).await;
    let tx = fixture.db.connection.begin().await.unwrap();
    Shop::write_order(&fixture.producer, &tx, 1, None)
        .await
        .unwrap();
    let (_, name) = fixture.db.url.rsplit_once('/').unwrap();
    let alter = format!("ALTER DATABASE {name} SET default_transaction_read_only = on");
    execute(&fixture.db.connection, &alter).await;
    fixture.disconnect().await;
    tx.commit().await.unwrap();
    fixture.expect(&[&["read-only", "read only"]]).await;
    fixture.expect(&[&["cannot write their heartbeats"]]).await;
    let printed = fixture.cli.run("check").await.stdout;
    assert!(!printed.contains("no-process"), "{printed}");
}

pub(super) async fn another_application_takes_all_connections(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let url = format!("{}?application_name=reports", fixture.url);
    let mut reports = Vec::new();
    for _ in 0..3 {
        reports.push(connect(&url, 1).await.unwrap());
    }
    let limit = format!(
        "ALTER ROLE {} CONNECTION LIMIT {}",
        fixture.role,
        reports.len()
    );
    execute(&fixture.db.connection, &limit).await;
    fixture.disconnect().await;
    fixture.keep_ordering().await;
    let full = [
        "too many connections",
        "connection limit",
        "connection slots",
        "max_connections",
    ];
    fixture.expect(&[&full]).await;
}

pub(super) async fn a_sequence_runs_out(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let sql = "ALTER TABLE effects ADD id SERIAL; SELECT setval('effects_id_seq', 2147483647)";
    execute(&fixture.app.pool, sql).await;
    fixture.keep_ordering().await;
    fixture
        .expect(&[CONSUMER, &["sequence", "maximum value", "out of range"]])
        .await;
}

/// Triggers give the error of a full disk for each row that anybody writes.
pub(super) async fn the_disk_is_full(broker: Broker) {
    let fixture = Fixture::open(broker).await;
    let db = &fixture.db.connection;
    let disk = |body| {
        format!(
            "CREATE OR REPLACE FUNCTION store() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; END $$"
        )
    };
    execute(db, &disk("RETURN NEW")).await;
    let triggers = "DO $$ DECLARE name regclass; BEGIN \
        FOR name IN SELECT oid FROM pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace LOOP \
        EXECUTE format('CREATE TRIGGER store BEFORE INSERT OR UPDATE ON %s FOR EACH ROW EXECUTE FUNCTION store()', name); \
        COMMIT; END LOOP; END $$";
    execute(db, triggers).await;
    let tx = db.begin().await.unwrap();
    Shop::write_order(&fixture.producer, &tx, 1, None)
        .await
        .unwrap();
    let full = r#"RAISE disk_full USING MESSAGE = 'could not extend file "base/5/16402": No space left on device'"#;
    execute(&tx, &disk(full)).await;
    tx.commit().await.unwrap();
    fixture.expect(&[&["disk", "no space"]]).await;
}

pub(super) async fn the_partition_of_the_new_month_is_missing(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let sql = "ALTER TABLE effects RENAME TO effects_of_january; \
        ALTER TABLE effects_of_january ADD shipped_on DATE DEFAULT '2020-01-31'; \
        CREATE TABLE effects (number BIGINT, shipped_on DATE DEFAULT '2020-02-01') PARTITION BY RANGE (shipped_on); \
        ALTER TABLE effects ATTACH PARTITION effects_of_january FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')";
    execute(&fixture.app.pool, sql).await;
    fixture.keep_ordering().await;
    fixture.expect(&[&["partition"]]).await;
}

/// The job locks the carrier and then the stock, the handler the other way round.
pub(super) async fn a_batch_job_deadlocks_with_the_handler(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    execute(
        &fixture.app.pool,
        "CREATE TABLE carriers AS SELECT 0 AS parcels",
    )
    .await;
    let job = fixture.db.connection.begin().await.unwrap();
    // The session that looks for the deadlock first is its victim: always the handler.
    let begin = "SET LOCAL application_name = 'stocktaking'; SET LOCAL deadlock_timeout = '1h'; \
        UPDATE carriers SET parcels = 0";
    execute(&job, begin).await;
    fixture.traffic.spawn(async move {
        let step = "SAVEPOINT step; SELECT * FROM stock FOR UPDATE; ROLLBACK TO step; RELEASE step";
        loop {
            execute(&job, step).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    fixture.break_handler(Fault::LocksStockFirst);
    fixture.keep_ordering().await;
    fixture.expect(&[&["deadlock"]]).await;
}

/// The handlers wait for the migration, which waits for the report: the session to end.
pub(super) async fn a_migration_waits_for_a_report(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let (report, pid) = fixture.psql().await;
    let sql = "SET LOCAL application_name = 'metabase'; SELECT * FROM stock";
    execute(&report, sql).await;
    let migration = fixture.db.connection.begin().await.unwrap();
    fixture.traffic.spawn(async move {
        execute(&migration, "SET LOCAL application_name = 'migrate'").await;
        execute(&migration, "ALTER TABLE stock ADD shelf TEXT").await;
        migration.commit().await.unwrap();
    });
    fixture.await_blocked_session().await;
    fixture.keep_ordering().await;
    let lock = [
        "a lock",
        "lock held",
        "locked",
        "blocked by",
        "blocks",
        "locks",
    ];
    fixture.expect(&[&lock, &["metabase", pid.as_str()]]).await;
}

pub(super) async fn the_synchronous_standby_is_gone(broker: Broker) {
    let fixture = Fixture::open(broker).await;
    let _others = [(); 3].map(|()| fixture.start(fixture.runtime()));
    eventually("four processes", DEADLINE, async || {
        fixture.count("outbox_process").await == 4
    })
    .await;
    for setting in [
        "synchronous_commit = on",
        "synchronous_standby_names = 'gone'",
    ] {
        execute(
            &fixture.db.connection,
            &format!("ALTER SYSTEM SET {setting}"),
        )
        .await;
    }
    execute(&fixture.db.connection, "SELECT pg_reload_conf()").await;
    fixture
        .watch(&[&["syncrep"], &["no heartbeat"]], Course::Idles)
        .await;
    let text = fixture.cli.run("check").await.stdout;
    assert!(
        ["lock", "crashed", "a write fails"]
            .iter()
            .all(|cause| !text.contains(cause)),
        "{text}"
    );
}
