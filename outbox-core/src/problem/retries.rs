//! The rule for messages that wait for another attempt.

use std::time::Duration;

use super::{Problem, ProblemKind};
use crate::{periods::Periods, text::counted};

/// The number of failures from which one message counts as failing repeatedly.
pub(super) const REPEATED: u32 = 3;

/// The observations of one message.
#[derive(Debug, Clone, Copy)]
pub struct Retried {
    /// A wait that the handler has asked for is no failure.
    pub failures: u32,
    /// The time since its first attempt has ended.
    pub age: Duration,
    /// The time until its next attempt.
    pub delay: Duration,
}

/// A message that has failed repeatedly or is late is a notice. If it is both, a person must act.
pub fn problem(
    consumer: &str,
    messages: impl Iterator<Item = Retried>,
    error: Option<&str>,
) -> Option<Problem> {
    let late = Periods::current().late;
    let (mut count, mut oldest, mut is_stuck) = (0, Duration::ZERO, false);
    for it in
        messages.filter(|it| it.failures >= REPEATED || it.age.saturating_add(it.delay) >= late)
    {
        (count, oldest) = (count + 1, oldest.max(it.age));
        is_stuck |= it.failures >= REPEATED && it.age >= late;
    }
    (count > 0).then(|| {
        Problem::new(
            ProblemKind::Retrying,
            format!(
                "consumer `{consumer}` retries {}",
                counted(count, "message")
            ),
        )
        .of_consumer(consumer)
        .with_count(count)
        .with_error(error)
        .lasting(oldest)
        .notice_if(!is_stuck)
    })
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
            problem("mails", [message].into_iter(), None).map(|it| !it.is_notice())
        };
        assert_eq!(needs_a_person(2, 3, 4), None);
        assert_eq!(needs_a_person(4, 15, 16), Some(false));
        assert_eq!(needs_a_person(0, 3600, 3600), Some(false));
        assert_eq!(needs_a_person(3, 60, 0), Some(true));
    }
}
