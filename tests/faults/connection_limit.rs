//! A process keeps its connection limit while the database is in trouble, and works on with the connections that it has.

use std::time::Duration;

use futures_util::future::join_all;
use outbox::{Bus, SeaOrm, error::StoreErrorKind};
use outbox_core::store::{InboxStore, InboxWriter, PoolKind, RelayStore, Store};
use outbox_tests::{Database, Log, PgBouncer, Postgres, Proxy, TestDatabase, eventually, test_on};
use sea_orm::{ConnectOptions, ConnectionTrait, DatabaseConnection, TransactionTrait};

use crate::{
    store::support::{TARGET, everything, number, run, store},
    support::{
        server::Server,
        shop::{Act, DEADLINE, OrderPlaced, Script, Shop, shipping},
    },
};

/// The monitor, one connection for the system, and three for handlers.
const LIMIT: u32 = 5;
const TIMEOUT: Duration = Duration::from_secs(3);

/// A pool that opens no connection, and whose wait for a connection outlasts the test.
async fn unused_pool(url: &str) -> DatabaseConnection {
    let mut options = ConnectOptions::new(url);
    options.connect_lazy(true).acquire_timeout(2 * DEADLINE);
    sea_orm::Database::connect(options).await.unwrap()
}

fn small_store(pool: DatabaseConnection) -> SeaOrm {
    let store = SeaOrm::builder(pool).max_connections(LIMIT);
    store.statement_timeout(TIMEOUT).build().unwrap()
}

/// A database user without special privileges, so that the server counts only outbox's connections.
struct User {
    pool: DatabaseConnection,
    sessions: String,
}

impl User {
    async fn create(db: &TestDatabase, limit: u32) -> Self {
        let name = format!("counted{}", fastrand::u32(..));
        let (create, sessions) = match db.kind {
            Database::Postgres => (
                format!(
                    "CREATE ROLE {name} LOGIN CONNECTION LIMIT {limit}; GRANT pg_read_all_data, pg_write_all_data TO {name}"
                ),
                format!("SELECT COUNT(*) FROM pg_stat_activity WHERE usename = '{name}'"),
            ),
            _ => (
                format!(
                    "CREATE USER {name} WITH MAX_USER_CONNECTIONS {limit}; GRANT ALL ON * TO {name}"
                ),
                format!(
                    "SELECT COUNT(*) FROM information_schema.processlist WHERE user = '{name}'"
                ),
            ),
        };
        run(&db.connection, &create).await;
        let (scheme, _) = db.url.split_once(':').unwrap();
        let (_, address) = db.url.split_once('@').unwrap();
        let pool = unused_pool(&format!("{scheme}://{name}@{address}")).await;
        Self { pool, sessions }
    }

    async fn sessions(&self, db: &TestDatabase) -> i64 {
        number(&db.connection, &self.sessions).await
    }
}

/// Locks a table until the result is closed.
async fn lock(db: &TestDatabase, table: &str) -> DatabaseConnection {
    let connection = db.connect(1).await;
    let sql = match db.kind {
        Database::Postgres => format!("BEGIN; LOCK TABLE {table}"),
        _ => format!("LOCK TABLES {table} WRITE"),
    };
    run(&connection, &sql).await;
    connection
}

async fn await_waiting_statements(db: &TestDatabase, expected: i64) {
    let sql = match db.kind {
        Database::Postgres => {
            "SELECT COUNT(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
        }
        _ => {
            "SELECT COUNT(*) FROM information_schema.processlist WHERE db = DATABASE() AND state LIKE 'Waiting for table%'"
        }
    };
    eventually(
        &format!("{expected} waiting statements"),
        DEADLINE,
        async || number(&db.connection, sql).await == expected,
    )
    .await;
}

async fn behind_pgbouncer() -> (Postgres, PgBouncer, TestDatabase) {
    let postgres = Postgres::start().await;
    let pooler = PgBouncer::start(postgres.port()).await;
    let db = TestDatabase::on(Database::Postgres, pooler.server().create_database().await).await;
    (postgres, pooler, db)
}

/// A statement of the relay, a publish and a handler wait for locks. So does the application, whose statement must stay.
async fn only_abandoned_statements_end(db: TestDatabase, store: SeaOrm) {
    let shop = Shop::open(db).await;
    let (bus, script) = (Bus::new("shop", store.clone()), Script::always_ship());
    let effects = lock(&shop.db, "effects").await;
    let application = shop.db.connection.clone();
    let application =
        tokio::spawn(async move { number(&application, "SELECT COUNT(*) FROM effects").await });

    let events = lock(&shop.db, "outbox_event").await;
    let (tx, event, query) = (
        bus.begin().await.unwrap(),
        OrderPlaced {
            number: 2,
            customer: None,
        },
        everything(),
    );
    let (read, published, ()) = tokio::join!(
        store.read(TARGET, &query),
        bus.publish(&tx, &event).into_future(),
        await_waiting_statements(&shop.db, 3)
    );
    assert!(read.is_err() && published.is_err());
    drop(tx);
    await_waiting_statements(&shop.db, 1).await;
    events.close().await.unwrap();

    shop.order(1).await;
    let consumer = shipping().options(|it| it.timeout(TIMEOUT).max_attempts(100));
    let running = bus
        .runtime()
        .state(script.clone())
        .consumer(consumer)
        .start()
        .await
        .unwrap();
    // The second attempt needs the inbox row that the first one has locked.
    eventually("a second attempt", DEADLINE, async || script.starts(1) >= 2).await;
    effects.close().await.unwrap();
    application.await.unwrap();
    shop.await_effects([1]).await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_statements_end_behind_pgbouncer() {
    let (_postgres, _pooler, db) = behind_pgbouncer().await;
    let store = small_store(unused_pool(&db.url).await);
    only_abandoned_statements_end(db, store).await;
}

async fn abandoned_statements_end_in_a_shared_pool(kind: Database) {
    let db = kind.fresh().await;
    let store = SeaOrm::builder(db.connect(10).await)
        .share_connections()
        .statement_timeout(TIMEOUT);
    only_abandoned_statements_end(db, store.build().unwrap()).await;
}

test_on!(abandoned_statements_end_in_a_shared_pool: postgres, mariadb, mysql);

/// A handler can only start again after the server has ended an earlier statement.
async fn a_long_lock_takes_no_further_connections(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    let user = User::create(&shop.db, 50).await;
    let lock = lock(&shop.db, "effects").await;
    for number in 1..=9 {
        shop.order(number).await;
    }
    let script = Script::always_ship();
    let consumer = shipping().options(|it| it.timeout(TIMEOUT).max_attempts(100));
    let runtime = Bus::new("shop", small_store(user.pool.clone())).runtime();
    let running = runtime
        .state(script.clone())
        .consumer(consumer)
        .start()
        .await
        .unwrap();
    let starts = || (1..=9).map(|number| script.starts(number)).sum::<u32>();
    eventually("three rounds of handlers", DEADLINE, async || starts() >= 9).await;
    let sessions = user.sessions(&shop.db).await;
    assert!(sessions <= LIMIT.into(), "{sessions}");
    lock.close().await.unwrap();
    shop.await_effects(1..=9).await;
    running.stop().await.unwrap();
}

test_on!(a_long_lock_takes_no_further_connections: postgres, mariadb, mysql);

#[tokio::test(flavor = "multi_thread")]
async fn a_long_lock_takes_no_further_clients_of_pgbouncer() {
    let (_postgres, _pooler, db) = behind_pgbouncer().await;
    store(&db).await;
    let proxy = Proxy::start(&db.url).await;
    let store = small_store(unused_pool(&proxy.through(&db.url)).await);
    let lock = db.connection.begin().await.unwrap();
    run(&lock, "LOCK TABLE outbox_event").await;
    for _ in 0..4 {
        store.read(TARGET, &everything()).await.unwrap_err();
    }
    assert!(proxy.connections() <= 2, "the system's and the monitor");
    lock.rollback().await.unwrap();
    eventually("a read", DEADLINE, async || {
        store.read(TARGET, &everything()).await
    })
    .await;
}

/// The pooler has eight server connections, so the monitor gets none while the handlers wait.
#[tokio::test(flavor = "multi_thread")]
async fn the_server_ends_lock_waits_that_fill_pgbouncer() {
    let (_postgres, _pooler, db) = behind_pgbouncer().await;
    let migrated = store(&db).await;
    let store = SeaOrm::builder(unused_pool(&db.url).await)
        .statement_timeout(TIMEOUT)
        .build()
        .unwrap();
    let (_lock, writer) = (lock(&db, "outbox_held").await, InboxWriter::new("waiting"));
    let open = join_all((0..7).map(|_| store.begin_recorded(&writer, &[]))).await;
    let waits = open.into_iter().map(|tx| async {
        tx.unwrap()
            .0
            .execute_unprepared("SELECT 1 FROM outbox_held")
            .await
            .unwrap_err()
    });
    tokio::time::timeout(DEADLINE, join_all(waits))
        .await
        .unwrap();
    migrated.read(TARGET, &everything()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_pgbouncer_gets_no_further_clients() {
    let (_postgres, _pooler, db) = behind_pgbouncer().await;
    store(&db).await;
    let proxy = Proxy::start(&db.url).await;
    let store = small_store(unused_pool(&proxy.through(&db.url)).await);
    store.read(TARGET, &everything()).await.unwrap();
    let others = db.connect(8).await;
    let open = join_all((0..8).map(async |_| others.begin().await.unwrap())).await;
    for _ in 0..4 {
        store.ping().await.unwrap_err();
    }
    assert!(
        proxy.connections() <= 3,
        "the system's, the monitor, and one that was closed: {}",
        proxy.connections()
    );
    drop(open);
    eventually("an answer", DEADLINE, async || store.ping().await).await;
}

async fn a_stop_cancels_the_statements_of_handlers(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    let proxy = Proxy::start(&shop.db.url).await;
    let _lock = lock(&shop.db, "effects").await;
    shop.order(1).await;
    let runtime = Bus::new("shop", unused_pool(&proxy.through(&shop.db.url)).await).runtime();
    let running = runtime
        .state(Script::always_ship())
        .consumer(shipping())
        .start()
        .await
        .unwrap();
    await_waiting_statements(&shop.db, 1).await;
    assert_eq!(running.stop().await.unwrap().abandoned, 1);
    // Nothing that the process sends after the stop reaches the server.
    proxy.pause();
    await_waiting_statements(&shop.db, 0).await;
}

test_on!(a_stop_cancels_the_statements_of_handlers: postgres, mariadb, mysql);

async fn a_statement_ends_with_its_connection(kind: Database) {
    let db = kind.fresh().await;
    store(&db).await;
    let proxy = Proxy::start(&db.url).await;
    let store = SeaOrm::new(unused_pool(&proxy.through(&db.url)).await);
    let _lock = lock(&db, "outbox_event").await;
    tokio::spawn(async move { store.read(TARGET, &everything()).await });
    await_waiting_statements(&db, 1).await;
    proxy.cut().await;
    await_waiting_statements(&db, 0).await;
}

// MySQL does not notice a reset connection while its statement waits.
test_on!(a_statement_ends_with_its_connection: postgres, mariadb);

/// A cancelled COMMIT would become visible without the standby.
#[tokio::test(flavor = "multi_thread")]
async fn commits_that_wait_for_a_standby_keep_their_connections() {
    let (_server, db) = Server::start_with(
        Database::Postgres,
        &[
            ("synchronous_standby_names", "gone"),
            ("synchronous_commit", "local"),
        ],
    )
    .await;
    run(&db.connection, "CREATE TABLE effects (number INT)").await;
    let user = User::create(&db, 50).await;
    let store = SeaOrm::builder(user.pool.clone())
        .max_connections(LIMIT)
        .acquire_timeout(4 * TIMEOUT);
    let store = store.statement_timeout(TIMEOUT).build().unwrap();
    join_all((0..3).map(async |_| {
        let tx = store.begin(PoolKind::Consumer).await.unwrap();
        run(
            &tx,
            "SET LOCAL synchronous_commit = on; INSERT INTO effects VALUES (1)",
        )
        .await;
        assert_eq!(
            store.commit(tx).await.unwrap_err().kind(),
            StoreErrorKind::CommitUnknown
        );
    }))
    .await;
    store.begin(PoolKind::Consumer).await.expect_err("all wait");
    assert_eq!(user.sessions(&db).await, 4, "the handlers' and the monitor");
    let effects = async || number(&db.connection, "SELECT COUNT(*) FROM effects").await;
    assert_eq!(effects().await, 0);
    let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    run(&db.connection, cancel).await;
    eventually("the commits", DEADLINE, async || effects().await == 3).await;
    store.begin(PoolKind::Consumer).await.unwrap();
}

/// The lost transactions have locks, and the server does not learn that their client is gone.
async fn connections_that_the_network_has_lost_are_replaced(kind: Database) {
    let db = kind.fresh().await;
    run(
        &db.connection,
        "CREATE TABLE effects (number INT PRIMARY KEY)",
    )
    .await;
    let proxy = Proxy::start(&db.url).await;
    let store = small_store(unused_pool(&proxy.through(&db.url)).await);
    let insert = async |number: u32| {
        let tx = store.begin(PoolKind::Consumer).await.unwrap();
        run(&tx, &format!("INSERT INTO effects VALUES ({number})")).await;
        tx
    };
    store.ping().await.unwrap();
    let open = join_all((1..=3).map(insert)).await;
    proxy.lose_connections();
    let commits = join_all(open.into_iter().map(|tx| store.commit(tx))).await;
    assert!(commits.iter().all(Result::is_err));
    // One INSERT at a time. In InnoDB, one that has waited for a lost row keeps a lock on the gap, which blocks its neighbours.
    let new = join_all(
        (1..=3).map(async |number| (number, store.begin(PoolKind::Consumer).await.unwrap())),
    );
    for (number, tx) in tokio::time::timeout(DEADLINE, new).await.unwrap() {
        let sql = format!("INSERT INTO effects VALUES ({number})");
        tokio::time::timeout(DEADLINE, run(&tx, &sql))
            .await
            .unwrap();
        store.commit(tx).await.unwrap();
    }
}

test_on!(connections_that_the_network_has_lost_are_replaced: postgres, mariadb, mysql);

async fn work_goes_on_when_the_server_refuses_connections(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    // The system has at most three, and the monitor has one.
    let user = User::create(&shop.db, 5).await;
    let script = Script::new(|_, _| Act::Take(Duration::from_millis(50)));
    let runtime = Bus::new("shop", user.pool.clone()).runtime().state(script);
    let consumer = shipping().options(|it| it.timeout(2 * DEADLINE));
    let running = runtime.consumer(consumer).start().await.unwrap();
    for number in 1..=40 {
        shop.order(number).await;
    }
    shop.await_effects(1..=40).await;
    running.stop().await.unwrap();
}

test_on!(work_goes_on_when_the_server_refuses_connections: postgres, mariadb, mysql);

async fn the_pools_pass_connections_on_when_the_server_is_full(kind: Database) {
    outbox_tests::set_periods(|periods| periods.idle_connection = 2 * DEADLINE);
    let db = kind.fresh().await;
    store(&db).await;
    let (user, query) = (User::create(&db, 2).await, everything());
    let store = SeaOrm::builder(user.pool.clone())
        .acquire_timeout(2 * TIMEOUT)
        .build()
        .unwrap();
    let events = lock(&db, "outbox_event").await;
    let release = async {
        await_waiting_statements(&db, 2).await;
        events.close().await.unwrap();
    };
    // Two waiting reads give both connections to the system.
    tokio::join!(
        join_all([(); 2].map(|()| store.read(TARGET, &query))),
        release
    );
    let handler = store.begin(PoolKind::Consumer).await.unwrap();
    if kind == Database::Postgres {
        let changed = "SELECT FROM pg_settings WHERE name IN ('enable_seqscan', 'jit') AND setting <> reset_val";
        let changed = handler
            .execute_unprepared(changed)
            .await
            .unwrap()
            .rows_affected();
        assert_eq!(
            changed, 0,
            "the system's settings of the planner are undone"
        );
    }
    store
        .begin(PoolKind::Consumer)
        .await
        .expect_err("the other connection is the relay's last one");
    store.read(TARGET, &query).await.unwrap();
    store
        .ping()
        .await
        .expect("a server without room for the monitor is available");

    // Here, the handlers have the only connection.
    let user = User::create(&db, 1).await;
    let store = SeaOrm::builder(user.pool.clone())
        .acquire_timeout(2 * TIMEOUT)
        .build()
        .unwrap();
    store
        .commit(store.begin(PoolKind::Consumer).await.unwrap())
        .await
        .unwrap();
    let pause = outbox::admin::Action::Pause(outbox::admin::Component::Relay(TARGET.to_owned()));
    Bus::new("shop", store.clone())
        .admin()
        .run(pause, "test", "full")
        .await
        .unwrap();
    assert_eq!(
        number(&db.connection, "SELECT COUNT(*) FROM outbox_pause").await,
        1,
        "the system's statements commit"
    );
    store
        .begin(PoolKind::Consumer)
        .await
        .expect_err("the relay keeps it");
}

test_on!(the_pools_pass_connections_on_when_the_server_is_full: postgres, mariadb, mysql);

async fn a_full_server_gets_spare_connections_back(kind: Database) {
    outbox_tests::set_periods(|periods| periods.idle_connection = 4 * DEADLINE);
    let db = kind.fresh().await;
    let user = User::create(&db, 6).await;
    let store = SeaOrm::new(user.pool.clone());
    store.ping().await.unwrap();
    drop(join_all((0..5).map(async |_| store.begin(PoolKind::Consumer).await.unwrap())).await);
    eventually("room for others", DEADLINE, async || {
        user.sessions(&db).await < 6
    })
    .await;
}

test_on!(a_full_server_gets_spare_connections_back: postgres, mariadb, mysql);

/// Only the last connection can turn the write-ahead log off.
#[tokio::test(flavor = "multi_thread")]
async fn closing_the_users_pool_closes_the_sqlite_file() {
    let file = outbox_tests::SqliteFile::new();
    let db = outbox_tests::connect(&file.url(), 2).await.unwrap();
    let bus = Bus::new("shop", db.clone());
    bus.migrate().await.unwrap();
    bus.runtime().start().await.unwrap().stop().await.unwrap();
    db.close().await.unwrap();
    let next = outbox_tests::connect(&file.url(), 1).await.unwrap();
    let change_mode = async || {
        next.execute_unprepared("PRAGMA journal_mode = DELETE")
            .await
    };
    eventually("the only connection", DEADLINE, change_mode).await;
    drop(bus);
}

async fn closing_the_users_pool_closes_all_connections(kind: Database) {
    outbox_tests::set_periods(|periods| periods.idle_connection = 2 * DEADLINE);
    let shop = Shop::open(kind.fresh().await).await;
    let user = User::create(&shop.db, 50).await;
    let bus = Bus::new("shop", user.pool.clone());
    let runtime = bus.runtime().state(Script::always_ship());
    let running = runtime.consumer(shipping()).start().await.unwrap();
    shop.order(1).await;
    shop.await_effects([1]).await;
    running.stop().await.unwrap();
    user.pool.close_by_ref().await.unwrap();
    eventually("no session", DEADLINE, async || {
        user.sessions(&shop.db).await == 0
    })
    .await;
    drop(bus);
}

test_on!(closing_the_users_pool_closes_all_connections: postgres, mariadb, mysql);

/// Each process can need 24 connections, and opens only a few.
#[tokio::test]
async fn the_start_warns_if_the_processes_together_can_exceed_the_limit() {
    let (log, _guard) = Log::of_this_thread(tracing::level_filters::LevelFilter::WARN);
    let db = Database::Postgres.fresh().await;
    store(&db).await;
    let user = User::create(&db, 60).await;
    let [first, second, third] = ["a", "b", "c"].map(|name| Bus::new(name, user.pool.clone()));
    let mut runtimes = Vec::new();
    // Two runtimes of one bus share their connections.
    for bus in [&first, &first, &second, &third] {
        runtimes.push(bus.runtime().start().await.unwrap());
    }
    let warnings = || {
        Vec::from_iter(
            log.lines()
                .into_iter()
                .filter(|line| line.contains("can need")),
        )
    };
    eventually("the warning", DEADLINE, async || !warnings().is_empty()).await;
    let expected = "allows 60 connections, and the 3 processes of this database can need 72";
    assert!(
        warnings().iter().all(|line| line.contains(expected)),
        "{:?}",
        warnings()
    );
}
