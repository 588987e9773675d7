//! A process keeps its connection limit while the database is in trouble, and works on with the connections that it has.

use std::time::Duration;

use futures_util::future::join_all;
use outbox::{Bus, SeaOrm, error::StoreErrorKind};
use outbox_core::store::{Pool, RelayStore, Store};
use outbox_tests::{Database, PgBouncer, Postgres, Proxy, TestDatabase, eventually, test_on};
use sea_orm::{ConnectOptions, DatabaseConnection, TransactionTrait};

use crate::{
    store::support::{TARGET, everything, number, run, store},
    support::{
        server::Server,
        shop::{Act, DEADLINE, Script, Shop, shipping},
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
                    "CREATE ROLE {name} LOGIN CONNECTION LIMIT {limit}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {name}"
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

/// A handler can only start again after the server has ended an earlier statement.
async fn a_long_lock_takes_no_further_connections(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    let user = User::create(&shop.db, 50).await;
    let lock = shop.db.connection.begin().await.unwrap();
    run(
        &lock,
        if kind.speaks_mysql() {
            "LOCK TABLES effects WRITE"
        } else {
            "LOCK TABLE effects"
        },
    )
    .await;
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
    if kind.speaks_mysql() {
        run(&lock, "UNLOCK TABLES").await;
    }
    lock.rollback().await.unwrap();
    shop.await_effects(1..=9).await;
    running.stop().await.unwrap();
}

test_on!(a_long_lock_takes_no_further_connections: postgres, mariadb, mysql);

#[tokio::test(flavor = "multi_thread")]
async fn a_long_lock_takes_no_further_clients_of_pgbouncer() {
    let postgres = Postgres::start().await;
    let pooler = PgBouncer::start(postgres.port()).await;
    let db = TestDatabase::on(Database::Postgres, pooler.server().create_database().await).await;
    store(&db).await;
    let proxy = Proxy::start(&db.url).await;
    let store = small_store(unused_pool(&proxy.through(&db.url)).await);
    let lock = db.connection.begin().await.unwrap();
    run(&lock, "LOCK TABLE outbox_event").await;
    for _ in 0..4 {
        store.read(TARGET, &everything()).await.unwrap_err();
    }
    assert_eq!(proxy.connections(), 2, "the system's and the monitor");
    lock.rollback().await.unwrap();
    eventually("a read", DEADLINE, async || {
        store.read(TARGET, &everything()).await
    })
    .await;
}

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
        let tx = store.begin(Pool::Consumer).await.unwrap();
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
    store.begin(Pool::Consumer).await.expect_err("all wait");
    assert_eq!(user.sessions(&db).await, 4, "the handlers' and the monitor");
    let effects = async || number(&db.connection, "SELECT COUNT(*) FROM effects").await;
    assert_eq!(effects().await, 0);
    let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    run(&db.connection, cancel).await;
    eventually("the commits", DEADLINE, async || effects().await == 3).await;
    store.begin(Pool::Consumer).await.unwrap();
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
        let tx = store.begin(Pool::Consumer).await.unwrap();
        run(&tx, &format!("INSERT INTO effects VALUES ({number})")).await;
        tx
    };
    store.ping().await.unwrap();
    let open = join_all((1..=3).map(insert)).await;
    proxy.lose_connections();
    let commits = join_all(open.into_iter().map(|tx| store.commit(tx))).await;
    assert!(commits.iter().all(Result::is_err));
    for tx in tokio::time::timeout(DEADLINE, join_all((1..=3).map(insert)))
        .await
        .unwrap()
    {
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
