//! A handler that is deployed after its events. Another consumer's queue has taken them, so the relay has not held them.

use outbox::{
    Consumer, HandlerError, IntegrationEvent, RabbitMq, Running, StartAt, handler, handlers,
};
use outbox_tests::{eventually, shared_rabbitmq};
use serde::{Deserialize, Serialize};

use super::support::{PLACED, SOON, Service, exchange, mails};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.parcels.{region}")]
struct ParcelSent {
    region: String,
}

#[handler(consumer = "tracking")]
async fn track(_: ParcelSent) -> Result<(), HandlerError> {
    Ok(())
}

/// Returns a consumer of the parcels of some regions.
fn tracking(name: &str, regions: &[&str]) -> Consumer {
    let subjects = regions
        .iter()
        .map(|region| format!("shop.parcels.{region}"));
    handlers![track]
        .named(name)
        .subjects(subjects)
        .independent_of("early")
}

fn late_mails() -> Consumer {
    mails().named("late").independent_of("mails")
}

/// Returns a service that has published a parcel of the region `eu`, and the runtime with its consumer of all regions.
async fn shop_with_parcel_in_europe() -> (Service, Running) {
    let (broker, _) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    let running = shop.start(handlers![track]).await;
    let region = "eu".to_owned();
    shop.publish(&[ParcelSent { region }]).await;
    await_heartbeat(&shop, "shop.parcels.*").await;
    (shop, running)
}

/// Waits until a heartbeat says that the service has published the subject.
async fn await_heartbeat(service: &Service, subject: &str) {
    let admin = service.bus.admin().broker(service.broker.clone());
    eventually("a heartbeat with the subject", SOON, async || {
        let processes = admin.overview().await.processes;
        let mut statuses = processes.iter().map(|process| &process.status);
        statuses.any(|status| status.subjects.contains(subject))
    })
    .await;
}

/// Returns the text of the service's only loss, and stops its runtimes.
async fn only_loss(service: &Service, running: impl IntoIterator<Item = Running>) -> String {
    let admin = service.bus.admin().broker(service.broker.clone());
    let problems = admin.overview().await.problems;
    for running in running {
        running.stop().await.unwrap();
    }
    let losses = problems.iter().filter(|it| it.code() == "messages-lost");
    let mut losses = Vec::from_iter(losses.map(ToString::to_string));
    assert_eq!(losses.len(), 1, "{losses:?}");
    losses.remove(0)
}

#[tokio::test]
async fn a_handler_that_comes_after_its_events_is_told_so() {
    let (broker, _) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    let mut running = vec![shop.start(mails()).await];
    shop.place(0..3).await;
    await_heartbeat(&shop, PLACED).await;

    let from_now = mails().named("new").start_at(StartAt::Now);
    for consumer in [mails(), from_now, late_mails()] {
        running.push(shop.start(consumer).await);
    }
    let loss = only_loss(&shop, running).await;
    assert!(loss.contains("`late`") && loss.contains(PLACED), "{loss}");
}

#[tokio::test]
async fn a_late_handler_with_a_filter_on_a_field_is_told_so() {
    let (shop, first) = shop_with_parcel_in_europe().await;
    let early = shop.start(tracking("us", &["us"])).await;
    let late = shop.start(tracking("eu", &["eu"])).await;
    let loss = only_loss(&shop, [first, early, late]).await;
    assert!(loss.contains("`shop.parcels.eu`"), "{loss}");
}

#[tokio::test]
async fn a_filter_that_gains_a_value_after_its_events_is_told_so() {
    let (shop, first) = shop_with_parcel_in_europe().await;
    let mut running = vec![first];
    for consumer in [
        tracking("early", &["us"]),
        tracking("early", &["us", "asia"]),
        tracking("late", &["us"]),
        tracking("late", &["us", "asia", "eu"]),
    ] {
        running.push(shop.start(consumer).await);
    }
    let loss = only_loss(&shop, running).await;
    assert!(loss.contains("`late`"), "{loss}");
    assert!(loss.contains("events of `shop.parcels.eu` may"), "{loss}");
}

#[tokio::test]
async fn a_late_handler_with_an_existing_queue_is_told_so() {
    let (broker, exchange) = exchange().await;
    let mut shop = Service::new("shop", &broker).await;
    let first = shop.start(mails()).await;
    shop.place(0..3).await;
    await_heartbeat(&shop, PLACED).await;

    // Another service declares the queue, as RabbitMQ's operators would.
    let operators = Service::new("operators", &broker).await;
    let declaring = operators.start(mails()).await;
    declaring.stop().await.unwrap();
    let existing = RabbitMq::builder()
        .exchange(&exchange)
        .existing_topology()
        .queue("shop.late", format!("{exchange}.operators.mails"));
    let existing = existing.connect(shared_rabbitmq().await.url()).await;
    shop.broker = existing.unwrap();
    let late = shop.start(late_mails()).await;
    let loss = only_loss(&shop, [first, late]).await;
    assert!(loss.contains("`late`") && loss.contains(PLACED), "{loss}");
}
