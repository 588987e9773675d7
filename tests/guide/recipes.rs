//! The recipes of `docs/guide/recipes.md` and `docs/production/scaling.md`. The first modules contain the code of these pages.

use outbox::{
    Bus, Context, HandlerError, IntegrationEvent, SeaOrm, handler, handlers, testing::Test,
};
use outbox_tests::{Database, NatsServer, chain};
use sea_orm::{ConnectionTrait, DatabaseTransaction};

use crate::{
    guide::procedures::{await_effects, order, record, with_effects},
    support::shop::{Shop, connect, numbers},
};

#[rustfmt::skip]
mod steps {
    use std::time::Duration;

    use outbox::{Context, HandlerError, IntegrationEvent, PublishOptions, handler};
    use sea_orm::{ColumnTrait, DatabaseTransaction, EntityTrait, NotSet, QueryFilter, Set};
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.placed", key = order_id)]
    struct OrderPlaced { order_id: i64 }

    /// Published with a delay: the customer has a day to pay.
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.payments.overdue", key = order_id)]
    struct PaymentOverdue { order_id: i64 }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.cancelled", key = order_id)]
    struct OrderCancelled { order_id: i64 }

    #[handler(consumer = "ordering")]
    async fn wait_for_payment(event: OrderPlaced, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
        let a_day = PublishOptions::new().delay(Duration::from_secs(86_400));
        cx.publish_with(tx, &PaymentOverdue { order_id: event.order_id }, a_day).await?;
        Ok(())
    }

    #[handler(consumer = "ordering")]
    async fn cancel_if_unpaid(event: PaymentOverdue, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
        let order_id = event.order_id;
        let cancel = order::Entity::update_many()
            .set(order::ActiveModel { id: NotSet, state: Set("cancelled".to_owned()) })
            .filter(order::Column::Id.eq(order_id))
            .filter(order::Column::State.eq("placed"));
        if cancel.exec(tx).await?.rows_affected == 1 {
            cx.publish(tx, &OrderCancelled { order_id }).await?;
        }
        Ok(())
    }

    mod order {
        use sea_orm::entity::prelude::*;
        #[sea_orm::model]
        #[derive(Clone, Debug, DeriveEntityModel)]
        #[sea_orm(table_name = "orders")]
        pub struct Model { #[sea_orm(primary_key)] pub id: i64, pub state: String }
        impl ActiveModelBehavior for ActiveModel {}
    }

    pub(super) fn consumer() -> outbox::Consumer {
        outbox::handlers![wait_for_payment, cancel_if_unpaid]
    }

    pub(super) fn placed(order_id: i64) -> impl IntegrationEvent {
        OrderPlaced { order_id }
    }

    pub(super) async fn cancelled(test: &outbox::testing::Test) -> Vec<i64> {
        let events = test.published::<OrderCancelled>().await.unwrap();
        events.iter().map(|event| event.order_id).collect()
    }
}

#[rustfmt::skip]
mod credit {
    use outbox::IntegrationEvent;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "credit.checks.requested", key = order_id)]
    struct CheckRequested { order_id: i64, cents: i64 }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "credit.checks.answered", key = order_id)]
    struct CheckAnswered { order_id: i64, accepted: bool }

    use super::{ConnectionTrait, Context, DatabaseTransaction, HandlerError, handler, handlers};

    #[handler(consumer = "checks")]
    async fn check(request: CheckRequested, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
        cx.publish(tx, &CheckAnswered { order_id: request.order_id, accepted: request.cents < 100 }).await?;
        Ok(())
    }

    #[handler(consumer = "checks")]
    async fn continue_order(answer: CheckAnswered, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
        let number = if answer.accepted { answer.order_id } else { -answer.order_id };
        tx.execute_unprepared(&format!("INSERT INTO effects (number) VALUES ({number})")).await?;
        Ok(())
    }

    pub(super) fn consumers() -> [outbox::Consumer; 2] {
        [handlers![continue_order], handlers![check]]
    }

    pub(super) fn request(order_id: i64, cents: i64) -> impl IntegrationEvent {
        CheckRequested { order_id, cents }
    }
}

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

    pub(super) fn cancelled(order_id: i64) -> impl IntegrationEvent {
        OrderCancelled { order_id }
    }
}

#[rustfmt::skip]
mod waiting {
    use std::{future::Future, time::Duration};

    use axum::http::StatusCode;
    use sea_orm::DbErr;
    use tokio::time::{Instant, sleep};

    /// Call it after the commit. `is_accepted` reads the outcome from your table, and returns `None` while there is none.
    pub(super) async fn wait_for_outcome<F>(is_accepted: impl Fn() -> F) -> StatusCode
    where
        F: Future<Output = Result<Option<bool>, DbErr>>,
    {
        let deadline = Instant::now() + Duration::from_secs(8);
        while Instant::now() < deadline {
            match is_accepted().await {
                Ok(Some(true)) => return StatusCode::CREATED,
                Ok(Some(false)) => return StatusCode::PAYMENT_REQUIRED,
                // Errors are ignored: the order is saved, and after an error status the client would order again.
                Ok(None) | Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
        StatusCode::ACCEPTED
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

/// The blocks of Rust in a page that a file of tests does not contain. Indentation and visibility can differ.
pub(crate) fn not_quoted<'a>(page: &'a str, tests: &str) -> Vec<&'a str> {
    let words = |code: &str| {
        let words = code.split_whitespace().filter(|word| *word != "pub(super)");
        words.collect::<Vec<_>>().join(" ")
    };
    let tests = words(tests);
    let blocks = page.split("```rust\n").skip(1);
    let blocks = blocks.map(|rest| rest.split_once("```").unwrap().0);
    blocks
        .filter(|code| !tests.contains(&words(code)))
        .collect()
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
async fn an_unpaid_order_is_cancelled_after_a_day() {
    let db = Database::Sqlite.fresh().await;
    let run = async |sql| db.connection.execute_unprepared(sql).await.unwrap();
    run("CREATE TABLE orders (id INTEGER PRIMARY KEY, state TEXT NOT NULL)").await;
    run("INSERT INTO orders VALUES (1, 'placed'), (2, 'placed')").await;
    let test = Test::new(db.connection.clone()).await.unwrap();
    let runtime = test.bus().runtime().consumer(steps::consumer());
    let running = runtime.start().await.unwrap();
    for order_id in 1..=2 {
        publish(test.bus(), &steps::placed(order_id)).await;
    }
    let almost_a_day = std::time::Duration::from_hours(23);
    test.settle_within(almost_a_day).await.unwrap();
    assert_eq!(steps::cancelled(&test).await, [0; 0]);

    run("UPDATE orders SET state = 'paid' WHERE id = 1").await;
    test.settle().await.unwrap();
    assert_eq!(steps::cancelled(&test).await, [2]);
    let cancelled = "SELECT id AS number FROM orders WHERE state = 'cancelled'";
    assert_eq!(numbers(&db.connection, cancelled).await, [2]);
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_another_service_gets_its_reply() {
    let db = with_effects(Database::Sqlite).await;
    let buses = ["shop", "credit"].map(|service| Bus::new(service, db.connection.clone()));
    let mut services = Vec::new();
    for (bus, consumer) in buses.iter().zip(credit::consumers()) {
        bus.migrate().await.unwrap();
        services.push(bus.runtime().consumer(consumer).start().await.unwrap());
    }
    publish(&buses[0], &credit::request(1, 50)).await;
    publish(&buses[0], &credit::request(2, 500)).await;
    await_effects(&db, [-2, 1]).await;
    for running in services {
        running.stop().await.unwrap();
    }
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
        publish(test.bus(), &steps::placed(order_id)).await;
        publish(test.bus(), &undo::cancelled(order_id)).await;
    }
    publish(test.bus(), &steps::placed(41)).await;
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

/// It sends a signal to its process, so it needs nextest.
#[cfg(feature = "all")]
#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_waits_is_answered_during_a_stop() {
    use rustix::process::{Signal, getpid, kill_process};

    let db = with_effects(Database::Sqlite).await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let running = bus
        .runtime()
        .consumer(handlers![record])
        .start()
        .await
        .unwrap();
    let (stopping, mut answer) = (running.stopping(), None);
    let server = async {
        kill_process(getpid(), Signal::TERM)?;
        stopping.await;
        order(&bus, 1..2).await;
        let outcome = || async {
            Ok(numbers(&db.connection, "SELECT number FROM effects")
                .await
                .pop()
                .map(|_| true))
        };
        answer = Some(waiting::wait_for_outcome(outcome).await.as_u16());
        Ok::<_, std::io::Error>(())
    };
    assert!(running.serve(server).await.unwrap().relay_released);
    assert_eq!(answer, Some(201));
}
