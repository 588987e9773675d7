//! This module counts a consumer's failures in this process, and reports them and the waiting retries as problems.

use std::time::Duration;

use tokio::time::Instant;
use uuid::Uuid;

use crate::{
    consumer::pacing::Pacer,
    problem::{
        FailedMessage, FailureRate, NextCall, Problem, ProblemKind, ScopeTracker,
        retries::{self, Retried},
        tolerance::{FailureTolerance, SampledOutcome},
    },
};

#[derive(Debug, Default)]
pub(crate) struct Retries {
    pub(crate) pacer: Pacer,
    rate: FailureRate,
    scope: ScopeTracker,
    /// This is `None` unless the consumer tolerates failures.
    tolerance: Option<FailureTolerance>,
    last_error: Option<String>,
    pub(crate) totals: Totals,
}

/// The counts of failed attempts and of dead letters since the start of the runtime.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Totals {
    pub(crate) failed: u64,
    pub(crate) dead: u64,
}

impl Retries {
    pub(crate) fn tolerate_failures(&mut self) {
        self.tolerance = Some(FailureTolerance::default());
    }

    pub(crate) fn sample(&mut self, outcome: SampledOutcome) {
        if let Some(tolerance) = &mut self.tolerance {
            tolerance.record(outcome);
        }
    }

    pub(crate) fn succeeded(&mut self, id: Uuid) {
        self.sample(SampledOutcome::Success);
        self.rate.succeeded();
        self.pacer.succeeded(id);
    }

    /// Records an attempt that has failed after the time `took`.
    pub(crate) fn failed(&mut self, message: FailedMessage<'_>, took: Duration, error: &str) {
        self.scope.record(message);
        self.rate.failed(Instant::now(), took, error);
        self.waits();
    }

    /// Records an attempt that has ended with a wait. A wait does not count towards the handlers' failure rate.
    pub(crate) const fn waits(&mut self) {
        self.totals.failed += 1;
    }

    /// Records the error of an attempt whose message waits for a retry. That of a dead letter would mislead in their report.
    pub(crate) fn will_retry(&mut self, error: &str) {
        self.last_error = Some(error.to_owned());
    }

    /// Resets the failure rate when an operator resumes the consumer. The operator has presumably removed the cause.
    pub(crate) fn resumed(&mut self) {
        self.rate = FailureRate::default();
    }

    pub(crate) fn problems(&mut self, consumer: &str) -> Vec<Problem> {
        let now = Instant::now();
        let messages = self.pacer.waiting().map(|retry| Retried {
            failures: retry.failures,
            age: retry.age + (now - retry.failed_at),
            delay: retry.delay.saturating_sub(now - retry.failed_at),
        });
        let will_retry = messages.clone().any(|message| message.failures > 0);
        let failing = self.rate.problem(
            now,
            ProblemKind::HandlersFailing,
            &format!("consumer `{consumer}`"),
            if will_retry {
                NextCall::Retry
            } else {
                NextCall::Unknown
            },
        );
        let retrying = retries::problem(consumer, messages, self.last_error.as_deref());
        let scope = self.scope.scope(self.rate.failures(now));
        let failing = failing.map(|problem| problem.of_consumer(consumer).with_scope(scope));
        let mut problems = Vec::from_iter(failing.into_iter().chain(retrying));
        if let Some(tolerance) = &self.tolerance {
            let tolerate = |problem: Problem| match problem.kind() {
                ProblemKind::HandlersFailing if tolerance.is_exceeded() => problem,
                _ => problem.notice_if(true),
            };
            problems = problems.into_iter().map(tolerate).collect();
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::pacing::{OVERDUE, Retry};

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_message_that_another_process_has_taken_is_no_problem() {
        for broker_is_empty in [false, true] {
            let mut retries = Retries::default();
            retries.failed(FailedMessage::default(), SECOND, "closed");
            retries.pacer.insert(
                Uuid::nil(),
                Retry {
                    failures: 3,
                    ..Retry::after(SECOND)
                },
            );
            retries.pacer.expire(None);
            assert_eq!(retries.problems("c").len(), 1);
            tokio::time::advance(if broker_is_empty { SECOND } else { 2 * OVERDUE }).await;
            retries.pacer.expire(broker_is_empty.then(Instant::now));
            assert_eq!(retries.problems("c"), []);
        }
    }
}
