//! The broker in the database: each consumer has a separate queue.
//!
//! | table | a row is |
//! |---|---|
//! | `outbox_stream` | the counter of the stream |
//! | `outbox_stream_message` | a message within the retention, for consumers and handlers that are added later, and for those on every instance |
//! | `outbox_queue` | a queue: its subjects, the number of its last message, and that of the last one delivered |
//! | `outbox_queue_message` | a message in one queue. Each queue counts without gaps |
//! | `outbox_queue_claim` | a message that was read and is not settled: its state, and when it is delivered again |
//!
//! Numbers are given under a lock on the queue's row, so they become visible in order, and reading from the last
//! delivered number on misses nothing.
//!
//! All transactions lock in this order: lease, stream, queues by name, dead letter, messages, claims.

pub(crate) mod blocked;
pub(crate) mod broadcast;
mod claims;
pub(crate) mod consumer_queue;
pub(crate) mod consumers;
pub(crate) mod delivery;
mod enqueue;
mod error;
mod level;
pub(crate) mod message;
pub(crate) mod progress;
mod publisher;
pub(crate) mod queue_row;
pub(crate) mod replays;
mod source_gate;
pub(crate) mod stream;
mod watermark;

use std::sync::Arc;

use async_trait::async_trait;
use outbox_core::{
    broker::{Broker, BrokerError, BrokerInfo, ConsumerSpec, Publisher, PublishingBroker},
    error::StoreError,
};

use self::{consumer_queue::Queue, delivery::subscription::QueueSubscription};
use crate::SeaOrm;

#[cfg(feature = "testing")]
pub(crate) use self::stream::search::all;

pub(crate) use self::{
    enqueue::{add, check_insert},
    error::broker_error,
    level::{Level, count_blocked, level},
    publisher::writer,
    source_gate::{times_caught_up, transfer_lease},
    stream::retention::delete_old,
};

/// The broker in the database, as a relay sees it.
struct DatabaseBroker {
    store: SeaOrm,
}

impl SeaOrm {
    /// The broker in this database.
    #[must_use]
    pub fn broker(&self) -> Broker {
        Broker::Database(Arc::new(DatabaseBroker {
            store: self.clone(),
        }))
    }
}

/// Whether a consumer has a queue.
pub(crate) async fn exists(store: &SeaOrm, consumer: &str) -> Result<bool, BrokerError> {
    let head = queue_row::get(store, &store.service.qualify(consumer)).await;
    Ok(head.map_err(broker_error)?.is_some())
}

/// Opens the queue of a consumer. Creates it, or adds subjects to it, if that is needed.
pub(crate) async fn subscribe(
    store: &SeaOrm,
    spec: &ConsumerSpec,
    resolve: consumer_queue::ResolveReplay,
) -> Result<QueueSubscription, BrokerError> {
    consumers::register(store, spec)
        .await
        .map_err(broker_error)?;
    Ok(QueueSubscription::new(Queue {
        ack_wait: spec.ack_wait,
        order: spec.order,
        resolve_replay: Some(resolve),
        keys: (spec.order.is_some() && !spec.keys.is_empty()).then(|| Arc::new(spec.keys.clone())),
        subjects: spec.subjects.as_slice().into(),
        ..Queue::named(store, store.service.qualify(&spec.name))
    }))
}

/// Whether a queue still copies older messages from the stream.
pub(crate) async fn is_backfilling(store: &SeaOrm, queue: &str) -> Result<bool, StoreError> {
    let head = queue_row::get(store, queue).await?;
    Ok(head.is_some_and(|head| head.state != queue_row::QueueState::Live))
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

/// Reads the headers of a message.
#[cfg(fuzzing)]
pub fn parse_headers(lines: &str) {
    message::headers(lines);
}
