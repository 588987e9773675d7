//! This module decides how to report calls of which some fail and some succeed.
//!
//! The problem begins after several failures in a row, or when more than half of the recent calls have failed. A
//! problem that has lasted ends when at most a tenth of the recent calls have failed. The gap between the two limits
//! keeps the problem from flickering if failures come in waves.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::{Circumstance, Problem, ProblemKind, retries::REPEATED};
use crate::periods::Periods;

/// The rule "more than half of the recent calls have failed" applies only if at least this many calls have failed. A
/// smaller sample proves nothing.
const MIN_FAILURES: u64 = 5;
/// Fewer successes than this can be calls that began before an outage.
const MIN_SUCCESSES: u64 = 3;
/// If the last calls have failed and no call follows, the problem stays for this time.
const REMEMBERED: Duration = Duration::from_mins(10);

/// The state of the call that follows the recorded calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextCall {
    /// A failed call will be repeated, so a pause without calls is no recovery.
    Retry,
    /// No failed call waits for a retry.
    Unknown,
}

/// The recent failures and successes of one kind of call.
#[derive(Debug, Default)]
pub(crate) struct FailureRate {
    /// The calls since the oldest recent failure. A failure begins a new bucket, at most once per second.
    recent: VecDeque<CallBucket>,
    streak: Option<FailureStreak>,
    /// The time at which the first call of the current problem began. `None` while there is no problem.
    since: Option<Instant>,
    last: Option<LastFailure>,
}

/// The counts of consecutive calls. A bucket begins with a failure, and ends before the first failure that comes at
/// least a second later.
#[derive(Debug)]
struct CallBucket {
    /// The time at which the bucket's first call failed.
    at: Instant,
    /// The time at which the bucket's first call began.
    began: Instant,
    failed: u64,
    succeeded: u64,
}

/// The failures since the last success.
#[derive(Debug, Clone, Copy)]
struct FailureStreak {
    failures: u64,
    /// The time at which the first of the failed calls began.
    began: Instant,
    /// The time in which at least one of the failed calls was running.
    spent: Duration,
}

impl FailureStreak {
    /// Returns whether the failures are a problem. Two slow calls are enough, because a third can take minutes or hours.
    fn is_long(&self) -> bool {
        let is_slow = self.spent >= Periods::current().late * 2;
        self.failures >= REPEATED.into() || self.failures > 1 && is_slow
    }
}

#[derive(Debug)]
struct LastFailure {
    at: Instant,
    /// The time for which a call counts as recent. It includes the duration of the failed call, because calls that hang
    /// report nothing until their time-out.
    window: Duration,
    error: String,
}

/// How many recent calls have failed, and how many there were in all.
struct CallCounts {
    failed: u64,
    all: u64,
}

impl FailureRate {
    pub(crate) fn succeeded(&mut self) {
        self.streak = None;
        if let Some(bucket) = self.recent.back_mut() {
            bucket.succeeded += 1;
        }
    }

    /// Records a call that has failed at `now`, after it ran for the time `took`.
    pub(crate) fn failed(&mut self, now: Instant, took: Duration, error: &str) {
        self.refresh(now);
        let began = now.checked_sub(took).unwrap_or(now);
        match self.recent.back_mut() {
            Some(bucket) if now - bucket.at < Duration::from_secs(1) => bucket.failed += 1,
            _ => self.recent.push_back(CallBucket {
                at: now,
                began,
                failed: 1,
                succeeded: 0,
            }),
        }
        let streak = self.streak.get_or_insert(FailureStreak {
            failures: 0,
            began,
            spent: Duration::ZERO,
        });
        streak.failures += 1;
        let previous = self.last.as_ref().filter(|_| streak.failures > 1);
        streak.spent += previous.map_or(took, |previous| took.min(now - previous.at));
        self.last = Some(LastFailure {
            at: now,
            window: Periods::current().late + took,
            error: error.to_owned(),
        });

        let CallCounts { failed, all } = self.refresh(now);
        if self.since.is_some() {
            return;
        }
        if let Some(streak) = self.long_streak() {
            self.since = Some(streak.began);
        } else if failed >= MIN_FAILURES && failed * 2 > all {
            self.since = self.recent.front().map(|bucket| bucket.began);
        }
    }

    /// Returns the current problem, if there is one. `who` names the caller at the start of the summary.
    pub(crate) fn problem(
        &mut self,
        now: Instant,
        kind: ProblemKind,
        who: &str,
        next_call: NextCall,
    ) -> Option<Problem> {
        let will_retry = next_call == NextCall::Retry;
        let CallCounts { failed, all } = self.refresh(now);
        let since = self.since?;
        let last = self.last.as_ref()?;
        // Without recent failures or a pending retry, a handler's problem is only a notice: the failing messages can
        // have become dead letters, so that nothing fails any more. A failing call of the application, such as
        // `publish`, stays an error, because its next call probably fails, too.
        let is_current = failed > 0 || will_retry || kind == ProblemKind::OperationFailing;
        let summary = match self.long_streak() {
            _ if failed == 0 && !will_retry && now - last.at > REMEMBERED => return None,
            Some(FailureStreak { failures, .. }) if failures >= failed => {
                format!("{who} has failed {failures} times in a row")
            }
            _ => format!("{who} has failed {failed} of the last {all} times"),
        };
        let lasts = last.at - since >= Periods::current().failing;
        let succeeded = all - failed;
        let is_partial = succeeded >= MIN_SUCCESSES && succeeded * 10 >= all;
        Some(
            Problem::new(kind, summary)
                .with_circumstance(is_partial.then_some(Circumstance::PartialFailure))
                .with_error(&*last.error)
                .lasting(now - since)
                .notice_if(!(lasts && is_current)),
        )
    }

    /// Returns the number of failures that the summary of the problem names.
    pub(crate) fn failures(&mut self, now: Instant) -> u64 {
        let in_a_row = self.long_streak().map_or(0, |streak| streak.failures);
        self.refresh(now).failed.max(in_a_row)
    }

    /// Returns the failures in a row, if there are enough of them to be a problem.
    fn long_streak(&self) -> Option<FailureStreak> {
        self.streak.filter(FailureStreak::is_long)
    }

    /// Forgets old calls, ends the problem if few enough recent calls have failed, and counts the recent calls.
    fn refresh(&mut self, now: Instant) -> CallCounts {
        let window = self
            .last
            .as_ref()
            .map_or(Duration::ZERO, |last| last.window);
        self.recent.retain(|bucket| now - bucket.at < window);
        let failed: u64 = self.recent.iter().map(|bucket| bucket.failed).sum();
        let succeeded: u64 = self.recent.iter().map(|bucket| bucket.succeeded).sum();
        let all = failed + succeeded;
        let has_lasted = self
            .since
            .zip(self.last.as_ref())
            .is_some_and(|(since, last)| last.at - since >= Periods::current().failing);
        // A problem that has only been a notice ends as soon as half of the calls succeed. With the stricter limit of a
        // tenth, the notice would linger, and one later failure would make it last long enough to become an error.
        let has_recovered = if has_lasted {
            failed * 10 <= all
        } else {
            failed * 2 <= all
        };
        if self.long_streak().is_none() && has_recovered {
            self.since = None;
        }
        CallCounts { failed, all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `calls` has one character per `step` seconds: `x` fails, `.` succeeds. Returns `E` for an error and `n` for a notice.
    fn reports(step: u64, calls: &str, next_call: NextCall) -> String {
        let mut rate = FailureRate::default();
        let mut now = Instant::now();
        let report = |call| {
            now += Duration::from_secs(step);
            match call {
                'x' => rate.failed(now, Duration::ZERO, "closed"),
                '.' => rate.succeeded(),
                _ => {}
            }
            rate.problem(now, ProblemKind::HandlersFailing, "it", next_call)
                .map_or('-', |problem| if problem.is_notice() { 'n' } else { 'E' })
        };
        calls.chars().map(report).collect()
    }

    #[test]
    fn occasional_failures_and_a_short_outage_need_nobody() {
        assert!(
            reports(1, &"x..".repeat(100), NextCall::Retry)
                .chars()
                .all(|report| report == '-')
        );
        assert!(!reports(1, &"xxx...........".repeat(20), NextCall::Retry).contains('E'));
        assert_eq!(reports(5, "xxxx......", NextCall::Retry), "--nnnnn---");
    }

    #[test]
    fn waves_of_failures_are_one_problem_until_they_end() {
        assert_eq!(
            reports(10, "xxxx..xx...xx.......", NextCall::Retry),
            "--nEEEEEEEEEEEEEEE--"
        );
    }

    #[test]
    fn two_default_timeouts_need_a_person_unless_they_overlap() {
        let timeout = Duration::from_mins(1);
        let needs_a_person = |interval| {
            let mut rate = FailureRate::default();
            let first = Instant::now() + timeout;
            let second = first + interval;
            rate.failed(first, timeout, "too slow");
            rate.failed(second, timeout, "too slow");
            let problem = rate.problem(second, ProblemKind::HandlersFailing, "it", NextCall::Retry);
            problem.is_some_and(|problem| !problem.is_notice())
        };
        assert!(needs_a_person(timeout));
        assert!(!needs_a_person(timeout / 2));
    }

    #[test]
    fn a_pause_between_retries_is_no_recovery() {
        assert_eq!(reports(250, "xxx   .", NextCall::Retry), "--EEEE-");
        assert_eq!(reports(250, "xxx   .", NextCall::Unknown), "--Enn--");
    }
}
