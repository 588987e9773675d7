//! Consumers that read several streams, and subjects with wildcards.

use std::time::Duration;

use outbox::JetStream;
use outbox_core::broker::{
    ConsumerSpec, DeadLetterBroker, History, StartAt, SubscribingBroker, Subscription,
};
use outbox_tests::{NatsServer, create_stream, eventually};

use super::{
    SOON, dead_letter, owner, positions::handle_until, publish, publisher, pull, servers, spec,
};

/// A new process of the service.
async fn connect(server: &NatsServer) -> JetStream {
    let broker = JetStream::connect(server.nats().url()).await;
    broker.expect("connect").owned_by(&owner("shop", "one"))
}

async fn streams_of(broker: &JetStream) -> Vec<String> {
    let consumers = broker.consumers().await.expect("a list");
    consumers.into_iter().map(|it| it.stream).collect()
}

#[tokio::test]
async fn a_wildcard_reads_each_stream_that_it_overlaps() {
    let test = async |server: NatsServer| {
        let jetstream = server.nats().jetstream().await;
        create_stream(&jetstream, "ORDERS", &["shop.orders.>"]).await;
        create_stream(&jetstream, "PAYMENTS", &["shop.payments.>"]).await;
        create_stream(&jetstream, "KV_settings", &["$KV.settings.>"]).await;
        let broker = connect(&server).await;
        let publisher = publisher(&broker).await;
        let spec = ConsumerSpec {
            start: StartAt::Now,
            history: History::Empty,
            ..spec("c", &["shop.*.new"])
        };
        let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
        publish(&publisher, "shop.orders.old", "other").await;
        publish(&publisher, "shop.orders.new", "order").await;
        publish(&publisher, "shop.payments.new", "payment").await;
        // Its message is older than its durable.
        create_stream(&jetstream, "STOCK", &["shop.stock.>"]).await;
        publish(&publisher, "shop.stock.new", "stock").await;
        let all = ["order", "payment", "stock"];
        let mut seen = handle_until(&broker, &spec, &mut subscription, &all).await;
        seen.sort();
        assert_eq!(seen, all);
        assert_eq!(streams_of(&broker).await, ["ORDERS, PAYMENTS, STOCK"]);

        // Not the dead letters of another service, nor the data of NATS.
        let other = broker.owned_by(&owner("other", "two"));
        let mut failing = other
            .subscribe(&super::spec("c", &["shop.orders.old"]))
            .await
            .expect("subscribe");
        let letter = dead_letter("c", &pull(&mut failing, SOON).await);
        other.dead_letter(&letter).await.expect("stored");
        let _audit = broker
            .subscribe(&super::spec("audit", &[">"]))
            .await
            .expect("subscribe");
        assert_eq!(streams_of(&broker).await, ["ORDERS, PAYMENTS, STOCK"; 2]);
    };
    futures_util::future::join_all(servers().await.map(&test)).await;
}

#[tokio::test]
async fn a_handler_that_starts_now_gets_no_older_message_of_another_stream() {
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    create_stream(&jetstream, "A", &["a"]).await;
    let an_hour = Duration::from_hours(1);
    let from_now = |subjects, history| ConsumerSpec {
        start: StartAt::Now,
        history,
        ..spec("c", subjects)
    };
    drop(
        connect(&server)
            .await
            .subscribe(&from_now(&["a"], History::Empty))
            .await
            .expect("subscribe"),
    );
    create_stream(&jetstream, "B", &["b"]).await;
    let broker = connect(&server).await;
    let publisher = publisher(&broker).await;
    publish(&publisher, "b", "older").await;
    let spec = from_now(
        &["a", "b"],
        History::Handled {
            oldest: an_hour,
            latest: an_hour,
        },
    );
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    publish(&publisher, "b", "new").await;
    assert_eq!(
        handle_until(&broker, &spec, &mut subscription, &["new"]).await,
        ["new"]
    );
}

/// A deploy changes `shop.*.new` to a filter that partly overlaps it, and the next one to a filter that includes both.
#[tokio::test]
async fn a_changed_wildcard_gets_only_the_messages_that_it_has_missed() {
    for server in servers().await {
        create_stream(&server.nats().jetstream().await, "SHOP", &["shop.>"]).await;
        let broker = connect(&server).await;
        let publisher = publisher(&broker).await;
        for subject in ["shop.a.old", "shop.b.old", "shop.a.new"] {
            publish(&publisher, subject, subject).await;
        }
        let first = spec("c", &["shop.*.new"]);
        let mut subscription = broker.subscribe(&first).await.expect("subscribe");
        handle_until(&broker, &first, &mut subscription, &["shop.a.new"]).await;
        let backfill = async |spec: &ConsumerSpec| {
            let mut subscription = broker.subscribe(spec).await.expect("subscribe");
            let page = subscription.backfill(10, false).await.expect("a page");
            assert!(
                subscription
                    .backfill(10, false)
                    .await
                    .expect("the end")
                    .is_empty()
            );
            Vec::from_iter(page.into_iter().map(|(message, _)| message.subject))
        };
        // One filter serves both builds, until a message comes that no handler takes.
        let second = spec("c", &["shop.a.*"]);
        assert_eq!(backfill(&second).await, ["shop.a.old", "shop.b.old"]);
        assert!(
            broker
                .unsubscribe(&second, "shop.b.old")
                .await
                .expect("unsubscribed")
        );
        assert_eq!(backfill(&spec("c", &["shop.>"])).await, ["shop.b.old"]);
    }
}

/// One subject moves to a stream that the consumer reads already, while the old stream keeps another one.
#[tokio::test]
async fn one_of_several_subjects_moves_to_another_stream() {
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    let carry = async |name: &str, subjects: &[&str]| {
        let stream = jetstream.get_stream(name).await.expect("the stream");
        let mut config = stream.cached_info().config.clone();
        config.subjects = subjects.iter().map(|&subject| subject.into()).collect();
        jetstream.update_stream(config).await.expect("changed");
    };
    create_stream(&jetstream, "OLD", &["a", "b"]).await;
    create_stream(&jetstream, "NEW", &["c"]).await;
    let (broker, spec) = (connect(&server).await, spec("c", &["a", "b", "c"]));
    let publisher = publisher(&broker).await;
    drop(broker.subscribe(&spec).await.expect("subscribe"));
    publish(&publisher, "a", "a1").await;
    carry("OLD", &["b"]).await;
    carry("NEW", &["a", "c"]).await;
    publish(&publisher, "a", "a2").await;
    let broker = connect(&server).await;
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    assert_eq!(subscription.pending().await.expect("a backlog").pending, 1);
    handle_until(&broker, &spec, &mut subscription, &["a1"]).await;
    let ended = tokio::time::timeout(SOON, subscription.pull(1)).await;
    ended
        .expect("in time")
        .expect_err("it has to subscribe again");
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    // The durable can have passed the message before it had the filter.
    let message = eventually("the message of the new stream", SOON, async || {
        let older = subscription.backfill(1, false).await.expect("a page").pop();
        let pulled = subscription
            .pull_within(1, Duration::from_millis(100))
            .await;
        let pulled = pulled.expect("an answer").pop().map(|it| it.message);
        older.map(|(message, _)| message).or(pulled)
    })
    .await;
    assert_eq!(message.payload, "a2");
}
