//! This module tracks the messages of a consumer that have failed in this process and wait for a retry.
//!
//! The health report shows these messages. They also determine the *pacing* of retries: while many messages fail, the
//! delays grow so that new messages still get time. The *cost* of a retry is the time that its failed attempt took.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;
use uuid::Uuid;

use crate::problem::{
    FailedMessage, FailureRate, NextCall, Problem, ProblemKind, ScopeTracker,
    retries::{self, Retried},
};

/// A delay that pacing has lengthened is given to the broker in parts of at most this length. The message is
/// redelivered after each part, so the delay can end early if retries succeed again.
const PACING_STEP: Duration = Duration::from_mins(5);
/// If a retry is overdue by this time, another process has probably taken the message.
const OVERDUE: Duration = Duration::from_secs(30);
/// The most messages that are tracked.
const CAPACITY: usize = 200_000;

#[derive(Debug, Default)]
pub(crate) struct Retries {
    waiting: HashMap<Uuid, Retry>,
    /// The sum of the costs of all retries in `waiting`.
    cost: Duration,
    rate: FailureRate,
    scope: ScopeTracker,
    /// A retry has succeeded since the last failure. The cause of the failures is then probably over, and paced delays
    /// end.
    retries_succeed: bool,
    last_error: Option<String>,
    pub(crate) totals: Totals,
}

/// The counts of failed attempts and of dead letters since the start of the runtime.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Totals {
    pub(crate) failed: u64,
    pub(crate) dead: u64,
}

/// A message that waits for a retry.
#[derive(Debug)]
pub(crate) struct Retry {
    pub(crate) failed_at: Instant,
    /// The time from `failed_at` until the broker redelivers the message.
    pub(crate) delay: Duration,
    /// The whole delay that pacing asks for, from [`Retries::least_delay`].
    pub(crate) paced: Duration,
    /// How long it took to run the failed attempt and to record it.
    pub(crate) cost: Duration,
    /// The number of the message's failures. Delays that the handler has asked for do not count.
    pub(crate) failures: u32,
    /// The time from the message's first failure to `failed_at`.
    pub(crate) age: Duration,
    /// The message is a replay. The broker's backlog does not include replays, so an empty backlog does not show that
    /// the replay is settled.
    pub(crate) replayed: bool,
}

impl Retry {
    pub(crate) fn after(delay: Duration) -> Self {
        Self {
            failed_at: Instant::now(),
            delay,
            paced: Duration::ZERO,
            cost: Duration::ZERO,
            failures: 1,
            age: Duration::ZERO,
            replayed: false,
        }
    }
}

impl Retries {
    pub(crate) fn succeeded(&mut self, id: Uuid) {
        self.rate.succeeded();
        self.retries_succeed |= self.waiting.contains_key(&id);
        self.remove(id);
    }

    /// Records an attempt that has failed after the time `took`.
    pub(crate) fn failed(&mut self, message: FailedMessage<'_>, took: Duration, error: &str) {
        self.scope.record(message);
        self.rate.failed(Instant::now(), took, error);
        self.waits(error);
    }

    /// Records an attempt that has ended with a wait. A wait does not count towards the handlers' failure rate.
    pub(crate) fn waits(&mut self, reason: &str) {
        self.totals.failed += 1;
        self.last_error = Some(reason.to_owned());
    }

    /// Resets the failure rate when an operator resumes the consumer. The operator has presumably removed the cause.
    pub(crate) fn resumed(&mut self) {
        self.rate = FailureRate::default();
    }

    /// Returns the least delay with which retries use under two thirds of the consumer's time.
    ///
    /// Brokers deliver due retries before new messages. Without this delay, many retries would stop all new messages.
    pub(crate) fn least_delay(&self, concurrency: usize) -> Duration {
        if self.waiting.len() <= concurrency {
            return Duration::ZERO;
        }
        let one_round = self.cost / u32::try_from(concurrency).unwrap_or(u32::MAX);
        one_round.mul_f64(1.5 + 1.5 * fastrand::f64())
    }

    /// Returns the least delay with which retries use under two thirds of the tokens of a rate limit. `period` is the
    /// time between two tokens, and one call takes `group_size` messages.
    pub(crate) fn least_delay_between_tokens(
        &self,
        period: Duration,
        group_size: usize,
    ) -> Duration {
        let calls = self.waiting.len().div_ceil(group_size).max(1);
        let one_round = period.saturating_mul(calls.try_into().unwrap_or(u32::MAX));
        one_round.saturating_add(one_round / 2)
    }

    /// Tracks a retry. Returns the delay for the broker, which is at least the first part of `retry.paced` (see
    /// [`PACING_STEP`]).
    pub(crate) fn insert(&mut self, id: Uuid, mut retry: Retry) -> Duration {
        self.retries_succeed = false;
        self.remove(id);
        retry.delay = retry.delay.max(retry.paced.min(PACING_STEP));
        let delay = retry.delay;
        if self.waiting.len() < CAPACITY {
            self.cost += retry.cost;
            self.waiting.insert(id, retry);
        }
        delay
    }

    pub(crate) fn add_cost(&mut self, id: Uuid, cost: Duration) {
        if let Some(retry) = self.waiting.get_mut(&id) {
            retry.cost += cost;
            self.cost += cost;
        }
    }

    /// Returns the next part of a redelivered message's delay (see [`PACING_STEP`]), or `None` if the message can run.
    pub(crate) fn postpone(&mut self, id: Uuid) -> Option<Duration> {
        let retry = self
            .waiting
            .get_mut(&id)
            .filter(|retry| retry.paced > retry.delay && !self.retries_succeed)?;
        let step = (retry.paced - retry.delay).min(PACING_STEP);
        retry.delay += step;
        Some(step)
    }

    pub(crate) fn remove(&mut self, id: Uuid) {
        if let Some(retry) = self.waiting.remove(&id) {
            self.cost -= retry.cost;
        }
    }

    /// Stops tracking the messages whose retry has probably gone to another process.
    ///
    /// `empty_at` is a time at which the broker had no unsettled message, so each message that had failed before is
    /// settled.
    pub(crate) fn expire(&mut self, empty_at: Option<Instant>) {
        self.waiting.retain(|_, retry| {
            let expected = retry.delay.saturating_add(retry.cost + OVERDUE);
            retry.failed_at.elapsed() < expected
                && empty_at.is_none_or(|at| retry.replayed || at < retry.failed_at)
        });
        self.waiting.shrink_to(self.waiting.len() * 2);
        self.cost = self.waiting.values().map(|retry| retry.cost).sum();
    }

    pub(crate) fn problems(&mut self, consumer: &str) -> Vec<Problem> {
        let now = Instant::now();
        let messages = self.waiting.values().map(|retry| Retried {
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
        failing
            .map(|problem| problem.of_consumer(consumer).with_scope(scope))
            .into_iter()
            .chain(retrying)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn many_retries_leave_time_for_new_messages() {
        let mut retries = Retries::default();
        for id in 0..10_000 {
            assert_eq!(retries.least_delay(10).is_zero(), id <= 10);
            retries.insert(
                Uuid::from_u128(id),
                Retry {
                    cost: SECOND,
                    ..Retry::after(SECOND)
                },
            );
        }
        let id = Uuid::max();
        let paced = retries.least_delay(10);
        assert!((1500..=3000).contains(&paced.as_secs()));
        assert_eq!(
            retries.insert(
                id,
                Retry {
                    paced,
                    ..Retry::after(SECOND)
                }
            ),
            PACING_STEP
        );
        assert_eq!(retries.postpone(id), Some(PACING_STEP));
        retries.succeeded(Uuid::nil());
        assert_eq!(retries.postpone(id), None, "the outage is over");
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_that_another_process_has_taken_is_no_problem() {
        for broker_is_empty in [false, true] {
            let mut retries = Retries::default();
            retries.failed(FailedMessage::default(), SECOND, "closed");
            retries.insert(
                Uuid::nil(),
                Retry {
                    failures: 3,
                    ..Retry::after(SECOND)
                },
            );
            retries.expire(None);
            assert_eq!(retries.problems("c").len(), 1);
            tokio::time::advance(if broker_is_empty { SECOND } else { 2 * OVERDUE }).await;
            retries.expire(broker_is_empty.then(Instant::now));
            assert_eq!(retries.problems("c"), []);
        }
    }
}
