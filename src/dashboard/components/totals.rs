//! Sums over the targets and consumers of an overview. `None` means unknown.

use crate::{
    admin::{ConsumerOverview, HeldReason, Overview, TargetOverview},
    health::ProblemKind,
};

fn of_targets(overview: &Overview, count: impl Fn(&TargetOverview) -> u64) -> Option<u64> {
    (!overview.targets.is_empty()).then(|| overview.targets.iter().map(count).sum())
}

pub(in crate::dashboard) fn outbox(overview: &Overview) -> Option<u64> {
    of_targets(overview, |target| target.backlog.pending)
}

pub(in crate::dashboard) fn held(overview: &Overview, reason: HeldReason) -> Option<u64> {
    of_targets(overview, |target| target.backlog.held(reason))
}

/// Events of the outbox and messages of consumers.
pub(in crate::dashboard) fn retrying(overview: &Overview) -> Option<u64> {
    let of_consumers: u64 = overview.consumers.iter().map(|it| it.retrying).sum();
    Some(held(overview, HeldReason::Retrying)? + of_consumers)
}

pub(in crate::dashboard) fn dead_letters(overview: &Overview) -> Option<u64> {
    Some(overview.dead_messages? + held(overview, HeldReason::Dead)?)
}

/// The messages that a consumer has not acknowledged.
pub(in crate::dashboard) fn backlog(consumer: &ConsumerOverview) -> Option<u64> {
    consumer
        .progress
        .as_ref()
        .map(|it| it.pending + it.ack_pending)
}

pub(in crate::dashboard) fn all_backlogs(overview: &Overview) -> Option<u64> {
    let is_unread = overview
        .problems
        .iter()
        .any(|it| matches!(it.kind(), ProblemKind::Broker | ProblemKind::Unknown));
    (!is_unread && !overview.targets.is_empty())
        .then(|| overview.consumers.iter().filter_map(backlog).sum())
}

/// The messages whose handlers have been running for more than five seconds: those of one consumer, or all.
pub(in crate::dashboard) fn running(overview: &Overview, consumer: Option<&str>) -> u64 {
    let live = overview
        .processes
        .iter()
        .filter(|process| process.is_live());
    let running = live.flat_map(|process| &process.status.running);
    running
        .filter(|it| consumer.is_none_or(|name| it.consumer == name))
        .count() as u64
}
