//! Opens the consumers of a broker that can deliver directly to the handlers, such as JetStream.

use outbox_core::broker::{BrokerError, BrokerInfo, ConsumerSpec, SubscribingBroker, Subscription};

use super::{
    in_order::InOrder,
    input::BackfillInput,
    merged::Merged,
    problems::IngestProblems,
    subscription::{QueuedSubscription, Upstream},
    transfer::Transfer,
};
use crate::{SeaOrm, dead_letter::resolve, queue};

/// The use that a consumer has for a queue in the database.
enum QueueUse {
    /// The handlers get all messages from the broker.
    None,
    /// All messages go through the queue, which keeps the order of their keys.
    Ordering,
    /// The older messages of an added subject go through the queue.
    Backfill,
    /// The consumer has needed a queue before. It keeps reading that queue, because other processes can still fill it.
    Leftover,
}

/// Opens a consumer, together with a queue and a transfer if the consumer needs them.
pub(super) async fn subscribe(
    store: &SeaOrm,
    broker: &dyn SubscribingBroker,
    spec: &ConsumerSpec,
) -> Result<Box<dyn Subscription>, BrokerError> {
    let direct = broker.subscribe(spec).await?;
    let info = broker.describe();
    let problems = IngestProblems::default();
    let queue_use = if spec.order.is_some() {
        QueueUse::Ordering
    } else if direct.pending().await?.needs_backfill {
        QueueUse::Backfill
    } else if queue::exists(store, &spec.name).await? {
        QueueUse::Leftover
    } else {
        QueueUse::None
    };
    let transfer = match queue_use {
        QueueUse::None => return Ok(direct),
        QueueUse::Leftover => None,
        QueueUse::Ordering => {
            let streams = broker.subscribe(spec).await?.take_streams()?;
            Some(ordered_transfer(store, spec, &info, &problems, streams))
        }
        QueueUse::Backfill => {
            let input = BackfillInput(broker.subscribe(spec).await?);
            Some(Transfer::new(store, spec, &info, &problems, input))
        }
    };
    Ok(Box::new(QueuedSubscription {
        // The queue gets the consumer's subjects, so that it misses no event when the database becomes the broker.
        queue: queue::subscribe(store, spec, resolve::handled).await?,
        transfer,
        upstream: match spec.order {
            Some(_) => Upstream::Ordered(direct),
            None => Upstream::Direct(direct),
        },
        problems,
    }))
}

/// Creates the transfer of an ordered consumer from its subscriptions, one per stream. Several streams are merged.
fn ordered_transfer(
    store: &SeaOrm,
    spec: &ConsumerSpec,
    broker: &BrokerInfo,
    problems: &IngestProblems,
    streams: Vec<Box<dyn Subscription>>,
) -> Transfer {
    let inputs: Vec<_> = streams
        .into_iter()
        .map(|stream| InOrder::new(stream, spec, problems.clone()))
        .collect();
    match <[_; 1]>::try_from(inputs) {
        Ok([input]) => Transfer::new(store, spec, broker, problems, input),
        Err(inputs) => Transfer::new(store, spec, broker, problems, Merged::new(inputs)),
    }
}
