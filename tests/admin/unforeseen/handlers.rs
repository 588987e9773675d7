//! Incidents in which the handlers work, and the usual advice would be wrong.

use std::time::Duration;

use outbox::{Context, HandlerError, IntegrationEvent, PublishOptions, handler, handlers};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use super::fixture::{Broker, Course, Fixture, PACE, execute};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.customers.changed", key = id)]
struct CustomerChanged {
    id: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.contacts.changed", key = id)]
struct ContactChanged {
    id: i64,
}

/// Two handlers keep the shop and a CRM alike, and answer each other's events without end.
pub(super) async fn two_handlers_echo_each_other(broker: Broker) {
    #[handler(consumer = "crm-export")]
    async fn export(
        changed: CustomerChanged,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), HandlerError> {
        cx.publish(tx, &ContactChanged { id: changed.id }).await?;
        Ok(())
    }

    #[handler(consumer = "crm-import")]
    async fn import(
        changed: ContactChanged,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), HandlerError> {
        cx.publish(tx, &CustomerChanged { id: changed.id }).await?;
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.runtime().consumer(handlers![export]);
    fixture.deploy(runtime.consumer(handlers![import])).await;
    fixture.publish(&[CustomerChanged { id: 1 }]).await;
    fixture.expect_notice("`crm-export` may be in a loop").await;
    let advice = fixture.advice_as_error("may be in a loop").await;
    assert!(advice.contains("a handler that ends the loop"), "{advice}");
}

/// A job publishes its own next page 150 times, and pauses once on the way.
pub(super) async fn a_delay_starts_the_count_of_hops_again(broker: Broker) {
    #[handler(consumer = "pages")]
    async fn next_page(
        page: CustomerChanged,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), HandlerError> {
        let next = CustomerChanged { id: page.id + 1 };
        let pause = PublishOptions::new().delay(Duration::from_millis(10));
        match page.id {
            150 => execute(tx, "INSERT INTO effects VALUES (150)").await,
            75 => drop(cx.publish_with(tx, &next, pause).await?),
            _ => drop(cx.publish(tx, &next).await?),
        }
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    fixture.service.take().unwrap().stop().await;
    let runtime = fixture.runtime().consumer(handlers![next_page]);
    let health = runtime.health();
    fixture.service = Some(fixture.start(runtime));
    fixture.publish(&[CustomerChanged { id: 0 }]).await;
    fixture.await_shipped(2).await;
    let problems = health.report().problems;
    assert!(!format!("{problems:?}").contains("loop"), "{problems:?}");
}

/// Each second message violates a unique constraint. A pause would also stop the first ones.
pub(super) async fn a_publisher_sends_each_event_twice(broker: Broker) {
    #[handler(consumer = "vouchers")]
    async fn grant(changed: CustomerChanged, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
        let sql = format!("INSERT INTO vouchers VALUES ({})", changed.id);
        tx.execute_unprepared(&sql).await?;
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    execute(
        &fixture.app.pool,
        "CREATE TABLE vouchers (id BIGINT PRIMARY KEY)",
    )
    .await;
    fixture
        .deploy(fixture.runtime().consumer(handlers![grant]))
        .await;
    let producer = fixture.producer.clone();
    fixture.traffic.spawn(async move {
        for id in 0..i64::MAX {
            let tx = producer.begin().await.unwrap();
            let twice = [CustomerChanged { id }, CustomerChanged { id }];
            producer.publish_all(&tx, &twice).await.unwrap();
            tx.commit().await.unwrap();
            tokio::time::sleep(PACE / 2).await;
        }
    });
    let cause: [&[&str]; 2] = [&["duplicate key"], &["a pause would stop them, too"]];
    fixture.watch(&cause, Course::Idles).await;
}

/// Each call takes the next invoice number, and keeps that row locked during a slow call.
pub(super) async fn all_handlers_wait_for_one_row(broker: Broker) {
    #[handler(consumer = "invoices")]
    async fn write_invoice(
        _: CustomerChanged,
        tx: &DatabaseTransaction,
    ) -> Result<(), HandlerError> {
        let sql = "UPDATE invoice_counter SET latest = latest + 1; SELECT pg_sleep(0.5)";
        tx.execute_unprepared(sql).await?;
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    execute(
        &fixture.app.pool,
        "CREATE TABLE invoice_counter AS SELECT 0 AS latest",
    )
    .await;
    let runtime = fixture.runtime().consumer(handlers![write_invoice]);
    fixture.deploy(runtime).await;
    let events = Vec::from_iter((0..400).map(|id| CustomerChanged { id }));
    fixture.publish(&events).await;
    let cause = "wait for rows that other handlers have locked";
    fixture.expect_notice(cause).await;
    let advice = fixture.advice_as_error(cause).await;
    assert!(
        advice.contains("more processes or concurrency do not help"),
        "{advice}"
    );
}
