//! Queues and their bindings.

use lapin::{options::QueueDeleteOptions, types::FieldTable};
use outbox::admin::Action;
use outbox_core::broker::{BrokerErrorKind, FailureKind, PublishingBroker, SourceBroker};
use outbox_tests::{Log, Operate, eventually, shared_rabbitmq};
use tracing::level_filters::LevelFilter;

use super::support::*;

/// By default, RabbitMQ drops a message after 20 deliveries.
#[tokio::test]
async fn messages_that_return_again_and_again_stay_in_their_order() {
    let (broker, _) = exchange().await;
    let mails = spec("shop.mails", &[PLACED]);
    broker.declare(&mails).await.unwrap();
    // More than one source fetches.
    send(&broker, PLACED, 0..540).await;
    for round in 0..23 {
        let mut source = broker.open(&mails).await.unwrap();
        assert_eq!(
            receive(&mut source, 40).await,
            Vec::from_iter(0..40),
            "{round}"
        );
        if round % 2 == 0 {
            source.close().await;
        }
    }
    let mut source = broker.open(&mails).await.unwrap();
    for first in (0..540).step_by(90) {
        assert_eq!(
            receive(&mut source, 90).await,
            Vec::from_iter(first..first + 90)
        );
        source.ack().await.unwrap();
    }
}

#[tokio::test]
async fn wildcards_match_as_in_subjects() {
    let (broker, _) = exchange().await;
    let mails = spec("shop.mails", &["a.*.c", "b.>", "c.d#"]);
    broker.declare(&mails).await.unwrap();
    let publisher = broker.publisher().await.unwrap();
    let result = async |subject| {
        let result = publisher.publish(message(subject, 0)).await;
        result.err().map(|it| it.kind())
    };
    for subject in ["a.b.c", "a.#.c", "b.c", "b.c.d", "b.#", "c.d#"] {
        assert_eq!(result(subject).await, None, "{subject}");
    }
    for subject in ["a.c", "a.b.b.c", "a.#", "b", "#", "c.de"] {
        assert_eq!(
            result(subject).await,
            Some(FailureKind::Unroutable),
            "{subject}"
        );
    }
    assert_eq!(broker.backlog(&mails).await.unwrap().pending, 6);

    broker.unbind(&spec("shop.mails", &["b.>"])).await.unwrap();
    assert_eq!(result("b.c").await, Some(FailureKind::Unroutable));
    assert_eq!(result("a.b.c").await, None);

    let long = "x".repeat(256);
    for refused in [
        spec("shop.mails", &["a.#"]),
        spec("shop.mails", &[&long]),
        spec(&long, &["a"]),
    ] {
        let error = broker.declare(&refused).await.unwrap_err();
        assert_eq!(error.kind(), BrokerErrorKind::Configuration, "{error}");
    }
}

#[tokio::test]
async fn a_deleted_queue_binding_or_exchange_is_declared_again() {
    let (log, _guard) = Log::of_this_thread(LevelFilter::ERROR);
    let (broker, exchange) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    let running = shop.start(mails()).await;
    shop.place(0..3).await;
    shop.await_mails(0..3).await;

    let (operator, queue) = (foreign_channel().await, format!("{exchange}.shop.mails"));
    let deleted = operator.queue_delete((&*queue).into(), QueueDeleteOptions::default());
    deleted.await.unwrap();
    shop.place(3..6).await;
    shop.await_mails(0..6).await;
    let loss = "the queue of `shop.mails` was missing";
    let is_logged = async || log.lines().iter().any(|it| it.contains(loss));
    await_problem(&running, loss).await;
    eventually("the loss is logged", SOON, is_logged).await;

    let (from, none) = ((&*exchange).into(), FieldTable::default());
    let unbound = operator.queue_unbind((&*queue).into(), from, PLACED.into(), none);
    unbound.await.unwrap();
    let deleted = operator.exchange_delete(exchange.into(), Default::default());
    deleted.await.unwrap();
    shop.place(6..9).await;
    shop.await_mails(0..9).await;
    running.stop().await.unwrap();

    // The loss outlives its process. A queue that is deleted while no process runs is another one.
    let shop = shop.restarted();
    let running = shop.start(mails()).await;
    await_problem(&running, loss).await;
    shop.bus
        .admin()
        .act(Action::AcknowledgeLoss("mails".into()))
        .await
        .unwrap();
    await_health(&running).await;
    running.stop().await.unwrap();
    let deleted = operator.queue_delete(queue.into(), QueueDeleteOptions::default());
    deleted.await.unwrap();
    let running = shop.start(mails()).await;
    await_problem(&running, loss).await;
    running.stop().await.unwrap();
}

#[tokio::test]
async fn two_services_with_one_consumer_name_have_separate_queues() {
    let (broker, _) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    let depot = Service::new("depot", &broker).await;
    let (first, second) = (shop.start(mails()).await, depot.start(mails()).await);
    shop.place(0..10).await;
    shop.await_mails(0..10).await;
    depot.await_mails(0..10).await;

    second.stop().await.unwrap();
    shop.place(10..15).await;
    shop.await_mails(0..15).await;
    let waiting = async || {
        broker
            .backlog(&spec("depot.mails", &[]))
            .await
            .unwrap()
            .pending
    };
    eventually("five wait", SOON, async || waiting().await == 5).await;
    let admin = depot.bus.admin().broker(broker.clone());
    admin
        .act(Action::RemoveConsumer("mails".into()))
        .await
        .unwrap();
    shop.place(15..20).await;
    shop.await_mails(0..20).await;
    assert_eq!(waiting().await, 0);
    first.stop().await.unwrap();
}

#[tokio::test]
async fn a_search_says_that_it_has_not_read_rabbitmq() {
    let (broker, _) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    let running = shop.start(mails()).await;

    let found = shop.bus.admin().with_key("ann").await.unwrap();
    let [gap] = &found.gaps[..] else {
        panic!("{found:?}");
    };
    assert!(gap.starts_with("messages in RabbitMQ at "), "{gap}");
    assert!(gap.ends_with("cannot be searched"), "{gap}");
    running.stop().await.unwrap();
}

#[tokio::test]
async fn a_misspelt_consumer_of_a_named_queue_is_refused() {
    let (_, exchange) = exchange().await;
    let naming = async |consumer| {
        let builder = outbox::RabbitMq::builder().exchange(&exchange);
        let builder = builder.queue(consumer, format!("{exchange}.letters"));
        Service::new(
            "shop",
            &builder
                .connect(shared_rabbitmq().await.url())
                .await
                .unwrap(),
        )
        .await
    };
    let error = refusal(&naming("shop.mail").await, mails()).await;
    assert!(error.contains("none for consumer `shop.mails`"), "{error}");

    let shop = naming("shop.mails").await;
    let running = shop.start(mails()).await;
    shop.place(0..3).await;
    shop.await_mails(0..3).await;
    running.stop().await.unwrap();
}
