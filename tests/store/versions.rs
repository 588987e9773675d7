//! Databases of older builds are brought up to date, and older builds go on beside newer ones.

use outbox::SeaOrm;
use outbox_core::store::{
    ConfirmedStore, HeldReason, HoldMove, LeaseStore, Pool, RelayStore, Store,
};
use outbox_tests::{Database, TestDatabase, on_every_database, test_on};
use sea_orm::TransactionTrait;
use std::time::Duration;
use uuid::Uuid;

use super::{migrate::schema, support::*};

/// What `SeaOrm::migrate` made at version 1.
fn version_1(kind: Database) -> &'static str {
    match kind {
        Database::Postgres => include_str!("version_1/postgres.sql"),
        Database::MariaDb | Database::MySql => include_str!("version_1/mysql.sql"),
        Database::Sqlite => include_str!("version_1/sqlite.sql"),
    }
}

async fn run_script(db: &TestDatabase, script: &str) {
    for statement in script
        .split(";\n")
        .filter(|statement| !statement.trim().is_empty())
    {
        run(&db.connection, statement).await;
    }
}

async fn count(db: &TestDatabase, table: &str) -> i64 {
    number(&db.connection, &format!("SELECT COUNT(*) FROM {table}")).await
}

on_every_database! {
    /// A database of version 1 with rows in it is brought up to date in place, and ends as a new one is.
    async fn version_1_is_upgraded_in_place(db: TestDatabase) {
        run_script(&db, version_1(db.kind)).await;
        let store = SeaOrm::new(db.connection.clone());
        let error = store.check_schema().await.expect_err("tables are missing");
        let source = std::error::Error::source(&error).expect("a cause").to_string();
        assert!(source.contains("older than this build") && source.contains("bus.migrate()"), "{source}");
        // What a process of that version had written.
        let records = [record(Some("k")), record(None), record(None)];
        let tx = store.begin(Pool::User).await.expect("begin");
        store.insert(&tx, TARGET, &records).await.expect("insert");
        store.commit(tx).await.expect("commit");
        let message = "message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at";
        run(&db.connection, &format!(
            "INSERT INTO outbox_held (target, seq, reason, due_at, attempts, held_at, changed_at, {message}) \
             SELECT 'default', seq, 'dead', occurred_at, 1, occurred_at, occurred_at, {message} FROM outbox WHERE ordering_key IS NOT NULL"
        )).await;
        run(&db.connection, "DELETE FROM outbox WHERE ordering_key IS NOT NULL").await;
        let handled = Uuid::now_v7();
        let id = match db.kind {
            Database::Postgres => format!("'{handled}'"),
            _ => format!("x'{}'", handled.simple()),
        };
        let time = if db.kind == Database::Sqlite { "1" } else { "CURRENT_TIMESTAMP" };
        run(&db.connection, &format!("INSERT INTO inbox (message_id, consumer, processed_at) VALUES ({id}, 'a', {time})")).await;
        let migrated = migrated(store).await;
        assert!(migrated.is_recorded("a", handled).await.expect("look up"), "what was handled is not forgotten");
        let (_, recorded) = migrated.begin_recorded_ids("a", &[handled]).await.expect("begin");
        assert_eq!(recorded, [false]);
        assert_eq!(read_ids(&migrated).await, [records[1].id, records[2].id]);
        let dead = &held(&migrated, all_held()).await[0].row;
        assert_eq!((dead.id, dead.seq), (records[0].id, 0), "later rows of its key do not wait for it");
        let rows: Vec<_> = read(&migrated, everything()).await.iter().map(settled).collect();
        assert_eq!(migrated.keep(TARGET, &rows).await.expect("keep"), 2);
        let fresh = db.kind.fresh().await;
        self::store(&fresh).await;
        assert_eq!(schema(&db).await, schema(&fresh).await);
    }

    /// A process of version 1 goes on beside the new tables: it finds its version, its own migration
    /// changes nothing, and its way of settling works on the same rows.
    async fn a_process_of_version_1_goes_on_beside_it(db: TestDatabase) {
        let store = store(&db).await;
        let rows = publish(&store, &[record(None), record(None), record(None), record(None)]).await;
        store.keep(TARGET, &[settled(&rows[0])]).await.expect("keep");
        let before = schema(&db).await;
        // How version 1 looks whether its tables are there.
        let found = number(&db.connection, "SELECT COUNT(*) FROM outbox_migration WHERE version = 1 AND component IN ('shared', 'outbox outbox')").await;
        assert_eq!(found, 2);
        run_script(&db, version_1(db.kind)).await;
        assert_eq!(schema(&db).await, before);
        assert_eq!(count(&db, "outbox_migration").await, 11);
        store.check_schema().await.expect("it is still up to date");
        assert_eq!(store.settle(TARGET, &[settled(&rows[1])]).await.expect("settle"), 1);
        let all: Vec<_> = rows.iter().map(settled).collect();
        assert_eq!(store.keep(TARGET, &all).await.expect("keep"), 2, "what was deleted is not kept");
        assert_eq!(count(&db, "outbox_confirmed").await, 3);
        assert!(read_ids(&store).await.is_empty());
        // What its relay has held returns as well.
        let rows = publish(&store, &[record(None)]).await;
        let lease = lease(&store).await;
        // Its relay counts the leaders when it takes the lease. It takes turns with those of this version during a deploy.
        run(&db.connection, "UPDATE outbox_lease SET epoch = epoch + 1").await;
        store.renew(&lease).await.expect("this version does not look at the count");
        store.hold(&lease, &[HoldMove { due_in: Duration::ZERO, ..to_held(&rows[0], HeldReason::Retrying) }], false).await.expect("hold");
        run(&db.connection, "UPDATE outbox_held SET reason = 'failing'").await;
        let due = store.held_due(TARGET, &[], 10).await.expect("due");
        assert_eq!((due.len(), due[0].reason), (1, HeldReason::Retrying));
        assert_eq!(store.next_due(TARGET).await.expect("next"), Some(Duration::ZERO));
    }
}

/// A backup has read the outbox. Writers queue behind an ALTER TABLE that waits for the backup's end.
async fn a_migration_that_waits_for_a_lock_lets_writers_pass(kind: Database) {
    let db = kind.fresh().await;
    run_script(&db, version_1(kind)).await;
    let backup = db.connection.begin().await.expect("begin");
    run(&backup, "SELECT COUNT(*) FROM outbox").await;
    let store = SeaOrm::new(db.connection.clone());
    let writing = async {
        until_waiting(&db, "ALTER TABLE").await;
        let tx = store.begin(Pool::User).await.expect("begin");
        store
            .insert(&tx, TARGET, &[record(None)])
            .await
            .expect("insert");
        store.commit(tx).await.expect("commit");
        backup.commit().await.expect("commit");
    };
    let (migrated, ()) = tokio::join!(store.migrate(), writing);
    migrated.expect("migrate");
    assert_eq!(read_ids(&store).await.len(), 1);
}

test_on!(a_migration_that_waits_for_a_lock_lets_writers_pass: postgres, mariadb, mysql);
