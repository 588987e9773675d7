//! Incidents of jobs and sagas.

use std::{sync::Arc, time::Duration};

use outbox::{
    Bus, Context, Dead, HandlerError, IntegrationEvent, PublishOptions, State, handler, handlers,
    saga::{NewSaga, Saga, SagaState},
};
use outbox_core::periods::Periods;
use outbox_tests::eventually;
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::fixture::{Broker, Course, Fixture};
use crate::support::shop::DEADLINE;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.import", key = number)]
struct Import {
    number: i64,
}

async fn import(bus: &Bus, number: i64, options: PublishOptions) {
    let tx = bus.begin().await.unwrap();
    bus.publish_with(&tx, &Import { number }, options)
        .await
        .unwrap();
    tx.commit().await.unwrap();
}

/// A cancellation would leave the import half done, so the error must not recommend one.
pub(super) async fn a_deploy_cannot_read_a_checkpoint(broker: Broker) {
    #[handler(consumer = "imports")]
    async fn by_line(_: Import, bus: State<Bus>, cx: Context) -> Result<(), HandlerError> {
        // The first attempt stands for the old build.
        if cx.deliveries() > 1 {
            let _: Option<u64> = cx.checkpoint().await?;
        }
        let _: Option<String> = cx.checkpoint().await?;
        let tx = bus.begin().await?;
        cx.save_checkpoint(&tx, 1, &"the format of the old build")
            .await?;
        tx.commit().await?;
        Err(HandlerError::retry("the deploy has ended this attempt"))
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.runtime().state(fixture.bus.clone());
    fixture.deploy(runtime.consumer(handlers![by_line])).await;
    import(&fixture.producer, 1, PublishOptions::new()).await;
    let cause: [&[&str]; 2] = [
        &["cannot be read as `u64`"],
        &["deploy a build that can read it"],
    ];
    fixture.watch(&cause, Course::Idles).await;
    let printed = fixture.cli.run("check").await.stdout;
    assert!(!printed.contains("cancel"), "{printed}");
}

/// All jobs count as one tenant, and share its slot.
pub(super) async fn a_publisher_renames_the_header_of_the_tenant(broker: Broker) {
    #[handler(consumer = "imports", timeout = Duration::from_hours(1))]
    async fn slow(_: Import) -> Result<(), HandlerError> {
        std::future::pending().await
    }

    let mut fixture = Fixture::open(broker).await;
    let imports = handlers![slow].concurrency_per_tenant(1);
    let runtime = fixture.runtime().consumer(imports);
    fixture.deploy(runtime).await;
    for number in 0..60 {
        let options = PublishOptions::new().header("tenant-id", number.to_string());
        import(&fixture.producer, number, options).await;
    }
    fixture.expect_notice("lack the header `tenant`").await;
    fixture
        .expect_notice("This alone needs no action yet.")
        .await;
    let advice = fixture.advice_as_error("lack the header `tenant`").await;
    assert!(advice.contains("more processes do not help"), "{advice}");
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.cards.charge", reply = CardCharged)]
struct ChargeCard {}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.cards.charged")]
struct CardCharged {}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.bookings.expired")]
struct BookingExpired {}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "booking")]
struct Booking {}

/// The card is charged for a booking that was given up. The dead letter is the only record of the refund that is owed.
pub(super) async fn the_bank_answers_after_the_deadline_of_a_saga(broker: Broker) {
    #[handler(consumer = "bookings")]
    async fn book(
        _: Import,
        new: NewSaga<Booking>,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), HandlerError> {
        let mut booking = new.start(Booking {});
        booking.set_deadline(Duration::from_secs(1), BookingExpired {});
        cx.publish(tx, &ChargeCard {}).await?;
        Ok(())
    }

    #[handler(consumer = "bookings")]
    async fn confirm(_: CardCharged, mut booking: Saga<Booking>) -> Result<(), HandlerError> {
        booking.complete();
        Ok(())
    }

    #[handler(consumer = "bookings")]
    async fn give_up(
        _: BookingExpired,
        mut booking: Saga<Booking>,
        bank: State<Arc<Notify>>,
    ) -> Result<(), HandlerError> {
        booking.complete();
        bank.notify_one();
        Ok(())
    }

    #[handler(consumer = "cards")]
    async fn charge(_: ChargeCard, bank: State<Arc<Notify>>) -> Result<CardCharged, HandlerError> {
        bank.notified().await;
        Ok(CardCharged {})
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.runtime().state(Arc::new(Notify::new()));
    let runtime = runtime.consumer(handlers![book, confirm, give_up]);
    fixture.deploy(runtime.consumer(handlers![charge])).await;
    import(&fixture.producer, 1, PublishOptions::new()).await;
    let cause: [&[&str]; 2] = [
        &["`booking`: let its handler take `maybeended`"],
        &["needs no compensation"],
    ];
    fixture.watch(&cause, Course::Idles).await;
}

/// The bank rejects each charge, and the saga gives its booking up. A replay would charge the card for nothing.
pub(super) async fn a_saga_compensates_each_rejected_step(broker: Broker) {
    #[handler(consumer = "bookings")]
    async fn book(
        _: Import,
        new: NewSaga<Booking>,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), HandlerError> {
        new.start(Booking {});
        cx.publish(tx, &ChargeCard {}).await?;
        Ok(())
    }

    #[handler(consumer = "bookings")]
    async fn give_up(_: Dead<ChargeCard>, mut booking: Saga<Booking>) -> Result<(), HandlerError> {
        booking.complete();
        Ok(())
    }

    #[handler(consumer = "cards")]
    async fn charge(_: ChargeCard) -> Result<CardCharged, HandlerError> {
        Err(HandlerError::reject("401 Unauthorized: invalid API key"))
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.runtime().consumer(handlers![book, give_up]);
    fixture.deploy(runtime.consumer(handlers![charge])).await;
    fixture.publish(&[Import { number: 1 }]).await;
    let cause: [&[&str]; 2] = [&["invalid api key"], &["a saga may have compensated"]];
    fixture.watch(&cause, Course::Idles).await;
    let printed = fixture.cli.run("check").await.stdout;
    assert!(!printed.contains("replay"), "{printed}");
}

/// The saga answers each reply with the same step, and never completes.
pub(super) async fn a_saga_repeats_its_step_without_end(broker: Broker) {
    #[handler(consumer = "bookings")]
    async fn book(
        _: Import,
        new: NewSaga<Booking>,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), HandlerError> {
        new.start(Booking {});
        cx.publish(tx, &ChargeCard {}).await?;
        Ok(())
    }

    #[handler(consumer = "bookings")]
    async fn try_again(
        _: CardCharged,
        _: Saga<Booking>,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), HandlerError> {
        cx.publish(tx, &ChargeCard {}).await?;
        Ok(())
    }

    #[handler(consumer = "cards")]
    async fn charge(_: ChargeCard) -> Result<CardCharged, HandlerError> {
        Ok(CardCharged {})
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.runtime().consumer(handlers![book, try_again]);
    fixture.deploy(runtime.consumer(handlers![charge])).await;
    fixture.publish(&[Import { number: 1 }]).await;
    fixture.expect_notice("`bookings` may be in a loop").await;
}

/// With the real periods, the time-out is the default one. Its third attempt would end only after three minutes.
pub(super) async fn a_job_outgrows_its_timeout(broker: Broker) {
    #[handler(consumer = "reports", timeout = Periods::current().late)]
    async fn build_report(_: Import) -> Result<(), HandlerError> {
        std::future::pending().await
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.runtime().consumer(handlers![build_report]);
    fixture.deploy(runtime).await;
    fixture.publish(&[Import { number: 1 }]).await;
    let failed = "outbox_attempt WHERE attempts > 0";
    eventually("the first time-out", 2 * DEADLINE, async || {
        fixture.count(failed).await > 0
    })
    .await;
    let cause: [&[&str]; 2] = [&["has failed 2 times in a row"], &["raise `timeout`"]];
    fixture.watch(&cause, Course::Idles).await;
}
