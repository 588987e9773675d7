//! The adapter behaves as the traits say.

use outbox::{Broker, RabbitMq, StartAt};
use outbox_core::{
    broker::{SourceBroker, SourceSpec},
    conformance::Setup,
};
use outbox_tests::{Database, shared_rabbitmq, unique};

use crate::conformance::{checks, fixture::Fixture};

async fn setup() -> Setup<RabbitMq> {
    let builder = RabbitMq::builder().exchange(unique("conf"));
    let broker = builder.connect(shared_rabbitmq().await.url()).await;
    Setup::new(broker.expect("connect"), "shop")
}

/// A message needs a queue.
async fn with_queue() -> Setup<RabbitMq> {
    let setup = setup().await;
    let mut spec = SourceSpec::default();
    spec.name = "shop.all".into();
    spec.subjects = vec!["shop.>".into()];
    spec.start = StartAt::Now;
    spec.ordered = false;
    setup.broker.declare(&spec).await.expect("declare");
    setup
}

async fn queued() -> Fixture {
    Fixture::open(
        Database::Postgres,
        Some(Broker::new(with_queue().await.broker)),
        "shop".to_owned(),
    )
    .await
}

outbox_core::broker_conformance!(with_queue, publishing);
outbox_core::broker_conformance!(setup, source);
checks!(queued, queued);
