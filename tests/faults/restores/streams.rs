//! A stream that can drop confirmed messages is refused, unless its `StreamSpec` asks for that.

use async_nats::jetstream::stream::{Config, DiscardPolicy, RetentionPolicy, StorageType};
use outbox::{Bus, JetStream, Running, StreamSpec};
use outbox_tests::{Database, NatsServer, chain};
use serde_json::json;

use crate::support::shop::{Script, shipping};

fn spec() -> StreamSpec {
    StreamSpec::new("SHOP", ["shop.>"])
}

async fn start(bus: &Bus, nats: &NatsServer, spec: StreamSpec) -> Result<Running, String> {
    let broker = JetStream::builder().stream(spec).connect(nats.nats().url());
    let broker = broker.await.map_err(|error| chain(&error))?;
    let runtime = bus.runtime().broker(broker).state(Script::always_ship());
    let running = runtime.consumer(shipping()).start().await;
    running.map_err(|error| chain(&error))
}

async fn is_refused_unless_asked_for(existing: Config, setting: &str, asking: StreamSpec) {
    let nats = NatsServer::start().await;
    let existing = Config {
        name: "SHOP".to_owned(),
        subjects: vec!["shop.>".to_owned()],
        ..existing
    };
    let jetstream = nats.nats().jetstream().await;
    jetstream.create_stream(existing).await.unwrap();
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let Err(error) = start(&bus, &nats, spec()).await else {
        panic!("the start accepts the stream's `{setting}`");
    };
    assert!(
        error.contains("`SHOP`") && error.contains(setting),
        "{error}"
    );
    let running = start(&bus, &nats, asking).await.unwrap();
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_in_memory_is_refused_unless_it_is_asked_for() {
    let existing = Config {
        storage: StorageType::Memory,
        ..Config::default()
    };
    let asking = spec().setting("storage", json!("memory"));
    Box::pin(is_refused_unless_asked_for(existing, "storage", asking)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_with_interest_retention_is_refused_unless_it_is_asked_for() {
    let existing = Config {
        retention: RetentionPolicy::Interest,
        ..Config::default()
    };
    let asking = spec().setting("retention", json!("interest"));
    Box::pin(is_refused_unless_asked_for(existing, "retention", asking)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_discards_old_messages_is_refused_unless_it_is_asked_for() {
    let existing = Config {
        max_messages: 100,
        discard: DiscardPolicy::Old,
        ..Config::default()
    };
    let asking = spec().setting("max_msgs", json!(100));
    let asking = asking.setting("discard", json!("old"));
    Box::pin(is_refused_unless_asked_for(existing, "discard", asking)).await;
}
