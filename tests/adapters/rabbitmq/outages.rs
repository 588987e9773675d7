//! The server has an alarm or is killed, or the network goes silent.

use outbox::{RabbitMq, RelayOptions};
use outbox_core::broker::{PublishingBroker, SourceBroker};
use outbox_tests::{Proxy, RabbitMqServer, eventually, shared_rabbitmq};

use super::support::*;

/// One test, because the start of a server is expensive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_memory_alarm_and_a_killed_server_only_delay() {
    let server = Box::pin(RabbitMqServer::start()).await;
    let broker = RabbitMq::connect(server.url()).await.unwrap();
    let shop = Service::new("shop", &broker).await;
    let depot = Service::new("depot", &broker).await;
    // One spent attempt would make a dead letter.
    let relay = shop
        .runtime()
        .relay(RelayOptions::default().max_attempts(1));
    let relay = Box::pin(relay.start()).await.unwrap();
    let queue = spec("depot.mails", &[PLACED]);
    broker.declare(&queue).await.unwrap();
    shop.place(0..50).await;
    let is_published = async || {
        shop.column::<i64>("SELECT COUNT(*) FROM outbox_event")
            .await
            == [0]
    };
    eventually("the orders are in the queue", SOON, is_published).await;

    server
        .control(&["set_vm_memory_high_watermark", "absolute", "1"])
        .await;
    shop.place(50..100).await;
    await_problem(&relay, "resource alarm: low on memory").await;
    // Consumers start and drain during the alarm.
    let consumer = depot.start(mails().ordered()).await;
    let has_drained = async || depot.mailed().await.len() >= 50;
    eventually("the queue is drained", SOON, has_drained).await;
    server
        .control(&["set_vm_memory_high_watermark", "0.9"])
        .await;
    depot.await_mails(0..100).await;
    await_health(&relay).await;

    shop.place(100..1000).await;
    let has_begun = async || depot.mailed().await.len() > 100;
    eventually("the first orders arrive", SOON, has_begun).await;
    server.kill();
    shop.place(1000..1100).await;
    await_problem(&relay, "cannot publish to its broker").await;
    await_problem(&consumer, "RabbitMQ").await;
    // A service can start meanwhile.
    let late = RabbitMq::connect(server.url()).await.unwrap();
    let late = Service::new("late", &late).await;
    let starting = late.runtime().consumer(mails()).start();
    let (started, ()) = tokio::join!(Box::pin(starting), server.restart());
    depot.await_mails(0..1100).await;
    let mailed = depot.mailed().await;
    for customer in 0..CUSTOMERS {
        let of_customer = mailed.iter().filter(|it| *it % CUSTOMERS == customer);
        assert!(of_customer.is_sorted(), "{customer}: {mailed:?}");
    }
    for running in [relay, consumer, started.unwrap()] {
        await_health(&running).await;
        running.stop().await.unwrap();
    }
    assert!(shop.dead_letters().await.is_empty());
    assert!(depot.dead_letters().await.is_empty());
}

/// For the server, this is a frozen process. Only heartbeats end its connections.
#[tokio::test]
async fn a_silent_connection_is_replaced_and_the_order_is_kept() {
    let (broker, exchange) = exchange().await;
    let url = shared_rabbitmq().await.url();
    let proxy = Proxy::start(&url).await;
    let far = RabbitMq::builder()
        .exchange(exchange)
        .connect(proxy.through(&url));
    let (far, mails) = (far.await.unwrap(), spec("shop.mails", &[PLACED]));
    far.declare(&mails).await.unwrap();
    let publisher = far.publisher().await.unwrap();
    let mut frozen = far.open(&mails).await.unwrap();
    send(&broker, PLACED, 0..40).await;
    receive(&mut frozen, 40).await;

    proxy.pause();
    let mut next = broker.open(&mails).await.unwrap();
    send(&broker, PLACED, 40..50).await;
    assert_eq!(receive(&mut next, 50).await, Vec::from_iter(0..50));
    let is_connected = || publisher.connection().is_some();
    eventually("the publisher notices", SOON, async || !is_connected()).await;

    proxy.restore().await;
    eventually("the publisher connects", SOON, async || is_connected()).await;
    publisher.publish(message(PLACED, 50)).await.unwrap();
    eventually("a count", SOON, async || far.backlog(&mails).await.is_ok()).await;
}
