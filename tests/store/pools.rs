//! The store's own connections.

use std::time::Duration;

use outbox::{DeadKeyPolicy, SeaOrm, error::StoreErrorKind};
use outbox_core::store::{InboxStore, PoolKind, RelayStore, Store};
use outbox_tests::{
    Database, Direction, Proxy, SqliteFile, TestDatabase, on_databases, on_every_database,
};
use sea_orm::{ConnectOptions, TransactionTrait};
use uuid::Uuid;

use super::support::*;

on_every_database! {
    /// Handlers that hold every connection leave the relay, the attempt log and probes alone.
    async fn hung_handlers_starve_nobody(db: TestDatabase) {
        let store = SeaOrm::builder(db.connect(1).await).max_connections(4).acquire_timeout(Duration::from_secs(3)).build().expect("a store");
        let store = migrated(store).await;
        let mut hung = vec![store.begin(PoolKind::Consumer).await.expect("begin")];
        if db.kind != Database::Sqlite {
            hung.push(store.begin(PoolKind::Consumer).await.expect("begin"));
            let error = store.begin(PoolKind::Consumer).await.expect_err("none is free");
            assert_eq!(error.kind(), StoreErrorKind::Unavailable);
            store.start("a", Uuid::now_v7(), false).await.expect("the attempt log works");
        }
        store.ping().await.expect("probes work");
        store.read(TARGET, &everything()).await.expect("the relay works");
        drop(hung);
    }

    async fn shared_connections_are_the_users(db: TestDatabase) {
        let store = migrated(SeaOrm::builder(db.connect(1).await).share_connections().build().expect("a store")).await;
        let rows = publish(&store, &[record(None)]).await;
        store.delete_confirmed(TARGET, &[confirmed_row(&rows[0])]).await.expect("delete");
        let tx = store.begin(PoolKind::Consumer).await.expect("begin");
        assert_eq!(store.record_ids(&tx, "a", &[Uuid::now_v7()]).await.expect("record"), [true]);
        store.commit(tx).await.expect("commit");
        let lease = lease(&store).await;
        store.renew(&lease).await.expect("renew");
    }

    /// Neither passwords nor the values of rows and parameters.
    async fn texts_hold_no_secrets(db: TestDatabase) {
        let store = store(&db).await;
        run(&db.connection, "CREATE TABLE secrets (word VARCHAR(20) PRIMARY KEY)").await;
        run(&db.connection, "INSERT INTO secrets VALUES ('hunter2')").await;
        run(&db.connection, "DROP TABLE outbox_inbox").await;
        let strict = if db.kind == Database::Sqlite { "STRICT" } else { "" };
        let id = match db.kind {
            Database::Postgres => "UUID",
            Database::MariaDb | Database::MySql => "BINARY(16)",
            Database::Sqlite => "BLOB",
        };
        run(&db.connection, &format!("CREATE TABLE outbox_inbox (message_id {id}, consumer INTEGER, processed_at INTEGER) {strict}")).await;
        let tx = store.begin(PoolKind::User).await.expect("begin");
        let error = store.record_ids(&tx, "hunter2", &[Uuid::now_v7()]).await.expect_err("wrong columns");
        drop(tx);
        let error = format!("{error:?} {error} {:?}", std::error::Error::source(&error).map(ToString::to_string));
        let password = db.url.replacen("@", ":hunter2@", 1);
        let mut options = ConnectOptions::new(if db.kind == Database::Sqlite { db.url.clone() } else { password });
        options.connect_lazy(true).acquire_timeout(Duration::from_secs(1));
        let other = sea_orm::Database::connect(options).await.expect("a lazy pool");
        let builder = SeaOrm::builder(other);
        let builder_text = format!("{builder:?}");
        let other = builder.build().expect("a store");
        let other_error = format!("{:?}", other.ping().await);
        for text in [error, builder_text, other_error, format!("{other:?}")] {
            assert!(!text.contains("hunter2"), "{text}");
        }
    }
}

on_databases! {
    [postgres]

    /// The settings of a hook of the user's pool also apply to the store's connections.
    async fn hooks_are_kept(db: TestDatabase) {
        run(&db.connection, "CREATE SCHEMA app").await;
        let mut options = ConnectOptions::new(&db.url);
        options.set_schema_search_path("app");
        let user = sea_orm::Database::connect(options).await.expect("connect");
        let store = migrated(SeaOrm::new(user)).await;
        publish(&store, &[record(None)]).await;
        assert_eq!(number(&db.connection, "SELECT COUNT(*) FROM app.outbox_event").await, 1);
    }

    /// A rotated password, or a database that moved.
    async fn new_options_of_the_users_pool_are_taken_over(db: TestDatabase) {
        let store = store(&db).await;
        let other = Database::Postgres.fresh().await;
        let options = other.connection.get_postgres_connection_pool().connect_options();
        db.connection.get_postgres_connection_pool().set_connect_options((*options).clone());
        store.check_schema().await.expect_err("the other database is empty");
        let tx = migrated(store.clone()).await.begin(PoolKind::Consumer).await.expect("begin");
        store.record_ids(&tx, "a", &[Uuid::now_v7()]).await.expect("record");
        store.commit(tx).await.expect("commit");
        assert_eq!(number(&other.connection, "SELECT COUNT(*) FROM outbox_inbox").await, 1);
    }
}

on_databases! {
    [postgres, mariadb, mysql]

    async fn an_outage_is_unavailable(db: TestDatabase) {
        let proxy = Proxy::start(&db.url).await;
        let mut options = ConnectOptions::new(proxy.through(&db.url));
        options.max_connections(5).acquire_timeout(Duration::from_secs(1));
        let user = sea_orm::Database::connect(options).await.expect("connect");
        let store = migrated(SeaOrm::new(user)).await;
        store.ping().await.expect("it is there");
        let open = store.begin(PoolKind::Consumer).await.expect("begin");
        let lease = lease(&store).await;
        proxy.cut().await;
        for error in [
            store.ping().await.expect_err("gone"),
            store.read(TARGET, &everything()).await.expect_err("gone"),
            store.renew(&lease).await.expect_err("gone"),
            store.begin(PoolKind::User).await.expect_err("gone"),
            store.commit(open).await.expect_err("gone"),
        ] {
            assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error:?}");
        }
        proxy.restore().await;
        outbox_tests::eventually("it is back", Duration::from_secs(10), async || store.ping().await).await;
        store.renew(&lease).await.expect("renew");
    }

    /// Connections that died while nobody used them are nobody's failure.
    async fn connections_that_died_idle_are_passed_over(db: TestDatabase) {
        let proxy = Proxy::start(&db.url).await;
        let user = sea_orm::Database::connect(proxy.through(&db.url)).await.expect("connect");
        let store = migrated(SeaOrm::builder(user).max_connections(7).build().expect("a store")).await;
        let mut open = Vec::new();
        for _ in 0..4 {
            open.push(store.begin(PoolKind::Consumer).await.expect("begin"));
        }
        for tx in open {
            store.commit(tx).await.expect("commit");
        }
        proxy.cut().await;
        proxy.restore().await;
        for _ in 0..4 {
            assert_eq!(new(&record_all(&store, "a", &[key(&Uuid::now_v7())]).await), [true]);
        }
    }

    /// Answers that never come, as behind a network device that forgot the connection.
    async fn dead_connections_are_given_up(db: TestDatabase) {
        let proxy = Proxy::start(&db.url).await;
        let user = sea_orm::Database::connect(proxy.through(&db.url)).await.expect("connect");
        let store = SeaOrm::builder(user).statement_timeout(Duration::from_secs(1)).acquire_timeout(Duration::from_secs(1));
        let store = migrated(store.build().expect("a store")).await;
        let lease = lease(&store).await;
        let mut open = Vec::new();
        for _ in 0..3 {
            open.push(store.begin(PoolKind::Consumer).await.expect("begin"));
        }
        proxy.drop_direction(Direction::Downstream);
        for error in [
            store.read(TARGET, &everything()).await.expect_err("no answer"),
            store.renew(&lease).await.expect_err("no answer"),
            store.hold(&lease, &[], DeadKeyPolicy::Skip).await.expect_err("no answer"),
            store.begin(PoolKind::Consumer).await.expect_err("no answer"),
            store.rollback(open.pop().expect("open")).await.expect_err("no answer"),
            store.ping().await.expect_err("no answer"),
        ] {
            assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error:?}");
        }
        let error = store.commit(open.pop().expect("open")).await.expect_err("no answer");
        assert_eq!(error.kind(), StoreErrorKind::CommitUnknown, "{error:?}");
        proxy.restore().await;
        outbox_tests::eventually("new connections work", Duration::from_secs(10), async || {
            store.ping().await?;
            let tx = store.begin(PoolKind::Consumer).await?;
            store.record_ids(&tx, "a", &[Uuid::now_v7()]).await?;
            store.commit(tx).await
        })
        .await;
    }

    /// The system has one connection, and the lock stays.
    async fn an_overdue_statement_is_cancelled(db: TestDatabase) {
        let builder = SeaOrm::builder(db.connection.clone()).max_connections(3);
        let store = builder.statement_timeout(Duration::from_secs(1)).build().expect("a store");
        let store = migrated(store).await;
        let tx = db.connection.begin().await.expect("begin");
        run(&tx, if db.kind == Database::Postgres { "LOCK TABLE outbox_event" } else { "LOCK TABLES outbox_event WRITE" }).await;
        let error = store.read(TARGET, &everything()).await.expect_err("locked");
        assert_eq!(error.kind(), StoreErrorKind::Unavailable);
        outbox_tests::eventually("a free connection", MINUTE, async || store.next_due(TARGET).await).await;
        if db.kind.speaks_mysql() {
            run(&tx, "UNLOCK TABLES").await;
        }
        tx.rollback().await.expect("roll back");
        store.read(TARGET, &everything()).await.expect("read");
    }
}

/// Publisher, relay, consumer and pruning in one process whose own pool has one connection.
#[tokio::test(flavor = "multi_thread")]
async fn everything_works_beside_a_sqlite_pool_of_one() {
    let file = SqliteFile::new();
    let user = sea_orm::Database::connect(file.url())
        .await
        .expect("connect");
    let store = migrated(SeaOrm::new(user)).await;
    let publisher = tokio::spawn({
        let store = store.clone();
        async move {
            for _ in 0..300 {
                let tx = store.begin(PoolKind::User).await.expect("begin");
                store
                    .insert((&tx).into(), TARGET, &[record(None)])
                    .await
                    .expect("insert");
                store.commit(tx).await.expect("commit");
            }
        }
    });
    let consumer = |number: u32| {
        let store = store.clone();
        tokio::spawn(async move {
            for _ in 0..100 {
                let id = Uuid::now_v7();
                store.start("a", id, false).await.expect("open");
                let tx = store.begin(PoolKind::Consumer).await.expect("begin");
                assert_eq!(
                    store.record_ids(&tx, "a", &[id]).await.expect("record"),
                    [true]
                );
                assert!(
                    !store
                        .is_recorded("a", id)
                        .await
                        .expect("look up while a transaction is open")
                );
                store.commit(tx).await.expect("commit");
                store.clear("a", id, None).await.expect("clear");
                if number == 0 {
                    store.prune_some(MINUTE, 100).await.expect("prune");
                }
            }
        })
    };
    let consumers: Vec<_> = (0..3).map(consumer).collect();
    let mut seen = 0;
    while seen < 300 {
        assert!(
            !publisher.is_finished() || !read_ids(&store).await.is_empty(),
            "the publisher failed"
        );
        let rows = read(&store, everything()).await;
        seen += store
            .delete_confirmed(TARGET, &rows.iter().map(confirmed_row).collect::<Vec<_>>())
            .await
            .expect("delete");
    }
    publisher.await.expect("the publisher");
    for consumer in consumers {
        consumer.await.expect("a consumer");
    }
}

/// The database lives on although all connections of the user's pool are closed when idle.
#[tokio::test(flavor = "multi_thread")]
async fn sqlite_in_memory_is_one_database() {
    for connections in [1, 5] {
        let mut options = ConnectOptions::new("sqlite::memory:");
        options
            .max_connections(connections)
            .idle_timeout(Duration::from_millis(300));
        let user = sea_orm::Database::connect(options).await.expect("connect");
        let store = migrated(SeaOrm::new(user.clone())).await;
        tokio::time::sleep(Duration::from_millis(1500)).await;
        for _ in 0..20 {
            let records = [record(None)];
            let (one, two) = tokio::join!(publish(&store, &records), async {
                let tx = store.begin(PoolKind::Consumer).await.expect("begin");
                let fresh = store
                    .record_ids(&tx, "a", &[Uuid::now_v7()])
                    .await
                    .expect("record");
                store.commit(tx).await.expect("commit");
                fresh
            });
            assert_eq!((one.len(), two), (1, vec![true]));
        }
        assert_eq!(read_ids(&store).await.len(), 20);
        assert_eq!(number(&user, "SELECT COUNT(*) FROM outbox_inbox").await, 20);
    }
}

#[tokio::test]
async fn sqlite_databases_that_no_two_connections_share_are_refused() {
    let store = migrated(SeaOrm::new(private_memory(1))).await;
    publish(&store, &[record(None)]).await;
    let error = SeaOrm::builder(private_memory(2))
        .build()
        .expect_err("two databases");
    assert_eq!(error.kind(), StoreErrorKind::Configuration);

    for (url, connections) in [
        ("sqlite://c?mode=memory&cache=private", 1),
        ("sqlite://d?mode=memory&cache=shared", 5),
        ("sqlite://e?mode=memory", 1),
    ] {
        let mut options = ConnectOptions::new(url);
        options.max_connections(connections);
        let user = sea_orm::Database::connect(options).await.expect("connect");
        let error = SeaOrm::new(user)
            .migrate()
            .await
            .expect_err("one for each connection");
        assert_eq!(error.kind(), StoreErrorKind::Configuration, "{url}");
    }
}

/// The panic names what is wrong, and does not speak of a migration.
/// A store on a connection that cannot be used does nothing, and says why.
#[tokio::test]
async fn a_connection_that_cannot_be_used_is_refused() {
    for (db, why) in [
        (private_memory(2), "a separate, empty database"),
        (
            sea_orm::DatabaseConnection::default(),
            "the feature of its database",
        ),
    ] {
        let store = SeaOrm::new(db.clone());
        for error in [
            store.migrate().await.expect_err("refused"),
            store.check_schema().await.expect_err("refused"),
            store.begin(PoolKind::User).await.expect_err("refused"),
            SeaOrm::builder(db).build().expect_err("refused"),
        ] {
            assert_eq!(error.kind(), StoreErrorKind::Configuration, "{error}");
            let cause = std::error::Error::source(&error)
                .expect("a cause")
                .to_string();
            assert!(cause.contains(why), "{cause}");
        }
    }
}

/// A pool whose connections do not name a file.
fn private_memory(connections: u32) -> sea_orm::DatabaseConnection {
    let options = sea_orm::sqlx::pool::PoolOptions::new().max_connections(connections);
    let pool = options.connect_lazy_with(sea_orm::sqlx::sqlite::SqliteConnectOptions::new());
    sea_orm::SqlxSqliteConnector::from_sqlx_sqlite_pool(pool)
}

/// The system's only connection waits for a lock. The handlers' connection has had a transaction, which turns autocommit
/// off on MySQL.
async fn a_row_that_overflows_to_the_handlers_pool_is_committed(kind: outbox_tests::Database) {
    use outbox_core::store::InboxStore;
    use sea_orm::TransactionTrait;

    let db = kind.fresh().await;
    let store = SeaOrm::builder(db.connection.clone()).max_connections(6);
    let store = migrated(store.build().expect("a store")).await;
    let [locked, first, second] = [(); 3].map(|()| Uuid::now_v7());
    record_all(&store, "a", &[key(&first)]).await;
    store.start("a", locked, false).await.expect("start");
    let lock = db.connection.begin().await.expect("begin");
    run(&lock, "UPDATE outbox_attempt SET attempts = 1").await;
    let recording = async {
        until_waiting(&db, "UPDATE").await;
        assert!(
            store
                .try_record(&outbox_core::store::InboxWriter::new("a"), &[key(&second)])
                .await
        );
        assert_eq!(
            number(&db.connection, "SELECT COUNT(*) FROM outbox_inbox").await,
            2
        );
        lock.rollback().await.expect("roll back");
    };
    let (started, ()) = tokio::join!(store.start("a", locked, false), recording);
    started.expect("start");
    assert!(store.is_recorded("a", second).await.expect("look up"));
}

outbox_tests::test_on!(a_row_that_overflows_to_the_handlers_pool_is_committed: postgres, mariadb, mysql);

/// sqlx's task for idle connections can loop forever on a busy pool. Its thread then keeps the tokio runtime from ending.
#[tokio::test(flavor = "multi_thread")]
async fn closing_idle_connections_never_blocks_a_thread() {
    let db = outbox_tests::Database::Postgres.fresh().await;
    store(&db).await;
    let mut options = sea_orm::ConnectOptions::new(&db.url);
    options
        .idle_timeout(Duration::from_millis(5))
        .connect_lazy(true);
    let work = async {
        let store = SeaOrm::new(sea_orm::Database::connect(options).await.expect("connect"));
        let mut readers = tokio::task::JoinSet::new();
        for store in vec![store; 8] {
            readers.spawn(async move {
                for _ in 0..500 {
                    read_ids(&store).await;
                }
            });
        }
        readers.join_all().await;
    };
    let (done, is_done) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime
            .worker_threads(8)
            .enable_all()
            .build()
            .expect("a runtime")
            .block_on(work);
        let _ = done.send(());
    });
    let ended = tokio::time::timeout(3 * MINUTE, is_done).await;
    assert_eq!(ended, Ok(Ok(())), "the runtime does not end");
}
