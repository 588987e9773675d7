//! Follows the backlog of an outbox from one measurement to the next.

use tokio::time::Instant;

use crate::{
    component::Component,
    periods::Periods,
    problem::{
        Problem,
        stage::{Flow, Stage},
    },
    relay::{RelayState, RelayStatus},
    store::Backlog,
};

#[derive(Debug)]
pub(super) struct Measured {
    pub(super) backlog: Backlog,
    pub(super) at: Instant,
    /// Since when each measurement has found waiting events and none that was published. The age of an event does not tell
    /// that, because its transaction can have been open for long.
    still_since: Option<Instant>,
    has_process: bool,
    is_paused: bool,
}

impl Measured {
    /// `relay` is the target's relay in this process.
    pub(super) fn after(
        last: Option<&Self>,
        backlog: Backlog,
        relay: Option<&RelayStatus>,
        is_paused: bool,
    ) -> Self {
        let at = Instant::now();
        let has_published = match relay.filter(|it| it.state == RelayState::Leader) {
            Some(leader) => leader
                .last_published
                .zip(last)
                .is_some_and(|(published, last)| published.elapsed() < last.at.elapsed()),
            None => backlog
                .relay
                .as_ref()
                .is_some_and(|leader| leader.per_minute > 0),
        };
        let is_still = backlog.oldest_age.is_some() && !has_published && !is_paused;
        Self {
            still_since: is_still.then(|| last.and_then(|it| it.still_since).unwrap_or(at)),
            has_process: backlog.relay.is_some()
                || relay.is_some_and(|it| it.state != RelayState::Stopped),
            backlog,
            at,
            is_paused,
        }
    }

    pub(super) fn problem(&self, target: &str) -> Option<Problem> {
        let periods = Periods::current();
        let oldest = self
            .backlog
            .oldest_age
            .filter(|age| *age >= periods.late && !self.is_paused)?;
        let flow = match self.still_since.map(|since| self.at - since) {
            Some(time) if !self.has_process => Flow::Unattended(time),
            Some(time) if time >= periods.failing => Flow::Still,
            _ => Flow::Moving,
        };
        let component = Component::Relay(target.to_owned());
        Stage::new(component, self.backlog.waiting(), oldest).problem(flow, &[])
    }
}
