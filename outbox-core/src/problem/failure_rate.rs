//! The rule for calls of which some fail and some succeed.
//!
//! The problem begins when more than half of the recent calls have failed, and ends when at most a tenth have. The gap
//! between the two limits keeps it from flickering if failures come in waves.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::{Problem, ProblemKind, retries::REPEATED};
use crate::periods::Periods;

/// Fewer failures among successes say nothing about their share.
const MANY: u64 = 5;
/// If the last calls have failed and no call follows, the problem stays for so long.
const REMEMBERED: Duration = Duration::from_mins(10);

/// What is known about the call that follows the recorded calls.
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
    /// The calls from the oldest recent failure on. An entry begins with a failure, at most once per second.
    recent: VecDeque<Calls>,
    /// The failures since the last success, and when the first of these calls began.
    streak: Option<(u64, Instant)>,
    /// When the first call of the present problem began.
    since: Option<Instant>,
    last: Option<Failure>,
}

#[derive(Debug)]
struct Calls {
    at: Instant,
    began: Instant,
    failed: u64,
    succeeded: u64,
}

#[derive(Debug)]
struct Failure {
    at: Instant,
    /// For how long a call is recent. Calls that hang report nothing until their time-out, so it includes their duration.
    window: Duration,
    error: String,
}

impl FailureRate {
    pub(crate) fn succeeded(&mut self) {
        self.streak = None;
        if let Some(calls) = self.recent.back_mut() {
            calls.succeeded += 1;
        }
    }

    /// A call has failed at `now`, after the time `took`.
    pub(crate) fn failed(&mut self, now: Instant, took: Duration, error: &str) {
        self.count(now);
        let began = now.checked_sub(took).unwrap_or(now);
        match self
            .recent
            .back_mut()
            .filter(|calls| now - calls.at < Duration::from_secs(1))
        {
            Some(calls) => calls.failed += 1,
            None => self.recent.push_back(Calls {
                at: now,
                began,
                failed: 1,
                succeeded: 0,
            }),
        }
        self.streak.get_or_insert((0, began)).0 += 1;
        self.last = Some(Failure {
            at: now,
            window: Periods::current().late + took,
            error: error.to_owned(),
        });
        let (failed, all) = self.count(now);
        let by_share = self
            .recent
            .front()
            .filter(|_| failed >= MANY && failed * 2 > all);
        self.since = self
            .since
            .or(self.long_streak().map(|(_, began)| began))
            .or(by_share.map(|it| it.began));
    }

    /// `who` begins the summary. `will_retry` says that a failed call will be repeated, so a pause is no recovery.
    pub(crate) fn problem(
        &mut self,
        now: Instant,
        kind: ProblemKind,
        who: &str,
        next_call: NextCall,
    ) -> Option<Problem> {
        let will_retry = next_call == NextCall::Retry;
        let (failed, all) = self.count(now);
        let (since, last) = (self.since?, self.last.as_ref()?);
        // The failures of a handler can have ended as dead letters. The next call of the application probably fails, too.
        let is_current = failed > 0 || will_retry || kind == ProblemKind::OperationFailing;
        let summary = match self.long_streak() {
            _ if failed == 0 && !will_retry && now - last.at > REMEMBERED => return None,
            Some((count, _)) if count >= failed => {
                format!("{who} has failed {count} times in a row")
            }
            _ => format!("{who} has failed {failed} of the last {all} times"),
        };
        let lasts = last.at - since >= Periods::current().failing;
        Some(
            Problem::new(kind, summary)
                .with_error(&*last.error)
                .lasting(now - since)
                .notice_if(!(lasts && is_current)),
        )
    }

    fn long_streak(&self) -> Option<(u64, Instant)> {
        self.streak.filter(|(count, _)| *count >= REPEATED.into())
    }

    /// Forgets old calls, and ends the problem if it is over. Returns the numbers of failed calls and of all calls.
    fn count(&mut self, now: Instant) -> (u64, u64) {
        let window = self.last.as_ref().map_or(Duration::ZERO, |it| it.window);
        self.recent.retain(|calls| now - calls.at < window);
        let failed: u64 = self.recent.iter().map(|it| it.failed).sum();
        let all = failed + self.recent.iter().map(|it| it.succeeded).sum::<u64>();
        // A problem that has only been a notice ends at the upper limit. Otherwise one late failure would make it an error.
        let has_lasted = self
            .since
            .zip(self.last.as_ref())
            .is_some_and(|(since, last)| last.at - since >= Periods::current().failing);
        if self.long_streak().is_none() && failed * if has_lasted { 10 } else { 2 } <= all {
            self.since = None;
        }
        (failed, all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `calls` has one character per `step` seconds: `x` fails, `.` succeeds. Returns `E` for an error and `n` for a notice.
    fn reports(step: u64, calls: &str, next_call: NextCall) -> String {
        let (mut rate, mut now) = (FailureRate::default(), Instant::now());
        let report = |call| {
            now += Duration::from_secs(step);
            match call {
                'x' => rate.failed(now, Duration::ZERO, "closed"),
                '.' => rate.succeeded(),
                _ => {}
            }
            rate.problem(now, ProblemKind::HandlersFailing, "it", next_call)
                .map_or('-', |it| if it.is_notice() { 'n' } else { 'E' })
        };
        calls.chars().map(report).collect()
    }

    #[test]
    fn occasional_failures_and_a_short_outage_need_nobody() {
        assert!(
            reports(1, &"x..".repeat(100), NextCall::Retry)
                .chars()
                .all(|it| it == '-')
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
    fn a_pause_between_retries_is_no_recovery() {
        assert_eq!(reports(250, "xxx   .", NextCall::Retry), "--EEEE-");
        assert_eq!(reports(250, "xxx   .", NextCall::Unknown), "--Enn--");
    }
}
