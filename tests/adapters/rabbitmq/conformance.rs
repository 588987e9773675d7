//! The adapter behaves as the traits say.

use outbox::{RabbitMq, SeaOrm, StartAt, broker::QueuedBroker};
use outbox_core::{
    broker::{SourceBroker, SourceSpec},
    conformance::Setup,
    store::OrderedStore,
};
use outbox_tests::{Database, shared_rabbitmq, unique};

async fn setup() -> Setup<RabbitMq> {
    let builder = RabbitMq::builder().exchange(unique("conf"));
    let broker = builder.connect(shared_rabbitmq().await.url()).await;
    Setup::new(broker.expect("connect"), "shop")
}

/// A message needs a queue.
async fn with_queue() -> Setup<RabbitMq> {
    let setup = setup().await;
    let spec = SourceSpec {
        name: "shop.all".into(),
        subjects: vec!["shop.>".into()],
        start: StartAt::Now,
        ordered: false,
        ..SourceSpec::default()
    };
    setup.broker.declare(&spec).await.expect("declare");
    setup
}

async fn queued() -> Setup<QueuedBroker<RabbitMq>> {
    let db = Database::Postgres.fresh().await;
    let store = SeaOrm::new(db.connection.clone());
    store.migrate().await.expect("migrate");
    // The database is there for as long as the process.
    Box::leak(Box::new(db));
    Setup::new(store.queued(with_queue().await.broker), "shop")
}

outbox_core::broker_conformance!(with_queue, publishing);
outbox_core::broker_conformance!(setup, source);
outbox_core::broker_conformance!(queued, queued);
