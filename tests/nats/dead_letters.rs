//! The dead-letter stream: sizes, limits, and what is left over.

use std::time::Duration;

use async_nats::jetstream::stream::{DiscardPolicy, RetentionPolicy, StorageType};
use outbox::{JetStream, StreamSpec};
use outbox_core::broker::{
    BrokerErrorKind, DeadLetter, DeadReason, Delivered, SubscribingBroker, Subscription,
};
use outbox_tests::{NatsConfig, NatsServer, StoredMessage, read_stream};

use super::{SOON, message, publisher, pull, shop, spec};

const MAX_PAYLOAD: usize = 65_536;

fn letter(delivered: &Delivered) -> DeadLetter {
    let mut message = delivered.message.clone();
    message.headers = message
        .headers
        .iter()
        .filter(|(name, _)| *name != "Nats-Msg-Id")
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    DeadLetter {
        consumer: "c".to_owned(),
        origin: delivered.origin.clone(),
        message,
        reason: DeadReason::OutOfAttempts,
        error: "x".repeat(5_000),
        first_error: Some("first\r\nNats-Rollup: all\r\n\r\n".to_owned()),
        attempts: 5,
        deliveries: delivered.deliveries,
        replays: 0,
        first_failed_at: None,
        dead_at: std::time::SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000),
    }
}

async fn server() -> NatsServer {
    NatsServer::start_with(NatsConfig::default().max_payload(MAX_PAYLOAD)).await
}

pub(crate) async fn give_up(
    broker: &JetStream,
    subscription: &mut Box<dyn Subscription>,
    size: usize,
) -> DeadLetter {
    let mut large = message("shop.a", &"x".repeat(size));
    large.headers.append("ce-id", "1");
    large.headers.append("tenant", "acme");
    publisher(broker)
        .await
        .publish(large)
        .await
        .expect("published");
    let delivered = pull(subscription, SOON).await;
    let letter = letter(&delivered);
    broker.copy_dead_letter(&letter).await.expect("stored");
    broker
        .copy_dead_letter(&letter)
        .await
        .expect("stored again");
    delivered
        .handle
        .terminate("given up")
        .await
        .expect("terminated");
    letter
}

#[tokio::test]
async fn the_stream_keeps_each_letter_once_and_drops_none() {
    let server = NatsServer::start().await;
    let broker = shop().connect(server.nats().url()).await.expect("connect");
    drop(
        broker
            .subscribe(&spec("c", &["shop.a"]))
            .await
            .expect("subscribe"),
    );
    let jetstream = server.nats().jetstream().await;
    let stream = jetstream
        .get_stream("OUTBOX_DLQ")
        .await
        .expect("the stream");
    let config = &stream.cached_info().config;
    assert_eq!(config.retention, RetentionPolicy::Limits);
    assert_eq!(config.storage, StorageType::File);
    assert_eq!(config.discard, DiscardPolicy::New);
    assert!(config.discard_new_per_subject);
    assert_eq!(config.max_messages_per_subject, 1);
}

#[tokio::test]
async fn a_letter_of_any_size_is_copied_and_deleted() {
    let server = server().await;
    let broker = shop().connect(server.nats().url()).await.expect("connect");
    let mut subscription = broker
        .subscribe(&spec("c", &["shop.a"]))
        .await
        .expect("subscribe");
    for (size, messages) in [(60_000, 1), (65_400, 2)] {
        let sent = give_up(&broker, &mut subscription, size).await;
        broker.copy_dead_letter(&sent).await.expect("stored before");
        let stored = copies(&server).await;
        assert_eq!(stored.len(), messages, "{size}");
        assert!(stored[0].payload == sent.message.payload);
        assert!((1_000..=1_024).contains(&header(&stored[messages - 1], "outbox-error").len()));
        assert_eq!(
            header(&stored[messages - 1], "outbox-first-error"),
            "first\\r\\nNats-Rollup: all"
        );
        broker
            .delete_copy("c", &sent.origin)
            .await
            .expect("deleted");
        assert!(copies(&server).await.is_empty(), "{size}");
    }
}

async fn copies(server: &NatsServer) -> Vec<StoredMessage> {
    read_stream(&server.nats().jetstream().await, "OUTBOX_DLQ").await
}

fn header<'a>(copy: &'a StoredMessage, name: &str) -> &'a str {
    copy.headers.get(name).expect(name).as_str()
}

/// Headers near the limit leave no room for the history; they move to the body's message.
#[tokio::test]
async fn headers_near_their_limit_are_kept() {
    let server = NatsServer::start().await;
    let broker = shop().connect(server.nats().url()).await.expect("connect");
    let mut subscription = broker
        .subscribe(&spec("c", &["shop.a"]))
        .await
        .expect("subscribe");
    let mut large = message("shop.a", "a");
    for number in 0..64 {
        large
            .headers
            .append(format!("h{number:02}"), "x".repeat(1_000));
    }
    publisher(&broker)
        .await
        .publish(large.clone())
        .await
        .expect("published");
    let delivered = pull(&mut subscription, SOON).await;
    broker
        .copy_dead_letter(&letter(&delivered))
        .await
        .expect("stored");
    let letters = copies(&server).await;
    for (name, value) in large.headers.iter() {
        assert_eq!(header(&letters[0], name), value);
    }
}

/// Headers that mean something to the server or to us are not taken over from the original.
#[tokio::test]
async fn reserved_headers_are_not_taken_over() {
    let server = NatsServer::start().await;
    let broker = shop().connect(server.nats().url()).await.expect("connect");
    let mut subscription = broker
        .subscribe(&spec("c", &["shop.a"]))
        .await
        .expect("subscribe");
    let mut sly = message("shop.a", "a");
    sly.headers.append("Nats-Expected-Stream", "SHOP");
    sly.headers.append("outbox-reason", "rejected");
    sly.headers.append("Outbox-Consumer", "other");
    let id = sly.id;
    publisher(&broker)
        .await
        .publish(sly)
        .await
        .expect("published");
    let delivered = pull(&mut subscription, SOON).await;
    broker
        .copy_dead_letter(&letter(&delivered))
        .await
        .expect("stored");
    let letters = copies(&server).await;
    assert_eq!(header(&letters[0], "outbox-reason"), "out-of-attempts");
    assert_eq!(header(&letters[0], "outbox-consumer"), "c");
    assert_eq!(header(&letters[0], "outbox-message-id").parse().ok(), id);
    assert!(letters[0].headers.get("Outbox-Consumer").is_none());
    let stored = read_stream(&server.nats().jetstream().await, "OUTBOX_DLQ").await;
    assert!(
        stored[0]
            .headers
            .iter()
            .all(|(name, _)| !name.to_string().starts_with("Nats-"))
    );
}

/// A full queue refuses: nothing is dropped, and the caller knows.
#[tokio::test]
async fn a_full_queue_is_an_error() {
    let server = NatsServer::start().await;
    let broker = shop().connect(server.nats().url()).await.expect("connect");
    let mut subscription = broker
        .subscribe(&spec("c", &["shop.a"]))
        .await
        .expect("subscribe");
    let jetstream = server.nats().jetstream().await;
    let stream = jetstream
        .get_stream("OUTBOX_DLQ")
        .await
        .expect("the stream");
    let mut config = stream.cached_info().config.clone();
    config.max_messages = 1;
    jetstream.update_stream(config).await.expect("limited");
    let kept = give_up(&broker, &mut subscription, 10).await;
    publisher(&broker)
        .await
        .publish(message("shop.a", "b"))
        .await
        .expect("published");
    let delivered = pull(&mut subscription, SOON).await;
    let error = broker
        .copy_dead_letter(&letter(&delivered))
        .await
        .expect_err("full");
    assert_eq!(error.kind(), BrokerErrorKind::Refused, "{error}");
    // The one that is there is still recognised.
    broker.copy_dead_letter(&kept).await.expect("stored before");

    assert_eq!(copies(&server).await.len(), 1);
}

/// The queue is put back where it may be.
/// A replay died again, and its end was not recorded: its letter takes the place of the first one.
#[tokio::test]
async fn the_letter_of_a_replay_replaces_the_one_before() {
    let server = server().await;
    let broker = shop().connect(server.nats().url()).await.unwrap();
    let mut subscription = broker.subscribe(&spec("c", &["shop.a"])).await.unwrap();
    let first = give_up(&broker, &mut subscription, 10).await;
    let again = DeadLetter {
        replays: 1,
        dead_at: std::time::SystemTime::now(),
        error: "again".to_owned(),
        ..first
    };
    broker.copy_dead_letter(&again).await.unwrap();
    let letters = copies(&server).await;
    let found: Vec<_> = letters
        .iter()
        .map(|it| (header(it, "outbox-replays"), header(it, "outbox-error")))
        .collect();
    assert_eq!(found, [("1", "again")]);
}

#[tokio::test]
async fn a_missing_queue_is_made() {
    let server = NatsServer::start().await;
    let broker = shop().connect(server.nats().url()).await.expect("connect");
    let mut subscription = broker
        .subscribe(&spec("c", &["shop.a"]))
        .await
        .expect("subscribe");
    server
        .nats()
        .jetstream()
        .await
        .delete_stream("OUTBOX_DLQ")
        .await
        .expect("deleted");
    give_up(&broker, &mut subscription, 10).await;
    assert_eq!(copies(&server).await.len(), 1);
}

/// A letter is known by its message, not by a sequence that may be used again.
#[tokio::test]
async fn a_used_again_sequence_is_another_letter() {
    let server = NatsServer::start().await;
    let broker = shop().connect(server.nats().url()).await.expect("connect");
    let mut subscription = broker
        .subscribe(&spec("c", &["shop.a"]))
        .await
        .expect("subscribe");
    let first = give_up(&broker, &mut subscription, 10).await;
    let mut second = first.clone();
    second.origin.stored_at += Duration::from_micros(1);
    second.message.payload = "other".into();
    broker.copy_dead_letter(&second).await.expect("stored");
    let letters = copies(&server).await;
    assert_eq!(letters.len(), 2);
    assert_eq!(letters[1].payload, "other");
}

/// An account may require a size for each stream: it can be set for the dead letters as well, and the error
/// says how.
#[tokio::test]
async fn an_account_that_requires_sizes_gets_them() {
    let account = r#"accounts { SHOP {
        jetstream { max_store: 1G, max_memory: 1G, max_bytes_required: true }
        users: [ { user: app, password: app } ]
    } }"#;
    for config in [NatsConfig::default(), NatsConfig::default().oldest()] {
        let server = NatsServer::start_with(config.extra(account)).await;
        let url = server.nats().url().replace("nats://", "nats://app:app@");
        let error = shop().connect(&url).await.map(drop).expect_err("no size");
        assert_eq!(error.kind(), BrokerErrorKind::Configuration);
        assert!(
            error.to_string().contains("StreamSpec::max_bytes"),
            "{error}"
        );

        let sized = || {
            let stream = StreamSpec::new("SHOP", ["shop.>"]).max_bytes(10_000_000);
            JetStream::builder().stream(stream)
        };
        let spec = spec("c", &["shop.a"]);
        let broker = sized().connect(&url).await.expect("connect");
        let refused = broker.subscribe(&spec).await.map(drop);
        let error = refused.expect_err("no size").to_string();
        for part in ["`OUTBOX_DLQ`", "JetStreamBuilder::dead_letter_max_bytes"] {
            assert!(error.contains(part), "{error}");
        }

        let broker = sized().dead_letter_max_bytes(1_000_000);
        let broker = broker.connect(&url).await.expect("connect");
        let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
        give_up(&broker, &mut subscription, 10).await;
    }
}
