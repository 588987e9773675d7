//! Each event gets its own result.

use std::sync::Arc;

use futures_util::future::join_all;
use outbox::admin::{MessageFilter, MessageState};
use outbox_core::broker::{FailureKind, PublishingBroker, SourceBroker};
use outbox_tests::{Proxy, eventually, shared_rabbitmq, unique};

use super::support::*;

/// lapin attaches a returned message to the confirmation of another message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routable_and_unroutable_messages_in_flight_get_their_own_results() {
    let (broker, _) = exchange().await;
    let mails = spec("shop.mails", &[PLACED]);
    broker.declare(&mails).await.unwrap();
    let publisher = Arc::new(broker.publisher().await.unwrap());
    // Each sender waits for its result, so that returned messages and confirmations cross.
    let senders = (0..60).map(|sender| {
        let publisher = Arc::clone(&publisher);
        tokio::spawn(async move {
            for number in sender..sender + 30 {
                let (subject, expected) = match number % 3 {
                    0 => ("shop.nowhere", Some(FailureKind::Unroutable)),
                    _ => (PLACED, None),
                };
                let result = publisher.publish(message(subject, number)).await;
                assert_eq!(result.err().map(|it| it.kind()), expected, "{subject}");
            }
        })
    });
    for sender in join_all(senders).await {
        sender.unwrap();
    }
    assert_eq!(broker.backlog(&mails).await.unwrap().pending, 1200);
}

#[tokio::test]
async fn what_amqp_cannot_carry_is_rejected_alone() {
    let (broker, _) = exchange().await;
    broker.declare(&spec("shop.all", &[">"])).await.unwrap();
    let publisher = broker.publisher().await.unwrap();
    let connection = publisher.connection();
    let with = |name: &str, value: &str| {
        let mut message = message(PLACED, 0);
        message.headers.append(name.to_owned(), value.to_owned());
        message
    };
    for (message, reason) in [
        (message(&"s".repeat(256), 0), "the subject has 256 bytes"),
        (with(&"n".repeat(256), "1"), "name of a header has 256"),
        (with("content-type", &"t".repeat(256)), "content type has"),
        (with("large", &"v".repeat(140_000)), "frame_max"),
        (with("CC", "other"), "reserves the header `CC`"),
    ] {
        let failure = publisher.publish(message).await.unwrap_err();
        assert_eq!(failure.kind(), FailureKind::Rejected, "{failure}");
        assert!(failure.to_string().contains(reason), "{failure}");
    }
    let longest = message(&"s".repeat(255), 0);
    publisher.publish(longest).await.unwrap();
    let large = with("large", &"v".repeat(128_000));
    publisher.publish(large).await.unwrap();
    assert_eq!(publisher.connection(), connection);
}

#[tokio::test]
async fn an_unroutable_event_is_held_with_its_reason_until_a_queue_is_bound() {
    let (broker, _) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    let relay = Box::pin(shop.runtime().start()).await.unwrap();
    shop.place(0..100).await;
    let problem = await_problem(&relay, "no queue in RabbitMQ is bound").await;
    assert!(problem.contains(PLACED), "{problem}");
    let admin = shop.bus.admin().broker(broker.clone());
    eventually("operators see the reason", SOON, async || {
        let problems = admin.overview().await.problems;
        let mut texts = problems.iter().map(ToString::to_string);
        let is_named = texts.any(|it| it.contains("no queue in RabbitMQ is bound"));
        is_named.then_some(()).ok_or(format!("{problems:?}"))
    })
    .await;

    // The first event of each key has the reason. The others wait for that event.
    eventually("all are held", SOON, async || {
        let sql = "SELECT COUNT(*) FROM outbox_held WHERE attempts = 0 AND reason = 'blocked' \
                   UNION ALL SELECT COUNT(*) FROM outbox_held WHERE last_error LIKE 'no queue in RabbitMQ is bound%'";
        let rows: Vec<i64> = shop.column(sql).await;
        (rows == [100, CUSTOMERS]).then_some(()).ok_or(format!("{rows:?}"))
    })
    .await;
    let blocked = admin
        .messages(MessageState::Blocked, &MessageFilter::default())
        .await;
    let blocked = format!("{blocked:?}");
    assert!(
        blocked.contains("no queue in RabbitMQ is bound"),
        "{blocked}"
    );

    let depot = Service::new("depot", &broker).await;
    let consumer = depot.start(mails()).await;
    depot.await_mails(0..100).await;
    await_health(&relay).await;
    assert!(shop.dead_letters().await.is_empty());
    relay.stop().await.unwrap();
    consumer.stop().await.unwrap();
}

#[derive(serde::Serialize, serde::Deserialize, outbox::IntegrationEvent)]
#[event(subject = "shop.customers.greeted", key = customer)]
struct Greeted {
    customer: i64,
}

/// The held order waits behind an event that stays unroutable, so it is never the first event of its key.
#[tokio::test]
async fn an_event_without_a_queue_blocks_no_event_that_has_one() {
    let (broker, _) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    shop.publish(&[Greeted { customer: 0 }]).await;
    shop.place(0..1).await;
    let relay = Box::pin(shop.runtime().start()).await.unwrap();
    let returned = "SELECT COUNT(*) FROM outbox_held WHERE last_error IS NOT NULL";
    let are_held = async || shop.column::<i64>(returned).await == [2];
    eventually("both are returned", SOON, are_held).await;
    let depot = Service::new("depot", &broker).await;
    let consumer = depot.start(mails()).await;
    depot.await_mails([0]).await;

    shop.publish(&[Greeted { customer: 0 }, Greeted { customer: 1 }])
        .await;
    shop.publish(&[order(CUSTOMERS), order(1)]).await;
    depot.await_mails([0, 1, CUSTOMERS]).await;
    await_problem(&relay, "no queue in RabbitMQ is bound").await;
    relay.stop().await.unwrap();
    consumer.stop().await.unwrap();
}

#[outbox::handler(consumer = "mails")]
async fn greet(
    event: Greeted,
    tx: &sea_orm::DatabaseTransaction,
) -> Result<(), outbox::HandlerError> {
    mail(tx, 100 + event.customer).await
}

#[tokio::test]
async fn events_without_a_queue_keep_their_order_for_a_later_consumer() {
    let (broker, _) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    let greetings = Vec::from_iter((0..CUSTOMERS).map(|customer| Greeted { customer }));
    shop.publish(&greetings).await;
    shop.place(0..CUSTOMERS).await;
    let relay = Box::pin(shop.runtime().start()).await.unwrap();
    let returned = "SELECT COUNT(DISTINCT subject) FROM outbox_held WHERE last_error IS NOT NULL";
    let are_held = async || shop.column::<i64>(returned).await == [2];
    eventually("both subjects are returned", SOON, are_held).await;

    // A running relay tries the orders, which may pass the greetings if the queue is bound at that moment.
    relay.stop().await.unwrap();
    let depot = Service::new("depot", &broker).await;
    let consumer = depot
        .start(outbox::handlers![greet, confirm].ordered())
        .await;
    let relay = Box::pin(shop.runtime().start()).await.unwrap();
    depot
        .await_mails((0..CUSTOMERS).chain(100..100 + CUSTOMERS))
        .await;
    let mailed = depot.mailed().await;
    let position = |number| mailed.iter().position(|it| *it == number);
    let is_greeted_first = |customer| position(100 + customer) < position(customer);
    assert!((0..CUSTOMERS).all(is_greeted_first), "{mailed:?}");
    relay.stop().await.unwrap();
    consumer.stop().await.unwrap();
}

#[tokio::test]
async fn dropping_closes_each_connection() {
    let url = shared_rabbitmq().await.url();
    let proxy = Proxy::start(&url).await;
    let builder = outbox::RabbitMq::builder().exchange(unique("events"));
    let broker = builder.connect(proxy.through(&url)).await.unwrap();
    let (mails, unknown) = (spec("shop.mails", &[PLACED]), spec("shop.none", &[]));
    // An error closes a channel, and the connection stays.
    broker.backlog(&unknown).await.unwrap();
    broker.declare(&mails).await.unwrap();
    assert_eq!(proxy.connections(), 1);
    let both = (
        broker.publisher().await.unwrap(),
        broker.open(&mails).await.unwrap(),
    );
    assert_eq!(proxy.connections(), 3);
    drop(both);
    eventually("one is left", SOON, async || proxy.connections() == 1).await;
    drop(broker);
    eventually("none is left", SOON, async || proxy.connections() == 0).await;
}
