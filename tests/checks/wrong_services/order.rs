//! Mistakes that `deliver_out_of_order` finds.

use outbox::{Consumer, HandlerError, IntegrationEvent, State, handler, handlers};
use sea_orm::DatabaseTransaction;

use super::{Paid, Placed, Service, Verdict, cases, paid, placed, run};

cases![
    a_consumer_that_is_not_ordered,
    one_message_at_a_time_instead_of_order,
    events_without_a_key,
    events_of_one_order_with_different_keys,
    a_payment_that_is_dropped_if_it_comes_first,
    a_late_event_that_overwrites_a_newer_one,
];

#[derive(serde::Serialize, serde::Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.changed", key = key)]
struct Changed {
    status: i64,
    key: Option<String>,
}

#[handler(consumer = "status")]
async fn overwrite(event: Changed, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    run(
        tx,
        format!("INSERT OR REPLACE INTO orders VALUES (1, {})", event.status),
    )
    .await?;
    Ok(())
}

async fn ends_with_the_last_status(
    service: Service,
    consumer: Consumer,
    keys: [Option<&str>; 2],
) -> Verdict {
    let running = service.start(consumer).await?;
    service.test.deliver_out_of_order(true);
    for (status, key) in (1..).zip(keys) {
        service
            .publish(&[Changed {
                status,
                key: key.map(str::to_owned),
            }])
            .await?;
    }
    service.finish(running).await?;
    Ok(service.numbers("SELECT status FROM orders").await? == [2])
}

const SAME: [Option<&str>; 2] = [Some("order"); 2];

async fn a_consumer_that_is_not_ordered(service: Service) -> Verdict {
    let consumer = service.either(handlers![overwrite], handlers![overwrite].ordered());
    ends_with_the_last_status(service, consumer, SAME).await
}

async fn one_message_at_a_time_instead_of_order(service: Service) -> Verdict {
    let consumer = service.either(
        handlers![overwrite].concurrency(1),
        handlers![overwrite].ordered(),
    );
    ends_with_the_last_status(service, consumer, SAME).await
}

async fn events_without_a_key(service: Service) -> Verdict {
    let keys = service.either([None; 2], SAME);
    ends_with_the_last_status(service, handlers![overwrite].ordered(), keys).await
}

async fn events_of_one_order_with_different_keys(service: Service) -> Verdict {
    let keys = service.either([Some("line 1"), Some("line 2")], SAME);
    ends_with_the_last_status(service, handlers![overwrite].ordered(), keys).await
}

async fn a_late_event_that_overwrites_a_newer_one(service: Service) -> Verdict {
    #[handler(consumer = "status")]
    async fn update(
        event: Changed,
        tx: &DatabaseTransaction,
        service: State<Service>,
    ) -> Result<(), HandlerError> {
        let (status, condition) = (
            event.status,
            service.either("", "WHERE status < excluded.status"),
        );
        let upsert = format!(
            "INSERT INTO orders VALUES (1, {status}) ON CONFLICT DO UPDATE SET status = excluded.status {condition}"
        );
        run(tx, upsert).await?;
        Ok(())
    }
    ends_with_the_last_status(service, handlers![update], SAME).await
}

/// Two orders are placed, and then both are paid.
async fn a_payment_that_is_dropped_if_it_comes_first(service: Service) -> Verdict {
    #[handler(consumer = "orders")]
    async fn create(event: Placed, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
        run(
            tx,
            format!("INSERT INTO orders (id) VALUES ({})", event.order),
        )
        .await?;
        Ok(())
    }
    #[handler(consumer = "orders")]
    async fn pay(
        event: Paid,
        tx: &DatabaseTransaction,
        service: State<Service>,
    ) -> Result<(), HandlerError> {
        match run(
            tx,
            format!("UPDATE orders SET status = 1 WHERE id = {}", event.order),
        )
        .await?
        {
            0 if !service.is_wrong => Err(HandlerError::retry("the order is not known yet")),
            _ => Ok(()),
        }
    }
    let running = service.start(handlers![create, pay]).await?;
    service.test.deliver_out_of_order(true);
    service.publish(&[placed(1), placed(2)]).await?;
    service.publish(&[paid(1), paid(2)]).await?;
    service.finish(running).await?;
    Ok(service.numbers("SELECT status FROM orders").await? == [1, 1])
}
