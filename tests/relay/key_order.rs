//! The relay publishes the events of a key in their order.

use std::time::Duration;

use outbox::{Backoff, Bus, DeadKeyPolicy, relay::Relay};
use outbox_tests::Operate;
use outbox_tests::{Database, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, TransactionTrait};

use crate::support::shop::{DEADLINE, Shop, relay};

/// Makes the relay refuse an order's row until [`repair`] repairs it: its subject is not allowed.
async fn spoil(shop: &Shop, sequence: i64) {
    let sql = format!(
        "UPDATE outbox_event SET subject = 'shop.orders.*' WHERE seq = (SELECT s FROM (SELECT MIN(seq) + {sequence} AS s FROM outbox_event) AS m)"
    );
    shop.db.connection.execute_unprepared(&sql).await.unwrap();
}

async fn repair(shop: &Shop) {
    shop.db
        .connection
        .execute_unprepared("UPDATE outbox_held SET subject = 'shop.orders.placed'")
        .await
        .unwrap();
}

/// The numbers of one customer's orders, in the order of the stream.
async fn of(shop: &Shop, from: i64, to: i64) -> Vec<i64> {
    shop.published()
        .await
        .into_iter()
        .filter(|number| (from..=to).contains(number))
        .collect()
}

on_every_database! {
    /// Keys keep their order while relays die and servers fail.
    async fn events_of_one_key_are_published_in_the_order_of_their_rows(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 0..200 {
            let customer = format!("c{}", number % 4);
            shop.order_for(number, Some(&customer)).await;
        }
        for round in 0..5 {
            let relay = shop.relay_with(relay().read_batch_size(30).max_in_flight(20));
            shop.await_messages(1 + 37 * round).await;
            if round == 2 {
                shop.nats.kill();
                shop.nats.restart().await;
            }
            shop.crash_relay(relay).await;
        }
        let relay = shop.relay();
        shop.await_published(0..200).await;
        relay.stop().await;
        let published = shop.published().await;
        for customer in 0..4 {
            let of_customer: Vec<i64> = published.iter().copied().filter(|number| number % 4 == customer).collect();
            assert!(of_customer.is_sorted(), "customer {customer}: {of_customer:?}");
        }
    }

    /// The followers of a row that fails for a while wait for it, and leave with it; other keys go on.
    async fn followers_of_a_failing_row_wait_and_leave_with_it(db: TestDatabase) {
        // A walk through the held rows would find them, too.
        outbox_tests::set_periods(|periods| periods.held_walk = Duration::from_hours(1));
        let shop = Shop::open(db).await;
        let js = shop.nats.nats().jetstream().await;
        let mut config = js.get_stream("SHOP").await.unwrap().cached_info().config.clone();
        config.max_message_size = 2_000;
        js.update_stream(config.clone()).await.unwrap();
        for number in 1..=3 {
            shop.order_for(number, Some("k")).await;
        }
        // Blanks around a JSON value say nothing, but they are too large for the stream.
        let blanks = "20".repeat(5_000);
        let larger = match shop.db.kind {
            Database::Postgres => format!("payload || decode('{blanks}', 'hex')"),
            Database::MariaDb | Database::MySql => format!("CONCAT(payload, X'{blanks}')"),
            Database::Sqlite => format!("CAST(payload || X'{blanks}' AS BLOB)"),
        };
        let sql = format!(
            "UPDATE outbox_event SET payload = {larger} WHERE seq = (SELECT s FROM (SELECT MIN(seq) AS s FROM outbox_event) AS m)"
        );
        shop.db.connection.execute_unprepared(&sql).await.unwrap();
        for number in 4..=5 {
            shop.order_for(number, Some("l")).await;
        }
        let backoff = Backoff::fixed(Duration::from_secs(4));
        let relay = shop.relay_with(relay().backoff(backoff));
        shop.await_published([4, 5]).await;
        eventually("a row that fails and two that wait", DEADLINE, async || {
            shop.count("outbox_held WHERE reason = 'retrying'").await == 1
                && shop.count("outbox_held WHERE reason = 'blocked'").await == 2
        })
        .await;
        config.max_message_size = -1;
        js.update_stream(config).await.unwrap();
        shop.await_published(1..=5).await;
        assert_eq!(of(&shop, 1, 3).await, [1, 2, 3]);
        shop.await_empty("outbox_held").await;
        relay.stop().await;
    }

    /// `Skip`: the followers of a dead row go on without it.
    async fn followers_of_a_dead_row_go_on(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=5 {
            shop.order_for(number, Some("k")).await;
        }
        spoil(&shop, 1).await;
        let relay = shop.relay_with(relay().on_dead_event(DeadKeyPolicy::Skip));
        shop.await_published([1, 3, 4, 5]).await;
        assert_eq!(of(&shop, 1, 5).await, [1, 3, 4, 5]);
        let dead = shop.await_dead_letters(1).await;
        repair(&shop).await;
        assert!(shop.bus.admin().broker(shop.broker.clone()).replay(dead[0].id).await.unwrap());
        shop.await_published([1, 2, 3, 4, 5]).await;
        relay.stop().await;
    }

    /// The followers of a dead row wait until it is replayed, with its old position.
    async fn followers_of_a_dead_row_wait(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=5 {
            shop.order_for(number, Some("k")).await;
        }
        spoil(&shop, 1).await;
        shop.order_for(6, Some("other")).await;
        let relay = shop.relay();
        shop.await_published([1, 6]).await;
        let dead = shop.await_dead_letters(1).await;
        eventually("the followers blocked", DEADLINE, async || shop.count("outbox_held WHERE reason = 'blocked'").await == 3).await;
        // A late follower waits as well, also across a restart.
        relay.stop().await;
        shop.order_for(7, Some("k")).await;
        let relay = shop.relay();
        eventually("the late follower blocked", DEADLINE, async || shop.count("outbox_held WHERE reason = 'blocked'").await == 4).await;
        repair(&shop).await;
        assert!(shop.bus.admin().broker(shop.broker.clone()).replay(dead[0].id).await.unwrap());
        shop.await_published([1, 2, 3, 4, 5, 6, 7]).await;
        let order: Vec<i64> = of(&shop, 1, 7).await.into_iter().filter(|number| *number != 6).collect();
        assert_eq!(order, [1, 2, 3, 4, 5, 7]);
        shop.await_empty("outbox_held").await;
        relay.stop().await;
    }

    /// The shop's waiting rows fill several pages of the relay's searches, and the depot's rows are behind them.
    async fn a_dead_row_blocks_only_the_key_of_its_own_service(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let depot = Bus::new("depot", shop.db.connection.clone());
        let order_in_depot = async |number| {
            let tx = shop.db.connection.begin().await.unwrap();
            Shop::write_order(&depot, &tx, number, Some("k")).await.unwrap();
            tx.commit().await.unwrap();
        };
        shop.order_for(1, Some("k")).await;
        order_in_depot(101).await;
        for number in 2..=20 {
            shop.order_for(number, Some("k")).await;
        }
        order_in_depot(102).await;
        spoil(&shop, 0).await;
        let relay = shop.relay_with(relay().read_batch_size(8));
        let dead = shop.await_dead_letters(1).await;
        shop.await_messages(2).await;
        assert_eq!(shop.published().await, [101, 102]);

        shop.order_for(21, Some("k")).await;
        order_in_depot(103).await;
        shop.await_published(101..=103).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        let problems = admin.overview().await.problems;
        assert!(problems.iter().any(|it| it.dead_letter() == Some(dead[0].id) && !it.is_notice()), "{problems:?}");
        repair(&shop).await;
        assert!(admin.replay(dead[0].id).await.unwrap());
        shop.await_published((1..=21).chain(101..=103)).await;
        assert_eq!(of(&shop, 1, 21).await, Vec::from_iter(1..=21));
        relay.stop().await;
    }

    /// A discarded head lets its followers go.
    async fn a_discarded_head_lets_its_followers_go(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=3 {
            shop.order_for(number, Some("k")).await;
        }
        spoil(&shop, 0).await;
        let relay = shop.relay();
        let dead = shop.await_dead_letters(1).await;
        eventually("the followers blocked", DEADLINE, async || shop.count("outbox_held WHERE reason = 'blocked'").await == 2).await;
        assert!(shop.bus.admin().broker(shop.broker.clone()).discard(dead[0].id).await.unwrap());
        shop.await_published([2, 3]).await;
        shop.await_empty("outbox_held").await;
        relay.stop().await;
    }

    /// The same without a runtime. The followers leave with the next batch.
    async fn a_single_batch_takes_the_followers_along(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=3 {
            shop.order_for(number, Some("k")).await;
        }
        spoil(&shop, 0).await;
        let relay = Relay::new(shop.bus.clone(), shop.broker.clone());
        assert_eq!(relay.dispatch_batch().await.unwrap().dead, 1);
        let dead = shop.await_dead_letters(1).await;
        assert!(shop.bus.admin().broker(shop.broker.clone()).discard(dead[0].id).await.unwrap());
        assert_eq!(relay.dispatch_batch().await.unwrap().published, 2);
        assert_eq!(shop.published().await, [2, 3]);
        assert_eq!(shop.count("outbox_held").await, 0);
    }
}
