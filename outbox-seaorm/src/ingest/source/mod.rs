//! The consumers of a [`SourceBroker`], such as RabbitMQ or Kafka.
//!
//! ```text
//! broker ──► source, in one process at a time ──► bounded queue in the database ──► handlers, in all processes
//! ```
//!
//! - The queue's row has the subjects of all builds. The source reads them from there, because an old build can have the lease.
//! - Positions are numbers of the queue, so they cannot identify a message. A plain message needs an id from its broker or its handler.

mod arrivals;
mod bound;
mod checks;
mod reader;
mod watch;

use std::sync::Arc;

use outbox_core::{
    broker::{
        Broker, BrokerError, ConsumerSpec, PublishingBroker, SourceBacklog, SourceBroker,
        SourceSpec, StartAt,
    },
    store::InboxStore,
};

use self::reader::Reader;
use super::{
    problems::Problems,
    subscription::{QueuedSubscription, Upstream},
    time_limit::answer,
    transfer::Transfer,
};
use crate::{
    SeaOrm,
    dead_letter::resolve,
    queue::{self, broker_error},
};

fn source_spec(store: &SeaOrm, consumer: &str, subjects: Vec<String>) -> SourceSpec {
    let mut spec = SourceSpec::default();
    spec.name = store.service.qualify(consumer);
    spec.subjects = subjects;
    spec
}

pub(super) async fn subscribe(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    spec: &ConsumerSpec,
) -> Result<QueuedSubscription, BrokerError> {
    let mut source = source_spec(store, &spec.name, spec.subjects.clone());
    source.ordered = spec.order.is_some();
    broker.validate(&source)?;
    let info = Broker::Source(Arc::clone(broker)).describe();
    let lease = queue::transfer_lease(&source.name, &info);
    let (problems, mut was_declared) = (Problems::default(), false);
    // The row of the lease shows that a transfer has filled the queue from this broker before.
    if !queue::exists(store, &spec.name).await? {
        source.start = spec.start;
    } else if queue::times_caught_up(store, &lease)
        .await
        .map_err(broker_error)?
        .is_some()
    {
        let handled = store.handled(&spec.name).await.map_err(broker_error)?;
        let level = queue::level(store, &source.name, tokio::time::Instant::now())
            .await
            .map_err(broker_error)?;
        // No message of a new subject was handled.
        let is_known = level.is_some_and(|it| {
            it.subjects
                .iter()
                .any(|known| source.subjects.contains(known))
        });
        source.idle_for = handled.map(|ages| ages.latest).filter(|_| is_known);
        was_declared = true;
    }
    // First, so that a refused consumer adds no subject to the queue of a running one.
    checks::prepare(store, broker, &mut source, was_declared).await?;
    (source.start, source.checkpoint) = (StartAt::Beginning, None);

    let reader = Reader::new(
        store.clone(),
        Arc::clone(broker),
        source.clone(),
        problems.clone(),
    );
    Ok(QueuedSubscription {
        queue: queue::subscribe(store, spec, resolve::handled).await?,
        transfer: Some(Transfer::new(store, spec, &info, &problems, reader)),
        upstream: Upstream::Source(Arc::clone(broker), source),
        problems,
    })
}

/// Lets the broker stop keeping a subject for a consumer.
pub(crate) async fn unbind(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    consumer: &str,
    subject: &str,
) -> Result<(), BrokerError> {
    let removed = source_spec(store, consumer, vec![subject.to_owned()]);
    answer(broker, broker.unbind(&removed)).await
}

/// Counts the messages that wait for a consumer in the broker.
pub(super) async fn backlog(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    consumer: &str,
    subjects: &[String],
) -> Result<SourceBacklog, BrokerError> {
    answer(
        broker,
        broker.backlog(&source_spec(store, consumer, subjects.to_vec())),
    )
    .await
}

pub(crate) async fn remove(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    consumer: &str,
) -> Result<(), BrokerError> {
    // Without a queue here, the consumer in the broker can belong to another database.
    if !queue::exists(store, consumer).await? {
        return Ok(());
    }
    answer(broker, broker.remove(&store.service.qualify(consumer))).await
}
