//! A service with sqlx publishes and handles without SeaORM. The matrix has the guarantees of its consumers.

use std::time::Duration;

use outbox::Bus;
use outbox_tests::{TestDatabase, eventually, of_database, on_every_database};

use super::{sqlx_handlers, support::Placed};

outbox_tests::per_database! {
    use std::time::Duration;

    use outbox::{
        BoxError, Bus, Context, HandlerError, PublishOptions, State, handler, handlers,
        middleware::{HandledDelivery, Next, TransactionalDelivery, from_fn},
        testing::Test,
    };
    use outbox_tests::{TestDatabase, chain};
    use sqlx::{Executor, Pool, Transaction};

    use crate::drivers::support::{CREATE_EFFECTS, Placed, Shipped, effect, effects, open, place, shipped, start};

    fn pool(db: &TestDatabase) -> Pool<Db> {
        Bus::new("any", db.connection.clone()).sqlx_pool().unwrap().clone()
    }

    #[handler(consumer = "shipping")]
    async fn ship_on_connection(order: Placed, connection: &mut DbConnection, bus: State<Bus>) -> sqlx::Result<()> {
        connection.execute(effect(order.number)).await?;
        bus.publish_checked(connection, &Shipped(order.number)).await?;
        Ok(())
    }

    pub(super) async fn connection(db: TestDatabase) {
        let pool = pool(&db);
        pool.execute(CREATE_EFFECTS).await.unwrap();
        let test = Test::new(pool.clone()).await.unwrap();
        test.deliver_twice(true);
        let running = start(&test, [handlers![ship_on_connection]]).await;
        let mut outside = pool.acquire().await.unwrap();
        let refused = test.bus().publish_checked(&mut *outside, &Placed { number: 9 }).await;
        assert!(chain(&refused.unwrap_err()).contains("has published nothing"));
        drop(outside);
        place(test.bus(), 1..=3).await;
        test.settle().await.unwrap();
        assert_eq!(effects(&db.connection).await, [1, 2, 3]);
        assert_eq!(shipped(&test).await, [1, 2, 3]);
        running.stop().await.unwrap();
    }

    async fn audit(delivery: TransactionalDelivery, next: Next<TransactionalDelivery>) -> Result<HandledDelivery, BoxError> {
        delivery.context().begin_sqlx::<Db>().await?.execute(effect(0)).await?;
        next.run(delivery).await
    }

    #[handler(consumer = "shipping")]
    async fn ship_later(order: Placed, cx: Context) -> Result<(), HandlerError> {
        cx.begin_sqlx::<Db>().await?.execute(effect(order.number)).await?;
        if order.number < 0 {
            return Err(HandlerError::reject("no such order"));
        }
        Ok(())
    }

    pub(super) async fn layer(db: TestDatabase) {
        let test = open(&db).await;
        let running = start(&test, [handlers![ship_later].layer_in_transaction(from_fn(audit))]).await;
        place(test.bus(), [-1, 1]).await;
        test.settle().await.unwrap();
        assert_eq!(effects(&db.connection).await, [0, 1]);
        running.stop().await.unwrap();
    }

    pub(super) async fn unit_test(db: TestDatabase) {
        let pool = pool(&db);
        pool.execute(CREATE_EFFECTS).await.unwrap();
        let cx = Context::test().with_sqlx_transaction(pool.begin().await.unwrap());
        ship_later(Placed { number: 7 }, cx.clone()).await.unwrap();
        let mut tx = cx.begin_sqlx::<Db>().await.unwrap();
        assert_eq!(tx.fetch_all("SELECT number FROM effects").await.unwrap().len(), 1);
    }

    const MONTH: Duration = Duration::from_hours(30 * 24);

    #[handler(consumer = "shipping")]
    async fn ship_next_month(order: Placed, tx: &mut Transaction<'_, Db>, cx: Context) -> sqlx::Result<()> {
        let parts = [Shipped(order.number), Shipped(order.number + 1)];
        cx.publish_all_with(&mut *tx, &parts, PublishOptions::new().at(cx.now() + MONTH)).await?;
        cx.publish_all_with(&mut *tx, &[Shipped(-1)], PublishOptions::new().at(cx.now() - MONTH)).await?;
        cx.publish_all(&mut *tx, &[Shipped(0)]).await?;
        let one_id = PublishOptions::new().id(uuid::Uuid::now_v7());
        let refused = cx.publish_all_with(&mut *tx, &parts, one_id).await.unwrap_err();
        assert!(refused.to_string().contains("cannot have one id"), "{refused}");
        tx.execute(effect(cx.now().duration_since(cx.occurred_at()).unwrap().as_secs().cast_signed())).await?;
        Ok(())
    }

    pub(super) async fn times(db: TestDatabase) {
        let test = open(&db).await;
        place(test.bus(), [7]).await;
        test.clock().advance(3 * MONTH);
        let running = start(&test, [handlers![ship_next_month]]).await;
        test.settle_within(MONTH - Duration::from_secs(1)).await.unwrap();
        assert_eq!(shipped(&test).await, [-1, 0]);
        assert_eq!(effects(&db.connection).await, [(3 * MONTH).as_secs().cast_signed()]);
        test.settle_within(MONTH).await.unwrap();
        assert_eq!(shipped(&test).await, [-1, 0, 7, 8]);
        running.stop().await.unwrap();
    }
}

on_every_database! {
    async fn a_connection_publishes_only_inside_a_transaction(db: TestDatabase) {
        of_database!(db.kind, sqlx_handlers, connection(db).await);
    }

    async fn a_layer_writes_in_the_transaction_of_a_handler_with_sqlx(db: TestDatabase) {
        of_database!(db.kind, sqlx_handlers, layer(db).await);
    }

    async fn a_unit_test_gives_a_handler_its_transaction_of_sqlx(db: TestDatabase) {
        of_database!(db.kind, sqlx_handlers, unit_test(db).await);
    }

    async fn a_handler_sets_timers_for_a_time_of_the_tests_clock(db: TestDatabase) {
        of_database!(db.kind, sqlx_handlers, times(db).await);
    }
}

/// The relay is on another bus, because a relay also polls for the uncommitted rows of its own bus.
#[tokio::test(flavor = "multi_thread")]
async fn the_commit_of_sqlx_wakes_the_relay() {
    let db = outbox_tests::Database::Postgres.fresh().await;
    let leader = Bus::new("shop", db.connection.clone());
    leader.migrate().await.unwrap();
    let relay = outbox::RelayOptions::default().idle_poll(Duration::from_mins(1));
    let running = leader.runtime().relay(relay).start().await.unwrap();
    let bus = Bus::new("shop", db.connection.clone());
    let pool = bus.sqlx_pool::<sqlx::Postgres>().unwrap();
    for number in 1..=5 {
        let mut tx = bus.begin_sqlx::<sqlx::Postgres>().await.unwrap();
        bus.publish(&mut tx, &Placed { number }).await.unwrap();
        tx.commit().await.unwrap();
        // The wait ends before the relay's next poll.
        eventually("an empty outbox", Duration::from_secs(30), async || {
            let waiting = sqlx::query("SELECT 1 FROM outbox_event").fetch_optional(pool);
            waiting.await.unwrap().is_none()
        })
        .await;
    }
    running.stop().await.unwrap();
}
