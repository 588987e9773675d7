//! Sagas, requests and deadlines work in sqlx's transaction.

use outbox::{IntegrationEvent, ReplyTo, saga::SagaState};
use outbox_tests::{TestDatabase, of_database, on_every_database};
use serde::{Deserialize, Serialize};

use super::sqlx_sagas;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.gifts.order", key = number, reply = GiftSent)]
struct OrderGift {
    number: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.gifts.sent")]
struct GiftSent(i64);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.gifts.wrap", reply = Wrapped)]
struct Wrap(i64);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.gifts.wrapped")]
struct Wrapped(i64);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.gifts.birthday")]
struct Birthday {}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "gift")]
struct Gift {
    customer: ReplyTo<OrderGift>,
    parcel: Option<i64>,
}

outbox_tests::per_database! {
    use std::time::Duration;

    use outbox::{
        Context, HandlerError, ReplyTo, handler, handlers, replies,
        saga::{Saga, SagaEntry},
    };
    use outbox_tests::TestDatabase;
    use sqlx::{Executor, Transaction};

    use super::{Birthday, Gift, GiftSent, OrderGift, Wrap, Wrapped};
    use crate::drivers::support::{effect, effects, open, start};

    const WEEK: Duration = Duration::from_hours(7 * 24);

    #[handler(consumer = "gifts")]
    async fn order(
        order: OrderGift,
        tx: &mut Transaction<'_, Db>,
        customer: ReplyTo<OrderGift>,
        gift: SagaEntry<Gift>,
        cx: Context,
    ) -> Result<(), HandlerError> {
        let mut gift = gift.or_start(|| Gift { customer, parcel: None }).ok_or("ended")?;
        gift.set_deadline_at(cx.now() + WEEK, Birthday {});
        cx.publish(tx, &Wrap(order.number)).await?;
        Ok(())
    }

    #[handler(consumer = "wrapping")]
    async fn wrap(request: Wrap, connection: &mut DbConnection) -> sqlx::Result<Wrapped> {
        connection.execute(effect(request.0)).await?;
        Ok(Wrapped(request.0 * 10))
    }

    /// This handler gets SeaORM's transaction, in the same saga.
    #[handler(consumer = "gifts")]
    async fn keep(wrapped: Wrapped, mut gift: Saga<Gift>) -> Result<(), HandlerError> {
        gift.parcel = Some(wrapped.0);
        Ok(())
    }

    #[handler(consumer = "gifts")]
    async fn send(_: Birthday, mut gift: Saga<Gift>, tx: &mut Transaction<'_, Db>, cx: Context) -> Result<(), HandlerError> {
        let parcel = gift.parcel.ok_or("not wrapped")?;
        tx.execute(effect(parcel)).await?;
        gift.customer.reply(&cx, tx, &GiftSent(parcel)).await?;
        gift.complete();
        Ok(())
    }

    pub(super) async fn run(db: TestDatabase) {
        let test = open(&db).await;
        test.deliver_twice(true);
        let running = start(&test, [handlers![order, keep, send], handlers![wrap], replies![OrderGift]]).await;
        let mut tx = test.bus().begin_sqlx::<Db>().await.unwrap();
        let pending = test.bus().request(&mut tx, &OrderGift { number: 7 }).await.unwrap();
        tx.commit().await.unwrap();
        test.settle_within(WEEK / 2).await.unwrap();
        assert_eq!(effects(&db.connection).await, [7]);
        test.settle_within(WEEK).await.unwrap();
        assert_eq!(effects(&db.connection).await, [7, 70]);
        assert_eq!(pending.get().await.unwrap().unwrap().0, 70);
        running.stop().await.unwrap();
    }
}

on_every_database! {
    async fn a_saga_asks_waits_and_replies_in_the_transaction_of_sqlx(db: TestDatabase) {
        of_database!(db.kind, sqlx_sagas, run(db).await);
    }
}
