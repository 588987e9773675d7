//! A saga that never ends. A subscription bills its customer each month, and a new price applies only after a person
//! has approved it. `docs/guide/sagas.md` links to this example.

use std::time::Duration;

use outbox_tests::Database;

use self::guide::{InvoiceDue, PriceApproved, PriceProposed, Subscribed, consumer};
use super::tally::Desk;

#[rustfmt::skip]
#[allow(unreachable_pub, reason = "as in an application")]
mod guide {
    use std::time::Duration;

    use outbox::{Consumer, Context, HandlerError, IntegrationEvent, handler, handlers, saga::{NewSaga, Saga, SagaState}};
    use sea_orm::DatabaseTransaction;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.subscriptions.started", key = customer)]
    pub struct Subscribed { pub customer: i64, pub cents: i64 }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.subscriptions.proposed", key = customer)]
    pub struct PriceProposed { pub customer: i64, pub cents: i64 }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.subscriptions.approved", key = customer)]
    pub struct PriceApproved { pub customer: i64, pub cents: i64 }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.subscriptions.unapproved")]
    pub struct ApprovalOverdue {}

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.subscriptions.due")]
    pub struct MonthEnded {}

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.invoices.due", key = customer)]
    pub struct InvoiceDue { pub customer: i64, pub cents: i64 }

    #[derive(Serialize, Deserialize, SagaState)]
    #[saga(name = "subscription")]
    pub struct Subscription { pub customer: i64, pub cents: i64, pub proposal: Option<i64> }

    const DAY: Duration = Duration::from_hours(24);

    #[handler(consumer = "subscriptions")]
    async fn subscribe(event: Subscribed, saga: NewSaga<Subscription>) -> Result<(), HandlerError> {
        let mut saga = saga.start(Subscription { customer: event.customer, cents: event.cents, proposal: None });
        saga.set_deadline(30 * DAY, MonthEnded {});
        Ok(())
    }

    #[handler(consumer = "subscriptions")]
    async fn bill(_: MonthEnded, mut saga: Saga<Subscription>, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
        cx.publish(tx, &InvoiceDue { customer: saga.customer, cents: saga.cents }).await?;
        saga.set_deadline(30 * DAY, MonthEnded {});
        Ok(())
    }

    #[handler(consumer = "subscriptions")]
    async fn propose(event: PriceProposed, mut saga: Saga<Subscription>) -> Result<(), HandlerError> {
        saga.proposal = Some(event.cents);
        saga.set_deadline(7 * DAY, ApprovalOverdue {});
        Ok(())
    }

    #[handler(consumer = "subscriptions")]
    async fn approve(event: PriceApproved, mut saga: Saga<Subscription>) -> Result<(), HandlerError> {
        // The person can have seen a proposal that was replaced or has expired meanwhile.
        if saga.proposal == Some(event.cents) {
            saga.cents = event.cents;
            saga.proposal = None;
            saga.cancel_deadline::<ApprovalOverdue>();
        }
        Ok(())
    }

    #[handler(consumer = "subscriptions")]
    async fn expire(_: ApprovalOverdue, mut saga: Saga<Subscription>) -> Result<(), HandlerError> {
        saga.proposal = None;
        Ok(())
    }

    pub fn consumer() -> Consumer {
        handlers![subscribe, bill, propose, approve, expire]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_subscription_of_the_guide_bills_only_an_approved_price() {
    const MONTH: Duration = Duration::from_hours(30 * 24);

    let db = Database::Sqlite.fresh().await;
    let desk = Desk::open(&db, [consumer()]).await;
    let customer = 7;
    desk.send(&Subscribed { customer, cents: 1 }).await;
    desk.send(&PriceProposed { customer, cents: 2 }).await;
    desk.test.settle_within(MONTH).await.unwrap();
    desk.send(&PriceApproved { customer, cents: 2 }).await;
    desk.test.settle_within(MONTH).await.unwrap();
    desk.send(&PriceProposed { customer, cents: 3 }).await;
    desk.send(&PriceApproved { customer, cents: 3 }).await;
    desk.test.settle_within(MONTH).await.unwrap();
    let invoices = desk.test.published::<InvoiceDue>().await.unwrap();
    assert_eq!(
        Vec::from_iter(invoices.iter().map(|invoice| invoice.cents)),
        [1, 1, 3]
    );
    desk.stop().await;
}
