//! This module has the rules for attempts, delays and dead letters. All functions are pure.

use std::time::Duration;

use crate::{
    broker::DeadReason,
    handler::HandlerOptions,
    policy::Backoff,
    store::{AttemptLog, Charge},
};

/// A conflict with another transaction, such as a deadlock, uses no attempt. But this many conflicts in a row count as
/// one attempt, because the message may be their cause.
const CONFLICTS_PER_ATTEMPT: u32 = 20;
/// The number of deliveries for which a message waits for the deploy of a program that can handle it. Then the message
/// becomes a dead letter.
const DEPLOY_TRIES: u32 = 15;
/// A message is isolated (`isolation.rs`) after this many attempts that have started and never ended. One such attempt
/// proves little, because a killed process leaves one for each message that it was running.
const CRASHES_BEFORE_ISOLATION: u32 = 2;

const BUSY: Backoff = Backoff::exponential(Duration::from_millis(50), Duration::from_secs(2));
/// The delay after a [`FailureClass::PartialOutage`]. Each try can occupy the consumer for a second while it waits for
/// a lock. So the delays must be long enough to leave most of the consumer's time to other messages.
const DURING_PARTIAL_OUTAGE: Backoff =
    Backoff::exponential(Duration::from_millis(200), Duration::from_secs(5));

/// The delay after an outage. It grows, so that a message that brings the database down returns less and less often.
pub(super) const AFTER_OUTAGE: Backoff =
    Backoff::exponential(Duration::from_millis(200), Duration::from_secs(60));
/// The expected time to apply one version of an entity. A message that waits for earlier versions (`Context::is_next`)
/// is first delayed by this time per missing version.
const PER_VERSION: Duration = Duration::from_millis(20);
/// The longest delay of a message that waits for earlier versions.
const LONGEST_VERSION_WAIT: Duration = Duration::from_secs(60);

/// Why a delivery did not succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureClass {
    /// The runtime stops, or another process has taken the message over.
    Stopped,
    /// The cancellation of a message in the call was requested.
    Cancelled,
    /// The database is unavailable.
    Outage,
    /// The database was unavailable during the attempt, and is back.
    Interrupted,
    /// The database answers, and cannot do the work: another transaction keeps a lock, or the disk is full.
    PartialOutage,
    /// A layer or the inbox could not take the message. The handler did not run.
    NotStarted,
    /// The handler's transaction has met a deadlock, or a conflict with another transaction.
    Busy,
    /// The handler has returned an error or has panicked. The value is the delay that the handler asks for.
    Failed(Option<Duration>),
    TimedOut,
    /// The handler needs a service that is unavailable, with the delay that the handler asks for.
    Unavailable(Option<Duration>),
    /// A call with several messages has asked for this delay. It is unknown which message is the cause.
    GroupDelayed(Duration),
    /// This many messages must come first: earlier versions of the entity, or the start of the saga.
    Early(u64),
    /// This program does not know the message's type or version. Only another version of the program can handle it.
    Unsupported(DeadReason),
    /// Another attempt cannot help.
    Fatal(DeadReason),
}

impl FailureClass {
    /// Returns whether the handler has asked for a delay, or waits for an earlier message. The health report does not
    /// count such a wait as a failure.
    pub(super) const fn is_wait(self) -> bool {
        matches!(
            self,
            Self::Unavailable(Some(_)) | Self::GroupDelayed(_) | Self::Early(_)
        )
    }
}

/// Whether a failed message has come closer to its success.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The attempt has committed a checkpoint with a higher number. Or an early message waits for another predecessor than
    /// at its last attempt, or waits for the first time.
    Advanced,
    Unchanged,
}

/// The options that limit the retries of one handler's messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct RetryLimits {
    pub(super) options: HandlerOptions,
    pub(super) unsupported_retry_delay: Duration,
}

/// What follows the failure of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// The message is redelivered after this time.
    Nak(Duration),
    /// The message is redelivered after a random time between half of this value and all of it.
    Backoff(Duration),
    DeadLetter(DeadReason),
    /// The messages run again in smaller groups, until the message that fails is alone.
    Bisect,
    /// Each message runs again alone.
    Separate,
}

/// Returns how the failure of a single message changes its attempt log.
pub(super) fn charge(failure: FailureClass, log: &AttemptLog, progress: Progress) -> Charge {
    use FailureClass as F;
    match failure {
        F::Stopped | F::Cancelled | F::Outage => Charge::Nothing,
        F::Busy | F::Interrupted if log.uncounted + 1 >= CONFLICTS_PER_ATTEMPT => Charge::Attempt,
        F::Busy | F::Interrupted | F::Unsupported(_) => Charge::Uncounted,
        // The count of waits starts again, so that `max_wait` applies to each missing version separately.
        F::Early(_) if progress == Progress::Advanced => Charge::Wait(1),
        // `Charge::Wait` sets the count of waits. With the current count, only the error's text is recorded.
        F::NotStarted | F::PartialOutage | F::GroupDelayed(_) => Charge::Wait(log.waits),
        F::Unavailable(_) | F::Early(_) => Charge::Wait(log.waits + 1),
        // A job that advances will finish if it is tried often enough.
        F::Failed(_) | F::TimedOut if progress == Progress::Advanced => Charge::Wait(log.waits),
        F::Fatal(DeadReason::TransactionEnded) => Charge::TransactionEnded,
        F::Failed(_) | F::TimedOut | F::Fatal(_) => Charge::Attempt,
    }
}

/// Decides about a failed delivery of `size` messages. For a single message, `log` includes this failure.
pub(super) fn decide(
    failure: FailureClass,
    log: &AttemptLog,
    limits: &RetryLimits,
    deliveries: u32,
    size: usize,
) -> Decision {
    use FailureClass as F;
    let options = &limits.options;
    match failure {
        F::Stopped => Decision::Nak(Duration::ZERO),
        F::Outage => Decision::Backoff(AFTER_OUTAGE.base(deliveries)),
        // These failures can take long. Halving the group again and again would repeat that wait for each half, so each
        // message runs alone at once.
        F::TimedOut | F::NotStarted | F::PartialOutage if size > 1 => Decision::Separate,
        _ if size > 1 => Decision::Bisect,
        // This is reached only if the cancellation was that of another message, or could not be recorded.
        F::Cancelled => Decision::Backoff(DURING_PARTIAL_OUTAGE.base(deliveries)),
        F::Fatal(reason) => Decision::DeadLetter(reason),
        F::Unsupported(reason) if log.uncounted >= DEPLOY_TRIES => Decision::DeadLetter(reason),
        F::Unsupported(_) => Decision::Nak(limits.unsupported_retry_delay),
        F::NotStarted => Decision::Backoff(BUSY.base(deliveries)),
        F::PartialOutage => Decision::Backoff(DURING_PARTIAL_OUTAGE.base(deliveries)),
        F::Unavailable(_) | F::Early(_) if waiting_for(log) >= options.max_wait => {
            Decision::DeadLetter(DeadReason::Unavailable)
        }
        F::Unavailable(Some(delay))
            if waiting_for(log).saturating_add(delay) > options.max_wait =>
        {
            Decision::DeadLetter(DeadReason::Unavailable)
        }
        // A delay of zero would be a busy loop.
        F::Unavailable(Some(delay)) | F::GroupDelayed(delay) => {
            Decision::Nak(delay.max(BUSY.base(1)))
        }
        F::Unavailable(None) => Decision::Backoff(options.backoff.base(log.waits)),
        // The delay is proportional to the number of missing versions, and has no jitter. So the waiting messages of an
        // entity are redelivered in the order of their versions.
        F::Early(missing) => {
            let expected = PER_VERSION.saturating_mul(missing.try_into().unwrap_or(u32::MAX));
            Decision::Nak(Backoff::exponential(expected, LONGEST_VERSION_WAIT).base(log.waits))
        }
        _ if log.attempts >= options.max_attempts => {
            Decision::DeadLetter(DeadReason::OutOfAttempts)
        }
        F::Busy => Decision::Backoff(BUSY.base(log.uncounted)),
        F::Interrupted => Decision::Backoff(AFTER_OUTAGE.base(log.uncounted)),
        F::Failed(Some(delay)) => Decision::Nak(delay),
        F::Failed(None) | F::TimedOut => Decision::Backoff(options.backoff.base(log.attempts)),
    }
}

/// Returns why a message with this log must not run again. The broker still delivers such a message if its dead letter
/// could not be stored yet, if it crashes its process, or if a deploy has lowered a limit.
pub(super) fn exhausted(log: &AttemptLog, options: &HandlerOptions) -> Option<DeadReason> {
    if log.transaction_ended {
        return Some(DeadReason::TransactionEnded);
    }
    if log.attempts >= options.max_attempts {
        return Some(DeadReason::OutOfAttempts);
    }
    (log.isolated_attempts >= options.max_crashes).then_some(DeadReason::Crashed)
}

/// Returns whether a message with this log may have crashed its process, and must therefore run alone.
pub(super) const fn is_isolated(log: &AttemptLog) -> bool {
    log.open_attempts >= CRASHES_BEFORE_ISOLATION
}

/// Returns the time from the first wait to the latest failure, by the database's clock.
fn waiting_for(log: &AttemptLog) -> Duration {
    let times = log.waiting_since.zip(log.last_failed_at);
    let age = times.and_then(|(first, last)| last.duration_since(first).ok());
    age.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::{
        DeadReason as R,
        Decision::{Backoff, Bisect, DeadLetter, Nak, Separate},
        FailureClass as F,
        Progress::{Advanced, Unchanged},
        *,
    };

    const LIMITS: RetryLimits = RetryLimits {
        options: HandlerOptions::new(),
        unsupported_retry_delay: Duration::from_secs(60),
    };

    fn log([attempts, uncounted, waits, hours]: [u32; 4]) -> AttemptLog {
        AttemptLog {
            attempts,
            uncounted,
            waits,
            waiting_since: Some(SystemTime::UNIX_EPOCH),
            last_failed_at: Some(SystemTime::UNIX_EPOCH + Duration::from_hours(hours.into())),
            ..AttemptLog::default()
        }
    }

    #[test]
    fn decisions() {
        let ms = Duration::from_millis;
        let hour = Duration::from_hours(1);
        #[rustfmt::skip]
        let table = [
            // failure, [attempts, uncounted, waits, hours], alone, in a group
            (F::Stopped,                     [20, 0, 0, 0],  Nak(ms(0)),                   Nak(ms(0))),
            (F::Outage,                        [20, 0, 0, 99], Backoff(ms(400)),             Backoff(ms(400))),
            (F::NotStarted,                    [0, 0, 99, 99], Backoff(ms(100)),             Separate),
            (F::Interrupted,                   [0, 3, 0, 0],   Backoff(ms(800)),             Bisect),
            (F::Busy,                          [0, 2, 0, 0],   Backoff(ms(100)),             Bisect),
            (F::Busy,                          [20, 0, 0, 0],  DeadLetter(R::OutOfAttempts), Bisect),
            (F::Failed(None),                  [1, 0, 0, 0],   Backoff(ms(1000)),            Bisect),
            (F::Failed(None),                  [19, 0, 0, 99], Backoff(ms(300_000)),         Bisect),
            (F::Failed(None),                  [20, 0, 0, 0],  DeadLetter(R::OutOfAttempts), Bisect),
            (F::Failed(Some(ms(7))),           [19, 0, 0, 0],  Nak(ms(7)),                   Bisect),
            (F::Failed(Some(ms(7))),           [20, 0, 0, 0],  DeadLetter(R::OutOfAttempts), Bisect),
            (F::TimedOut,                      [3, 0, 0, 0],   Backoff(ms(4000)),            Separate),
            (F::TimedOut,                      [20, 0, 0, 0],  DeadLetter(R::OutOfAttempts), Separate),
            (F::Unavailable(None),             [0, 0, 2, 0],   Backoff(ms(2000)),            Bisect),
            (F::Unavailable(None),             [0, 0, 99, 23], Backoff(ms(300_000)),         Bisect),
            (F::Unavailable(None),             [0, 0, 99, 24], DeadLetter(R::Unavailable),   Bisect),
            (F::Unavailable(Some(ms(0))),      [0, 0, 2, 0],   Nak(ms(50)),                  Bisect),
            (F::Unavailable(Some(hour)),       [0, 0, 2, 23],  Nak(hour),                    Bisect),
            (F::Unavailable(Some(2 * hour)),   [0, 0, 2, 23],  DeadLetter(R::Unavailable),   Bisect),
            (F::PartialOutage,                 [20, 0, 0, 99], Backoff(ms(400)),             Separate),
            (F::Early(5),                      [0, 0, 2, 0],   Nak(ms(200)),                 Bisect),
            (F::Early(u64::MAX),               [0, 0, 99, 0],  Nak(ms(60_000)),              Bisect),
            (F::Early(1),                      [0, 0, 1, 24],  DeadLetter(R::Unavailable),   Bisect),
            (F::Unsupported(R::NewerVersion),  [0, 14, 99, 0], Nak(ms(60_000)),              Bisect),
            (F::Unsupported(R::NewerVersion),  [0, 15, 0, 0],  DeadLetter(R::NewerVersion),  Bisect),
            (F::Fatal(R::Rejected),            [1, 0, 0, 0],   DeadLetter(R::Rejected),      Bisect),
        ];
        for (failure, counters, alone, in_a_group) in table {
            let decided = [1, 2].map(|size| decide(failure, &log(counters), &LIMITS, 2, size));
            assert_eq!(decided, [alone, in_a_group], "{failure:?} {counters:?}");
        }
    }

    #[test]
    fn charges() {
        #[rustfmt::skip]
        let table = [
            (F::Stopped,                   19, Unchanged, Charge::Nothing),
            (F::Outage,                      19, Unchanged, Charge::Nothing),
            (F::Busy,                        18, Unchanged, Charge::Uncounted),
            (F::Busy,                        19, Unchanged, Charge::Attempt),
            (F::Interrupted,                 18, Unchanged, Charge::Uncounted),
            (F::Unsupported(R::UnknownType), 19, Unchanged, Charge::Uncounted),
            (F::NotStarted,                  19, Unchanged, Charge::Wait(7)),
            (F::Unavailable(None),           19, Advanced,  Charge::Wait(8)),
            (F::Early(1),                    19, Unchanged, Charge::Wait(8)),
            (F::Early(1),                    19, Advanced,  Charge::Wait(1)),
            (F::Failed(None),                0,  Unchanged, Charge::Attempt),
            (F::Failed(None),                0,  Advanced,  Charge::Wait(7)),
            (F::TimedOut,                    0,  Unchanged, Charge::Attempt),
            (F::TimedOut,                    0,  Advanced,  Charge::Wait(7)),
            (F::Fatal(R::TransactionEnded),  0,  Unchanged, Charge::TransactionEnded),
        ];
        for (failure, uncounted, progress, expected) in table {
            let charged = charge(failure, &log([0, uncounted, 7, 0]), progress);
            assert_eq!(charged, expected, "{failure:?} {uncounted}");
        }
    }

    #[test]
    fn only_a_requested_delay_or_a_missing_version_is_an_expected_wait() {
        assert!(F::Unavailable(Some(Duration::ZERO)).is_wait());
        assert!(F::Early(1).is_wait());
        assert!(!F::Unavailable(None).is_wait());
        assert!(!F::Failed(Some(Duration::ZERO)).is_wait());
    }

    #[test]
    fn a_message_does_not_run_again_at_a_limit() {
        let options = LIMITS.options;
        let mut log = AttemptLog {
            attempts: options.max_attempts - 1,
            isolated_attempts: options.max_crashes - 1,
            ..AttemptLog::default()
        };
        assert_eq!(exhausted(&log, &options), None);
        log.isolated_attempts += 1;
        assert_eq!(exhausted(&log, &options), Some(R::Crashed));
        log.attempts += 1;
        assert_eq!(exhausted(&log, &options), Some(R::OutOfAttempts));
        log.transaction_ended = true;
        assert_eq!(exhausted(&log, &options), Some(R::TransactionEnded));
    }

    #[test]
    fn the_second_open_attempt_isolates_a_message() {
        let after = |open_attempts| AttemptLog {
            open_attempts,
            ..AttemptLog::default()
        };
        assert!(!is_isolated(&after(1)));
        assert!(is_isolated(&after(2)));
    }

    #[test]
    fn the_shortest_default_delays_outlast_an_outage_of_twenty_minutes() {
        let delays = (1..100).map_while(|attempts| {
            match decide(F::Failed(None), &log([attempts, 0, 0, 0]), &LIMITS, 1, 1) {
                Backoff(longest) => Some(longest / 2),
                _ => None,
            }
        });
        assert!(delays.sum::<Duration>() > Duration::from_mins(29));
    }
}
