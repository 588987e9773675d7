//! A group is the messages that run in one call: a batch, or a shared transaction. This module forms and splits groups.
//!
//! A message that has failed or is replayed runs alone, because a failure of several messages does not show which one is
//! the cause.

use super::{
    decide::is_isolated, in_flight::Attempt, running_consumer::RunningConsumer,
    settings::ConsumerSettings,
};
use crate::{
    handler::ReceivedMessage,
    message::route::Route,
    store::{AttemptLog, RuntimeStore},
};

/// After this many deliveries, a message no longer rejoins a batch. It may be the reason why the handler has asked to
/// delay each batch that it was in.
const MOST_GROUPED_DELIVERIES: u64 = 5;

/// Messages that run in one call of the stack. They have the same handler, the same inbox and the same tenant.
pub(super) type AttemptGroup<'a> = Vec<Attempt<'a>>;

/// Adds a message to the group that it can run with, or to a new group.
pub(super) fn join_group<'a>(
    settings: &ConsumerSettings,
    groups: &mut Vec<AttemptGroup<'a>>,
    attempt: Attempt<'a>,
) {
    let route = group_route(settings, &attempt);
    let has_route = |other: &Attempt<'_>| {
        other.message.envelope.tenant == attempt.message.envelope.tenant
            && other.message.inbox == attempt.message.inbox
            && group_route(settings, other) == route
    };
    match groups
        .iter_mut()
        .find(|group| route.is_some() && group.first().is_some_and(has_route))
    {
        Some(group) => group.push(attempt),
        None => groups.push(vec![attempt]),
    }
}

/// Returns the route of the message's handler, or `None` if the message must run alone.
fn group_route(settings: &ConsumerSettings, attempt: &Attempt<'_>) -> Option<Route<'static>> {
    let handler = settings.handler(&attempt.message.envelope)?;
    let can_join = (attempt.is_first() || attempt.rejoins_batch) && handler.takes_groups;
    can_join.then_some(handler.info.route)
}

/// Splits a group into groups of one message.
pub(super) fn separate(group: AttemptGroup<'_>) -> Vec<AttemptGroup<'_>> {
    group.into_iter().map(|attempt| vec![attempt]).collect()
}

/// Splits a group into the messages before `failed`, that message, and those after it. Without `failed`, into halves.
pub(super) fn bisect<'a>(
    mut group: AttemptGroup<'a>,
    failed: Option<&ReceivedMessage>,
) -> Vec<AttemptGroup<'a>> {
    let position = failed.and_then(|failed| {
        group
            .iter()
            .position(|attempt| attempt.message.is_same_delivery(failed))
    });
    let mut parts = if let Some(position) = position {
        let after = group.split_off(position + 1);
        let alone = group.split_off(position);
        vec![group, alone, after]
    } else {
        let second_half = group.split_off(group.len() / 2);
        vec![group, second_half]
    };
    parts.retain(|part| !part.is_empty());
    parts
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Lets a redelivered message join a batch again, if the message itself has not failed. Such a message was
    /// redelivered because of a stop or a first crash, or because the handler has asked to delay its whole batch.
    ///
    /// This costs a read of the attempt log. A shared transaction calls its handler once per message anyway, so its
    /// messages rejoin only under a rate limit, which counts the transaction as one call.
    pub(super) async fn check_rejoining(&self, attempt: &mut Attempt<'_>) {
        let settings = &self.settings;
        if settings.grouping.size > 1
            && settings.mode.is_durable()
            && (!settings.shares_transactions || self.rate_limiter.is_some())
            && (2..=MOST_GROUPED_DELIVERIES).contains(&attempt.message.deliveries)
            && let Some(log) = self.read_log(attempt).await
        {
            attempt.rejoins_batch = has_no_history(&log) && !attempt.message.is_replayed();
            attempt.adopt_log(log);
        }
    }
}

/// Returns whether the log has no failure of the message itself, no running attempt, and no request of an operator.
///
/// A killed process leaves one open attempt for each message of a handler without a transaction. After a second crash,
/// the message is isolated.
const fn has_no_history(log: &AttemptLog) -> bool {
    log.attempts == 0
        && log.waits == 0
        && log.uncounted == 0
        && !log.running
        && !is_isolated(log)
        && log.request.is_none()
}
