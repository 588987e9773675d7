//! This module decides how to report work that waits, in an outbox or for a consumer.

use std::time::Duration;

use super::{Problem, ProblemKind};
use crate::{
    component::Component,
    periods::Periods,
    text::{counted, rough},
};

/// The number of minutes that [`Stage::problem`] needs to see a growing backlog: ten complete minutes, the three
/// minutes before them for comparison, and the current minute.
pub const MINUTES: usize = 14;

/// The backlog at one stage of a message's path: the events that wait for a relay, or the messages that wait for a
/// consumer. Paused relays and consumers have no `Stage`.
#[derive(Debug)]
pub struct Stage {
    component: Component,
    waiting: Option<u64>,
    oldest: Duration,
}

/// Whether a process is working on the backlog of a relay or a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// A process makes progress with the work.
    Moving,
    /// A process is responsible for the work, and has made no progress recently.
    Still,
    /// No process has been responsible for the work for this time.
    Unattended(Duration),
}

impl Stage {
    /// Describes the waiting work. `waiting` is `None` if the messages cannot be counted. `oldest` is the time for
    /// which the first message is known to have waited.
    pub fn new(component: Component, waiting: impl Into<Option<u64>>, oldest: Duration) -> Self {
        Self {
            component,
            waiting: waiting.into(),
            oldest,
        }
    }

    /// Returns the problem of the waiting work, if there is one.
    ///
    /// `peaks` has the largest backlog of each recent minute, and ends with the current minute. A backlog that is too
    /// large to count is `u64::MAX`.
    #[must_use]
    pub fn problem(self, flow: Flow, peaks: &[u64]) -> Option<Problem> {
        let Self {
            component,
            waiting,
            oldest,
        } = self;
        let late = Periods::current().late;
        let Wording { who, noun, verb } = Wording::of(&component);
        let work = waiting.map_or(format!("an unknown number of {noun}s"), |count| {
            counted(count, noun)
        });
        let problem = match flow {
            _ if waiting == Some(0) => return None,
            Flow::Unattended(time) => {
                let summary = format!("no process runs {who}, which has {work} to {verb}");
                Problem::new(ProblemKind::NoProcess, summary).notice_if(time.min(oldest) < late)
            }
            _ if oldest < late => return None,
            Flow::Still => {
                let summary = format!("{who} has {work} to {verb}, and makes no progress");
                Problem::new(ProblemKind::Stalled, summary)
            }
            Flow::Moving => {
                let trend = trend(waiting, peaks);
                let summary = format!("{who} is behind by {work} and {}{trend}", rough(oldest));
                Problem::new(ProblemKind::Behind, summary).notice_if(!keeps_growing(peaks))
            }
        };
        Some(problem.of(component).with_count(waiting).lasting(oldest))
    }
}

/// The words that a summary uses for a component and its work.
struct Wording {
    who: String,
    noun: &'static str,
    verb: &'static str,
}

impl Wording {
    fn of(component: &Component) -> Self {
        match component {
            Component::Consumer(name) => Self {
                who: format!("consumer `{name}`"),
                noun: "message",
                verb: "handle",
            },
            Component::Relay(name) => Self {
                who: format!("the relay of target `{name}`"),
                noun: "event",
                verb: "publish",
            },
        }
    }
}

/// Returns the end of a summary, which says whether the backlog grows or shrinks.
fn trend(waiting: Option<u64>, peaks: &[u64]) -> &'static str {
    let recent_peak = peaks.iter().rev().take(2).max();
    match waiting.zip(recent_peak) {
        _ if keeps_growing(peaks) => ", and has not kept up for ten minutes",
        Some((count, &peak @ 1..)) if count > peak => ", and its backlog grows",
        Some((count, &peak)) if count < peak - peak / 10 && peak < u64::MAX => {
            ", and is catching up"
        }
        _ => "",
    }
}

/// Returns whether the backlog has grown in each of the last ten complete minutes.
///
/// Each minute is compared with the third minute before it, so that one quiet minute does not end the trend.
fn keeps_growing(peaks: &[u64]) -> bool {
    let grows = |span: &[u64]| span[0] < span[3] || span[3] == u64::MAX;
    peaks.len() == MINUTES && peaks.windows(4).rev().skip(1).all(grows)
}

#[cfg(test)]
mod tests {
    use super::{ProblemKind::*, *};

    fn judge(
        waiting: u64,
        oldest: u64,
        flow: Flow,
        peaks: impl Iterator<Item = u64>,
    ) -> Option<(ProblemKind, bool)> {
        let component = Component::Consumer("mails".to_owned());
        Stage::new(component, waiting, Duration::from_secs(oldest))
            .problem(flow, &Vec::from_iter(peaks))
            .map(|problem| (problem.kind(), !problem.is_notice()))
    }

    #[test]
    fn work_without_a_process_needs_a_person_after_a_minute() {
        let after = |waiting, oldest, time| {
            judge(
                waiting,
                oldest,
                Flow::Unattended(Duration::from_secs(time)),
                0..0,
            )
        };
        assert_eq!(after(0, 0, 3600), None);
        assert_eq!(
            after(1, 3, 3600),
            Some((NoProcess, false)),
            "scaled to zero"
        );
        assert_eq!(
            after(9, 3600, 3),
            Some((NoProcess, false)),
            "a deploy during an import"
        );
        assert_eq!(after(1, 60, 60), Some((NoProcess, true)));
    }

    #[test]
    fn old_work_needs_a_person_if_it_stands_still_or_keeps_growing() {
        assert_eq!(judge(9, 59, Flow::Still, 0..0), None);
        assert_eq!(judge(9, 60, Flow::Still, 0..0), Some((Stalled, true)));
        assert_eq!(
            judge(9, 3600, Flow::Moving, (9..23).rev()),
            Some((Behind, false))
        );
        assert_eq!(
            judge(9, 3600, Flow::Moving, [0; 4].into_iter().chain(1..11)),
            Some((Behind, false))
        );
        assert_eq!(
            judge(9, 3600, Flow::Moving, (0..12).chain([11, 0])),
            Some((Behind, true))
        );
    }
}
