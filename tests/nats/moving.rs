//! Subjects that move to another stream, and streams that store messages differently from how they were
//! published.

use std::time::Duration;

use async_nats::jetstream::{
    Context,
    stream::{Config, SubjectTransform},
};
use outbox::{JetStream, StreamSpec, nats::Topology};
use outbox_core::broker::{
    BrokerErrorKind, ConsumerSpec, History, Inspect, StartAt, SubscribingBroker,
};
use outbox_tests::{NatsServer, Periods, create_stream, eventually, read_stream, shorten_periods};

use super::{SOON, positions::handle_until, publish, publisher, pull, servers, shop, spec, text};

/// Lets stream `MALL` carry `shop.>` instead of `SHOP`.
async fn move_subjects(jetstream: &Context) {
    let stream = jetstream.get_stream("SHOP").await.expect("the stream");
    let mut config = stream.cached_info().config.clone();
    config.subjects = vec!["old.>".to_owned()];
    jetstream.update_stream(config).await.expect("changed");
    create_stream(jetstream, "MALL", &["shop.>"]).await;
}

async fn consumers(jetstream: &Context, stream: &str) -> usize {
    let stream = jetstream.get_stream(stream).await.expect("the stream");
    stream.cached_info().state.consumer_count
}

async fn connect(server: &NatsServer) -> JetStream {
    JetStream::connect(server.nats().url())
        .await
        .expect("connect")
}

fn from_now() -> ConsumerSpec {
    ConsumerSpec {
        start: StartAt::Now,
        history: History::Empty,
        ..spec("c", &["shop.a"])
    }
}

#[tokio::test]
async fn a_consumer_follows_its_subject_to_another_stream() {
    for server in servers().await {
        let jetstream = server.nats().jetstream().await;
        create_stream(&jetstream, "SHOP", &["shop.>"]).await;
        let broker = connect(&server).await;
        let publisher = publisher(&broker).await;
        publish(&publisher, "shop.a", "before").await;
        let spec = from_now();
        let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
        publish(&publisher, "shop.a", "retried").await;
        publish(&publisher, "shop.a", "old").await;
        let retried = pull(&mut subscription, SOON).await;
        let delay = Duration::from_secs(12);
        retried.handle.nak(delay).await.expect("nak");
        move_subjects(&jetstream).await;
        publish(&publisher, "shop.a", "new").await;
        let seen = handle_until(&broker, &spec, &mut subscription, &["new"]).await;
        assert_eq!(seen, ["old", "retried", "new"]);
        assert_eq!(consumers(&jetstream, "SHOP").await, 0);
    }
}

/// After a restart as well the old stream comes first.
#[tokio::test]
async fn a_new_process_finishes_the_old_stream_first() {
    for server in servers().await {
        let jetstream = server.nats().jetstream().await;
        create_stream(&jetstream, "SHOP", &["shop.>"]).await;
        let broker = connect(&server).await;
        let publisher = publisher(&broker).await;
        let spec = from_now();
        drop(broker.subscribe(&spec).await.expect("subscribe"));
        publish(&publisher, "shop.a", "old").await;
        move_subjects(&jetstream).await;
        publish(&publisher, "shop.a", "new").await;
        let next = connect(&server).await;
        let mut subscription = next.subscribe(&spec).await.expect("subscribe");
        let seen = handle_until(&next, &spec, &mut subscription, &["new"]).await;
        assert_eq!(seen, ["old", "new"]);
        assert_eq!(consumers(&jetstream, "SHOP").await, 0);
    }
}

/// Nothing of the subject was ever stored in the old stream, so there is no telling when it moved.
#[tokio::test]
async fn a_consumer_that_has_moved_starts_again() {
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    create_stream(&jetstream, "SHOP", &["shop.>"]).await;
    let broker = connect(&server).await;
    drop(broker.subscribe(&from_now()).await.expect("subscribe"));
    move_subjects(&jetstream).await;
    for _ in 0..2 {
        drop(broker.subscribe(&from_now()).await.expect("it reads MALL"));
    }
    assert_eq!(consumers(&jetstream, "MALL").await, 1);
}

/// A subject moves, and the other subject of its consumer is now another consumer's. What the old stream holds of that
/// one delays nothing.
#[tokio::test]
async fn a_consumer_does_not_wait_for_subjects_of_others() {
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    create_stream(&jetstream, "SHOP", &["shop.a", "shop.b"]).await;
    let broker = connect(&server).await;
    let publisher = publisher(&broker).await;
    let both = spec("c", &["shop.a", "shop.b"]);
    drop(broker.subscribe(&both).await.expect("subscribe"));
    let mut config = jetstream
        .get_stream("SHOP")
        .await
        .expect("the stream")
        .cached_info()
        .config
        .clone();
    config.subjects = vec!["shop.b".into()];
    jetstream.update_stream(config).await.expect("changed");
    create_stream(&jetstream, "MALL", &["shop.a"]).await;
    publish(&publisher, "shop.b", "of another").await;
    publish(&publisher, "shop.a", "new").await;
    let spec = spec("c", &["shop.a"]);
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    // The other message is delivered, as that of any removed handler, and is never settled.
    while text(&pull(&mut subscription, SOON).await) != "new" {}
}

/// One subject moves before the other, by more than the margin of a durable's start. What the new stream has stored of it meanwhile is delivered.
#[tokio::test]
async fn subjects_that_move_one_after_the_other_lose_nothing() {
    shorten_periods(|periods| periods.start_margin = Duration::from_secs(1));
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    let carry = async |name: &str, subjects: &[&str]| {
        let stream = jetstream.get_stream(name).await.expect("the stream");
        let mut config = stream.cached_info().config.clone();
        config.subjects = subjects.iter().map(|&subject| subject.into()).collect();
        jetstream.update_stream(config).await.expect("changed");
    };
    create_stream(&jetstream, "SHOP", &["shop.a", "shop.b"]).await;
    let broker = connect(&server).await;
    let publisher = publisher(&broker).await;
    let spec = spec("c", &["shop.a", "shop.b"]);
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    publish(&publisher, "shop.a", "a1").await;
    carry("SHOP", &["shop.b"]).await;
    create_stream(&jetstream, "MALL", &["shop.a"]).await;
    publish(&publisher, "shop.a", "a2").await;
    // A new durable starts earlier than it has to.
    tokio::time::sleep(Periods::current().start_margin + Duration::from_secs(3)).await;
    publish(&publisher, "shop.b", "b1").await;
    carry("SHOP", &["old.b"]).await;
    carry("MALL", &["shop.a", "shop.b"]).await;
    publish(&publisher, "shop.b", "b2").await;
    let all = ["a1", "b1", "a2", "b2"];
    handle_until(&broker, &spec, &mut subscription, &all).await;
}

/// A stream may rename what it stores; the consumer's filter has to match the new names.
#[tokio::test]
async fn a_stream_that_renames_what_it_stores_is_read() {
    for server in servers().await {
        let jetstream = server.nats().jetstream().await;
        let renaming = |destination: &str| Config {
            name: "SHOP".to_owned(),
            subjects: vec!["shop.*".to_owned()],
            subject_transform: Some(SubjectTransform {
                source: "shop.*".to_owned(),
                destination: destination.to_owned(),
            }),
            ..Config::default()
        };
        for (number, (destination, stored)) in [
            ("stored.{{wildcard(1)}}", "stored.a"),
            ("shop.{{partition(1,1)}}.{{wildcard(1)}}", "shop.0.a"),
        ]
        .into_iter()
        .enumerate()
        {
            let _ = jetstream.delete_stream("SHOP").await;
            let config = renaming(destination);
            jetstream.create_stream(config).await.expect("created");
            let broker = connect(&server).await;
            let spec = spec(&format!("c{number}"), &["shop.a"]);
            let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
            let publisher = publisher(&broker).await;
            publish(&publisher, "shop.b", "b").await;
            publish(&publisher, "shop.a", "a").await;
            let delivered = pull(&mut subscription, SOON).await;
            assert_eq!(text(&delivered), "a");
            assert_eq!(delivered.message.subject, stored);
        }
        jetstream.delete_stream("SHOP").await.expect("deleted");
        let config = renaming("stored.{{splitfromleft(1,1)}}");
        jetstream.create_stream(config).await.expect("created");
        let broker = connect(&server).await;
        let error = broker.subscribe(&spec("c", &["shop.a"])).await;
        let error = error.map(drop).expect_err("refused");
        assert_eq!(error.kind(), BrokerErrorKind::Configuration, "{error}");
        for part in [
            "consumer `c`",
            "stream `SHOP`",
            "`subject_transform`",
            "`shop.a`",
        ] {
            assert!(error.to_string().contains(part), "{part}: {error}");
        }
    }
}

/// A stream that mirrors or sources others has no subjects, and is read if the code names it.
#[tokio::test]
async fn a_stream_that_copies_another_can_be_named() {
    for server in servers().await {
        let jetstream = server.nats().jetstream().await;
        let origin = shop().connect(server.nats().url()).await.expect("connect");
        for (copy, setting, value) in [
            ("MIRROR", "mirror", serde_json::json!({ "name": "SHOP" })),
            ("COPY", "sources", serde_json::json!([{ "name": "SHOP" }])),
        ] {
            let spec = spec("c", &["shop.a"]);
            for topology in [Topology::Ensure, Topology::Apply, Topology::Verify] {
                let stream = StreamSpec::new(copy, ["shop.>"]).setting(setting, value.clone());
                let builder = JetStream::builder().topology(topology).stream(stream);
                let broker = builder.connect(server.nats().url()).await.expect("connect");
                let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
                publish(&publisher(&origin).await, "shop.a", copy).await;
                loop {
                    let delivered = pull(&mut subscription, SOON).await;
                    assert_eq!(delivered.origin.stream, copy);
                    delivered.handle.ack().await.expect("acknowledged");
                    if text(&delivered) == copy {
                        break;
                    }
                }
            }
        }
        // Nobody reads the stream itself.
        assert_eq!(consumers(&jetstream, "SHOP").await, 0);
    }
}

/// With `subject_delete_marker_ttl` the server stores a marker where the last one of a subject has
/// aged out (from 2.11 on).
#[tokio::test]
async fn delete_markers_are_no_messages() {
    let server = NatsServer::start().await;
    let stream = StreamSpec::new("SHOP", ["shop.>"])
        .max_age(Duration::from_secs(1))
        .setting("allow_msg_ttl", serde_json::json!(true))
        .setting(
            "subject_delete_marker_ttl",
            serde_json::json!(60_000_000_000_u64),
        );
    let broker = JetStream::builder().stream(stream);
    let broker = broker.connect(server.nats().url()).await.expect("connect");
    let publisher = publisher(&broker).await;
    publish(&publisher, "shop.a", "aged").await;
    let jetstream = server.nats().jetstream().await;
    let marker = eventually("a marker", SOON, async || {
        let stored = read_stream(&jetstream, "SHOP").await;
        stored.into_iter().find_map(|message| {
            let reason = message.header("Nats-Marker-Reason")?;
            Some(reason.to_owned())
        })
    })
    .await;
    assert_eq!(marker, "MaxAge");
    let mut subscription = broker.subscribe(&spec("c", &["shop.a"])).await;
    let subscription = subscription.as_mut().expect("subscribe");
    publish(&publisher, "shop.a", "a").await;
    let delivered = pull(subscription, SOON).await;
    assert_eq!(text(&delivered), "a");
    delivered.handle.ack().await.expect("acknowledged");
    let pending = subscription.pending().await.expect("pending");
    assert_eq!((pending.pending, pending.ack_pending), (0, 0));
}

/// A consumer whose handlers are all busy has no open request: neither while they work, nor right after they have finished.
#[tokio::test]
async fn a_busy_consumer_is_not_called_unread() {
    for server in servers().await {
        let connect = async || shop().connect(server.nats().url()).await.expect("connect");
        let (busy, other) = (connect().await, connect().await);
        let mut working = busy
            .subscribe(&spec("busy", &["shop.a"]))
            .await
            .expect("subscribe");
        let mut reading = other
            .subscribe(&spec("c", &["shop.a"]))
            .await
            .expect("subscribe");
        for text in ["first", "second"] {
            publish(&publisher(&other).await, "shop.a", text).await;
        }
        pull(&mut reading, SOON).await;
        let in_flight = pull(&mut working, SOON).await;
        let consumers = other.consumers().await.expect("a list");
        assert_eq!((&*consumers[0].name, consumers[0].read), ("busy", None));
        in_flight.handle.ack().await.expect("acknowledged");
        let progress = outbox_tests::eventually("the acknowledgement", SOON, async || {
            let consumers = other.consumers().await.expect("a list");
            consumers
                .into_iter()
                .find(|consumer| consumer.name == "busy" && consumer.ack_pending == 0)
        })
        .await;
        assert_ne!(progress.read, Some(false));
    }
}
