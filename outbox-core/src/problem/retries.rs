//! This module decides how to report messages that wait for another attempt.

use std::time::Duration;

use super::{Problem, ProblemKind};
use crate::{periods::Periods, text::counted};

/// The number of failures from which one message counts as failing repeatedly.
pub(crate) const REPEATED: u32 = 3;

/// The state of one message that waits for another attempt.
#[derive(Debug, Clone, Copy)]
pub struct Retried {
    /// The number of failed attempts. A wait that the handler has asked for does not count as a failure.
    pub failures: u32,
    /// The time since the message's first attempt has ended.
    pub age: Duration,
    /// The time until the message's next attempt.
    pub delay: Duration,
}

/// Returns the problem of a consumer's retries. A message causes a notice if it has failed `REPEATED` times, or will
/// have waited for `Periods::late` by its next attempt. The problem is an error if a message has failed that often, and
/// has already waited that long.
pub fn problem(
    consumer: &str,
    messages: impl Iterator<Item = Retried>,
    error: Option<&str>,
) -> Option<Problem> {
    let late = Periods::current().late;
    let mut count = 0;
    let mut oldest = Duration::ZERO;
    let mut is_stuck = false;
    for message in messages {
        let fails_repeatedly = message.failures >= REPEATED;
        let will_be_late = message.age.saturating_add(message.delay) >= late;
        if fails_repeatedly || will_be_late {
            count += 1;
            oldest = oldest.max(message.age);
            is_stuck |= fails_repeatedly && message.age >= late;
        }
    }
    if count == 0 {
        return None;
    }
    let summary = format!(
        "consumer `{consumer}` retries {}",
        counted(count, "message")
    );
    let problem = Problem::new(ProblemKind::Retrying, summary)
        .of_consumer(consumer)
        .with_count(count)
        .with_error(error)
        .lasting(oldest);
    Some(problem.notice_if(!is_stuck))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_failures_for_a_minute_need_a_person() {
        let needs_a_person = |failures, age, delay| {
            let message = Retried {
                failures,
                age: Duration::from_secs(age),
                delay: Duration::from_secs(delay),
            };
            problem("mails", [message].into_iter(), None).map(|problem| !problem.is_notice())
        };
        assert_eq!(needs_a_person(2, 3, 4), None);
        assert_eq!(needs_a_person(4, 15, 16), Some(false));
        assert_eq!(needs_a_person(0, 3600, 3600), Some(false));
        assert_eq!(needs_a_person(3, 60, 0), Some(true));
    }
}
