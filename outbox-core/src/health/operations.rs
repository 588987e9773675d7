//! The operations of relays and consumers that fail at this moment.

use crate::{
    component::Component,
    consumer::{ConsumerState, ConsumerStatus},
    problem::Problem,
    relay::{RelayState, RelayStatus},
    text::rough,
};

/// One problem, so that a cause that shows in several steps in turn is one lasting failure.
pub(super) fn of_consumer(status: &ConsumerStatus) -> Option<Problem> {
    let subscription = match &status.state {
        ConsumerState::Failing(error) => Some(error.clone()),
        _ => None,
    };
    let pause = status
        .backlog
        .and_then(|it| it.paused_for)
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

pub(super) fn of_relay(target: &str, relay: &RelayStatus) -> impl Iterator<Item = Problem> {
    let is_leader = relay.state == RelayState::Leader;
    let disconnected = (is_leader && !relay.broker_connected).then_some("it has no connection");
    let of_broker = relay
        .broker_error
        .as_deref()
        .filter(|_| is_leader || relay.problem.is_some());
    let of_broker = of_broker.or(relay.problem.as_deref()).or(disconnected);
    let cannot = |step| format!("the relay of target `{target}` cannot {step}");
    let whole = match &relay.store_error {
        Some(error) => Some(Problem::failure(cannot("use its database"), error)),
        None => of_broker.map(|error| Problem::failure(cannot("publish to its broker"), error)),
    };
    let subjects = relay.unavailable.iter().map(|(subject, error)| {
        let summary = format!("`{subject}` is unavailable and its events wait");
        Problem::failure(summary, error).about(subject)
    });
    whole
        .into_iter()
        .chain(subjects)
        .map(|it| it.of(Component::Relay(target.to_owned())))
}
