//! A standby of PostgreSQL takes over, and its address moves with it. A NATS cluster loses its servers.

use std::time::Duration;

use outbox::{HandlerError, JetStream, StreamSpec};
use outbox_tests::{Database, Postgres, Proxy, TestDatabase, eventually, nats_cluster};
use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionTrait};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::support::shop::{DEADLINE, Script, Shop, await_count, numbers, shipping, try_numbers};

struct Pair {
    primary: Postgres,
    standby: Postgres,
    /// Always leads to the server that may be written to.
    address: Proxy,
    /// The shop's database on the standby.
    copy_url: String,
    /// The primary's administrative database.
    admin: DatabaseConnection,
    shop: Shop,
}

impl Pair {
    async fn start() -> Self {
        let primary = Postgres::start().await;
        let url = primary.create_database().await;
        let standby = primary.standby().await;
        let (_, name) = url.rsplit_once('/').unwrap();
        let copy_url = standby.server().database_url(name);
        let address = Proxy::start(&url).await;
        let db = TestDatabase::on(Database::Postgres, address.through(&url)).await;
        let admin = sea_orm::Database::connect(primary.server().url())
            .await
            .unwrap();
        let shop = Shop::open(db).await;
        Self {
            primary,
            standby,
            address,
            copy_url,
            admin,
            shop,
        }
    }

    /// The primary dies, and the standby takes its place and its address.
    async fn fail_over(&self) {
        self.primary.kill();
        let standby = sea_orm::Database::connect(self.standby.server().url())
            .await
            .unwrap();
        standby
            .execute_unprepared("SELECT pg_promote()")
            .await
            .unwrap();
        self.address.lead_to(self.standby.server().url());
    }

    /// How many standbys have each commit before it is confirmed.
    async fn synchronous(&self) -> i64 {
        let sql = "SELECT count(*) AS number FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')";
        numbers(&self.admin, sql).await[0]
    }
}

/// Four tasks that place orders.
struct Writing {
    enough: CancellationToken,
    writers: JoinSet<Vec<i64>>,
}

impl Writing {
    fn start(shop: &Shop) -> Self {
        let enough = CancellationToken::new();
        let mut writers = JoinSet::new();
        for writer in 0..4 {
            let (bus, db) = (shop.bus.clone(), shop.db.connection.clone());
            let enough = enough.clone();
            writers.spawn(async move {
                let (mut confirmed, mut number) = (Vec::new(), writer * 1_000_000);
                while !enough.is_cancelled() {
                    number += 1;
                    let placed = async {
                        let tx = db.begin().await?;
                        Shop::write_order(&bus, &tx, number, Some("c")).await?;
                        Ok::<_, HandlerError>(tx.commit().await?)
                    };
                    if placed.await.is_ok() {
                        confirmed.push(number);
                    }
                    tokio::time::sleep(Duration::from_millis(25)).await;
                    // Not many more than are shipped meanwhile: in the end, the test waits for all.
                    while number % 8 == 0 && !enough.is_cancelled() {
                        let shipped = "SELECT COUNT(*) AS number FROM effects";
                        let shipped = try_numbers(&db, shipped).await;
                        if shipped
                            .is_ok_and(|shipped| confirmed.len() as i64 * 4 > shipped[0] + 200)
                        {
                            tokio::time::sleep(Duration::from_millis(200)).await;
                        } else {
                            break;
                        }
                    }
                }
                confirmed
            });
        }
        Self { enough, writers }
    }

    /// Returns the orders whose commits were confirmed.
    async fn stop(self) -> Vec<i64> {
        self.enough.cancel();
        self.writers.join_all().await.concat()
    }
}

/// With synchronous replication, exactly the orders that the new primary has are published and
/// shipped, each once. None whose commit was confirmed is missing.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_to_a_synchronous_standby_loses_and_doubles_nothing() {
    let pair = Pair::start().await;
    for sql in [
        "ALTER SYSTEM SET synchronous_standby_names = '*'",
        "SELECT pg_reload_conf()",
    ] {
        pair.admin.execute_unprepared(sql).await.unwrap();
    }
    eventually("a synchronous standby", DEADLINE, async || {
        pair.synchronous().await == 1
    })
    .await;
    let shop = &pair.shop;
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::always_ship(), shipping()),
    );
    let writing = Writing::start(shop);
    await_count("orders before", 200, async || shop.count("effects").await).await;
    pair.fail_over().await;
    let before = eventually("the new primary", DEADLINE, async || {
        shop.try_effects().await.map(|effects| effects.len())
    })
    .await;
    eventually("orders afterwards", DEADLINE, async || {
        shop.try_effects()
            .await
            .is_ok_and(|effects| effects.len() > before + 200)
    })
    .await;
    let confirmed = writing.stop().await;
    let orders = numbers(
        &shop.db.connection,
        "SELECT number FROM orders ORDER BY number",
    )
    .await;
    for number in confirmed {
        assert!(
            orders.binary_search(&number).is_ok(),
            "order {number} is lost"
        );
    }
    shop.await_effects(orders.iter().copied()).await;
    shop.await_published(orders).await;
    shop.await_empty("outbox_event").await;
    assert!(shop.dead_letters().await.is_empty());
    relay.stop().await;
    consumer.stop().await;
}

/// With asynchronous replication, the last commits are lost. Later events are published although they get the
/// numbers of lost ones. The last effects are lost as well, and the running consumer handles their messages again.
#[tokio::test(flavor = "multi_thread")]
async fn effects_that_a_failover_loses_are_handled_again() {
    let pair = Pair::start().await;
    let shop = &pair.shop;
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::always_ship(), shipping()),
    );
    for number in 1..=20 {
        shop.order(number).await;
    }
    shop.await_effects(1..=20).await;
    shop.await_settled("shipping").await;
    let received = "SELECT count(*) AS number FROM pg_stat_replication \
                    WHERE replay_lsn < pg_current_wal_lsn()";
    eventually("the standby has all of it", DEADLINE, async || {
        numbers(&pair.admin, received).await[0] == 0
    })
    .await;
    pair.standby.kill();
    for number in 21..=60 {
        shop.order(number).await;
    }
    shop.await_effects(1..=60).await;
    shop.await_settled("shipping").await;
    pair.primary.kill();
    pair.standby.restart().await;
    let copy = sea_orm::Database::connect(&pair.copy_url).await.unwrap();
    let left = numbers(&copy, "SELECT COUNT(*) AS number FROM effects").await[0];
    assert!((20..60).contains(&left), "{left}");
    pair.fail_over().await;
    eventually("the new primary", DEADLINE, async || {
        shop.try_effects().await
    })
    .await;
    for number in 61..=70 {
        shop.order(number).await;
    }
    shop.await_published(1..=70).await;
    shop.await_effects(1..=70).await;
    // Long enough for a copy to have its effect.
    shop.await_settled("shipping").await;
    assert_eq!(shop.effects().await, (1..=70).collect::<Vec<_>>());
    relay.stop().await;
    consumer.stop().await;
}

/// Each server of a cluster is killed in turn, so the leaders of everything as well, while orders are
/// placed and shipped.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_nats_that_loses_each_server_in_turn_loses_and_doubles_nothing() {
    let mut servers = nats_cluster().await;
    let broker = eventually("a cluster that works", DEADLINE, async || {
        JetStream::builder()
            .stream(StreamSpec::new("SHOP", ["shop.>"]).replicas(3))
            .dead_letter_replicas(3)
            .connect(servers[0].nats().url())
            .await
    })
    .await;
    let db = Database::Postgres.fresh().await;
    let shop = Shop::open_on(db, servers.remove(0), broker).await;
    let relay = shop.relay();
    let consumer = shop.consumer(&Script::always_ship(), shipping());
    let writing = Writing::start(&shop);
    for server in servers.iter().chain([&shop.nats]) {
        let before = shop.count("effects").await;
        eventually("orders with all servers", DEADLINE, async || {
            shop.count("effects").await > before + 100
        })
        .await;
        server.kill();
        let before = shop.count("effects").await;
        eventually("orders with two servers", DEADLINE, async || {
            shop.count("effects").await > before + 100
        })
        .await;
        server.restart().await;
        eventually("three current replicas", DEADLINE, async || {
            let stream = server
                .nats()
                .jetstream()
                .await
                .get_stream("SHOP")
                .await
                .ok()?;
            let cluster = stream.cached_info().cluster.clone()?;
            let current =
                cluster.leader.is_some() && cluster.replicas.iter().all(|replica| replica.current);
            (current && cluster.replicas.len() == 2).then_some(())
        })
        .await;
    }
    let mut orders = writing.stop().await;
    orders.sort_unstable();
    shop.await_effects(orders.iter().copied()).await;
    shop.await_published(orders).await;
    shop.await_empty("outbox_event").await;
    assert!(shop.dead_letters().await.is_empty());
    relay.stop().await;
    consumer.stop().await;
}
