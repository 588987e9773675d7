//! Settles single messages: records the end of the attempt, and answers the broker.

use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use tokio::{sync::Mutex, time::Instant};
use uuid::Uuid;

use super::{
    classify::Failure,
    decide::{Decision, FailureClass, charge, decide},
    in_flight::{Attempt, InFlight, OpenStart},
    shared::Shared,
    status::retries::Retry,
};
use crate::{
    broker::{BrokerError, DeadLetter, DeadLetterId, DeadReason},
    error::StoreErrorKind,
    middleware::{MessageOutcome, TransactionEnded},
    policy::Backoff,
    store::{AttemptEnd, AttemptLog, Charge, MessageKey, Recorded, RetryNote, RuntimeStore},
    telemetry::{self, Chain, short},
    text::one_line,
};

/// Stands for the text of an error in the attempt log.
const REFUSED_TEXT: &str = "the database has refused the text of this error; see the log";

/// The delay after a dead letter could not be stored.
const DEAD_LETTER_RETRY: Backoff =
    Backoff::exponential(Duration::from_secs(1), Duration::from_secs(60));

impl<S: RuntimeStore> Shared<S> {
    pub(super) async fn ack(&self, flight: &InFlight) {
        self.answer(flight, flight.delivered.handle.ack()).await;
    }

    pub(super) async fn nak(&self, flight: &InFlight, delay: Duration) {
        self.answer(flight, flight.delivered.handle.nak(delay))
            .await;
    }

    /// Ends the heartbeats and sends `answer`. Returns whether the broker has confirmed it.
    async fn answer(
        &self,
        flight: &InFlight,
        answer: impl Future<Output = Result<(), BrokerError>>,
    ) -> bool {
        *flight.settled.lock().await = true;
        let origin = &flight.delivered.origin;
        let confirmed = answer.await.inspect_err(|error| {
            tracing::warn!(
                consumer = %self.settings.name, stream = %origin.stream, sequence = origin.sequence, error = %Chain(error),
                "the broker did not confirm an acknowledgement; the message will be delivered again"
            );
        });
        confirmed.is_ok()
    }

    pub(super) fn report_success(&self, attempt: &Attempt<'_>, outcome: MessageOutcome) {
        let (consumer, envelope) = (&self.settings.name, &attempt.message.envelope);
        let handler = self.settings.handler(envelope);
        let event_type = handler.map_or("", |handler| handler.route.label());
        if outcome == MessageOutcome::Duplicate {
            self.retries().remove(attempt.log_id());
            telemetry::handled(consumer, event_type, "duplicate", 1);
            tracing::debug!(%consumer, message_id = %envelope.id, event_type, "already handled");
            return;
        }
        self.retries().succeeded(attempt.log_id());
        telemetry::handled(consumer, event_type, "ok", 1);
        if let Ok(age) = envelope.occurred_at.elapsed() {
            telemetry::critical_time(consumer, age);
        }
        tracing::debug!(%consumer, message_id = %envelope.id, event_type, "handled");
    }

    /// Removes a handled message, or the lock of its schedule, from the attempt log.
    ///
    /// This follows the commit. Inside a transaction that the database has ended, the DELETE would commit alone.
    pub(super) async fn clear_start(&self, start: &Mutex<Option<OpenStart>>) {
        let start = start.lock().await.take();
        if let Some(open) = start {
            Box::pin(self.clear_log(open.id, Some(open.start.start))).await;
        }
    }

    pub(super) async fn clear_log(&self, id: Uuid, own: Option<Uuid>) {
        let consumer = &self.settings.name;
        if let Err(error) = self.store.clear(consumer, id, own).await {
            tracing::debug!(%consumer, error = %Chain(&error), "a row of the attempt log stays until it is pruned");
        }
    }

    /// Records a failure, and redelivers or dead-letters the message. `cost` is how long the attempt took.
    ///
    /// Boxed, so that the future of a successful delivery stays small.
    pub(super) fn fail<'a>(
        &'a self,
        attempt: &'a Attempt<'_>,
        failure: &'a Failure,
        cost: Duration,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            match failure.class {
                FailureClass::Cancelled | FailureClass::Outage => {}
                // The handlers are not at fault, so a pause would not help.
                FailureClass::PartialOutage => self.retries().waits(&failure.text),
                class if class.is_wait() => self.retries().waits(&failure.text),
                _ => self.retries().failed(cost, &failure.text),
            }
            if self.settings.every_instance {
                return self.fail_locally(attempt, failure).await;
            }
            let (flight, class, began) = (attempt.flight, failure.class, Instant::now());
            if class == FailureClass::Outage {
                self.database.mark_down(&failure.text);
            }
            let log = self.finish(attempt, failure).await;
            let Some(log) = log.filter(|_| class != FailureClass::Cancelled) else {
                return self.nak(flight, Duration::ZERO).await;
            };
            let limits = self.settings.limits(&attempt.message.envelope);
            let delay = match decide(class, &log, &limits, flight.deliveries(), 1) {
                Decision::DeadLetter(reason) => {
                    self.report_failure(attempt, failure, "no further attempt");
                    let (key, mut error) = (Some(attempt.message.key), failure.text.clone());
                    if let FailureClass::Unavailable(Some(_)) = class {
                        error.push_str("; the delay that it asks for ends after its `max_wait`");
                    }
                    return self.dead_letter(flight, key, reason, error, log).await;
                }
                Decision::Nak(delay) => delay,
                Decision::Backoff(longest) => Backoff::fixed(longest).delay(1),
                Decision::Bisect | Decision::Separate => Duration::ZERO,
            };
            let cost = cost.min(limits.options.timeout);
            let delay = self.schedule_retry(attempt, class, &log, cost, delay);
            self.report_failure(attempt, failure, &format!("next attempt in {delay:.1?}"));
            match class {
                FailureClass::Outage => self.nak(flight, delay).await,
                _ => self.retry(attempt, delay).await,
            }
            // With a slow database, recording a failure takes longer than the attempt.
            let recording = began.elapsed().min(limits.options.timeout);
            self.retries().add_cost(attempt.log_id(), recording);
        })
    }

    /// Redelivers or skips a message of a consumer that runs on every instance.
    async fn fail_locally(&self, attempt: &Attempt<'_>, failure: &Failure) {
        let flight = attempt.flight;
        let Some(delay) = self.local_retry(attempt, failure) else {
            self.report_failure(attempt, failure, "no further attempt");
            self.report_skipped(flight, &failure.text);
            return self.ack(flight).await;
        };
        if failure.class != FailureClass::Cancelled {
            self.report_failure(attempt, failure, &format!("next attempt in {delay:.1?}"));
        }
        self.nak(flight, delay).await;
    }

    /// Redelivers a message after `delay`, and records that for operators.
    ///
    /// The record comes first. Otherwise it could overwrite that of the next attempt.
    pub(super) async fn retry(&self, attempt: &Attempt<'_>, delay: Duration) {
        let (consumer, envelope) = (&self.settings.name, &attempt.message.envelope);
        let note = RetryNote {
            message_id: envelope.id,
            event_type: one_line(&envelope.event_type, 200),
            key: envelope.key.as_deref().map(|key| one_line(key, 200)),
            delay,
            receipt: attempt.flight.delivered.handle.receipt(),
        };
        let noted = Box::pin(self.store.note_retry(consumer, attempt.log_id(), &note));
        if let Some(Err(error)) = self.abandon.run_until_cancelled(noted).await {
            tracing::debug!(%consumer, error = %Chain(&error), "the time of a retry could not be recorded");
        }
        self.nak(attempt.flight, delay).await;
    }

    /// Records the end of an attempt, and returns the new log. `None` if the runtime stops meanwhile.
    async fn finish(&self, attempt: &Attempt<'_>, failure: &Failure) -> Option<AttemptLog> {
        let start = attempt
            .flight
            .start
            .lock()
            .await
            .take()
            .map(|open| open.start);
        let charge = charge(failure.class, &attempt.log, &failure.text);
        if start.is_none() && charge == Charge::Nothing {
            return Some(attempt.log.clone());
        }
        let end = AttemptEnd {
            start: start.map_or_else(Uuid::now_v7, |start| start.start),
            opened: start.is_some(),
            isolated: start.is_some_and(|start| start.isolated),
            charge,
            error: (charge != Charge::Nothing).then(|| failure.text.clone()),
        };
        let (consumer, id) = (&self.settings.name, attempt.log_id());
        let without_text = AttemptEnd {
            error: end.error.as_ref().map(|_| REFUSED_TEXT.to_owned()),
            ..end.clone()
        };
        let record = || async {
            match self.store.finish_attempt(consumer, id, &end).await {
                // The text is the only value that can differ from those of other messages. A retry would be refused again.
                Err(error) if error.kind() == StoreErrorKind::Other => {
                    self.store.finish_attempt(consumer, id, &without_text).await
                }
                recorded => recorded,
            }
        };
        self.until_database_works(record).await
    }

    /// Closes the start of a message whose blocking work still runs. The message keeps its lock.
    pub(super) async fn record_graceful_stop(&self, attempt: &Attempt<'_>) {
        let open = attempt.flight.start.lock().await;
        let Some(OpenStart { start, .. }) = &*open else {
            return;
        };
        let end = AttemptEnd {
            // The start's own id would release its lock.
            start: Uuid::now_v7(),
            opened: true,
            isolated: start.isolated,
            charge: Charge::Nothing,
            error: None,
        };
        let consumer = &self.settings.name;
        if let Err(error) = self
            .store
            .finish_attempt(consumer, attempt.log_id(), &end)
            .await
        {
            tracing::debug!(%consumer, error = %Chain(&error), "a stop could not be recorded, and counts as a crash");
        }
    }

    /// Tracks a retry. Returns its delay, which is longer while many messages wait for a retry.
    fn schedule_retry(
        &self,
        attempt: &Attempt<'_>,
        class: FailureClass,
        log: &AttemptLog,
        cost: Duration,
        delay: Duration,
    ) -> Duration {
        let mut retries = self.retries();
        let (failures, paced) = match class {
            FailureClass::Outage => return delay,
            FailureClass::Failed(_) | FailureClass::TimedOut | FailureClass::Unavailable(_) => (
                log.attempts + log.waits,
                retries.least_delay(self.settings.concurrency),
            ),
            FailureClass::PartialOutage => (attempt.flight.deliveries(), Duration::ZERO),
            // These are retried within milliseconds at first, so a few of them are no problem.
            _ => (attempt.flight.deliveries() / 3, Duration::ZERO),
        };
        let (failures, since) = match class {
            // Both begin again when the entity makes progress.
            FailureClass::MissingVersions(_) => (log.waits, log.waiting_since),
            FailureClass::Failed(_) | FailureClass::TimedOut => (log.attempts, log.first_failed_at),
            class => (
                if class.is_wait() { 0 } else { failures },
                log.first_failed_at,
            ),
        };
        let replayed = attempt.message.replayed;
        retries.insert(
            attempt.log_id(),
            Retry {
                failures,
                age: since
                    .zip(log.last_failed_at)
                    .and_then(|(first, last)| last.duration_since(first).ok())
                    .unwrap_or_default(),
                cost,
                paced,
                replayed,
                ..Retry::after(delay)
            },
        )
    }

    fn report_failure(&self, attempt: &Attempt<'_>, failure: &Failure, next: &str) {
        use FailureClass as F;
        let (result, what) = match failure.class {
            F::Cancelled | F::Outage | F::Interrupted => {
                ("outage", "the database could not be reached")
            }
            F::Busy | F::NotStarted | F::PartialOutage => {
                ("busy", "the database or a layer was busy")
            }
            F::Unavailable(_) | F::GroupDelayed(_) => {
                ("unavailable", "the handler waits for another service")
            }
            F::MissingVersions(_) => ("unavailable", "the message waits for an earlier version"),
            F::Unsupported(_) => (
                "retry",
                "this build cannot handle the message, which waits for a deploy",
            ),
            F::Failed(_) | F::TimedOut => ("retry", "the handler failed"),
            F::Fatal(_) => ("dead", "the handler failed"),
        };
        let (consumer, message) = (&self.settings.name, &attempt.message);
        let event_type = &message.envelope.event_type;
        if let Some(handler) = self.settings.handler(&message.envelope) {
            telemetry::handled(consumer, handler.route.label(), result, 1);
        }

        tracing::warn!(
            %consumer, message_id = %message.envelope.id, event_type = one_line(event_type, 200),
            subject = short(&message.envelope.subject), attempt = message.attempt,
            max_attempts = self.settings.limits(&message.envelope).options.max_attempts, deliveries = message.deliveries,
            error = failure.text, "{what}; {next}"
        );
    }

    /// Makes a message a dead letter, unless another process has handled it. An undecodable message has no `key`.
    pub(super) fn dead_letter<'a>(
        &'a self,
        flight: &'a InFlight,
        key: Option<MessageKey>,
        mut reason: DeadReason,
        mut error: String,
        log: AttemptLog,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if self.settings.every_instance {
                self.report_skipped(flight, &error);
                return self.ack(flight).await;
            }
            let (consumer, delivered) = (&self.settings.name, &flight.delivered);
            if let Some(key) = key.filter(|_| self.settings.with_inbox) {
                let keys = [key];
                let known = self
                    .until_database_works(|| self.store.look_up(consumer, &keys))
                    .await;
                match known.as_deref() {
                    None => return self.nak(flight, Duration::ZERO).await,
                    // After a handler has ended its transaction, a successful copy can have repeated an effect.
                    _ if reason == DeadReason::TransactionEnded => {}
                    Some([Recorded::Duplicate]) => return self.ack(flight).await,
                    Some([Recorded::Unfinished]) => {
                        reason = DeadReason::TransactionEnded;
                        error = format!("{TransactionEnded}. Then: {error}");
                    }
                    Some(_) => {}
                }
            }
            let mut message = delivered.message.clone();
            // The operators' tools do not have a handler's `id` function.
            message.id = key.map(|key| key.id()).or(message.id);
            let letter = DeadLetter {
                consumer: consumer.to_string(),
                origin: delivered.origin.clone(),
                message,
                reason,
                first_error: log.first_error.filter(|first| *first != error),
                error,
                attempts: log.attempts,
                deliveries: delivered.deliveries,
                replays: delivered.replay.map_or(0, |replay| replay.count),
                first_failed_at: log.first_failed_at,
                dead_at: SystemTime::now(),
            };
            self.store_dead_letter(flight, key, &letter).await;
        })
    }

    /// Stores the dead letter, terminates the original, and clears the attempt log. In this order, a crash repeats a
    /// step and loses nothing.
    async fn store_dead_letter(
        &self,
        flight: &InFlight,
        key: Option<MessageKey>,
        letter: &DeadLetter,
    ) {
        let DeadLetter {
            consumer,
            origin,
            reason,
            ..
        } = letter;
        let id = key.map_or(Uuid::from_u128(origin.sequence.into()), |key| {
            key.id_in_source()
        });
        let replayed = flight.delivered.replay.map(|replay| replay.number);
        let number = match self
            .store
            .dead_letter(&self.broker, letter, key, replayed)
            .await
        {
            Ok(number) => DeadLetterId::Consumer(number),
            Err(refused) => {
                let error = Chain(&refused).to_string();
                tracing::error!(
                    %consumer, stream = %origin.stream, sequence = origin.sequence, %reason, %error,
                    "a dead letter could not be stored; the message stays in its stream and is retried"
                );
                let delay = DEAD_LETTER_RETRY.delay(flight.deliveries());
                self.retries().failed(Duration::ZERO, &error);
                let retry = Retry {
                    failures: u32::MAX,
                    replayed: letter.replays > 0,
                    ..Retry::after(delay)
                };
                self.retries().insert(id, retry);
                return self.nak(flight, delay).await;
            }
        };
        self.retries().remove(id);
        self.retries().totals.dead += 1;
        telemetry::dead_lettered(consumer, reason.as_str());
        if !reason.is_missing_handler() {
            tracing::error!(
                %consumer, stream = %origin.stream, sequence = origin.sequence,
                message_id = key.map(|key| tracing::field::display(key.id())), letter = %number, %reason,
                attempts = letter.attempts, error = letter.error, "dead-lettered"
            );
        } else if self.unhandled.is_first_letter(&letter.message.subject) {
            tracing::error!(
                %consumer, letter = %number, %reason, error = letter.error,
                "dead-lettered; further dead letters of this subject are not logged"
            );
        }
        let terminate = flight.delivered.handle.terminate(reason.as_str());
        // Most messages without a handler have no attempt log, and there can be very many of them.
        let has_log =
            key.is_some() && (!reason.is_missing_handler() || letter.first_failed_at.is_some());
        if self.answer(flight, terminate).await && has_log {
            self.clear_log(id, None).await;
        }
    }
}
