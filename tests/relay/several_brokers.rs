//! Several brokers: each has its own outbox, relay and held events.

use std::collections::BTreeSet;

use outbox::{Bus, SeaOrm};
use outbox_tests::sentences;
use outbox_tests::{
    NatsServer, StoredMessage, TestDatabase, chain, eventually, on_every_database, read_stream,
};
use sea_orm::TransactionTrait;

use crate::support::shop::{DEADLINE, OrderPlaced, Running, Shop, connect, relay};

const ORDERS: i64 = 20;

async fn place(shop: &Shop, bus: &Bus, numbers: std::ops::RangeInclusive<i64>) {
    for number in numbers {
        let tx = shop.db.connection.begin().await.unwrap();
        Shop::write_order(bus, &tx, number, Some("a"))
            .await
            .unwrap();
        tx.commit().await.unwrap();
    }
}

async fn await_orders(
    what: &str,
    count: i64,
    stored: impl AsyncFn() -> Vec<StoredMessage>,
) -> BTreeSet<String> {
    eventually(what, DEADLINE, async || {
        let ids: BTreeSet<_> = stored()
            .await
            .iter()
            .map(|message| message.header("ce-id").unwrap_or_default().to_owned())
            .collect();
        match ids.len() as i64 {
            found if found == count => Ok(ids),
            found => Err(format!("{found} of {count}")),
        }
    })
    .await
}

/// An event that no relay could ever publish is refused at once.
#[tokio::test]
async fn a_route_that_leads_nowhere_is_refused() {
    let db = outbox_tests::Database::Sqlite.fresh().await;
    let store = SeaOrm::builder(db.connection.clone())
        .target("partner")
        .build()
        .unwrap();
    store.migrate().await.unwrap();
    for (subject, targets, reason) in [
        (
            "shop.>",
            vec!["default", "partners"],
            "does not know the target",
        ),
        ("shop.>", vec![], "has no target"),
        ("shop.>.placed", vec!["default"], "matches no subject"),
    ] {
        let bus = Bus::builder("shop", store.clone())
            .route(subject, targets)
            .build();
        let tx = bus.begin().await.unwrap();
        let event = OrderPlaced {
            number: 1,
            customer: None,
        };
        let refused = bus.publish(&tx, &event).await.unwrap_err();
        assert!(chain(&refused).contains(reason), "{refused:?}");
        let refused = bus.runtime().start().await.unwrap_err();
        assert!(chain(&refused).contains(reason), "{refused:?}");
    }
    let bus = Bus::new("shop", store);
    let runtime = bus.runtime().target("default", bus.broker());
    assert!(
        runtime
            .start()
            .await
            .unwrap_err()
            .to_string()
            .contains("`default` has two brokers")
    );
}

on_every_database! {
    /// A broker that is unavailable delays no other, and gets its events when it is back, also after its route was removed.
    async fn an_event_goes_to_several_brokers(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let (partner, backup) = (NatsServer::start().await, NatsServer::start().await);
        let (to_partner, to_backup) = (connect(&partner).await, connect(&backup).await);
        let analytics = NatsServer::start().await;
        backup.kill();
        let store = SeaOrm::builder(shop.db.connection.clone())
            .target("partner")
            .target("analytics")
            .target("backup")
            .build()
            .unwrap();
        store.migrate().await.unwrap();
        let targets = ["default", "partner", "analytics", "backup"];
        let bus = Bus::builder("shop", store.clone()).route("shop.orders.*", targets).build();
        let runtime = bus.runtime().broker(shop.broker.clone()).relay(relay());
        let runtime = runtime.target("partner", to_partner).target("analytics", connect(&analytics).await);
        let running = Running::start(runtime.target("backup", to_backup.clone()));
        place(&shop, &bus, 1..=ORDERS).await;
        let in_shop = await_orders("the shop's broker", ORDERS, async || shop.stream().await).await;
        let of_partner = async || read_stream(&partner.nats().jetstream().await, "SHOP").await;
        assert_eq!(await_orders("the partner's broker", ORDERS, of_partner).await, in_shop);
        let of_analytics = async || read_stream(&analytics.nats().jetstream().await, "SHOP").await;
        assert_eq!(await_orders("the analytics broker", ORDERS, of_analytics).await, in_shop);
        // One statement, because a row can move between two.
        let rows = "(SELECT 1 AS one FROM outbox_event_backup UNION ALL SELECT 1 FROM outbox_held WHERE target = 'backup') AS waiting";
        assert_eq!(shop.count(rows).await, ORDERS);
        eventually("health names the broker that is unavailable", DEADLINE, async || {
            let problems = sentences(&running.health.report());
            let told = !problems.is_empty() && problems.iter().all(|it| it.contains("`backup`"));
            if told { Ok(()) } else { Err(format!("{problems:?}")) }
        })
        .await;
        running.stop().await;

        // Without its route, it still gets what waits, and nothing new.
        let bus = Bus::builder("shop", store).route("shop.orders.*", ["default"]).build();
        let runtime = bus.runtime().broker(shop.broker.clone()).relay(relay());
        let running = Running::start(runtime.target("backup", to_backup));
        place(&shop, &bus, ORDERS + 1..=ORDERS + 5).await;
        await_orders("the shop's broker", ORDERS + 5, async || shop.stream().await).await;
        backup.restart().await;
        let of_backup = async || read_stream(&backup.nats().jetstream().await, "SHOP").await;
        assert_eq!(await_orders("the broker that was unavailable", ORDERS, of_backup).await, in_shop);
        shop.await_empty("outbox_event_backup").await;
        running.stop().await;
    }
}
