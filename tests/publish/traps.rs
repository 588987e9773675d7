//! The ways in which SeaORM's own commit reports success and saves nothing, against each transaction that outbox begins.

use std::{any::TypeId, error::Error, time::Duration};

use futures_util::FutureExt;
use outbox::{Bus, InTransaction, SeaOrm};
use outbox_core::{
    internal::SqlxCell,
    store::{InboxStore, InboxWriter},
};
use outbox_tests::{Database, PgBouncer, Postgres, TestDatabase, on_every_database};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, Statement, TransactionTrait,
};
use uuid::Uuid;

use crate::{
    store::support::{key, run, store, until_waiting},
    support::shop::{DEADLINE, OrderShipped, numbers},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trap {
    Nothing,
    NestedCommitted,
    NestedRolledBack,
    NestedDropped,
    NestedAlive,
    NestedAliveWithoutAWrite,
    NestedAliveAfterARollback,
    SwallowedError,
    SwallowedUnpreparedError,
    CancelledFailingStatement,
    Rollback,
    RollbackAndBegin,
    SwallowedDeadlock,
    Commit,
}

pub(super) const TRAPS: [Trap; 14] = [
    Trap::Nothing,
    Trap::NestedCommitted,
    Trap::NestedRolledBack,
    Trap::NestedDropped,
    Trap::NestedAlive,
    Trap::NestedAliveWithoutAWrite,
    Trap::NestedAliveAfterARollback,
    Trap::SwallowedError,
    Trap::SwallowedUnpreparedError,
    Trap::CancelledFailingStatement,
    Trap::Rollback,
    Trap::RollbackAndBegin,
    Trap::SwallowedDeadlock,
    Trap::Commit,
];

/// How the program reaches the transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// By the methods of `Transaction`.
    Direct,
    /// As a `&DatabaseTransaction`.
    Deref,
    Handler,
    /// As the `&AnyTransaction` of a handler, which has no nested transactions.
    FastHandler,
}

impl Trap {
    /// The rows after a commit that succeeds. `None` if the commit must fail.
    fn committed(self, kind: Database) -> Option<&'static [i64]> {
        match self {
            Self::Nothing | Self::NestedDropped | Self::CancelledFailingStatement => Some(&[1]),
            Self::NestedCommitted => Some(&[1, 2]),
            Self::NestedRolledBack => Some(&[1, 3]),
            Self::SwallowedError | Self::SwallowedUnpreparedError if kind != Database::Postgres => {
                Some(&[1])
            }
            _ => None,
        }
    }

    const fn is_nested(self) -> bool {
        matches!(
            self,
            Self::NestedCommitted
                | Self::NestedRolledBack
                | Self::NestedDropped
                | Self::NestedAlive
                | Self::NestedAliveWithoutAWrite
                | Self::NestedAliveAfterARollback
        )
    }

    /// Returns a nested transaction that outlives the commit.
    async fn spring(
        self,
        tx: &impl InTransaction,
        db: &TestDatabase,
    ) -> Option<DatabaseTransaction> {
        let nested_write = async || {
            let nested = tx.begin().await.unwrap();
            run(&nested, "INSERT INTO things VALUES (2)").await;
            nested
        };
        self.spring_without_nesting(tx, db).await;
        match self {
            Self::NestedCommitted => nested_write().await.commit().await.unwrap(),
            Self::NestedRolledBack => {
                nested_write().await.rollback().await.unwrap();
                insert(tx, 3).await.unwrap();
            }
            Self::NestedDropped => drop(nested_write().await),
            Self::NestedAlive => return Some(nested_write().await),
            Self::NestedAliveWithoutAWrite => return Some(tx.begin().await.unwrap()),
            Self::NestedAliveAfterARollback => {
                nested_write().await.rollback().await.unwrap();
                return Some(nested_write().await);
            }
            _ => {}
        }
        None
    }

    async fn spring_without_nesting(self, tx: &impl ConnectionTrait, db: &TestDatabase) {
        let unprepared = async |sql: &'static str| tx.execute_unprepared(sql).await.map(drop);
        insert(tx, 1).await.unwrap();
        match self {
            Self::SwallowedError => drop(insert(tx, 1).await.unwrap_err()),
            Self::SwallowedUnpreparedError => {
                drop(
                    unprepared("INSERT INTO things VALUES (1)")
                        .await
                        .unwrap_err(),
                );
            }
            Self::CancelledFailingStatement => cancel_a_failing_statement(unprepared, db).await,
            Self::Rollback => run(tx, "ROLLBACK").await,
            Self::RollbackAndBegin => run(tx, "ROLLBACK; BEGIN").await,
            Self::SwallowedDeadlock => lose_a_deadlock(unprepared, db).await,
            // PostgreSQL refuses the COMMIT of a handler.
            Self::Commit => drop(tx.execute_unprepared("COMMIT").await),
            _ => {}
        }
    }
}

async fn insert(tx: &impl ConnectionTrait, number: i64) -> Result<(), DbErr> {
    let sql = format!("INSERT INTO things VALUES ({number})");
    let statement = Statement::from_string(tx.get_database_backend(), sql);
    tx.execute_raw(statement).await.map(drop)
}

pub(super) async fn cancel_a_failing_statement<E: Error>(
    mut execute: impl AsyncFnMut(&'static str) -> Result<(), E>,
    db: &TestDatabase,
) {
    if db.kind == Database::Sqlite {
        return drop(execute("INSERT INTO things VALUES (1)").now_or_never());
    }
    let rival = db.connection.begin().await.unwrap();
    run(&rival, "INSERT INTO things VALUES (10)").await;
    tokio::select! {
        ended = execute("INSERT INTO things VALUES (10)") => panic!("{ended:?}"),
        () = until_waiting(db, "INSERT INTO things") => {}
    }
    rival.commit().await.unwrap();
}

/// SQLite has no deadlock, but other errors that end a transaction.
pub(super) async fn lose_a_deadlock<E: Error>(
    mut execute: impl AsyncFnMut(&'static str) -> Result<(), E>,
    db: &TestDatabase,
) {
    if db.kind == Database::Sqlite {
        execute("INSERT OR ROLLBACK INTO things VALUES (1)")
            .await
            .unwrap_err();
        return;
    }
    let rival = db.connection.begin().await.unwrap();
    // MySQL ends the transaction that has changed less, and PostgreSQL the one that notices the deadlock.
    let rows = Vec::from_iter((10..40).map(|number| format!("({number})")));
    run(
        &rival,
        &format!("INSERT INTO things VALUES {}", rows.join(", ")),
    )
    .await;
    if db.kind == Database::Postgres {
        run(&rival, "SET LOCAL deadlock_timeout = '1h'").await;
    }
    let rival = tokio::spawn(async move {
        run(&rival, "INSERT INTO things VALUES (1)").await;
        rival.rollback().await.unwrap();
    });
    until_waiting(db, "INSERT INTO things").await;
    let error = execute("INSERT INTO things VALUES (10)").await.unwrap_err();
    assert!(
        error.to_string().to_lowercase().contains("deadlock"),
        "{error}"
    );
    // On MySQL, the rival could deadlock with the test's next statement. On PostgreSQL, a failed transaction can keep
    // its locks until its end, so there the rival cannot be awaited.
    if db.kind.speaks_mysql() {
        rival.await.unwrap();
    }
}

/// The rows of the transaction under test.
pub(super) async fn things(db: &TestDatabase) -> Vec<i64> {
    numbers(
        &db.connection,
        "SELECT number FROM things WHERE number < 10 ORDER BY number",
    )
    .await
}

async fn try_each_trap(db: TestDatabase) {
    store(&db).await;
    run(
        &db.connection,
        "CREATE TABLE things (number BIGINT PRIMARY KEY)",
    )
    .await;
    let only_connection = db.connect(1).await;
    for way in [Way::Direct, Way::Deref, Way::Handler, Way::FastHandler] {
        for trap in TRAPS {
            // The documented limit.
            if way == Way::Deref && trap == Trap::RollbackAndBegin && db.kind != Database::Sqlite {
                continue;
            }
            if way == Way::FastHandler && trap.is_nested() {
                continue;
            }
            let store = SeaOrm::new(only_connection.clone());
            let is_committed = commit(&store, way, trap, &db).await;
            check_commit(
                trap,
                is_committed,
                &db,
                &only_connection,
                &format!("{trap:?}, {way:?}"),
            )
            .await;
        }
    }
}

/// Checks the result of a commit against the rows, and empties the table.
pub(super) async fn check_commit(
    trap: Trap,
    is_committed: bool,
    db: &TestDatabase,
    only_connection: &DatabaseConnection,
    case: &str,
) {
    match trap.committed(db.kind) {
        Some(rows) if is_committed => assert_eq!(things(db).await, rows, "{case}"),
        Some(_) => assert_eq!(trap, Trap::CancelledFailingStatement, "{case}"),
        None => assert!(!is_committed, "{case}"),
    }
    if !is_committed && trap != Trap::Commit {
        assert_eq!(things(db).await, [0; 0], "{case}");
    }
    // This would not be visible if the connection were still in a transaction, or if the driver still counted one.
    run(only_connection, "DELETE FROM things").await;
    let next = only_connection.begin().await.unwrap();
    run(&next, "INSERT INTO things VALUES (9)").await;
    next.commit().await.unwrap();
    assert_eq!(things(db).await, [9], "{case}");
    run(only_connection, "DELETE FROM things").await;
    assert_eq!(things(db).await, [0; 0], "{case}");
}

/// Returns a type that makes sqlx begin the handler's transaction, as the argument `&AnyTransaction` does.
fn lent_by_sqlx(kind: Database) -> TypeId {
    match kind {
        Database::Postgres => TypeId::of::<SqlxCell<sqlx::Postgres>>(),
        Database::MariaDb | Database::MySql => TypeId::of::<SqlxCell<sqlx::MySql>>(),
        Database::Sqlite => TypeId::of::<SqlxCell<sqlx::Sqlite>>(),
    }
}

async fn commit(store: &SeaOrm, way: Way, trap: Trap, db: &TestDatabase) -> bool {
    if way == Way::FastHandler {
        let writer = InboxWriter::new("traps");
        writer.set_borrowed(Some(lent_by_sqlx(db.kind)));
        let id = Uuid::now_v7();
        let (tx, _) = store.begin_recorded(&writer, &[key(&id)]).await.unwrap();
        trap.spring_without_nesting(&tx, db).await;
        return store.commit_recorded(tx, &writer).await.is_ok();
    }
    if way == Way::Handler {
        let writer = InboxWriter::new("traps");
        let id = Uuid::now_v7();
        let (tx, _) = store.begin_recorded(&writer, &[key(&id)]).await.unwrap();
        let tx = tx.into_sea_orm().unwrap();
        let _nested = trap.spring(&tx, db).await;
        return store.commit_recorded(tx.into(), &writer).await.is_ok();
    }
    let bus = Bus::new("shop", store.clone());
    let tx = bus.begin().await.unwrap();
    let _nested = match way {
        Way::Direct => trap.spring(&tx, db).await,
        _ => trap.spring(&*tx, db).await,
    };
    tx.commit().await.is_ok()
}

on_every_database! {
    async fn a_commit_succeeds_only_if_it_has_saved_everything(db: TestDatabase) {
        try_each_trap(db).await;
    }

    async fn a_rollback_saves_nothing_and_frees_the_connection(db: TestDatabase) {
        store(&db).await;
        run(&db.connection, "CREATE TABLE things (number BIGINT PRIMARY KEY)").await;
        let only_connection = db.connect(1).await;
        for way in [Way::Direct, Way::Deref] {
            for trap in TRAPS.into_iter().filter(|trap| *trap != Trap::Commit) {
                let tx = Bus::new("shop", only_connection.clone()).begin().await.unwrap();
                let nested = match way {
                    Way::Direct => trap.spring(&tx, &db).await,
                    _ => trap.spring(&*tx, &db).await,
                };
                tx.rollback().await.unwrap_or_else(|error| panic!("{trap:?}, {way:?}: {error}"));
                // The locks are free although a nested transaction lives.
                let insert = run(&db.connection, "INSERT INTO things VALUES (1)");
                tokio::time::timeout(DEADLINE, insert).await.expect("a free lock");
                drop(nested);
                run(&only_connection, "INSERT INTO things VALUES (9)").await;
                assert_eq!(things(&db).await, [1, 9], "{trap:?}, {way:?}");
                run(&only_connection, "DELETE FROM things").await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_behind_pgbouncer_succeeds_only_if_it_has_saved_everything() {
    let postgres = Postgres::start().await;
    let pooler = PgBouncer::start(postgres.port()).await;
    let url = pooler.server().create_database().await;
    try_each_trap(TestDatabase::on(Database::Postgres, url).await).await;
}

/// Without autocommit, each statement after the deadlock would begin a new transaction.
async fn a_swallowed_deadlock_fails_the_commit_without_autocommit(kind: Database) {
    let db = kind.fresh().await;
    run(
        &db.connection,
        "CREATE TABLE things (number BIGINT PRIMARY KEY)",
    )
    .await;
    let only_connection = db.connect(1).await;
    run(&only_connection, "SET autocommit = 0").await;
    let tx = Bus::new("shop", only_connection).begin().await.unwrap();
    Trap::SwallowedDeadlock.spring(&tx, &db).await;
    tx.commit().await.unwrap_err();
}

outbox_tests::test_on!(a_swallowed_deadlock_fails_the_commit_without_autocommit: mariadb, mysql);

/// The statements of the bus do not pass the methods of `Transaction`.
#[tokio::test(flavor = "multi_thread")]
async fn a_swallowed_error_of_the_bus_fails_the_commit() {
    let db = Database::Postgres.fresh().await;
    let bus = Bus::new("shop", store(&db).await);
    for table in ["outbox_event", "outbox_timer"] {
        run(&db.connection, &format!("DROP TABLE {table}")).await;
    }
    let event = OrderShipped { number: 1 };
    let timer = outbox::PublishOptions::new()
        .delay(Duration::from_secs(60))
        .name("reminder");
    for call in ["publish", "timer", "cancel"] {
        let tx = bus.begin().await.unwrap();
        let has_failed = match call {
            "publish" => bus.publish(&tx, &event).await.is_err(),
            "timer" => bus.publish_with(&tx, &event, timer.clone()).await.is_err(),
            _ => bus.cancel(&tx, "reminder").await.is_err(),
        };
        assert!(has_failed && tx.commit().await.is_err(), "{call}");
    }
}
