//! Consumers that read several streams, and subjects with wildcards.

use std::time::Duration;

use async_nats::jetstream::stream::{Config, RetentionPolicy, Source, SubjectTransform};
use outbox::{JetStream, nats::Topology};
use outbox_core::broker::{
    ConsumerSpec, History, Inspect, Instance, StartAt, SubscribingBroker, Subscription,
};
use outbox_tests::{NatsServer, create_stream, eventually};

use super::{
    SOON, assert_refused, dead_letter, owner, positions::handle_until, publish, publisher, pull,
    servers, spec, text,
};

/// A new process of the service.
async fn connect(server: &NatsServer) -> JetStream {
    let broker = JetStream::connect(server.nats().url()).await;
    broker.expect("connect").with_owner(&owner("shop", "one"))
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
        let other = broker.with_owner(&owner("other", "two"));
        let mut failing = other
            .subscribe(&super::spec("c", &["shop.orders.old"]))
            .await
            .expect("subscribe");
        let letter = dead_letter("c", &pull(&mut failing, SOON).await);
        other.copy_dead_letter(&letter).await.expect("stored");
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
        // One wider filter serves both builds. The messages that neither of them takes are acknowledged.
        assert_eq!(backfill(&spec("c", &["shop.a.*"])).await, ["shop.a.old"]);
        let both = spec("c", &["shop.*.new", "shop.a.*"]);
        let unsubscribed = broker.unsubscribe(&both, "shop.b.old").await;
        assert!(unsubscribed.expect("an answer"));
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

/// A canary adds a handler for another stream, and is rolled back. The process that stays has to settle that stream's messages.
#[tokio::test]
async fn a_running_process_finds_the_durable_of_another_build() {
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    create_stream(&jetstream, "A", &["a"]).await;
    let (broker, old) = (connect(&server).await, spec("c", &["a"]));
    let mut subscription = broker.subscribe(&old).await.expect("subscribe");
    create_stream(&jetstream, "B", &["b"]).await;
    let (canary, new) = (connect(&server).await, spec("c", &["a", "b"]));
    drop(canary.subscribe(&new).await.expect("subscribe"));
    publish(&publisher(&broker).await, "b", "left").await;
    handle_until(&broker, &old, &mut subscription, &["left"]).await;
    assert!(broker.unsubscribe(&old, "b").await.expect("an answer"));
    assert_eq!(streams_of(&broker).await, ["A"]);
}

/// The queue of an ordered consumer can have a canary's message before the process that stays has found the canary's durable.
#[tokio::test]
async fn a_durable_that_the_process_has_not_found_is_unsubscribed() {
    unsubscribe_a_canary("b").await;
    unsubscribe_a_canary("transformed").await;
}

/// `stored` is the subject that the canary's stream gives to a message with subject `b`.
async fn unsubscribe_a_canary(stored: &str) {
    for server in servers().await {
        let jetstream = server.nats().jetstream().await;
        create_stream(&jetstream, "A", &["a"]).await;
        let config = Config {
            name: "B".to_owned(),
            subjects: vec!["b".to_owned()],
            subject_transform: (stored != "b").then(|| SubjectTransform {
                source: "b".to_owned(),
                destination: stored.to_owned(),
            }),
            ..Config::default()
        };
        jetstream.create_stream(config).await.expect("a stream");
        let (broker, smaller) = (connect(&server).await, spec("c", &["a"]));
        drop(broker.subscribe(&smaller).await.expect("subscribe"));
        let (canary, both) = (connect(&server).await, spec("c", &["a", "b"]));
        let mut subscription = canary.subscribe(&both).await.expect("subscribe");
        let publisher = publisher(&broker).await;
        publish(&publisher, "b", "dropped").await;
        handle_until(&canary, &both, &mut subscription, &["dropped"]).await;
        until_acknowledged(subscription).await;

        let unsubscribed = broker.unsubscribe(&smaller, stored).await;
        assert!(unsubscribed.expect("an answer"));
        publish(&publisher, "b", "later").await;
        let next = connect(&server).await;
        let mut subscription = next.subscribe(&both).await.expect("subscribe");
        let seen = handle_until(&next, &both, &mut subscription, &["later"]).await;
        assert_eq!(seen, ["dropped", "later"]);
    }
}

/// Closes the subscription when its process knows that the server has all acknowledgements.
async fn until_acknowledged(mut subscription: Box<dyn Subscription>) {
    eventually("the acknowledgements", SOON, async || {
        subscription.pending().await.expect("a backlog").ack_pending == 0
    })
    .await;
    subscription.close().await;
}

#[tokio::test]
async fn the_rest_of_a_moved_subject_is_read_with_verify() {
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    create_stream(&jetstream, "OLD", &["a"]).await;
    let (broker, spec) = (connect(&server).await, spec("c", &["a"]));
    let publisher = publisher(&broker).await;
    drop(broker.subscribe(&spec).await.expect("subscribe"));
    publish(&publisher, "a", "old").await;

    // An operator moves the subject, and copies the durable.
    let old = jetstream.get_stream("OLD").await.expect("the stream");
    let mut config = old.cached_info().config.clone();
    config.subjects = vec!["other".to_owned()];
    jetstream.update_stream(config).await.expect("changed");
    create_stream(&jetstream, "NEW", &["a"]).await;
    let durable = old.consumer_info("shop_c").await.expect("the durable");
    let created = jetstream.create_consumer_on_stream(durable.config, "NEW");
    created.await.expect("created");
    publish(&publisher, "a", "new").await;

    let broker = JetStream::builder().topology(Topology::Verify);
    let broker = broker.connect(server.nats().url()).await.expect("connect");
    let broker = broker.with_owner(&owner("shop", "one"));
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    assert_eq!(subscription.pending().await.expect("a backlog").pending, 2);
    handle_until(&broker, &spec, &mut subscription, &["old", "new"]).await;
}

/// A plain message has another id in each stream, so the inbox would not drop the copy.
#[tokio::test]
async fn a_wildcard_does_not_read_the_copies_in_a_stream_with_sources() {
    for server in servers().await {
        let jetstream = server.nats().jetstream().await;
        create_stream(&jetstream, "ORDERS", &["shop.orders.>"]).await;
        let source = Source {
            name: "ORDERS".to_owned(),
            ..Source::default()
        };
        let archive = Config {
            name: "ARCHIVE".to_owned(),
            subjects: vec!["shop.notes.>".to_owned()],
            sources: Some(vec![source]),
            ..Config::default()
        };
        let archive = jetstream.create_stream(archive).await.expect("created");
        let broker = connect(&server).await;
        let publisher = publisher(&broker).await;
        for subject in ["shop.orders.new", "shop.notes.new", "shop.notes.old"] {
            publish(&publisher, subject, subject).await;
        }
        eventually("the copy", SOON, async || {
            archive.get_info().await.expect("its state").state.messages == 3
        })
        .await;
        let spec = spec("c", &["shop.*.new"]);
        let subscription = broker.subscribe(&spec).await.expect("subscribe");
        assert_eq!(subscription.pending().await.expect("a backlog").pending, 2);
    }
}

/// An operator has created the tenant's stream, so it records no namespace.
#[tokio::test]
async fn a_leading_wildcard_reads_no_other_namespace_and_no_data_of_nats() {
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    create_stream(&jetstream, "ALL", &["shop.>", "tenant.shop.>"]).await;
    create_stream(&jetstream, "KV_settings", &["$KV.settings.>"]).await;
    let tenant = JetStream::builder().namespace("tenant");
    let tenant = tenant.connect(server.nats().url()).await.expect("connect");
    publish(&publisher(&tenant).await, "shop.a", "theirs").await;
    let broker = connect(&server).await;
    publish(&publisher(&broker).await, "shop.a", "ours").await;
    let stored = jetstream.publish("$KV.settings.a", "setting".into()).await;
    stored.expect("sent").await.expect("stored");
    for (name, subject, first) in [
        ("all", ">", "ours"),
        ("tenant", "tenant.>", "theirs"),
        ("settings", "$KV.settings.>", "setting"),
    ] {
        let spec = spec(name, &[subject]);
        let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
        let seen = handle_until(&broker, &spec, &mut subscription, &[first]).await;
        assert_eq!(seen, [first]);
    }
}

/// The server deletes the durable of an instance that is paused for longer than its ack wait.
#[tokio::test]
async fn a_long_pause_of_an_instance_repeats_no_handled_message() {
    for server in servers().await {
        let jetstream = server.nats().jetstream().await;
        create_stream(&jetstream, "A", &["a"]).await;
        let broker = connect(&server).await;
        let publisher = publisher(&broker).await;
        let spec = ConsumerSpec {
            start: StartAt::Now,
            ..spec("c", &["a"])
        };
        let instance = Instance {
            id: uuid::Uuid::nil(),
            started: std::time::Instant::now(),
            is_late: false,
        };
        for text in ["before", "after"] {
            let subscription = broker.subscribe_instance(&spec, &instance).await;
            let mut subscription = subscription.expect("subscribe");
            publish(&publisher, "a", text).await;
            let seen = handle_until(&broker, &spec, &mut subscription, &[text]).await;
            assert_eq!(seen, [text]);
            eventually("the acknowledgement", SOON, async || {
                let stream = jetstream.get_stream("A").await.expect("the stream");
                let durable = stream.consumer_info("shop_c-000000000000").await;
                durable.expect("the durable").num_ack_pending == 0
            })
            .await;
            subscription.close().await;
            let deleted = jetstream.delete_consumer_from_stream("shop_c-000000000000", "A");
            deleted.await.expect("deleted");
        }
    }
}

/// The oldest server skips `shop.a` beside each of the other subjects, if the stream has more messages than subjects.
#[tokio::test]
async fn no_server_skips_a_message_of_several_filters() {
    for (server, is_oldest) in servers().await.into_iter().zip([true, false]) {
        create_stream(&server.nats().jetstream().await, "SHOP", &["shop.>"]).await;
        let broker = connect(&server).await;
        let publisher = publisher(&broker).await;
        for subject in ["shop.a"].into_iter().chain(["shop.x.y.z"; 20]) {
            publish(&publisher, subject, subject).await;
        }
        for (name, other) in [("field", "shop.*.b"), ("longer", "shop.a.b")] {
            let spec = spec(name, &["shop.a", other]);
            let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
            assert_eq!(text(&pull(&mut subscription, SOON).await), "shop.a");
        }
        if is_oldest {
            let jetstream = server.nats().jetstream().await;
            let queue = Config {
                name: "QUEUE".to_owned(),
                subjects: vec!["jobs.>".to_owned()],
                retention: RetentionPolicy::WorkQueue,
                ..Config::default()
            };
            jetstream.create_stream(queue).await.expect("created");
            let refused = broker.subscribe(&spec("c", &["jobs.a", "jobs.a.b"])).await;
            assert_refused(refused, &["`jobs.a` and `jobs.a.b`", "upgrade the server"]);
        }
    }
}
