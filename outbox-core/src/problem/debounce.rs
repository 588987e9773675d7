//! The rule for an operation that is repeated until it works, such as connecting.
//!
//! Its failure is a notice at first, because a restart of a server needs no person. A failure that has lasted stays for some time
//! after its end, because the operation often seems to work at the start of each try.

use tokio::time::Instant;

use super::Problem;
use crate::periods::Periods;

#[derive(Debug, Default)]
pub(crate) struct Debounce(Vec<Episode>);

#[derive(Debug)]
struct Episode {
    problem: Problem,
    began: Instant,
    last_seen: Instant,
    is_present: bool,
}

impl Debounce {
    /// Takes the failures of this moment, and returns those to report.
    pub(crate) fn update(&mut self, now: Instant, failures: &[Problem]) -> Vec<Problem> {
        let periods = Periods::current();
        for problem in failures {
            if !self.0.iter().any(|it| it.problem.is_same(problem)) {
                self.0.push(Episode {
                    problem: problem.clone(),
                    began: now,
                    last_seen: now,
                    is_present: true,
                });
            }
        }
        self.0.retain_mut(|episode| {
            let present = failures.iter().find(|it| it.is_same(&episode.problem));
            episode.is_present = present.is_some();
            if let Some(problem) = present {
                (episode.problem, episode.last_seen) = (problem.clone(), now);
            }
            now - episode.last_seen < periods.recovery
        });
        let report = |it: &Episode| {
            let has_lasted = it.last_seen - it.began >= periods.failing;
            (it.is_present || has_lasted).then(|| {
                it.problem
                    .clone()
                    .lasting(now - it.began)
                    .notice_if(!has_lasted)
            })
        };
        self.0.iter().filter_map(report).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::ProblemKind;

    /// One character per five seconds: `x` fails. Returns `E` for an error and `n` for a notice.
    fn reports(states: &str) -> String {
        let (mut debounce, mut now) = (Debounce::default(), Instant::now());
        let report = |state| {
            now += Duration::from_secs(5);
            let failure =
                (state == 'x').then(|| Problem::new(ProblemKind::OperationFailing, "it fails"));
            debounce
                .update(now, failure.as_slice())
                .first()
                .map_or('-', |it| if it.is_notice() { 'n' } else { 'E' })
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
