//! This module turns the current errors of relays and consumers into problems.

use crate::{
    component::Component,
    consumer::{ConsumerState, ConsumerStatus},
    problem::Problem,
    relay::{RelayState, RelayStatus},
    text::rough,
};

/// Returns the problem of the consumer's first failing step.
///
/// A consumer has at most one such problem. So if one cause makes different steps fail in turn, the report shows one
/// lasting failure instead of several short ones.
pub(super) fn of_consumer(status: &ConsumerStatus) -> Option<Problem> {
    let subscription = match &status.state {
        ConsumerState::Failing(error) => Some(error.clone()),
        _ => None,
    };
    let pause = status
        .backlog
        .and_then(|backlog| backlog.paused_for)
        .map(|time| format!("it is paused at the broker for another {}", rough(time)));
    let steps = [
        ("write to its database", &status.store_error),
        ("read its messages", &subscription.or(pause)),
        ("count its messages in the broker", &status.broker_error),
        ("read all its messages", &status.stream_error),
        ("read its replays", &status.replay_error),
    ];
    let (step, error) = steps
        .into_iter()
        .find_map(|(step, error)| Some((step, error.as_ref()?)))?;
    let summary = format!("consumer `{}` cannot {step}", status.name);
    Some(Problem::failure(summary, error).of_consumer(&status.name))
}

/// Returns the problem that stops the whole relay, if there is one, and one problem per unavailable subject.
pub(super) fn of_relay(target: &str, relay: &RelayStatus) -> impl Iterator<Item = Problem> {
    let cannot = |step| format!("the relay of target `{target}` cannot {step}");
    let of_whole_relay = match &relay.store_error {
        Some(error) => Some(Problem::failure(cannot("use its database"), error)),
        None => broker_error(relay)
            .map(|error| Problem::failure(cannot("publish to its broker"), error)),
    };
    let subjects = relay.unavailable.iter().map(|(subject, error)| {
        let summary = format!("`{subject}` is unavailable and its events wait");
        Problem::failure(summary, error).about(subject)
    });
    of_whole_relay
        .into_iter()
        .chain(subjects)
        .map(|problem| problem.of(Component::Relay(target.to_owned())))
}

/// Returns the most specific reason why the relay cannot publish to its broker.
fn broker_error(relay: &RelayStatus) -> Option<&str> {
    let is_leader = relay.state == RelayState::Leader;
    if let Some(error) = &relay.broker_error
        && (is_leader || relay.problem.is_some())
    {
        return Some(error);
    }
    if let Some(problem) = &relay.problem {
        return Some(problem);
    }
    (is_leader && !relay.broker_connected).then_some("it has no connection")
}
