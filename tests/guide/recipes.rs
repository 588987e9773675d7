//! The recipes of `docs/guide/recipes.md` and `docs/production/scaling.md`. The first modules contain the code of these pages.

use outbox::{Bus, IntegrationEvent, SeaOrm, handlers, testing::Test};
use outbox_tests::{Database, NatsServer, chain};
use sea_orm::ConnectionTrait;

use crate::{
    guide::procedures::{await_effects, order, record, with_effects},
    support::{
        quotes::not_quoted,
        shop::{Shop, connect, numbers},
    },
};

#[rustfmt::skip]
mod undo {
    use outbox::{Consumer, IntegrationEvent, handler, handlers};
    use sea_orm::{ActiveModelTrait, DatabaseTransaction, DbErr, EntityTrait, Set};
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.placed", key = order_id)]
    struct OrderPlaced { order_id: i64 }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.cancelled", key = order_id)]
    struct OrderCancelled { order_id: i64 }

    #[handler(consumer = "holds")]
    async fn hold_card(event: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), DbErr> {
        hold::ActiveModel { order_id: Set(event.order_id) }.insert(tx).await?;
        Ok(())
    }

    #[handler(consumer = "holds")]
    async fn release_card(event: OrderCancelled, tx: &DatabaseTransaction) -> Result<(), DbErr> {
        hold::Entity::delete_by_id(event.order_id).exec(tx).await?;
        Ok(())
    }

    pub(super) fn consumer() -> Consumer {
        handlers![hold_card, release_card].ordered().on_dead_event(outbox::DeadKeyPolicy::Block)
    }

    mod hold {
        use sea_orm::entity::prelude::*;
        #[sea_orm::model]
        #[derive(Clone, Debug, DeriveEntityModel)]
        #[sea_orm(table_name = "holds")]
        pub struct Model { #[sea_orm(primary_key, auto_increment = false)] pub order_id: i64 }
        impl ActiveModelBehavior for ActiveModel {}
    }

    pub(super) const fn placed(order_id: i64) -> impl IntegrationEvent { OrderPlaced { order_id } }
    pub(super) fn cancelled(order_id: i64) -> impl IntegrationEvent {
        OrderCancelled { order_id }
    }
}

#[rustfmt::skip]
mod tenants {
    use outbox::{BoxError, Bus, Consumer, JetStream, Running, StreamSpec};
    use sea_orm::DatabaseConnection;

    pub(super) async fn start(tenant: &str, db: DatabaseConnection, nats_url: &str, consumer: Consumer) -> Result<(Bus, Running), BoxError> {
        let bus = Bus::new("shop", db);
        bus.migrate().await?;
        let stream = StreamSpec::new("SHOP", ["shop.>"]);
        let broker = JetStream::builder().namespace(tenant).stream(stream).connect(nats_url).await?;
        let running = bus.runtime().broker(broker).consumer(consumer).start().await?;
        Ok((bus, running))
    }
}

#[rustfmt::skip]
mod relays {
    use outbox::{BoxError, Bus, JetStream, Running};

    /// Runs only the relay of `target`, such as "analytics".
    pub(super) async fn relay(bus: &Bus, target: &str, broker: JetStream) -> Result<Running, BoxError> {
        Ok(bus.with_target(target).runtime().broker(broker).start().await?)
    }
}

#[test]
fn the_pages_show_the_tested_code() {
    for page in [
        include_str!("../../docs/guide/services.md"),
        include_str!("../../docs/guide/recipes.md"),
        include_str!("../../docs/production/scaling.md"),
    ] {
        let tests = concat!(
            include_str!("recipes.rs"),
            include_str!("../faults/several_databases.rs")
        );
        assert_eq!(not_quoted(page, tests), [""; 0]);
    }
}

async fn publish(bus: &Bus, event: &impl IntegrationEvent) {
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, event).await.unwrap();
    tx.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_tenant_has_a_database_and_a_namespace() {
    let nats = NatsServer::start().await;
    let mut started = Vec::new();
    for tenant in ["acme", "tenant-7"] {
        let db = with_effects(Database::Sqlite).await;
        let start = tenants::start(
            tenant,
            db.connection.clone(),
            nats.nats().url(),
            handlers![record],
        );
        started.push((start.await.unwrap(), db));
    }
    for (first, ((bus, _), _)) in [10, 20].into_iter().zip(&started) {
        order(bus, first..first + 10).await;
    }
    for (first, ((_, running), db)) in [10, 20].into_iter().zip(started) {
        await_effects(&db, first..first + 10).await;
        running.stop().await.unwrap();
    }

    // Without namespaces.
    let mut results = Vec::new();
    for _ in 0..2 {
        let db = with_effects(Database::Sqlite).await;
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.unwrap();
        let runtime = bus.runtime().broker(connect(&nats).await);
        results.push((runtime.consumer(handlers![record]).start().await, db));
    }
    let refused = results.remove(1).0.unwrap_err();
    assert!(chain(&refused).contains("installation"), "{refused:?}");
    let (first, _db) = results.remove(0);
    first.unwrap().stop().await.unwrap();
}

/// Each target has its relays, and one of them stops.
#[tokio::test(flavor = "multi_thread")]
async fn a_process_runs_the_relay_of_one_target() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let targets = ["analytics", "partner"];
    let store = SeaOrm::builder(shop.db.connection.clone());
    let store = store.target(targets[0]).target(targets[1]);
    let bus = Bus::new("shop", store.build().unwrap());
    bus.migrate().await.unwrap();
    let buses = targets.map(|target| bus.with_target(target));
    order(&buses[0], 0..10).await;
    order(&buses[1], 10..20).await;
    let start = async |target| {
        relays::relay(&bus, target, shop.broker.clone())
            .await
            .unwrap()
    };
    let first = start(targets[0]).await;
    shop.await_published(0..10).await;
    assert_eq!(buses[1].admin().backlog().await.unwrap().pending, 10);
    let others = [start(targets[0]).await, start(targets[1]).await];
    shop.await_published(0..20).await;

    first.stop().await.unwrap();
    order(&buses[0], 20..21).await;
    shop.await_published(0..21).await;
    for running in others {
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_that_follows_at_once_releases_each_hold() {
    let db = Database::Sqlite.fresh().await;
    db.connection
        .execute_unprepared("CREATE TABLE holds (order_id INTEGER PRIMARY KEY)")
        .await
        .unwrap();
    let test = Test::new(db.connection.clone()).await.unwrap();
    test.deliver_out_of_order(true);
    for order_id in 1..=40 {
        publish(test.bus(), &undo::placed(order_id)).await;
        publish(test.bus(), &undo::cancelled(order_id)).await;
    }
    publish(test.bus(), &undo::placed(41)).await;
    let running = test
        .bus()
        .runtime()
        .consumer(undo::consumer())
        .start()
        .await
        .unwrap();
    test.settle().await.unwrap();
    assert_eq!(
        numbers(&db.connection, "SELECT order_id AS number FROM holds").await,
        [41]
    );
    running.stop().await.unwrap();
}
