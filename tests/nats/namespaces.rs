//! A namespace separates subjects, streams, durables and dead letters on one server.

use outbox::{JetStream, StreamSpec};
use outbox_core::broker::{
    Inspect, MessageQuery, PublishingBroker, SubscribingBroker, WireMessage,
};
use outbox_tests::{NatsServer, count_messages, create_stream, eventually};
use serde_json::json;

use super::{
    SOON, assert_refused, dead_letter, message, owner, publish, publisher, pull, servers, shop,
    spec, text,
};

/// An event with the ordering key `key`.
fn event(text: &str) -> WireMessage {
    let mut event = message("shop.a", text);
    let id = event.id.expect("an id").to_string();
    event.headers.append("ce-id", id);
    for (name, value) in [
        ("ce-specversion", "1.0"),
        ("ce-source", "shop"),
        ("ce-type", "a"),
        ("ce-partitionkey", "key"),
    ] {
        event.headers.append(name, value);
    }
    event
}

#[tokio::test]
async fn namespaces_share_nothing() {
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    // A stream that outbox has not created does not record its namespace.
    create_stream(&jetstream, "BY_HAND", &["a_b.shop.>"]).await;
    let systems = [
        (shop(), "SHOP", ""),
        (shop().namespace("a"), "a_SHOP", "a_"),
        (JetStream::builder().namespace("a_b"), "BY_HAND", "a_b_"),
    ];
    let mails = spec("mails", &["shop.a"]);
    let mut brokers = Vec::new();
    for (builder, stream, prefix) in systems {
        let broker = builder.connect(server.nats().url()).await.expect("connect");
        let broker = broker.with_owner(&owner("shop", stream));
        let publisher = publisher(&broker).await;
        publisher.publish(event(stream)).await.expect("published");
        assert_eq!(publisher.stream_of("shop.a").await.as_deref(), Some(stream));
        let mut subscription = broker.subscribe(&mails).await.expect("subscribe");
        let delivered = pull(&mut subscription, SOON).await;
        assert_eq!(
            (&*delivered.message.subject, text(&delivered)),
            ("shop.a", stream)
        );
        assert_eq!(delivered.message.headers.get("outbox-namespace"), None);
        broker
            .copy_dead_letter(&dead_letter("mails", &delivered))
            .await
            .expect("stored");
        let durable = format!("{prefix}shop_mails");
        let on = jetstream.get_stream(stream).await.expect("the stream");
        on.consumer_info(durable).await.expect("the durable");
        assert_eq!(
            count_messages(&jetstream, &format!("{prefix}OUTBOX_DLQ_shop")).await,
            1
        );
        brokers.push((broker, stream));
    }
    for (broker, stream) in brokers {
        let found = broker
            .find(&MessageQuery::Key("key".to_owned()))
            .await
            .expect("a search");
        let found: Vec<_> = found
            .messages
            .iter()
            .map(|found| (&*found.origin.stream, found.waits_for.join(",")))
            .collect();
        assert_eq!(found, [(stream, "mails".to_owned())]);
        let consumers = broker.consumers().await.expect("a list");
        let consumers: Vec<_> = consumers
            .iter()
            .map(|consumer| (&*consumer.name, consumer.subjects.join(",")))
            .collect();
        assert_eq!(consumers, [("mails", "shop.a".to_owned())]);
    }
}

#[tokio::test]
async fn the_checks_of_operators_stay_in_their_namespace() {
    let server = NatsServer::start().await;
    let url = server.nats().url();
    let in_memory = StreamSpec::new("MY_MALL", ["mall.>"]).setting("storage", json!("memory"));
    let staging = JetStream::builder().namespace("staging").stream(in_memory);
    let staging = staging.connect(url).await.expect("connect");
    let production = shop().connect(url).await.expect("connect");
    assert_eq!(staging.server().await.expect("a server").warnings.len(), 1);
    assert!(
        production
            .server()
            .await
            .expect("a server")
            .warnings
            .is_empty()
    );
    let needs = outbox_core::internal::ServiceNeeds {
        publishes: vec!["shop.a".to_owned(), "mall.a".to_owned()],
        consumers: Vec::new(),
    };
    assert_eq!(
        staging.missing_rights(&needs).await.expect("checked"),
        ["no stream stores messages for subject `staging.shop.a`"]
    );

    let same_name = JetStream::builder()
        .namespace("staging_MY")
        .stream(StreamSpec::new("MALL", ["mall.>"]));
    assert_refused(
        same_name.connect(url).await,
        &["`staging_MY_MALL`", "namespace `staging`"],
    );
    for name in ["", "a.b", "a b", "*", "$JS", "_INBOX", &"a".repeat(65)] {
        assert_refused(shop().namespace(name).connect(url).await, &["namespace"]);
    }

    let other_spelling = url.replace("127.0.0.1", "user:secret@LOCALHOST");
    let same = JetStream::connect(other_spelling).await.expect("connect");
    assert_eq!(same.describe(), production.describe());
    assert!(!staging.describe().is_same(&production.describe()));
}

#[tokio::test]
async fn copies_and_transforms_stay_in_their_namespace() {
    for server in servers().await {
        let shop = StreamSpec::new("SHOP", ["shop.>"])
            .setting(
                "subject_transform",
                json!({ "src": "shop.>", "dest": "stored.>" }),
            )
            .setting("republish", json!({ "dest": "again.>" }));
        let sources = json!([{ "name": "SHOP", "subject_transforms": [{ "src": "stored.>", "dest": "sourced.>" }] }]);
        let builder = || {
            JetStream::builder()
                .namespace("staging")
                .stream(shop.clone())
                .stream(StreamSpec::new("AGAIN", ["again.>"]))
                .stream(StreamSpec::new("MIRROR", ["stored.>"]).setting(
                    "mirror",
                    json!({ "name": "SHOP", "filter_subject": "stored.a" }),
                ))
                .stream(
                    StreamSpec::new("SOURCED", ["sourced.>"]).setting("sources", sources.clone()),
                )
        };
        let broker = builder()
            .connect(server.nats().url())
            .await
            .expect("connect");
        let verifying = builder().topology(outbox::nats::Topology::Verify);
        verifying
            .connect(server.nats().url())
            .await
            .expect("nothing differs");
        publish(&publisher(&broker).await, "shop.a", "a").await;
        for (subject, stream, delivered_as) in [
            ("shop.a", "staging_SHOP", "stored.a"),
            ("stored.a", "staging_MIRROR", "stored.a"),
            ("sourced.a", "staging_SOURCED", "sourced.a"),
        ] {
            let mut subscription = broker
                .subscribe(&spec("c", &[subject]))
                .await
                .expect("subscribe");
            let delivered = pull(&mut subscription, SOON).await;
            assert_eq!(
                (&*delivered.origin.stream, &*delivered.message.subject),
                (stream, delivered_as)
            );
        }
        let jetstream = server.nats().jetstream().await;
        eventually("the republished message", SOON, async || {
            count_messages(&jetstream, "staging_AGAIN").await == 1
        })
        .await;
    }
}
