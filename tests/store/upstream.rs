//! SeaORM and sqlx still behave as outbox assumes. These tests call no code of outbox.
//!
//! `outbox-seaorm/src/db/upstream/mod.rs` lists the assumptions, and says what depends on each one.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use outbox_tests::{TestDatabase, eventually, on_databases, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement, TransactionTrait};
use tokio::time::sleep;

use super::support::{number, run, until_waiting};

const PATIENCE: Duration = Duration::from_secs(20);
const INSERT: &str = "INSERT INTO things VALUES (1)";

async fn create_things(db: &TestDatabase) {
    run(
        &db.connection,
        "CREATE TABLE things (id INTEGER PRIMARY KEY)",
    )
    .await;
}

async fn things(db: &TestDatabase) -> i64 {
    number(&db.connection, "SELECT COUNT(*) FROM things").await
}

async fn succeeds(connection: &impl ConnectionTrait, sql: &str) -> bool {
    connection.execute_unprepared(sql).await.is_ok()
}

/// Returns how many connections of the pool are open, or idle.
macro_rules! count {
    ($only:expr, $method:ident) => {
        if $only.get_database_backend() == sea_orm::DbBackend::Postgres {
            $only.get_postgres_connection_pool().$method()
        } else {
            $only.get_mysql_connection_pool().$method()
        }
    };
}

/// Starts an INSERT on `only`, and returns its task when the INSERT waits for another transaction's row.
async fn blocked_insert(
    db: &TestDatabase,
    only: &DatabaseConnection,
) -> tokio::task::JoinHandle<bool> {
    let only = only.clone();
    let insert = tokio::spawn(async move { succeeds(&only, INSERT).await });
    until_waiting(db, "INSERT INTO things").await;
    insert
}

on_every_database! {
    async fn a_transaction_keeps_the_metric_callback(db: TestDatabase) {
        let value = Arc::new(());
        let owned = Arc::clone(&value);
        let mut clone = db.connection.clone();
        clone.set_metric_callback(move |_| {
            let _owned = &owned;
        });

        let tx = clone.begin().await.expect("begin");
        drop(clone);
        run(&tx, "SELECT 1").await;
        assert_eq!(Arc::strong_count(&value), 2);
        tx.commit().await.expect("commit");
        assert_eq!(Arc::strong_count(&value), 1);
    }

    async fn a_nested_transaction_is_named_by_its_depth(db: TestDatabase) {
        let tx = db.connection.begin().await.expect("begin");
        // In the second round, a name that came from a counter would differ.
        for _ in 0..2 {
            let outer = tx.begin().await.expect("nested");
            run(&tx, "ROLLBACK TO SAVEPOINT _sqlx_savepoint_1").await;
            let inner = outer.begin().await.expect("nested");
            run(&tx, "ROLLBACK TO SAVEPOINT _sqlx_savepoint_2").await;
            inner.commit().await.expect("commit");
            outer.commit().await.expect("commit");
        }
        tx.rollback().await.expect("roll back");
    }

    /// The guard's RELEASE removes the savepoint of a nested transaction. A plain COMMIT would then succeed.
    async fn a_commit_releases_the_innermost_savepoint(db: TestDatabase) {
        create_things(&db).await;
        let only = db.connect(1).await;
        let tx = only.begin().await.expect("begin");
        run(&tx, "SAVEPOINT guard").await;
        let nested = tx.begin().await.expect("nested");
        run(&nested, INSERT).await;
        run(&tx, "RELEASE SAVEPOINT guard").await;

        tx.commit().await.expect_err("the savepoint is gone");
        assert_eq!(things(&db).await, 0);
        drop(nested);
    }

    async fn the_driver_ends_a_replaced_transaction(db: TestDatabase) {
        create_things(&db).await;
        let only = db.connect(1).await;
        let tx = only.begin().await.expect("begin");
        run(&tx, "ROLLBACK; BEGIN").await;
        run(&tx, "INSERT INTO things VALUES (2)").await;
        tx.rollback().await.expect("roll back");

        // The row commits only if the connection is outside a transaction.
        run(&only, INSERT).await;
        assert_eq!(things(&db).await, 1);
    }
}

on_databases! {
    [mariadb, mysql]

    async fn a_commit_after_a_manual_commit_succeeds(db: TestDatabase) {
        create_things(&db).await;
        let only = db.connect(1).await;
        // If the driver still counted the first transaction, the second one would be a savepoint.
        for id in 1..=2 {
            let tx = only.begin().await.expect("begin");
            run(&tx, &format!("INSERT INTO things VALUES ({id}); COMMIT")).await;
            tx.commit().await.expect("commit");
        }
        assert_eq!(things(&db).await, 2);
    }
}

on_databases! {
    [postgres]

    async fn a_query_for_one_row_reports_a_later_error(db: TestDatabase) {
        let tx = db.connection.begin().await.expect("begin");
        let sql = "SELECT 1 / (3 - n) FROM generate_series(1, 3) AS n";
        let query = Statement::from_string(tx.get_database_backend(), sql);
        tx.query_one_raw(query).await.expect_err("the third row divides by zero");
    }
}

on_databases! {
    [postgres, mariadb, mysql]

    async fn the_rows_of_all_statements_are_added_up(db: TestDatabase) {
        create_things(&db).await;
        let tx = db.connection.begin().await.expect("begin");
        let sql = "SAVEPOINT guard; INSERT INTO things VALUES (1); INSERT INTO things VALUES (2), (3)";
        assert_eq!(tx.execute_unprepared(sql).await.expect("insert").rows_affected(), 3);
        if !db.kind.speaks_mysql() {
            // The settings of a system transaction report their success with the row of a query.
            let done = tx.execute_unprepared("SELECT 1 WHERE false; SELECT 1").await.expect("select");
            assert_eq!(done.rows_affected(), 1);
        }
        assert!(!succeeds(&tx, &format!("SAVEPOINT guard; {INSERT}")).await, "a later statement's error is reported");
    }

    async fn a_connection_is_idle_only_after_its_statement(db: TestDatabase) {
        create_things(&db).await;
        let only = db.connect(1).await;
        let holder = db.connection.begin().await.expect("begin");
        run(&holder, INSERT).await;
        let insert = blocked_insert(&db, &only).await;
        insert.abort();
        insert.await.expect_err("aborted");

        // No event shows that sqlx keeps waiting, so it gets some time to make the mistake.
        sleep(Duration::from_millis(300)).await;
        assert_eq!(count!(only, size), 1);
        assert_eq!(count!(only, num_idle), 0);
        holder.rollback().await.expect("roll back");
        eventually("the connection is idle", PATIENCE, async || count!(only, num_idle) == 1).await;
    }

    async fn a_closed_pool_does_not_wait_for_an_answer(db: TestDatabase) {
        create_things(&db).await;
        let only = db.connect(1).await;
        let holder = db.connection.begin().await.expect("begin");
        run(&holder, INSERT).await;
        let insert = blocked_insert(&db, &only).await;

        assert!(only.close_by_ref().now_or_never().is_none(), "the connection is still in use");
        insert.abort();
        eventually("the connection is closed", PATIENCE, async || count!(only, size) == 0).await;
        holder.rollback().await.expect("roll back");
    }
}
