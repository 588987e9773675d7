//! Asserts the assumptions that SQLite in memory can show.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Wake, Waker},
    time::Duration,
};

use futures_util::FutureExt;
use sea_orm::{ConnectionTrait, DatabaseConnection, SqlxSqliteConnector, TransactionTrait};
use sqlx::{
    Sqlite,
    pool::PoolConnection,
    sqlite::{SqliteConnectOptions, SqlitePoolOptions},
};
use tokio::{sync::Notify, time::timeout};

use super::{Attachment, NestedSavepoint, sqlx_pool};

/// How long a test waits to be woken. It must be shorter than sqlx's `acquire_timeout`, whose timer would also wake the
/// waiter, and so hide a missing wake-up.
const PATIENCE: Duration = Duration::from_secs(20);

fn shared_memory() -> SqliteConnectOptions {
    "sqlite::memory:".parse().unwrap()
}

fn pool_of_one(pool: SqlitePoolOptions, connect: SqliteConnectOptions) -> DatabaseConnection {
    SqlxSqliteConnector::from_sqlx_sqlite_pool(pool.max_connections(1).connect_lazy_with(connect))
}

fn database() -> DatabaseConnection {
    pool_of_one(SqlitePoolOptions::new(), shared_memory())
}

#[tokio::test]
async fn a_transaction_keeps_the_attached_value() {
    let mut db = database();
    let value = Arc::new(());
    let attachment = Attachment::default();
    attachment.attach(&mut db, Arc::clone(&value));

    let tx = db.begin().await.unwrap();
    drop(db);
    attachment.check().unwrap();
    let nested = tx.begin().await.unwrap();
    drop(tx);
    assert_eq!(Arc::strong_count(&value), 2);

    drop(nested);
    assert_eq!(Arc::strong_count(&value), 1);
    let error = attachment.check().unwrap_err();
    assert!(error.to_string().contains("version of SeaORM"), "{error}");
}

#[tokio::test]
async fn an_earlier_clone_does_not_keep_the_attached_value() {
    let earlier = database();
    let mut db = earlier.clone();
    let value = Arc::new(());
    Attachment::default().attach(&mut db, Arc::clone(&value));
    db.execute_unprepared("SELECT 1").await.unwrap();

    drop(db);
    assert_eq!(Arc::strong_count(&value), 1);
    earlier.execute_unprepared("SELECT 1").await.unwrap();
}

#[tokio::test]
async fn a_nested_transaction_is_named_by_its_depth() {
    let roll_back_to = |savepoint: NestedSavepoint| format!("ROLLBACK TO SAVEPOINT {savepoint}");
    let to_outer = roll_back_to(NestedSavepoint::OUTERMOST);
    let to_inner = roll_back_to(NestedSavepoint { depth: 2 });
    assert_eq!(to_outer, NestedSavepoint::ROLL_BACK_TO_OUTERMOST);

    let tx = database().begin().await.unwrap();
    // In the second round, a name that came from a counter would differ.
    for _ in 0..2 {
        tx.execute_unprepared(&to_outer).await.unwrap_err();
        let outer = tx.begin().await.unwrap();
        tx.execute_unprepared(&to_outer).await.unwrap();
        tx.execute_unprepared(&to_inner).await.unwrap_err();
        let inner = outer.begin().await.unwrap();
        tx.execute_unprepared(&to_inner).await.unwrap();
        inner.commit().await.unwrap();
        outer.commit().await.unwrap();
    }
}

#[tokio::test]
async fn a_derived_pool_keeps_the_hooks() {
    let calls: Arc<[AtomicUsize; 3]> = Arc::default();
    let counter = |hook: usize| {
        let calls = Arc::clone(&calls);
        move || calls[hook].fetch_add(1, Ordering::SeqCst)
    };
    let [connected, acquired, released] = [0, 1, 2].map(counter);
    let hooks = SqlitePoolOptions::new()
        .after_connect(move |_, _| {
            connected();
            async { Ok(()) }.boxed()
        })
        .before_acquire(move |_, _| {
            acquired();
            async { Ok(true) }.boxed()
        })
        .after_release(move |_, _| {
            released();
            async { Ok(true) }.boxed()
        });
    let user = pool_of_one(hooks, shared_memory());

    let derived = sqlx_pool::derive(&user, 1, "test", None);
    // `before_acquire` runs only for a connection that is used again.
    for _ in 0..2 {
        derived.execute_unprepared("SELECT 1").await.unwrap();
    }
    assert_eq!(sqlx_pool::state(&user).open, 0);
    assert!(
        calls.iter().all(|count| count.load(Ordering::SeqCst) > 0),
        "{calls:?}"
    );
}

/// A waker that a test can wait for.
#[derive(Default)]
struct WakeSignal(Notify);

impl Wake for WakeSignal {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Asserts that [`sqlx_pool::returned`] waits while the only connection is in use, and that `release` wakes it.
async fn assert_woken_by(db: &DatabaseConnection, release: impl FnOnce(PoolConnection<Sqlite>)) {
    let connection = db.get_sqlite_connection_pool().acquire().await.unwrap();
    let signal = Arc::new(WakeSignal::default());
    let waker = Waker::from(Arc::clone(&signal));
    let mut returned = sqlx_pool::returned(db);
    assert!(
        returned
            .poll_unpin(&mut Context::from_waker(&waker))
            .is_pending()
    );

    release(connection);
    timeout(PATIENCE, signal.0.notified())
        .await
        .expect("sqlx wakes the waiter");
    timeout(PATIENCE, returned)
        .await
        .expect("the waiter finds the connection idle or closed");
}

#[tokio::test]
async fn a_returning_connection_wakes_its_waiter() {
    let db = database();
    assert_woken_by(&db, drop).await;
    // The waiter's request has not taken the connection, and has not kept its permit.
    assert!(db.get_sqlite_connection_pool().try_acquire().is_some());
}

#[tokio::test]
async fn a_closing_connection_wakes_its_waiter() {
    let db = database();
    assert_woken_by(&db, |mut connection| connection.close_on_drop()).await;
    assert_eq!(sqlx_pool::state(&db).open, 0);
}

#[tokio::test]
async fn a_pool_is_closed_before_the_future_is_polled() {
    let db = database();
    let closed = sqlx_pool::closed(&db);
    drop(sqlx_pool::close(&db));
    assert!(sqlx_pool::state(&db).is_closed);
    assert!(closed.now_or_never().is_some());
}

#[tokio::test]
async fn connect_options_keep_their_address_until_replaced() {
    let db = database();
    let first = sqlx_pool::connect_options(&db);
    assert!(Arc::ptr_eq(&first, &sqlx_pool::connect_options(&db)));

    db.get_sqlite_connection_pool()
        .set_connect_options(shared_memory());
    assert!(!Arc::ptr_eq(&first, &sqlx_pool::connect_options(&db)));
}

#[tokio::test]
async fn only_a_private_database_is_named_memory() {
    for connect in [
        shared_memory(),
        SqliteConnectOptions::new().filename(":memory:"),
    ] {
        let user = pool_of_one(SqlitePoolOptions::new(), connect);
        user.execute_unprepared("CREATE TABLE things (id INTEGER)")
            .await
            .unwrap();

        let derived = sqlx_pool::derive(&user, 1, "test", None);
        let is_hidden = derived
            .execute_unprepared("SELECT id FROM things")
            .await
            .is_err();
        assert_eq!(sqlx_pool::is_private_memory(&user), is_hidden);
    }
}
