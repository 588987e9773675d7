//! The backlog in RabbitMQ or Kafka, for a tool that has only the database. The runtimes report it in their heartbeats.

use outbox_core::{
    Problem,
    broker::BrokerInfo,
    store::{Process, Sample},
};

use crate::admin::overview::ConsumerOverview;

/// A running consumer with fewer unread messages takes all that the broker has.
const NEARLY_EMPTY: u64 = 1000;

/// Adds the reported backlog to `consumer`. Returns a problem if no process has reported one, and messages can wait.
pub(super) fn add_backlog(
    consumer: &mut ConsumerOverview,
    broker: &BrokerInfo,
    processes: &[Process],
) -> Option<Problem> {
    let progress = consumer.progress.as_mut()?;
    progress.stream.clone_from(&broker.kind);
    let is_running = consumer.processes > 0 && consumer.paused.is_none();
    if is_running && progress.pending < NEARLY_EMPTY {
        return None;
    }
    let live = processes.iter().filter(|it| it.is_live());
    let samples = live.flat_map(|it| &it.status.samples);
    let recent = samples.filter(|it| it.minute + 1 >= Sample::current_minute());
    let own = recent.filter(|it| it.consumer.as_ref() == Some(&consumer.name));
    let reported = own.map(|it| (it.minute, it.pending)).max();
    progress.pending = progress.pending.max(reported.unwrap_or_default().1);
    let is_unknown = consumer.processes == 0 && reported.is_none();
    is_unknown.then(|| Problem::ConsumerInactive {
        consumer: consumer.name.clone(),
        count: None,
        looks_removed: false,
        since: None,
    })
}
