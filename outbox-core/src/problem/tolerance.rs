//! This module decides whether a consumer that tolerates failures fails too often.
//!
//! Only the first failure of a message counts. Otherwise the retries of one unreachable server would outnumber the
//! successes of a quiet consumer.

use std::collections::VecDeque;

/// The number of the latest messages that are judged.
const SAMPLE: usize = 20;
/// Fewer failed messages prove nothing.
const MIN_FAILURES: usize = 5;

/// The outcome of one message in a [`FailureTolerance`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SampledOutcome {
    Success,
    FirstFailure,
}

/// The latest successes and first failures of a consumer, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct FailureTolerance(VecDeque<SampledOutcome>);

impl FailureTolerance {
    pub(crate) fn record(&mut self, outcome: SampledOutcome) {
        if self.0.len() == SAMPLE {
            self.0.pop_front();
        }
        self.0.push_back(outcome);
    }

    /// Returns whether at least nine of ten messages have failed.
    pub(crate) fn is_exceeded(&self) -> bool {
        let is_failure = |outcome: &&SampledOutcome| **outcome == SampledOutcome::FirstFailure;
        let failures = self.0.iter().filter(is_failure).count();
        failures >= MIN_FAILURES && failures * 10 >= self.0.len() * 9
    }
}

#[cfg(test)]
mod tests {
    use super::{
        SampledOutcome::{FirstFailure, Success},
        *,
    };

    #[test]
    fn only_nearly_all_of_the_latest_messages_exceed_the_tolerance() {
        let is_exceeded = |runs: &[(SampledOutcome, usize)]| {
            let mut tolerance = FailureTolerance::default();
            for &(outcome, count) in runs {
                (0..count).for_each(|_| tolerance.record(outcome));
            }
            tolerance.is_exceeded()
        };
        assert!(!is_exceeded(&[(FirstFailure, 4)]));
        assert!(is_exceeded(&[(FirstFailure, 5)]));
        assert!(!is_exceeded(&[(Success, 100), (FirstFailure, 17)]));
        assert!(is_exceeded(&[(Success, 100), (FirstFailure, 18)]));
        assert!(!is_exceeded(&[(FirstFailure, 100), (Success, 3)]));
    }
}
