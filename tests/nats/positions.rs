//! Where a consumer goes on when the server has lost its durable, or a part of its stream.

use std::time::Duration;

use async_nats::jetstream::stream::{Config, ConsumerLimits, RetentionPolicy};
use outbox::{JetStream, nats::Topology};
use outbox_core::broker::{
    BrokerErrorKind, ConsumerSpec, History, StartAt, SubscribingBroker, Subscription,
};
use outbox_tests::{NatsServer, Proxy, eventually};

use super::{
    RECOVERY, SOON, publish, publish_at_last, publisher, pull as pull_one, servers, shop, spec,
    text,
};

/// A consumer that starts with what is stored from then on.
fn from_now(name: &str) -> ConsumerSpec {
    ConsumerSpec {
        start: StartAt::Now,
        history: History::Empty,
        ..spec(name, &["shop.a"])
    }
}

/// Handles messages, opening the subscription whenever it ends, until all of `expected` have come.
/// Returns all that came.
pub(crate) async fn handle_until(
    broker: &JetStream,
    spec: &ConsumerSpec,
    subscription: &mut Box<dyn Subscription>,
    expected: &[&str],
) -> Vec<String> {
    let mut seen = Vec::new();
    let all = async {
        while !expected
            .iter()
            .all(|text| seen.iter().any(|seen| seen == text))
        {
            match subscription.pull(1).await {
                Ok(pulled) => {
                    for delivered in pulled {
                        delivered.handle.ack().await.expect("acknowledged");
                        seen.push(text(&delivered).to_owned());
                    }
                }
                Err(error) => {
                    eprintln!("{error}");
                    *subscription = eventually("a subscription", RECOVERY, async || {
                        broker.subscribe(spec).await
                    })
                    .await;
                }
            }
        }
    };
    let in_time = tokio::time::timeout(RECOVERY, all).await.is_ok();
    assert!(in_time, "expected {expected:?}, got {seen:?}");
    seen
}

async fn delete_durable(server: &NatsServer, name: &str) {
    let jetstream = server.nats().jetstream().await;
    let stream = jetstream.get_stream("SHOP").await.expect("the stream");
    stream.delete_consumer(name).await.expect("deleted");
}

#[tokio::test]
async fn a_durable_that_is_made_again_goes_on_where_the_old_one_stood() {
    for server in servers().await {
        let broker = shop().connect(server.nats().url()).await.expect("connect");
        let publisher = publisher(&broker).await;
        publish(&publisher, "shop.a", "before").await;
        let spec = from_now("c");
        let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
        for text in ["1", "2", "3", "4"] {
            publish(&publisher, "shop.a", text).await;
        }
        let done = pull_one(&mut subscription, SOON).await;
        done.handle.ack().await.expect("acknowledged");
        for _ in 0..2 {
            let failed = pull_one(&mut subscription, SOON).await;
            let hour = Duration::from_secs(3_600);
            failed.handle.nak(hour).await.expect("nak");
        }
        subscription.pending().await.expect("pending");
        delete_durable(&server, "c").await;
        publish(&publisher, "shop.a", "5").await;
        let seen = handle_until(&broker, &spec, &mut subscription, &["2", "3", "4", "5"]).await;
        assert_eq!(seen, ["2", "3", "4", "5"]);
        // The next process takes it as it is.
        let next = shop().connect(server.nats().url()).await.expect("connect");
        drop(next.subscribe(&spec).await.expect("subscribe"));
    }
}

/// The numbers of a stream that is gone mean nothing in the one that took its place.
#[tokio::test]
async fn a_stream_that_was_made_anew_is_read_from_its_beginning() {
    for server in servers().await {
        let broker = shop().connect(server.nats().url()).await.expect("connect");
        let spec = from_now("c");
        let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
        let before = publisher(&broker).await;
        for text in ["1", "2", "3"] {
            publish(&before, "shop.a", text).await;
            let delivered = pull_one(&mut subscription, SOON).await;
            delivered.handle.ack().await.expect("acknowledged");
        }
        subscription.pending().await.expect("pending");
        server.wipe().await;
        let other = shop().connect(server.nats().url()).await.expect("connect");
        let publisher = publisher(&other).await;
        let new = ["4", "5", "6", "7", "8"];
        for text in new {
            publish_at_last(&publisher, "shop.a", text).await;
        }
        let seen = handle_until(&broker, &spec, &mut subscription, &new).await;
        assert_eq!(seen, new);
    }
}

/// A process that finds no durable cannot know whether the consumer is new; its inbox does.
#[tokio::test]
async fn a_lost_durable_is_told_from_a_new_consumer() {
    for server in servers().await {
        let broker = shop().connect(server.nats().url()).await.expect("connect");
        publish(&publisher(&broker).await, "shop.a", "missed").await;
        let unknown = ConsumerSpec {
            history: History::Unknown,
            ..from_now("c")
        };
        let error = broker.subscribe(&unknown).await.map(drop);
        let error = error.expect_err("its history is asked for");
        assert_eq!(error.kind(), BrokerErrorKind::PositionLost, "{error}");
        let known = ConsumerSpec {
            order: None,
            history: History::Handled {
                oldest: Duration::from_secs(60),
                latest: Duration::from_secs(30),
            },
            ..unknown.clone()
        };
        let mut subscription = broker.subscribe(&known).await.expect("subscribe");
        assert_eq!(text(&pull_one(&mut subscription, SOON).await), "missed");
        // Once there is a durable, nothing has to be known.
        drop(broker.subscribe(&unknown).await.expect("subscribe"));

        let new = ConsumerSpec {
            name: "new".to_owned(),
            ..from_now("new")
        };
        let subscription = broker.subscribe(&new).await.expect("subscribe");
        assert_eq!(subscription.pending().await.expect("pending").pending, 0);
    }
}

/// A power cut takes the stream's last messages, and the durable's position survives it. New messages get
/// the numbers of those that were lost.
#[tokio::test]
async fn a_durable_ahead_of_its_stream_misses_nothing() {
    for retention in [RetentionPolicy::Limits, RetentionPolicy::Interest] {
        for server in servers().await {
            for new in [["n1", "n2"].as_slice(), &["m1", "m2", "m3", "m4", "m5"]] {
                ahead(&server, retention, new).await;
            }
        }
    }
}

async fn ahead(server: &NatsServer, retention: RetentionPolicy, new: &[&str]) {
    let jetstream = server.nats().jetstream().await;
    let _ = jetstream.delete_stream("SHOP").await;
    let config = Config {
        name: "SHOP".to_owned(),
        subjects: vec!["shop.>".to_owned()],
        retention,
        ..Config::default()
    };
    jetstream.create_stream(config).await.expect("created");
    let asking = || {
        let stream = outbox::StreamSpec::new("SHOP", ["shop.>"])
            .setting("retention", serde_json::json!(retention));
        outbox::JetStream::builder().stream(stream)
    };
    let proxy = Proxy::start(server.nats().url()).await;
    let broker = asking().connect(proxy.through(server.nats().url())).await;
    let broker = broker.expect("connect");
    let direct = asking()
        .connect(server.nats().url())
        .await
        .expect("connect");
    let spec = from_now("c");
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    let before = publisher(&direct).await;
    let handle_one = async |subscription: &mut Box<dyn Subscription>, text: &str| {
        publish(&before, "shop.a", text).await;
        let delivered = pull_one(subscription, SOON).await;
        delivered.handle.ack().await.expect("acknowledged");
    };
    handle_one(&mut subscription, "1").await;
    // A message that waits for its retry must not be forgotten either.
    publish(&before, "shop.a", "retried").await;
    let retried = pull_one(&mut subscription, SOON).await;
    let hour = Duration::from_secs(3_600);
    retried.handle.nak(hour).await.expect("nak");
    server.save();
    for text in ["3", "4", "5"] {
        handle_one(&mut subscription, text).await;
    }
    proxy.cut().await;
    server.lose_messages_since_saved().await;
    // Stored before the consumer is back.
    let after = publisher(&direct).await;
    for text in new {
        publish_at_last(&after, "shop.a", text).await;
    }
    proxy.restore().await;
    let seen = handle_until(&broker, &spec, &mut subscription, new).await;
    eprintln!("{retention:?} {new:?}: {seen:?}");
    // It stands right now, and is not made again and again. Once more it may be: a server that corrects the
    // position itself may have delivered the last messages before the two were compared.
    drop(broker.subscribe(&spec).await.expect("subscribe"));
    let made = async || {
        let stream = jetstream.get_stream("SHOP").await.expect("the stream");
        stream
            .consumer_info("c")
            .await
            .expect("the durable")
            .created
    };
    let first = made().await;
    drop(broker.subscribe(&spec).await.expect("subscribe"));
    let other = asking()
        .connect(server.nats().url())
        .await
        .expect("connect");
    drop(other.subscribe(&spec).await.expect("subscribe"));
    assert_eq!(made().await, first);
}

/// The same for a process that was not there: it asks for what the inbox knows.
#[tokio::test]
async fn a_new_process_notices_a_durable_ahead_of_its_stream() {
    let [oldest, _] = servers().await;
    let spec = from_now("c");
    let broker = shop().connect(oldest.nats().url()).await.expect("connect");
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    let before = publisher(&broker).await;
    oldest.save();
    for text in ["1", "2", "3"] {
        publish(&before, "shop.a", text).await;
        let delivered = pull_one(&mut subscription, SOON).await;
        delivered.handle.ack().await.expect("acknowledged");
    }
    drop((subscription, broker, before));
    oldest.lose_messages_since_saved().await;
    let broker = shop().connect(oldest.nats().url()).await.expect("connect");
    publish_at_last(&publisher(&broker).await, "shop.a", "new").await;

    let verifying = shop().topology(Topology::Verify);
    let broker = verifying
        .connect(oldest.nats().url())
        .await
        .expect("connect");
    let known = ConsumerSpec {
        order: None,
        history: History::Handled {
            oldest: Duration::from_secs(60),
            latest: Duration::from_secs(1),
        },
        ..spec
    };
    let mut subscription = broker.subscribe(&known).await.expect("subscribe");
    assert_eq!(text(&pull_one(&mut subscription, SOON).await), "new");
}

/// The server gives a consumer what its stream's `consumer_limits` say.
#[tokio::test]
async fn a_stream_that_lets_durables_expire_is_refused() {
    for server in servers().await {
        let jetstream = server.nats().jetstream().await;
        let config = |inactive_threshold| Config {
            name: "SHOP".to_owned(),
            subjects: vec!["shop.>".to_owned()],
            consumer_limits: Some(ConsumerLimits {
                inactive_threshold,
                max_ack_pending: 100,
            }),
            ..Config::default()
        };
        let expiring = config(Duration::from_secs(5));
        jetstream.create_stream(expiring).await.expect("created");
        let spec = spec("c", &["shop.a"]);
        for topology in [Topology::Ensure, Topology::Apply, Topology::Ensure] {
            let broker = JetStream::builder().topology(topology);
            let broker = broker.connect(server.nats().url()).await.expect("connect");
            let error = broker
                .subscribe(&spec)
                .await
                .map(drop)
                .expect_err("refused");
            assert_eq!(error.kind(), BrokerErrorKind::Configuration, "{error}");
            for part in ["consumer `c`", "stream `SHOP`", "`consumer_limits`", "5s"] {
                assert!(error.to_string().contains(part), "{part}: {error}");
            }
        }
        // Without it the durable lives for ever, and the other limit does not reach it.
        let lasting = config(Duration::ZERO);
        jetstream.update_stream(lasting).await.expect("changed");
        for topology in [Topology::Ensure, Topology::Verify] {
            let broker = JetStream::builder().topology(topology);
            let broker = broker.connect(server.nats().url()).await.expect("connect");
            drop(broker.subscribe(&spec).await.expect("subscribe"));
        }
        let stream = jetstream.get_stream("SHOP").await.expect("the stream");
        let config = stream.consumer_info("c").await.expect("the durable").config;
        assert_eq!(config.inactive_threshold, Duration::ZERO);
        assert_eq!(config.max_ack_pending, -1);
    }
}
