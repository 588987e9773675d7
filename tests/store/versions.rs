//! A later release upgrades the tables, and this build continues beside it.

use std::cell::Cell;

use futures_util::future::join_all;
use outbox::SeaOrm;
use outbox_core::store::{PoolKind, Store};
use outbox_seaorm::testing::Upgrade;
use outbox_tests::{
    Child, Database, TestDatabase, eventually, on_every_database, test_on, version_2,
};
use sea_orm::TransactionTrait;

use super::{migrate::schema, support::*};
use crate::support::shop::{DEADLINE, Script, Shop, shipping};

const LATER: &[Upgrade] = &[version_2("outbox_event")];

/// Runs `work` beside a service of version 1 that takes and ships orders. No order may fail, be lost, or be shipped twice.
async fn under_traffic(shop: &Shop, work: impl Future<Output = ()>) {
    let runtime = shop
        .bus
        .runtime()
        .state(Script::always_ship())
        .consumer(shipping());
    let running = runtime.start().await.expect("start");
    let (orders, last) = (Cell::new(0), Cell::new(i64::MAX));
    let writing = async {
        while orders.get() < last.get() {
            orders.set(orders.get() + 1);
            shop.order(orders.get()).await;
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    let working = async {
        eventually("a shipment", DEADLINE, async || {
            shop.count("effects").await > 0
        })
        .await;
        work.await;
        last.set(orders.get() + 5);
    };
    tokio::join!(writing, working);
    shop.await_effects(1..=orders.get()).await;
    running.stop().await.expect("stop");
}

async fn kill_upgrade_after(db: &TestDatabase, statements: &[&str]) {
    let child = Child::spawn(
        env!("CARGO_BIN_EXE_outbox-test-node"),
        &["upgrade"],
        &[("DATABASE_URL", &db.url)],
    );
    for (index, statement) in statements.iter().enumerate() {
        if index > 0 {
            child.write_line("");
        }
        child.line_with(statement, DEADLINE).await;
    }
    child.kill();
}

/// An open transaction of the application keeps the index unfinished, until its session is ended.
#[tokio::test]
async fn an_interrupted_index_blocks_no_writer_and_is_built_again() {
    let db = Database::Postgres.fresh().await;
    let build = || {
        SeaOrm::builder(db.connection.clone())
            .schema("Bus")
            .build()
            .expect("a store")
    };
    let store = migrated(build()).await;
    run(
        &db.connection,
        r#"ALTER TABLE "Bus".outbox_event ADD priority int4"#,
    )
    .await;
    let open = store.begin(PoolKind::User).await.expect("begin");
    store
        .insert((&open).into(), TARGET, &[record(None)])
        .await
        .expect("insert");
    let invalid = async || {
        number(
            &db.connection,
            "SELECT COUNT(*) FROM pg_index WHERE NOT indisvalid",
        )
        .await
    };
    let interrupting = async {
        eventually("an unfinished index", DEADLINE, async || {
            invalid().await == 1
        })
        .await;
        publish(&store, &[record(None)]).await;
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_progress_create_index WHERE datname = current_database()";
        run(&db.connection, end).await;
    };
    let upgrading = build();
    let (interrupted, ()) = tokio::join!(upgrading.migrate_with_upgrades(LATER), interrupting);
    interrupted.expect_err("its session was ended");
    // The second migration waits for the first one, whose index must not wait for the second.
    let committing = async {
        until_waiting(&db, "DROP INDEX CONCURRENTLY").await;
        until_waiting(&db, "%pg_advisory_xact_lock").await;
        store.commit(open).await.expect("commit");
    };
    let both = async {
        tokio::join!(
            upgrading.migrate_with_upgrades(LATER),
            store.migrate_with_upgrades(LATER),
            committing
        )
    };
    let (first, second, ()) = tokio::time::timeout(DEADLINE, both)
        .await
        .expect("no deadlock");
    first.and(second).expect("upgrade");
    assert_eq!(invalid().await, 0);
    run(&db.connection, r#"DROP INDEX "Bus".outbox_event_priority"#).await;
}

on_every_database! {
    async fn an_upgrade_that_is_killed_after_each_statement_is_completed(new: TestDatabase) {
        SeaOrm::new(new.connection.clone()).migrate_with_upgrades(LATER).await.expect("migrate");
        let new = Shop::open(new).await.db;
        let expected = schema(&new).await;
        assert!(expected.iter().any(|part| part.contains("outbox_event_priority")));
        let mut statements = vec!["ADD COLUMN", "CREATE INDEX", "INSERT"];
        if new.kind == Database::Postgres {
            statements.insert(1, "DROP INDEX");
        }
        for last in 0..statements.len() {
            let shop = Shop::open(new.kind.fresh().await).await;
            let db = &shop.db;
            under_traffic(&shop, async {
                kill_upgrade_after(db, &statements[..=last]).await;
                let stores = [(); 3].map(|()| SeaOrm::new(db.connection.clone()));
                for result in join_all(stores.iter().map(|store| store.migrate_with_upgrades(LATER))).await {
                    result.expect("upgrade");
                }
            })
            .await;
            assert_eq!(schema(db).await, expected, "{}", statements[last]);
            assert_eq!(number(&db.connection, "SELECT COUNT(*) FROM outbox_migration WHERE version = 2 AND table_name = 'outbox_event'").await, 1);
        }
    }

    /// A prepared `SELECT *`, or an INSERT without a list of columns, would fail afterwards.
    async fn each_table_can_be_upgraded_under_traffic(db: TestDatabase) {
        let script = include_str!("../../outbox-seaorm/sql/v1/postgres.sql");
        let tables = script.lines().filter(|line| line.starts_with("CREATE TABLE")).filter_map(|line| line.split('"').nth(1));
        let upgrades: Vec<_> = tables.map(|table| Upgrade { version: 99, ..version_2(table) }).collect();
        let store = SeaOrm::new(db.connection.clone());
        let shop = Shop::open(db).await;
        under_traffic(&shop, async { store.migrate_with_upgrades(&upgrades).await.expect("upgrade") }).await;
        assert_eq!(shop.count("outbox_migration WHERE version = 99").await, 22);
    }

    async fn an_upgrade_keeps_the_rows_and_this_build_continues(db: TestDatabase) {
        let with_target = |db: &TestDatabase| SeaOrm::builder(db.connection.clone()).target("more").build().expect("a store");
        let store = migrated(with_target(&db)).await;
        let before = publish(&store, &[record(Some("k"))]).await;
        for _ in 0..2 {
            with_target(&db).migrate_with_upgrades(LATER).await.expect("upgrade");
        }
        run(&db.connection, "SELECT priority FROM outbox_event UNION ALL SELECT priority FROM outbox_event_more").await;
        let after = publish(&migrated(store.clone()).await, &[record(None)]).await;
        assert_eq!(read_ids(&store).await, [before[0].id, after[0].id]);
        let fresh = db.kind.fresh().await;
        with_target(&fresh).migrate_with_upgrades(LATER).await.expect("migrate");
        assert_eq!(schema(&db).await, schema(&fresh).await);
    }
}

/// A backup has read the outbox. Writers queue behind an ALTER TABLE that waits for the backup's end.
async fn a_migration_that_waits_for_a_lock_lets_writers_pass(kind: Database) {
    let db = kind.fresh().await;
    let store = store(&db).await;
    let backup = db.connection.begin().await.expect("begin");
    run(&backup, "SELECT COUNT(*) FROM outbox_event").await;
    let writing = async {
        until_waiting(&db, "ALTER TABLE").await;
        let tx = store.begin(PoolKind::User).await.expect("begin");
        store
            .insert((&tx).into(), TARGET, &[record(None)])
            .await
            .expect("insert");
        store.commit(tx).await.expect("commit");
        backup.commit().await.expect("commit");
    };
    let (migrated, ()) = tokio::join!(store.migrate_with_upgrades(LATER), writing);
    migrated.expect("migrate");
    assert_eq!(read_ids(&store).await.len(), 1);
}

test_on!(a_migration_that_waits_for_a_lock_lets_writers_pass: postgres, mariadb, mysql);
