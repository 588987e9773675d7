//! JetStream as a broker, on real servers that break, refuse, and hold strange things.

mod backfill;
mod cluster;
mod connecting;
mod dead_letters;
mod delivering;
mod hostile;
mod interop;
#[cfg(feature = "all")]
mod layouts;
mod moving;
mod namespaces;
mod new_leader;
mod ownership;
mod permissions;
mod positions;
mod publishing;
mod streams;
mod topology;

use std::{sync::Arc, time::Duration};

use outbox::{JetStream, StreamSpec, nats::JetStreamBuilder};
use outbox_core::broker::{
    BrokerError, BrokerErrorKind, ConsumerSpec, DeadLetter, DeadReason, Delivered, History, Owner,
    Publisher, PublishingBroker, RecordedStart, StartAt, Subscription, WireMessage,
};
use outbox_tests::{NatsConfig, NatsServer};
use uuid::Uuid;

const SOON: Duration = Duration::from_secs(10);
/// Until a broken connection is noticed and replaced.
const RECOVERY: Duration = Duration::from_secs(30);

/// A broker with a stream `SHOP` for `shop.>`.
fn shop() -> JetStreamBuilder {
    JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.>"]))
}

fn message(subject: &str, text: &str) -> WireMessage {
    WireMessage {
        id: Some(Uuid::new_v4()),
        subject: subject.to_owned(),
        payload: text.to_owned().into(),
        ..WireMessage::default()
    }
}

pub(crate) fn spec(name: &str, subjects: &[&str]) -> ConsumerSpec {
    ConsumerSpec {
        name: name.to_owned(),
        subjects: subjects.iter().map(|&subject| subject.to_owned()).collect(),
        ack_wait: Duration::from_secs(30),
        start: StartAt::Beginning,
        order: None,
        history: History::Unknown,
        recorded: RecordedStart::default(),
        keys: Default::default(),
        sagas: Default::default(),
        limits: Default::default(),
    }
}

/// A service in a database. The same database name gives the same installation.
fn owner(service: &str, database: &str) -> Owner {
    Owner::new(
        service.to_owned(),
        Uuid::new_v5(&Uuid::NAMESPACE_OID, database.as_bytes()),
        database.to_owned(),
    )
}

fn dead_letter(consumer: &str, delivered: &Delivered) -> DeadLetter {
    DeadLetter {
        consumer: consumer.to_owned(),
        origin: delivered.origin.clone(),
        message: delivered.message.clone(),
        reason: DeadReason::Rejected,
        error: "no".to_owned(),
        first_error: None,
        attempts: 1,
        deliveries: 1,
        replays: 0,
        first_failed_at: None,
        dead_at: std::time::SystemTime::now(),
    }
}

/// Asserts a configuration error whose text has all `parts`.
#[track_caller]
fn assert_refused<T>(result: Result<T, BrokerError>, parts: &[&str]) {
    let error = result.map(drop).expect_err("refused");
    let text = outbox_tests::chain(&error);
    assert_eq!(error.kind(), BrokerErrorKind::Configuration, "{text}");
    for part in parts {
        assert!(text.contains(part), "{part}: {text}");
    }
}

/// The oldest server that is supported, and the current one.
async fn servers() -> [NatsServer; 2] {
    [
        NatsServer::start_with(NatsConfig::default().oldest()).await,
        NatsServer::start().await,
    ]
}

async fn publisher(broker: &JetStream) -> Arc<dyn Publisher> {
    broker.publisher().await.expect("a publisher")
}

async fn publish(publisher: &Arc<dyn Publisher>, subject: &str, text: &str) {
    publisher
        .publish(message(subject, text))
        .await
        .expect("published");
}

/// Publishes one message, trying for as long as it takes.
async fn publish_at_last(publisher: &Arc<dyn Publisher>, subject: &str, text: &str) {
    let message = message(subject, text);
    outbox_tests::eventually("a confirmation", RECOVERY, async || {
        publisher.publish(message.clone()).await
    })
    .await;
}

async fn pull(subscription: &mut Box<dyn Subscription>, within: Duration) -> Delivered {
    let mut pulled = tokio::time::timeout(within, subscription.pull(1))
        .await
        .expect("a delivery in time")
        .expect("a delivery");
    assert_eq!(pulled.len(), 1);
    pulled.remove(0)
}

fn text(delivered: &Delivered) -> &str {
    std::str::from_utf8(&delivered.message.payload).expect("a payload in UTF-8")
}
