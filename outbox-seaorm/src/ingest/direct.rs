//! Opens the consumers of a broker that can deliver directly to the handlers, such as JetStream.

use outbox_core::{
    broker::{
        BrokerError, BrokerInfo, ConsumerSpec, DeliveryMode, SubscribingBroker, Subscription,
    },
    store::Move,
};

use super::{
    in_order::InOrder,
    input::BackfillInput,
    lost_commits::Recovery,
    merged::Merged,
    problems::IngestProblems,
    queueless::QueuelessSubscription,
    subscription::{QueuedSubscription, Upstream},
    transfer::Transfer,
};
use crate::{
    SeaOrm,
    dead_letter::resolve,
    inbox::prune,
    queue::{self, broker_error},
    service_record::subscriptions,
};

/// Opens a consumer. If the consumer needs them, also opens a queue in the database, and a [`Transfer`] that fills the
/// queue from the broker.
///
/// A consumer with a transfer subscribes to the broker twice, because the transfer runs in a separate task and owns its
/// subscription. The first subscription, `direct`, stays with the consumer. It reports the backlog and problems, and
/// the handlers of a consumer without order and slots pull from it.
pub(super) async fn subscribe(
    store: &SeaOrm,
    broker: &dyn SubscribingBroker,
    spec: &ConsumerSpec,
) -> Result<Box<dyn Subscription>, BrokerError> {
    let direct = broker.subscribe(spec).await?;
    let info = broker.describe();
    let problems = IngestProblems::default();
    let mode = spec.delivery_mode();
    let transfer = match mode {
        DeliveryMode::Ordered | DeliveryMode::OrderedWithGlobalLimit => {
            let streams = broker.subscribe(spec).await?.take_streams()?;
            Some(ordered_transfer(store, spec, &info, &problems, streams))
        }
        // The streams are not merged by time, so that one stream that does not answer holds up no other.
        DeliveryMode::GlobalLimit | DeliveryMode::KeyLimit => {
            let input = InOrder::new(broker.subscribe(spec).await?, spec, problems.clone());
            Some(Transfer::new(
                store,
                spec,
                &info,
                &problems,
                input,
                recovery(spec),
            ))
        }
        // A subject was added to the consumer. The stream's older messages of that subject go through the queue.
        DeliveryMode::Plain if direct.pending().await?.needs_backfill => {
            let input = BackfillInput(broker.subscribe(spec).await?);
            Some(Transfer::new(
                store,
                spec,
                &info,
                &problems,
                input,
                recovery(spec),
            ))
        }
        // The consumer has needed a queue before. It keeps reading that queue, because other processes can still fill it.
        DeliveryMode::Plain if queue::exists(store, &spec.name).await? => None,
        DeliveryMode::Plain => {
            return Ok(Box::new(QueuelessSubscription::new(
                store, &spec.name, direct,
            )));
        }
    };
    Ok(Box::new(QueuedSubscription {
        // The queue gets the consumer's subjects, although the transfer does not need them. If the service later
        // switches to the broker in the database, the relay then writes into this queue from the first event on.
        queue: queue::subscribe(store, spec, resolve::handled).await?,
        transfer,
        upstream: match mode {
            DeliveryMode::Plain => Upstream::Direct(direct),
            _ => Upstream::Transferred(direct),
        },
        problems,
    }))
}

fn recovery(spec: &ConsumerSpec) -> Recovery {
    spec.recorded
        .comparer
        .clone()
        .map_or(Recovery::Impossible, Recovery::ByComparison)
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
        Ok([input]) => Transfer::new(store, spec, broker, problems, input, recovery(spec)),
        Err(inputs) => Transfer::new(
            store,
            spec,
            broker,
            problems,
            Merged::new(inputs),
            recovery(spec),
        ),
    }
}

/// Deletes a durable that an earlier start has created for the moved subjects, and that has delivered nothing. The consumer
/// then begins at the position of the old one.
pub(super) async fn prepare_move(
    store: &SeaOrm,
    broker: &dyn SubscribingBroker,
    planned: &Move,
) -> Result<(), BrokerError> {
    let Move { from, to, subjects } = planned;
    let Ok(Some(progress)) = broker.progress(to, subjects).await else {
        return Ok(());
    };
    let is_unused = progress.windows.iter().all(|window| window.deliveries == 0);
    if !is_unused
        || !progress
            .subjects
            .iter()
            .all(|subject| subjects.contains(subject))
    {
        return Ok(());
    }
    // Another process can have recorded this move meanwhile, and has then created the durable.
    let recorded = subscriptions::read(store).await.map_err(broker_error)?;
    if subjects
        .iter()
        .all(|subject| recorded.inbox(to, subject) != recorded.inbox(from, subject))
    {
        broker.remove_consumer(to).await?;
        prune::forget_consumer(store, to)
            .await
            .map_err(broker_error)?;
    }
    Ok(())
}
