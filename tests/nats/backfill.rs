//! Subjects that are added to a consumer, and subjects that are removed.

use std::time::{Duration, SystemTime};

use outbox::{JetStream, StreamSpec};
use outbox_core::broker::{ConsumerSpec, Inspect, StartAt, SubscribingBroker, Subscription};
use outbox_tests::NatsServer;
use serde_json::json;

use super::{SOON, owner, publish, publisher, pull, servers, shop, spec, text};

/// A new process of the service.
async fn connect(server: &NatsServer) -> JetStream {
    let broker = shop().namespace("test").connect(server.nats().url()).await;
    broker.expect("connect").with_owner(&owner("shop", "one"))
}

async fn subscribe(server: &NatsServer, subjects: &[&str]) -> Box<dyn Subscription> {
    connect(server)
        .await
        .subscribe(&spec("c", subjects))
        .await
        .expect("subscribe")
}

/// Publishes each word to the subject of its first letter: `b2` goes to `shop.b`.
async fn publish_all(broker: &JetStream, words: &str) {
    let publisher = publisher(broker).await;
    for word in words.split(' ') {
        publish(&publisher, &format!("shop.{}", &word[..1]), word).await;
    }
}

/// Acknowledges `words`, and asserts that nothing else waits. The server then has skipped the rest of the stream.
async fn drain(subscription: &mut Box<dyn Subscription>, words: &str) {
    for word in words.split(' ') {
        let delivered = pull(subscription, SOON).await;
        assert_eq!(text(&delivered), word);
        delivered.handle.ack().await.expect("acknowledged");
    }
    // The server can answer a request that does not wait without looking at the stream.
    let rest = subscription
        .pull_within(1, Duration::from_millis(300))
        .await;
    assert!(rest.expect("an answer").is_empty());
}

async fn page(subscription: &mut Box<dyn Subscription>, max: usize, in_order: bool) -> String {
    let page = subscription.backfill(max, in_order).await.expect("a page");
    let words: Vec<_> = page
        .iter()
        .map(|(message, _)| String::from_utf8_lossy(&message.payload))
        .collect();
    words.join(" ")
}

async fn needs_backfill(subscription: &dyn Subscription) -> bool {
    subscription
        .pending()
        .await
        .expect("pending")
        .needs_backfill
}

/// Server 2.15 does not report that a durable has skipped `b4` and `b5`.
#[tokio::test]
async fn an_added_subject_gets_its_passed_messages_across_crashes() {
    for server in servers().await {
        let broker = connect(&server).await;
        publish_all(&broker, "b1 a2 c3 b4 b5").await;
        let mut old = subscribe(&server, &["shop.a"]).await;
        drain(&mut old, "a2").await;
        drop(subscribe(&server, &["shop.a", "shop.b"]).await);
        assert!(needs_backfill(&*old).await);
        // An old build that starts and changes a setting keeps the backfill.
        let slower = ConsumerSpec {
            ack_wait: Duration::from_secs(40),
            ..spec("c", &["shop.a"])
        };
        drop(broker.subscribe(&slower).await.expect("subscribe"));
        publish_all(&broker, "b6").await;

        let mut first = subscribe(&server, &["shop.a", "shop.b"]).await;
        assert_eq!(page(&mut first, 1, false).await, "b1");
        first.close().await;
        assert_eq!(page(&mut first, 1, false).await, "b1");
        assert_eq!(page(&mut first, 1, false).await, "b4");
        drop(first);
        let mut second = subscribe(&server, &["shop.a", "shop.b"]).await;
        assert_eq!(page(&mut second, 10, false).await, "b4 b5");
        assert!(needs_backfill(&*old).await);
        assert_eq!(page(&mut second, 10, false).await, "");
        assert!(!needs_backfill(&*old).await);
        drain(&mut second, "b6").await;

        // No message of `shop.d` was passed.
        publish_all(&broker, "d7").await;
        let mut third = subscribe(&server, &["shop.a", "shop.b", "shop.d"]).await;
        assert!(!needs_backfill(&*third).await);
        drain(&mut third, "d7").await;
    }
}

#[tokio::test]
async fn a_backfill_in_order_has_the_unsettled_messages_between() {
    for server in servers().await {
        let broker = connect(&server).await;
        publish_all(&broker, "a1 b2 a3 b4 a5 b6 a7").await;
        let mut old = subscribe(&server, &["shop.a"]).await;
        pull(&mut old, SOON)
            .await
            .handle
            .ack()
            .await
            .expect("acknowledged");
        let unsettled = pull(&mut old, SOON).await;
        pull(&mut old, SOON).await;
        let mut new = subscribe(&server, &["shop.a", "shop.b"]).await;
        assert_eq!(page(&mut new, 1, true).await, "b2");
        let (message, origin) = new.backfill(1, true).await.expect("a page").remove(0);
        assert_eq!((&message, &origin), (&unsettled.message, &unsettled.origin));
        let since = origin.stored_at.duration_since(SystemTime::UNIX_EPOCH);
        assert_eq!(since.expect("a time").subsec_nanos() % 1000, 0);
        assert_eq!(page(&mut new, 10, true).await, "b4 a5");
        assert_eq!(page(&mut new, 10, true).await, "");
        drain(&mut new, "b6 a7").await;
    }
}

#[tokio::test]
async fn a_backfill_survives_another_added_subject_and_a_deleted_durable() {
    let server = NatsServer::start().await;
    let broker = connect(&server).await;
    publish_all(&broker, "c1 b2 a3").await;
    drain(&mut subscribe(&server, &["shop.a"]).await, "a3").await;
    let mut first = subscribe(&server, &["shop.a", "shop.b"]).await;
    assert_eq!(page(&mut first, 10, false).await, "b2");
    let all = spec("c", &["shop.a", "shop.b", "shop.c"]);
    drop(broker.subscribe(&all).await.expect("subscribe"));
    assert_eq!(page(&mut first, 10, false).await, "c1 b2");

    let stream = server
        .nats()
        .jetstream()
        .await
        .get_stream("test_SHOP")
        .await;
    stream
        .expect("the stream")
        .delete_consumer("test_shop_c")
        .await
        .expect("deleted");
    let mut again = broker.subscribe(&all).await.expect("subscribe");
    assert_eq!(page(&mut again, 10, false).await, "c1 b2");
}

#[tokio::test]
async fn a_page_of_large_messages_is_short() {
    let server = NatsServer::start().await;
    let broker = connect(&server).await;
    publish_all(&broker, &vec!["b".repeat(900_000); 6].join(" ")).await;
    publish_all(&broker, "a7").await;
    drain(&mut subscribe(&server, &["shop.a"]).await, "a7").await;
    let mut new = subscribe(&server, &["shop.a", "shop.b"]).await;
    for expected in [5, 1, 0] {
        assert_eq!(
            new.backfill(100, false).await.expect("a page").len(),
            expected
        );
    }
}

#[tokio::test]
async fn a_consumer_that_starts_now_gets_no_backfill() {
    let server = NatsServer::start().await;
    let broker = connect(&server).await;
    publish_all(&broker, "b1").await;
    for subjects in [&["shop.a"][..], &["shop.a", "shop.b"]] {
        let (start, history) = (StartAt::Now, outbox_core::broker::History::Empty);
        let now = ConsumerSpec {
            start,
            history,
            ..spec("c", subjects)
        };
        assert!(!needs_backfill(&*broker.subscribe(&now).await.expect("subscribe")).await);
    }
}

#[tokio::test]
async fn an_unsubscribed_subject_comes_back_with_its_handler() {
    for server in servers().await {
        let broker = connect(&server).await;
        publish_all(&broker, "c1 a2").await;
        drain(&mut subscribe(&server, &["shop.a", "shop.b"]).await, "a2").await;
        let mut wide = subscribe(&server, &["shop.a", "shop.b", "shop.c"]).await;
        let narrow = spec("c", &["shop.a"]);
        assert!(
            !broker
                .unsubscribe(&narrow, "shop.a")
                .await
                .expect("an answer")
        );
        assert!(needs_backfill(&*wide).await);
        for _ in 0..2 {
            assert!(
                broker
                    .unsubscribe(&narrow, "shop.b")
                    .await
                    .expect("an answer")
            );
        }
        assert_eq!(
            broker.consumers().await.expect("a list")[0].subjects,
            ["shop.a"]
        );

        // A process that still has the handlers notices the change during its pull.
        let pending = wide.pending();
        let (pulled, pending) = tokio::join!(tokio::time::timeout(SOON, wide.pull(1)), pending);
        assert!(!pending.expect("pending").needs_backfill);
        let error = pulled.expect("in time").expect_err("a filter is missing");
        assert!(error.to_string().contains("shop.b"), "{error}");
        wide.close().await;
        publish_all(&broker, "b3 a4").await;
        drain(&mut subscribe(&server, &["shop.a"]).await, "a4").await;
        let mut wide = subscribe(&server, &["shop.a", "shop.b", "shop.c"]).await;
        assert_eq!(page(&mut wide, 10, false).await, "c1 b3");
    }
}

#[tokio::test]
async fn a_transformed_subject_that_is_needed_stays_subscribed() {
    let server = NatsServer::start().await;
    let transform = json!({ "src": "shop.>", "dest": "stored.>" });
    let stream = StreamSpec::new("SHOP", ["shop.>"]).setting("subject_transform", transform);
    let broker = JetStream::builder()
        .stream(stream)
        .connect(server.nats().url())
        .await
        .expect("connect");
    drop(
        broker
            .subscribe(&spec("c", &["shop.a", "shop.b"]))
            .await
            .expect("subscribe"),
    );
    let narrow = spec("c", &["shop.a"]);
    assert!(
        !broker
            .unsubscribe(&narrow, "stored.a")
            .await
            .expect("an answer")
    );
    assert!(
        broker
            .unsubscribe(&narrow, "stored.b")
            .await
            .expect("an answer")
    );
    assert_eq!(
        broker.consumers().await.expect("a list")[0].subjects,
        ["stored.a"]
    );
}
