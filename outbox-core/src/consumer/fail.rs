//! When a message fails, this step records the failure in the attempt log, and chooses a retry or a dead letter.
//!
//! The rules are in `decide.rs` and `pacing.rs`. This module applies them to the message's log.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::Instant;
use tracing::Instrument;

use super::{
    classify::AttemptFailure,
    decide::{Decision, FailureClass, decide},
    in_flight::Attempt,
    pacing::{Party, Retry},
    running_consumer::RunningConsumer,
    settlement::{LetterCause, Settlement},
};
use crate::{
    broker::{DeadReason, KeyLimit},
    periods::Periods,
    policy::Backoff,
    problem::{FailedMessage, retries::REPEATED, tolerance::SampledOutcome},
    store::{AttemptLog, RuntimeStore},
};

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Records the failure for each message of a group, and settles the messages. `cost` is how long the attempt took.
    pub(super) async fn fail_all(
        &self,
        group: &[Attempt<'_>],
        failure: &AttemptFailure,
        cost: Duration,
    ) {
        join_all(
            group
                .iter()
                .map(|attempt| self.fail(attempt, failure, cost)),
        )
        .await;
    }

    /// Counts the failure of one message for the health report, and settles the message.
    ///
    /// The future is boxed, so that the future of a successful delivery stays small.
    fn fail<'a>(
        &'a self,
        attempt: &'a Attempt<'_>,
        failure: &'a AttemptFailure,
        cost: Duration,
    ) -> BoxFuture<'a, ()> {
        let failing = async move {
            match failure.class {
                FailureClass::Cancelled
                    if self.try_cancel(attempt).await || self.try_stay_dead(attempt).await =>
                {
                    return;
                }
                FailureClass::Stopped | FailureClass::Cancelled | FailureClass::Outage => {}
                // The database is at fault, so this counts as a wait. Failures would make the health report blame the
                // handlers, and pausing the consumer would not help.
                FailureClass::PartialOutage => self.retries().waits(),
                class if class.is_wait() => self.retries().waits(),
                _ => {
                    let mut retries = self.retries();
                    retries.failed(self.failed_message(attempt), cost, &failure.text);
                    if attempt.log.last_error.is_none() {
                        retries.sample(SampledOutcome::FirstFailure);
                    }
                }
            }
            self.settle_failure(attempt, failure, cost).await;
        };
        Box::pin(failing.instrument(attempt.failed_in.clone()))
    }

    /// Returns the key and the tenant of a message, so that the health report can say what the failures share.
    fn failed_message<'a>(&self, attempt: &'a Attempt<'_>) -> FailedMessage<'a> {
        let envelope = &attempt.message.envelope;
        let is_limited = matches!(
            self.settings.consumer_limits.key_limit,
            Some(KeyLimit::PerTenant(..))
        );
        FailedMessage {
            // Another program's message without a key has its subject as the key, and so has each other message.
            key: envelope
                .key
                .as_deref()
                .filter(|key| *key != envelope.subject),
            tenant: envelope.tenant().filter(|_| is_limited),
        }
    }

    /// Records a failure in the attempt log, and redelivers or dead-letters the message.
    pub(super) async fn fail_durable(
        &self,
        attempt: &Attempt<'_>,
        failure: &AttemptFailure,
        cost: Duration,
    ) {
        let began = Instant::now();
        if failure.class == FailureClass::Outage {
            self.database.mark_down(&failure.text);
        }
        let log = match self.record_end(attempt, failure).await {
            Some(log) if failure.class != FailureClass::Stopped => log,
            _ => return self.settle(attempt, Settlement::REDELIVER_NOW).await,
        };
        if let Some(mut cause) = self.refusal_of_shared_id(attempt, &log) {
            cause.first_error = Some(failure.text.clone());
            return self.settle(attempt, Settlement::DeadLetter(cause)).await;
        }
        let settlement = match self.retry_or_dead_letter(attempt, failure, &log, cost) {
            Settlement::Retry(delay) | Settlement::Early(delay)
                if attempt
                    .in_flight
                    .delivered
                    .handle
                    .expires_within(delay)
                    .await =>
            {
                Settlement::DeadLetter(expiring(failure, &log))
            }
            settlement => settlement,
        };
        let will_retry = !matches!(settlement, Settlement::DeadLetter(_));
        self.settle(attempt, settlement).await;
        if will_retry {
            // With a slow database, recording a failure takes longer than the attempt. The delays of retries grow with
            // the time that failures take (`pacing.rs`), so that time must include the recording.
            let timeout = self
                .settings
                .limits(&attempt.message.envelope)
                .options
                .timeout;
            let recording = began.elapsed().min(timeout);
            self.retries().pacer.add_cost(attempt.log_id(), recording);
        }
    }

    /// Decides what follows a failure that `log` already includes, and reports the failure.
    fn retry_or_dead_letter(
        &self,
        attempt: &Attempt<'_>,
        failure: &AttemptFailure,
        log: &AttemptLog,
        cost: Duration,
    ) -> Settlement {
        let limits = self.settings.limits(&attempt.message.envelope);
        let group_size = 1;
        let delay = match decide(
            failure.class,
            log,
            &limits,
            attempt.in_flight.deliveries(),
            group_size,
        ) {
            Decision::DeadLetter(reason) => {
                self.report_last_failure(attempt, failure);
                let mut error = failure.text.clone();
                if let FailureClass::Unavailable(Some(_)) = failure.class {
                    error.push_str("; the delay that it asks for ends after its `max_wait`");
                }
                return Settlement::DeadLetter(LetterCause::new(reason, error, log));
            }
            Decision::Nak(delay) => delay,
            Decision::Backoff(longest) => Backoff::fixed(longest).delay(1),
            // A single message is never split.
            Decision::Bisect | Decision::Separate => Duration::ZERO,
        };
        if failure.class == FailureClass::Outage {
            // `Settlement::Retry` would write the time of the retry to the database, which is down. `Redeliver` writes
            // no such note.
            self.report_retry(attempt, failure, delay);
            return Settlement::Redeliver(delay);
        }
        let cost = cost.min(limits.options.timeout);
        self.retries().will_retry(&failure.text);
        let paced_delay = self.track_retry(attempt, failure.class, log, cost, delay);
        self.report_retry(attempt, failure, paced_delay);
        match failure.class {
            FailureClass::Early(_) => Settlement::Early(paced_delay),
            _ => Settlement::Retry(paced_delay),
        }
    }

    fn party_of(&self, attempt: &Attempt<'_>) -> Party {
        let key = attempt.message.envelope.key.as_deref();
        match &self.settings.consumer_limits.key_limit {
            Some(KeyLimit::PerTenant(..)) => {
                Party::named(attempt.message.envelope.tenant().unwrap_or_default())
            }
            Some(KeyLimit::PerKey(_)) => Party::named(key.unwrap_or_default()),
            _ => Party::default(),
        }
    }

    /// Gives a retry to the pacer. Returns `delay`, or a longer delay while many messages wait for a retry.
    fn track_retry(
        &self,
        attempt: &Attempt<'_>,
        class: FailureClass,
        log: &AttemptLog,
        cost: Duration,
        delay: Duration,
    ) -> Duration {
        let party = self.party_of(attempt);
        let mut retries = self.retries();
        let paced =
            retries
                .pacer
                .paced_delay(class, party, &self.settings, self.rate_limiter.as_deref());
        let mut retry = Retry {
            failures: reported_failures(class, log, attempt.in_flight.deliveries()),
            age: failing_for(class, log),
            party,
            cost,
            paced,
            replayed: attempt.message.is_replayed(),
            possible_copy: (class == FailureClass::PartialOutage).then_some(attempt.message.key),
            ..Retry::after(delay)
        };
        // A wait for a lock can last until the handler's time-out, or for 50 s on MySQL. Two more such attempts would
        // delay the report by minutes.
        if class == FailureClass::PartialOutage && cost >= Periods::current().failing {
            retry.failures = retry.failures.max(REPEATED);
            retry.age += cost;
        }
        retries.pacer.insert(attempt.log_id(), retry)
    }
}

/// Returns the cause of the dead letter of a message that its stream would delete before the retry.
fn expiring(failure: &AttemptFailure, log: &AttemptLog) -> LetterCause {
    let reason = match failure.class {
        FailureClass::Failed(_) | FailureClass::TimedOut => DeadReason::OutOfAttempts,
        FailureClass::Unsupported(reason) => reason,
        _ => DeadReason::Unavailable,
    };
    LetterCause::new(
        reason,
        format!(
            "{}; the stream's `max_age` would delete the message before its retry",
            failure.text
        ),
        log,
    )
}

/// Returns the number of failures by which the health report judges whether a retried message is a problem.
const fn reported_failures(class: FailureClass, log: &AttemptLog, deliveries: u32) -> u32 {
    match class {
        FailureClass::Failed(_) | FailureClass::TimedOut => log.attempts,
        // The count of waits starts again when one of the missing versions has been applied.
        FailureClass::Early(_) => log.waits,
        // The handler has asked for this delay, so the wait is expected.
        FailureClass::Unavailable(Some(_)) | FailureClass::GroupDelayed(_) => 0,
        FailureClass::Unavailable(None) => log.attempts + log.waits,
        FailureClass::PartialOutage => deliveries,
        // Conflicts with other transactions are retried within milliseconds at first, so three of them count as one
        // failure.
        _ => deliveries / 3,
    }
}

/// Returns the time from a message's first failure to its latest failure, by the database's clock.
fn failing_for(class: FailureClass, log: &AttemptLog) -> Duration {
    let since = match class {
        // `waiting_since` starts again when one of the missing versions has been applied.
        FailureClass::Early(_) => log.waiting_since,
        _ => log.first_failed_at,
    };
    let times = since.zip(log.last_failed_at);
    let age = times.and_then(|(first, last)| last.duration_since(first).ok());
    age.unwrap_or_default()
}
