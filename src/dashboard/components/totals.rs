//! Sums the counts of all targets and consumers in an overview. A sum is `None` if its data could not be read.

use crate::{
    admin::{ConsumerOverview, HeldReason, Overview, TargetOverview},
    health::ProblemKind,
};

/// Sums a count over all targets. An overview has no targets if the outbox could not be read.
fn of_targets(overview: &Overview, count: impl Fn(&TargetOverview) -> u64) -> Option<u64> {
    (!overview.targets.is_empty()).then(|| overview.targets.iter().map(count).sum())
}

/// Counts the events that wait in the outbox and are not held.
pub(in crate::dashboard) fn outbox(overview: &Overview) -> Option<u64> {
    of_targets(overview, |target| target.backlog.pending)
}

pub(in crate::dashboard) fn held(overview: &Overview, reason: HeldReason) -> Option<u64> {
    of_targets(overview, |target| target.backlog.held(reason))
}

/// Counts the retrying events of the outbox and the retrying messages of all consumers.
pub(in crate::dashboard) fn retrying(overview: &Overview) -> Option<u64> {
    let of_consumers: u64 = overview
        .consumers
        .iter()
        .map(|consumer| consumer.retrying)
        .sum();
    Some(held(overview, HeldReason::Retrying)? + of_consumers)
}

pub(in crate::dashboard) fn dead_letters(overview: &Overview) -> Option<u64> {
    Some(overview.dead_messages? + held(overview, HeldReason::Dead)?)
}

/// Counts the messages that a consumer has not acknowledged, both pending and in flight.
pub(in crate::dashboard) fn backlog(consumer: &ConsumerOverview) -> Option<u64> {
    let progress = consumer.progress.as_ref()?;
    Some(progress.pending + progress.ack_pending)
}

/// Sums the backlogs of all consumers.
pub(in crate::dashboard) fn all_backlogs(overview: &Overview) -> Option<u64> {
    let is_incomplete = overview
        .problems
        .iter()
        .any(|problem| matches!(problem.kind(), ProblemKind::Broker | ProblemKind::Unknown));
    if is_incomplete || overview.targets.is_empty() {
        return None;
    }
    Some(overview.consumers.iter().filter_map(backlog).sum())
}

/// Counts the messages whose handlers have been running for more than five seconds. If `consumer` is `None`, the
/// messages of all consumers count.
pub(in crate::dashboard) fn long_running(overview: &Overview, consumer: Option<&str>) -> u64 {
    overview
        .processes
        .iter()
        .filter(|process| process.is_live())
        .flat_map(|process| &process.status.running)
        .filter(|message| consumer.is_none_or(|name| message.consumer == name))
        .count() as u64
}
