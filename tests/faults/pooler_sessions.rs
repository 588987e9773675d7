//! outbox shares a pooler's server connections with the application, and leaves nothing on them.

use std::time::Duration;

use futures_util::future::join_all;
use outbox::{Bus, RelayOptions, SeaOrm};
use outbox_tests::{Database, Log, PgBouncer, Postgres, TestDatabase, eventually};
use sea_orm::{ConnectionTrait, DbBackend, Statement, TransactionTrait};
use tracing_subscriber::filter::LevelFilter;

use crate::support::shop::{DEADLINE, Running, Script, Shop, numbers, shipping};

/// Everything that a session can have beyond a transaction.
const SESSION_STATE: &str = "SELECT 'LISTEN ' || pg_listening_channels() \
    UNION ALL SELECT name || ' = ' || setting FROM pg_settings WHERE source = 'session' AND setting <> reset_val \
        AND name NOT IN ('TimeZone', 'DateStyle', 'client_encoding') \
    UNION ALL SELECT 'advisory lock' FROM pg_locks WHERE locktype = 'advisory'";

/// Two processes publish and a third one does not use outbox. All of them and a runtime go through the pooler.
async fn share_a_pooler(store: impl Fn(sea_orm::DatabaseConnection) -> SeaOrm) {
    let (log, _guard) = Log::of_this_thread(LevelFilter::WARN);
    let postgres = Postgres::start().await;
    let pooler = PgBouncer::start(postgres.port()).await;
    let url = pooler.server().create_database().await;
    let shop = Shop::open(TestDatabase::on(Database::Postgres, url).await).await;
    let runtime = Bus::new("shop", store(shop.db.connect(10).await)).runtime();
    let running = Running::start(runtime.state(Script::always_ship()).consumer(shipping()));
    let publish = async |first: i64| {
        let bus = Bus::new("shop", store(shop.db.connect(5).await));
        for number in first..first + 150 {
            let tx = bus.begin().await.unwrap();
            Shop::write_order(&bus, &tx, number, None).await.unwrap();
            tx.commit().await.unwrap();
        }
    };
    let unrelated = async {
        for _ in 0..150 {
            let tx = shop.db.connection.begin().await.unwrap();
            tx.execute_unprepared("INSERT INTO orders VALUES (0)")
                .await
                .unwrap();
            tx.commit().await.unwrap();
        }
    };
    tokio::join!(publish(1), publish(151), unrelated);
    shop.await_effects(1..=300).await;
    running.stop().await;

    // Eight open transactions have all server connections.
    for tx in join_all((0..8).map(|_| shop.db.connection.begin())).await {
        let statement = Statement::from_string(DbBackend::Postgres, SESSION_STATE);
        let rows = tx.unwrap().query_all_raw(statement).await.unwrap();
        let state: Vec<String> = rows
            .iter()
            .map(|row| row.try_get_by_index(0).unwrap())
            .collect();
        assert_eq!(state, [""; 0]);
    }
    let mut broken = log.lines();
    broken.retain(|line| line.contains("connection") && !line.contains("slow"));
    assert_eq!(broken, [""; 0], "{}", pooler.log());
}

#[tokio::test]
async fn nothing_stays_on_a_connection_of_pgbouncer() {
    share_a_pooler(SeaOrm::new).await;
}

#[tokio::test]
async fn nothing_stays_on_a_shared_connection_of_pgbouncer() {
    share_a_pooler(|db| SeaOrm::builder(db).share_connections().build().unwrap()).await;
}

/// The relay would read the table only after a minute.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_pooler_another_process_wakes_the_relay() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let relay = shop.relay_with(RelayOptions::default().idle_poll(Duration::from_secs(60)));
    let listens = "SELECT count(*) AS number FROM pg_stat_activity WHERE datname = current_database() AND query LIKE 'LISTEN%'";
    eventually("a listener", DEADLINE, async || {
        numbers(&shop.db.connection, listens).await == [1]
    })
    .await;
    let other = Bus::new("shop", shop.db.connect(1).await);
    let tx = other.begin().await.unwrap();
    Shop::write_order(&other, &tx, 1, None).await.unwrap();
    tx.commit().await.unwrap();
    shop.await_published([1]).await;
    relay.stop().await;
}
