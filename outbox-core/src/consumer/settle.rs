//! Settling carries out what the executor's steps have decided, and answers the broker: it acknowledges a message, or
//! asks for a redelivery.

use std::time::Duration;

use futures_util::future::{join, join_all};

use super::{
    group::AttemptGroup,
    in_flight::{Attempt, InFlightDelivery},
    running_consumer::RunningConsumer,
    settlement::Settlement,
};
use crate::{
    broker::BrokerError,
    middleware::{DeliveryOutcome, MessageOutcome},
    store::{RetryNote, RuntimeStore},
    telemetry::Chain,
    text::one_line,
};

/// The failures of a message before its success.
struct PastFailures {
    inbox: std::sync::Arc<str>,
    message: crate::store::MessageKey,
    attempts: u32,
    error: String,
}

impl PastFailures {
    fn of(attempt: Attempt<'_>) -> Option<Self> {
        Some(Self {
            error: attempt.log.last_error?,
            attempts: attempt.log.attempts,
            message: attempt.message.key,
            inbox: attempt.message.inbox,
        })
    }
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Settles a message whose handler has not run, or has failed.
    pub(super) async fn settle(&self, attempt: &Attempt<'_>, settlement: Settlement) {
        let in_flight = attempt.in_flight;
        match settlement {
            Settlement::Skip { error } => self.skip(in_flight, &error).await,
            Settlement::SkipCopy => {
                self.report_duplicate(attempt);
                self.ack(in_flight).await;
            }
            Settlement::Finished => {
                self.report_duplicate(attempt);
                self.ack_finished(attempt).await;
            }
            Settlement::Redeliver(delay) => self.nak(in_flight, delay).await,
            Settlement::Retry(delay) => {
                self.note_retry(attempt, delay).await;
                self.nak(in_flight, delay).await;
            }
            Settlement::Early(delay) => {
                self.note_retry(attempt, delay).await;
                let waiting = in_flight.delivered.handle.wait_for_start(delay);
                self.answer(in_flight, waiting).await;
            }
            Settlement::WaitAside(delay) => {
                self.answer(in_flight, in_flight.delivered.handle.wait_aside(delay))
                    .await;
            }
            Settlement::StayDead(reason) => {
                self.answer(
                    in_flight,
                    in_flight.delivered.handle.terminate(reason.as_str()),
                )
                .await;
            }
            Settlement::DeadLetter(cause) => {
                self.dead_letter(in_flight, Some(attempt), cause).await
            }
        }
    }

    /// Acknowledges the messages of a successful call. Returns the messages that a shared transaction did not reach
    /// before its commit (`MessageOutcome::Skipped`). These still have to run.
    pub(super) async fn ack_handled<'a>(
        &self,
        group: AttemptGroup<'a>,
        outcome: &DeliveryOutcome,
    ) -> AttemptGroup<'a> {
        let mut outcomes = outcome.messages().iter();
        let mut handled = Vec::new();
        let mut skipped = Vec::new();
        for attempt in group {
            match outcomes.next() {
                Some(MessageOutcome::Skipped) | None => skipped.push(attempt),
                Some(outcome) => {
                    self.report_success(&attempt, *outcome);
                    handled.push(attempt);
                }
            }
        }
        // A shared transaction commits early after a slow call. The next calls will probably be slow, too, so the
        // consumer stops sharing transactions for some time.
        if !skipped.is_empty() {
            self.suspend_sharing();
        }
        let finish = |in_flight: &'a InFlightDelivery| {
            join(self.ack_call(in_flight), self.clear_attempt(in_flight))
        };
        let failed = handled
            .into_iter()
            .map(|attempt| (attempt.in_flight, PastFailures::of(attempt)));
        let (handled, failures): (Vec<_>, Vec<_>) = failed.unzip();
        join_all(handled.into_iter().map(finish)).await;
        for failures in failures.into_iter().flatten() {
            Box::pin(self.note_failures(failures)).await;
        }
        skipped
    }

    /// Without an inbox, only the acknowledgement keeps a call from repeating. One that a queue in the database needs outlasts an outage.
    async fn ack_call(&self, in_flight: &InFlightDelivery) {
        let mut tries = 1;
        while tries > 0
            && !self
                .answer(in_flight, in_flight.delivered.handle.ack())
                .await
        {
            tries -= 1;
            if !self.settings.has_inbox() && Box::pin(self.outlast_outage()).await {
                // The pool can still have connections to the server's last run.
                tries = 3;
            }
        }
    }

    /// Returns whether the database was down, and is up again.
    async fn outlast_outage(&self) -> bool {
        self.store.ping().await.is_err()
            && self
                .until_database_works(|| self.store.ping())
                .await
                .is_some()
    }

    /// Keeps the failures of a handled message for its history, because its row of the attempt log is deleted.
    async fn note_failures(
        &self,
        PastFailures {
            inbox,
            message,
            attempts,
            error,
        }: PastFailures,
    ) {
        let noted = self.store.note_failures(&inbox, message, attempts, &error);
        if let Some(Err(error)) = self.abandon.run_until_cancelled(noted).await {
            tracing::debug!(%inbox, error = %Chain(&error), "the history of a handled message lacks its failures");
        }
    }

    /// Acknowledges a message that has its inbox row, and leaves no retry behind. The message can have failed before.
    pub(super) async fn ack_finished(&self, attempt: &Attempt<'_>) {
        self.retries().pacer.remove(attempt.log_id());
        self.ack(attempt.in_flight).await;
        self.clear_attempt(attempt.in_flight).await;
        if attempt.may_have_log() {
            self.clear_log(attempt.log_id(), None).await;
        }
    }

    /// Reports and acknowledges a message that a consumer on every instance gives up. There is no dead letter.
    pub(super) async fn skip(&self, in_flight: &InFlightDelivery, error: &str) {
        self.report_skipped(in_flight, error);
        self.ack(in_flight).await;
    }

    /// Records the time of a retry for operators.
    ///
    /// The time must be written before the redelivery is requested. Otherwise the next attempt could fail first, and this
    /// late write would overwrite the time of that attempt's retry.
    async fn note_retry(&self, attempt: &Attempt<'_>, delay: Duration) {
        let consumer = &self.settings.name;
        let envelope = &attempt.message.envelope;
        let note = RetryNote {
            message_id: envelope.id,
            tenant: attempt.message.key.tenant(),
            event_type: one_line(&envelope.event_type, 200),
            key: envelope.key.as_deref().map(|key| one_line(key, 200)),
            delay,
            receipt: attempt.in_flight.delivered.handle.receipt(),
        };
        let noted = Box::pin(self.store.note_retry(consumer, attempt.log_id(), &note));
        if let Some(Err(error)) = self.abandon.run_until_cancelled(noted).await {
            tracing::debug!(%consumer, error = %Chain(&error), "the time of a retry could not be recorded");
        }
    }

    pub(super) async fn ack(&self, in_flight: &InFlightDelivery) {
        self.answer(in_flight, in_flight.delivered.handle.ack())
            .await;
    }

    /// Asks the broker to deliver the message again after `delay`.
    pub(super) async fn nak(&self, in_flight: &InFlightDelivery, delay: Duration) {
        self.answer(in_flight, in_flight.delivered.handle.nak(delay))
            .await;
    }

    /// Ends the message's heartbeats, and sends `answer` to the broker. Returns whether the broker has confirmed it.
    pub(super) async fn answer(
        &self,
        in_flight: &InFlightDelivery,
        answer: impl Future<Output = Result<(), BrokerError>>,
    ) -> bool {
        *in_flight.settled.lock().await = true;
        let origin = &in_flight.delivered.origin;
        let confirmed = answer.await.inspect_err(|error| {
            tracing::warn!(
                consumer = %self.settings.name, stream = %origin.stream, sequence = origin.sequence, error = %Chain(error),
                "the broker did not confirm an acknowledgement; the message will be delivered again"
            );
        });
        confirmed.is_ok()
    }
}
