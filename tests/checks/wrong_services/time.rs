//! Mistakes that `settle` and `settle_within` find.

use std::time::Duration;

use outbox::{
    BoxError, Context, HandlerError, IntegrationEvent, PublishOptions, State, handler, handlers,
};
use sea_orm::DatabaseTransaction;

use super::{Paid, Placed, Service, Verdict, cases, paid, placed, run};

cases![
    a_reminder_that_comes_too_early,
    a_reminder_that_comes_too_late,
    a_time_out_that_cancels_a_paid_order,
    an_outage_that_is_rejected,
    an_error_that_is_swallowed,
    a_handler_that_is_not_registered,
];

const DAY: Duration = Duration::from_hours(24);

#[derive(serde::Serialize, serde::Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.overdue")]
struct Overdue;

#[handler(consumer = "orders")]
async fn remind(_: Overdue, cx: Context, service: State<Service>) -> Result<(), HandlerError> {
    service.provider.call(1, Some(cx.idempotency_key()));
    Ok(())
}

async fn schedule(service: &Service, delay: Duration) -> Result<(), BoxError> {
    let tx = service.bus().begin().await?;
    service
        .bus()
        .publish_with(&tx, &Overdue, PublishOptions::new().delay(delay))
        .await?;
    Ok(tx.commit().await?)
}

/// The reminder is due after seven days.
async fn reminds_in_the_second_step(service: Service, wrong: Duration) -> Verdict {
    let running = service.start(handlers![remind]).await?;
    schedule(&service, service.either(wrong, 7 * DAY)).await?;
    let mut counts = Vec::new();
    for _ in 0..3 {
        service.test.settle_within(5 * DAY).await?;
        counts.push(service.provider.orders().len());
    }
    running.stop().await?;
    Ok(counts == [0, 1, 1])
}

async fn a_reminder_that_comes_too_early(service: Service) -> Verdict {
    reminds_in_the_second_step(service, Duration::from_hours(7)).await
}

async fn a_reminder_that_comes_too_late(service: Service) -> Verdict {
    reminds_in_the_second_step(service, 14 * DAY).await
}

#[handler(consumer = "orders")]
async fn pay(event: Paid, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    run(
        tx,
        format!("INSERT INTO orders VALUES ({}, 1)", event.order),
    )
    .await?;
    Ok(())
}

async fn a_time_out_that_cancels_a_paid_order(service: Service) -> Verdict {
    #[handler(consumer = "orders")]
    async fn cancel(
        _: Overdue,
        tx: &DatabaseTransaction,
        service: State<Service>,
    ) -> Result<(), HandlerError> {
        let condition = service.either("", "WHERE status = 0");
        run(tx, format!("UPDATE orders SET status = -1 {condition}")).await?;
        Ok(())
    }
    let running = service.start(handlers![pay, cancel]).await?;
    schedule(&service, DAY).await?;
    service.publish(&[paid(1)]).await?;
    service.finish(running).await?;
    Ok(service.numbers("SELECT status FROM orders").await? == [1])
}

/// The provider fails at the first two deliveries. `wrong` is the handler's wrong result.
macro_rules! wrong_result {
    ($case:ident, $wrong:expr) => {
        async fn $case(service: Service) -> Verdict {
            #[handler(consumer = "payments")]
            async fn charge(
                event: Placed,
                cx: Context,
                service: State<Service>,
            ) -> Result<(), HandlerError> {
                if cx.deliveries() < 3 {
                    return service.either(
                        $wrong,
                        Err(HandlerError::unavailable("the provider is down")),
                    );
                }
                service
                    .provider
                    .call(event.order, Some(cx.idempotency_key()));
                Ok(())
            }
            let running = service.start(handlers![charge]).await?;
            service.publish(&[placed(1)]).await?;
            service.finish(running).await?;
            Ok(service.provider.orders() == [1])
        }
    };
}

wrong_result!(
    an_outage_that_is_rejected,
    Err(HandlerError::reject("the provider is down"))
);
wrong_result!(an_error_that_is_swallowed, Ok(()));

async fn a_handler_that_is_not_registered(service: Service) -> Verdict {
    let running = service
        .start(service.either(handlers![remind], handlers![remind, pay]))
        .await?;
    service.publish(&[paid(1)]).await?;
    service.finish(running).await?;
    Ok(service.numbers("SELECT status FROM orders").await? == [1])
}
