//! Opens the consumers of a [`SourceBroker`], such as RabbitMQ or Kafka.
//!
//! ```text
//! broker ──► source, in one process at a time ──► bounded queue in the database ──► handlers, in all processes
//! ```
//!
//! - The transfer takes its subjects from the queue's row, which has the subjects of all deployed versions of the
//!   service. Otherwise a process of an old version that holds the lease would skip the subjects of a new version.
//! - The transfer numbers the messages as they arrive, so a redelivered message gets a new number. That number cannot
//!   identify the message. A message without outbox's headers therefore needs an id from its broker or its handler, or
//!   the inbox cannot recognise a copy.

mod arrivals;
mod bound;
mod checks;
mod reader;
mod rewind;
mod watchdog;

use std::{sync::Arc, time::Duration};

use outbox_core::{
    broker::{
        Broker, BrokerError, BrokerInfo, ConsumerSpec, PublishingBroker, SourceBacklog,
        SourceBroker, SourceSpec, StartAt,
    },
    store::{InboxStore, Move, Process},
    subject::covers,
};

use self::{bound::Bound, checks::Declared, reader::SourceReader};
use super::{
    lost_commits::Recovery,
    problems::IngestProblems,
    subscription::{QueuedSubscription, Upstream},
    time_limit::with_time_limit,
    transfer::Transfer,
};
use crate::{
    SeaOrm,
    dead_letter::resolve,
    queue::{self, broker_error},
    registry::{self, Statuses},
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
    source.has_saga = !spec.sagas.is_empty();
    source.start_of_added = spec.start;
    broker.validate(&source)?;
    let info = Broker::Source(Arc::clone(broker)).describe();
    let lease = queue::transfer_lease(&source.name, &info);
    let problems = IngestProblems::default();
    let mut declared = Declared::Never;
    if queue::exists(store, &spec.name).await? {
        // The lease has a row only if a transfer has filled the queue from this broker before.
        let times_caught_up = queue::times_caught_up(store, &lease)
            .await
            .map_err(broker_error)?;
        if times_caught_up.is_some() {
            source.idle_for = idle_for(store, &spec.name, &source).await?;
            declared = Declared::Before;
        }
    } else {
        source.start = spec.start;
    }
    if spec.start != StartAt::Now {
        source.published_before = published_before(store, &info, &source).await?;
    }
    let idle_before = source.idle_for.unwrap_or_default();
    // The checks run before the queue is opened, so that a refused consumer adds no subject to the queue of a running one.
    checks::prepare(store, broker, &mut source, declared).await?;
    source.start = StartAt::Beginning;
    source.checkpoint = None;
    source.published_before.clear();

    let reader = SourceReader::new(
        store.clone(),
        Arc::clone(broker),
        source.clone(),
        idle_before,
        // A key limit needs the whole backlog, to find the newest message of a key and the messages of other tenants.
        spec.limits.key_limit.is_none().then(Bound::default),
        problems.clone(),
    );
    let recovery = if broker.can_rewind() {
        Recovery::BySource
    } else {
        Recovery::Impossible
    };
    Ok(QueuedSubscription {
        queue: queue::subscribe(store, spec, resolve::handled).await?,
        transfer: Some(Transfer::new(
            store, spec, &info, &problems, reader, recovery,
        )),
        upstream: Upstream::Source(Arc::clone(broker), source),
        problems,
    })
}

/// Returns the value for [`SourceSpec::published_before`], from the heartbeats of the service's relays.
async fn published_before(
    store: &SeaOrm,
    broker: &BrokerInfo,
    source: &SourceSpec,
) -> Result<Vec<String>, BrokerError> {
    // The heartbeats are read first. Otherwise another process could add a subject in between, and then publish it.
    let processes = registry::list(store, Statuses::OfOwnService).await;
    let processes = processes.map_err(broker_error)?;
    let level = queue::level(store, &source.name, tokio::time::Instant::now()).await;
    let known = level.map_err(broker_error)?.map(|level| level.subjects);
    let known = known.unwrap_or_default();
    let has_broker = |process: &&Process| {
        let own_target = process.description.targets.first();
        own_target.is_some_and(|target| target.broker.is_same(broker))
    };
    let is_new = |part: String| !known.iter().any(|filter| covers(filter, &part));
    let is_missed = |subject: &&String| {
        let relays = processes.iter().filter(has_broker);
        let mut published = relays.flat_map(|process| process.status.published_within(subject));
        published.any(is_new)
    };
    Ok(source.subjects.iter().filter(is_missed).cloned().collect())
}

/// Returns the value for [`SourceSpec::idle_for`]: the time since the consumer last handled a message.
///
/// The result is `None` if all subjects of `source` are new to the queue, because the consumer has then handled no
/// message of those subjects.
async fn idle_for(
    store: &SeaOrm,
    consumer: &str,
    source: &SourceSpec,
) -> Result<Option<Duration>, BrokerError> {
    let handled = store.handled(consumer).await.map_err(broker_error)?;
    let level = queue::level(store, &source.name, tokio::time::Instant::now())
        .await
        .map_err(broker_error)?;
    let has_known_subject = level.is_some_and(|level| {
        level
            .subjects
            .iter()
            .any(|known| source.subjects.contains(known))
    });
    Ok(handled
        .map(|ages| ages.latest)
        .filter(|_| has_known_subject))
}

/// Declares the new consumer of a move in the broker. Fails unless the old consumer has all earlier messages in the
/// database, because only those can be copied.
pub(super) async fn prepare_move(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    spec: &ConsumerSpec,
    Move { from, to, subjects }: &Move,
) -> Result<(), BrokerError> {
    let kind = broker.describe().kind;
    let exists = queue::exists(store, to).await?;
    if broker.can_rewind()
        && (exists || spec.subjects.len() > subjects.len() && spec.start != StartAt::Now)
    {
        return Err(BrokerError::configuration(format!(
            "consumer `{to}` cannot take over handlers of `{from}`, because {kind} has one position for all subjects of a \
             consumer. Move the handlers to a new consumer that has no other handlers, and add those in a later deploy"
        )));
    }
    let refuse = |why: String| {
        Err(BrokerError::configuration(format!(
            "consumer `{to}` cannot take over handlers of `{from}` yet, because {why}, and {kind} cannot give its messages \
             to another consumer. Pause the publishers with `outbox pause --relay`, let the old build empty the backlog of \
             `{from}`, and stop it. Then start this build, and resume the relays"
        )))
    };
    let processes = registry::list(store, Statuses::Omitted)
        .await
        .map_err(broker_error)?;
    let mut own = processes
        .iter()
        .filter(|process| store.service.name() == Some(&process.service));
    let has_handler = |process: &Process| {
        let mut taken = process
            .consumer(from)
            .into_iter()
            .flat_map(|old| &old.subjects);
        taken.any(|taken| {
            subjects
                .iter()
                .any(|moved| outbox_core::subject::overlaps(taken, moved))
        })
    };
    if own.any(|process| process.is_live() && has_handler(process)) {
        return refuse(format!("a process still runs them in `{from}`"));
    }
    let mut new = source_spec(store, to, spec.subjects.clone());
    new.start_of_added = StartAt::Now;
    new.start = if exists {
        StartAt::Beginning
    } else {
        StartAt::Now
    };
    checks::prepare(store, broker, &mut new, Declared::Never).await?;
    // The backlog is counted afterwards, so that each message reaches the new consumer, or is counted.
    match backlog(store, broker, from, subjects).await?.pending {
        0 => Ok(()),
        count => refuse(format!(
            "`{from}` has a backlog of {} there",
            outbox_core::internal::counted(count, "message")
        )),
    }
}

/// Makes the broker stop collecting the messages of `subject` for a consumer.
pub(crate) async fn unbind(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    consumer: &str,
    subject: &str,
) -> Result<(), BrokerError> {
    let removed = source_spec(store, consumer, vec![subject.to_owned()]);
    with_time_limit(broker, broker.unbind(&removed)).await
}

/// Counts the messages that wait for a consumer in the broker.
pub(super) async fn backlog(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    consumer: &str,
    subjects: &[String],
) -> Result<SourceBacklog, BrokerError> {
    with_time_limit(
        broker,
        broker.backlog(&source_spec(store, consumer, subjects.to_vec())),
    )
    .await
}

/// Removes a consumer from the broker, if this database has its queue.
pub(crate) async fn remove(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    consumer: &str,
) -> Result<(), BrokerError> {
    // Without a queue here, the consumer in the broker can belong to another database.
    if !queue::exists(store, consumer).await? {
        return Ok(());
    }
    with_time_limit(broker, broker.remove(&store.service.qualify(consumer))).await
}
