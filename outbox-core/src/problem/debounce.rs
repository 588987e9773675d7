//! This module decides how to report an operation that is repeated until it works, such as connecting.
//!
//! A failure is a notice at first, because a short outage, such as a server's restart, needs no action from an
//! operator. A failure that has lasted is still reported for some time after its end, because the operation often seems
//! to work at the start of each try. The problem would otherwise disappear and return with each try.
//!
//! | the failure | is present | has ended less than `Periods::recovery` ago |
//! |---|---|---|
//! | has lasted less than `Periods::failing` | a notice | not reported, but a new failure continues the episode |
//! | has lasted longer | an error | an error |

use tokio::time::Instant;

use super::Problem;
use crate::periods::Periods;

#[derive(Debug, Default)]
pub(crate) struct Debounce(Vec<Episode>);

/// The failures of one operation that follow each other without a recovery.
#[derive(Debug)]
struct Episode {
    problem: Problem,
    began: Instant,
    last_seen: Instant,
    is_present: bool,
}

impl Debounce {
    /// Records the current failures, and returns the problems to report.
    pub(crate) fn update(&mut self, now: Instant, failures: &[Problem]) -> Vec<Problem> {
        let periods = Periods::current();
        for problem in failures {
            if !self
                .0
                .iter()
                .any(|episode| episode.problem.is_same(problem))
            {
                self.0.push(Episode {
                    problem: problem.clone(),
                    began: now,
                    last_seen: now,
                    is_present: true,
                });
            }
        }
        self.0.retain_mut(|episode| {
            let present = failures
                .iter()
                .find(|failure| failure.is_same(&episode.problem));
            episode.is_present = present.is_some();
            if let Some(problem) = present {
                episode.problem = problem.clone();
                episode.last_seen = now;
            }
            now - episode.last_seen < periods.recovery
        });
        let report = |episode: &Episode| {
            let has_lasted = episode.last_seen - episode.began >= periods.failing;
            if !episode.is_present && !has_lasted {
                return None;
            }
            let problem = episode.problem.clone().lasting(now - episode.began);
            Some(problem.notice_if(!has_lasted))
        };
        self.0.iter().filter_map(report).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::ProblemKind;

    /// Simulates one character of `states` per five seconds, where `x` is a failure. Returns `E` for an error and `n`
    /// for a notice.
    fn reports(states: &str) -> String {
        let mut debounce = Debounce::default();
        let mut now = Instant::now();
        let report = |state| {
            now += Duration::from_secs(5);
            let failure =
                (state == 'x').then(|| Problem::new(ProblemKind::OperationFailing, "it fails"));
            debounce
                .update(now, failure.as_slice())
                .first()
                .map_or('-', |problem| if problem.is_notice() { 'n' } else { 'E' })
        };
        states.chars().map(report).collect()
    }

    #[test]
    fn a_short_failure_is_a_notice() {
        assert_eq!(reports("xxx....xxx."), "nnn----nnn-");
    }

    #[test]
    fn a_failure_that_returns_does_not_flicker() {
        assert_eq!(reports("xx.xx.x..x.x...."), "nn-nn-EEEEEEEE--");
    }
}
