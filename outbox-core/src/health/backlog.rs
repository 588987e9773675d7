//! This module compares each measurement of an outbox's backlog with the previous one, to find a relay that makes no
//! progress.

use tokio::time::Instant;

use crate::{
    component::Component,
    pauses::PauseState,
    periods::Periods,
    problem::{
        Problem,
        stage::{Flow, Stage},
    },
    relay::{RelayState, RelayStatus},
    store::Backlog,
};

/// The latest measurement of one target's backlog.
#[derive(Debug)]
pub(super) struct BacklogMeasurement {
    pub(super) backlog: Backlog,
    pub(super) at: Instant,
    /// The time since which each measurement has found waiting events, and no progress of the relay. The age of an
    /// event cannot show a stall: the age counts from the INSERT, but the relay sees the event only after the commit,
    /// which can be much later.
    stalled_since: Option<Instant>,
    /// Whether a leader exists, or this process runs a relay for the target.
    has_process: bool,
    is_paused: bool,
}

impl BacklogMeasurement {
    /// Creates the measurement that follows `last`. `relay` is the target's relay in this process.
    pub(super) fn after(
        last: Option<&Self>,
        backlog: Backlog,
        relay: Option<&RelayStatus>,
        pause: PauseState,
    ) -> Self {
        let is_paused = pause == PauseState::Paused;
        let at = Instant::now();
        let has_published = match relay.filter(|relay| relay.state == RelayState::Leader) {
            Some(leader) => leader
                .last_published
                .zip(last)
                .is_some_and(|(published, last)| published.elapsed() < last.at.elapsed()),
            None => backlog
                .relay
                .as_ref()
                .is_some_and(|leader| leader.per_minute > 0),
        };
        let is_stalled = backlog.oldest_age.is_some() && !has_published && !is_paused;
        Self {
            stalled_since: is_stalled
                .then(|| last.and_then(|last| last.stalled_since).unwrap_or(at)),
            has_process: backlog.relay.is_some()
                || relay.is_some_and(|relay| relay.state != RelayState::Stopped),
            backlog,
            at,
            is_paused,
        }
    }

    /// Returns a problem if the oldest event has waited for at least `Periods::late`, unless an operator has paused the
    /// relay.
    pub(super) fn problem(&self, target: &str) -> Option<Problem> {
        let periods = Periods::current();
        let oldest = self.backlog.oldest_age?;
        if oldest < periods.late || self.is_paused {
            return None;
        }
        let flow = match self.stalled_since.map(|since| self.at - since) {
            Some(time) if !self.has_process => Flow::Unattended(time),
            Some(time) if time >= periods.failing => Flow::Still,
            _ => Flow::Moving,
        };
        let component = Component::Relay(target.to_owned());
        Stage::new(component, self.backlog.waiting(), oldest).problem(flow, &[])
    }
}
