//! A later release upgrades the tables, and this build continues beside it.

use outbox::SeaOrm;
use outbox_core::store::{Pool, Store};
use outbox_seaorm::testing::Upgrade;
use outbox_tests::{Database, TestDatabase, on_every_database, test_on};
use sea_orm::TransactionTrait;

use super::{migrate::schema, support::*};

/// An invented version 2.
const LATER: &[Upgrade] = &[Upgrade {
    table: "outbox_event",
    version: 2,
    sql: "ALTER TABLE {table} ADD COLUMN priority INTEGER",
}];

on_every_database! {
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
        let tx = store.begin(Pool::User).await.expect("begin");
        store
            .insert(&tx, TARGET, &[record(None)])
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
