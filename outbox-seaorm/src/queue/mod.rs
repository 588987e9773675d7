//! The broker in the database: each consumer has a separate queue.
//!
//! | table | a row is |
//! |---|---|
//! | `outbox_stream` | the counter of the stream |
//! | `outbox_stream_message` | a message within the retention. Backfills and consumers on every instance read it |
//! | `outbox_queue` | a queue: its subjects, the number of its last message, and that of the last claimed one |
//! | `outbox_queue_message` | a message in one queue. Each queue numbers its messages consecutively |
//! | `outbox_queue_claim` | a message that was read and is not settled: its state, and when it is delivered again |
//!
//! The relay passes events to `publisher`, by default to its `RowWriter`. On PostgreSQL, one statement in
//! `delivery/short_path` then usually copies them into the stream and the queues. Otherwise a transaction in `enqueue`
//! does. Consumers fetch and settle the messages through `delivery`.
//!
//! A message gets its number under a lock on the queue's row. So the numbers become visible in order, and a consumer
//! that continues after the last claimed number misses nothing.
//!
//! To prevent deadlocks, all transactions lock in this order: lease, stream, queues by name, dead letter, messages,
//! claims.

pub(crate) mod blocked;
pub(crate) mod broadcast;
pub(crate) mod cancelled;
mod chain_watermarks;
pub(crate) mod claims;
pub(crate) mod consumer_queue;
pub(crate) mod consumers;
pub(crate) mod delivery;
mod enqueue;
mod error;
mod insert;
mod level;
pub(crate) mod message;
pub(crate) mod prefilter;
pub(crate) mod progress;
mod publisher;
pub(crate) mod queue_row;
pub(crate) mod replays;
mod saga_mark;
mod source_gate;
pub(crate) mod stream;
mod watermark;

use std::sync::Arc;

use async_trait::async_trait;
use outbox_core::{
    broker::{
        Broker, BrokerError, BrokerInfo, ConsumerSpec, DeliveryMode, Publisher, PublishingBroker,
    },
    error::StoreError,
};

use self::{consumer_queue::Queue, delivery::subscription::QueueSubscription};
use crate::SeaOrm;

#[cfg(feature = "testing")]
pub(crate) use self::stream::search::all;

pub(crate) use self::{
    enqueue::{TransferredPage, append_transferred, commit_with_copies, to_ascii},
    error::broker_error,
    insert::check_insert,
    level::{Level, level},
    publisher::writer,
    source_gate::{times_caught_up, transfer_lease},
    stream::retention::delete_old,
};

/// The broker in the database, as a relay sees it.
struct DatabaseBroker {
    store: SeaOrm,
}

impl SeaOrm {
    /// Returns the broker in this database. It needs no other server, and keeps one queue per consumer in tables.
    #[must_use]
    pub fn broker(&self) -> Broker {
        Broker::Database(Arc::new(DatabaseBroker {
            store: self.clone(),
        }))
    }
}

/// Returns whether a consumer has a queue.
pub(crate) async fn exists(store: &SeaOrm, consumer: &str) -> Result<bool, BrokerError> {
    let row = queue_row::get(store, &store.service.qualify(consumer)).await;
    Ok(row.map_err(broker_error)?.is_some())
}

/// Opens the queue of a consumer. Creates the queue if it is missing, and adds the subjects that it lacks.
pub(crate) async fn subscribe(
    store: &SeaOrm,
    spec: &ConsumerSpec,
    resolve: consumer_queue::ResolveReplay,
) -> Result<QueueSubscription, BrokerError> {
    consumers::register(store, spec)
        .await
        .map_err(broker_error)?;
    store.note_server().await.map_err(broker_error)?;
    #[cfg(feature = "testing")]
    let spec = &ConsumerSpec {
        order: spec
            .order
            .filter(|_| spec.sagas.is_empty() || store.inner.faults.orders_sagas()),
        ..spec.clone()
    };
    let mode = spec.delivery_mode();
    let needs_keys = match mode {
        DeliveryMode::Plain | DeliveryMode::GlobalLimit => false,
        _ => !spec.keys.is_empty(),
    };
    Ok(QueueSubscription::new(Queue {
        ack_wait: spec.ack_wait,
        mode,
        order: spec.order,
        sagas: Arc::new(spec.sagas.clone()),
        limits: Arc::new(spec.limits.clone()),
        resolve_replay: Some(resolve),
        keys: needs_keys.then(|| Arc::new(spec.keys.clone())),
        subjects: spec.subjects.as_slice().into(),
        ..Queue::named(store, store.service.qualify(&spec.name))
    }))
}

/// Returns whether a queue still copies older messages from the stream.
pub(crate) async fn is_backfilling(store: &SeaOrm, queue: &str) -> Result<bool, StoreError> {
    let row = queue_row::get(store, queue).await?;
    Ok(row.is_some_and(|row| row.state != queue_row::QueueState::Live))
}

#[async_trait]
impl PublishingBroker for DatabaseBroker {
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError> {
        Ok(Arc::new(publisher::DatabasePublisher::new(&self.store)))
    }

    fn describe(&self) -> BrokerInfo {
        BrokerInfo::database()
    }
}

/// Parses the `headers` column of a message, for the fuzz targets.
#[cfg(fuzzing)]
pub fn parse_headers(lines: &str) {
    message::headers(lines);
}
