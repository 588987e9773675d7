//! The consumers of a broker that delivers to the handlers.

use outbox_core::broker::{BrokerError, ConsumerSpec, SubscribingBroker, Subscription};

use super::{
    in_order::InOrder,
    input::Backfill,
    merged::Merged,
    problems::Problems,
    subscription::{QueuedSubscription, Upstream},
    transfer::Transfer,
};
use crate::{SeaOrm, dead_letter::resolve, queue};

/// Opens a consumer. It has a queue only if it needs one, or has needed one: other processes can still add messages to it.
pub(super) async fn subscribe(
    store: &SeaOrm,
    broker: &dyn SubscribingBroker,
    spec: &ConsumerSpec,
) -> Result<Box<dyn Subscription>, BrokerError> {
    let (direct, info, problems) = (
        broker.subscribe(spec).await?,
        broker.describe(),
        Problems::default(),
    );
    let transfer = if spec.order.is_some() {
        let streams = broker.subscribe(spec).await?.take_streams()?;
        let sources: Vec<_> = streams
            .into_iter()
            .map(|it| InOrder::new(it, spec, problems.clone()))
            .collect();
        Some(match <[_; 1]>::try_from(sources) {
            Ok([source]) => Transfer::new(store, spec, &info, &problems, source),
            Err(sources) => Transfer::new(store, spec, &info, &problems, Merged::new(sources)),
        })
    } else if direct.pending().await?.needs_backfill {
        Some(Transfer::new(
            store,
            spec,
            &info,
            &problems,
            Backfill(broker.subscribe(spec).await?),
        ))
    } else if queue::exists(store, &spec.name).await? {
        None
    } else {
        return Ok(direct);
    };
    Ok(Box::new(QueuedSubscription {
        // With its subjects, so that it misses nothing when the database becomes the broker.
        queue: queue::subscribe(store, spec, resolve::handled).await?,
        transfer,
        upstream: match spec.order {
            Some(_) => Upstream::Ordered(direct),
            None => Upstream::Direct(direct),
        },
        problems,
    }))
}
