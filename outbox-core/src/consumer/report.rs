//! This module reports the results of attempts in the log, the metrics and the consumer's status.

use std::time::Duration;

use super::{
    classify::AttemptFailure,
    decide::FailureClass,
    in_flight::{Attempt, InFlightDelivery},
    running_consumer::RunningConsumer,
};
use crate::{middleware::MessageOutcome, store::RuntimeStore, telemetry::short, text::one_line};

/// Messages often overtake each other. So an early message causes a warning only when its delay has grown to this time.
const QUIET_WAIT: Duration = Duration::from_secs(10);

impl<S: RuntimeStore> RunningConsumer<S> {
    pub(super) fn report_success(&self, attempt: &Attempt<'_>, outcome: MessageOutcome) {
        if outcome == MessageOutcome::Duplicate {
            self.retries().pacer.remove(attempt.log_id());
            return self.report_duplicate(attempt);
        }
        let consumer = &self.settings.name;
        let envelope = &attempt.message.envelope;
        let event_type = self.type_label(attempt);
        self.retries().succeeded(attempt.log_id());
        if let hop_count @ 2.. = envelope.hop_count() {
            self.status.loops().handled(envelope.id, hop_count);
        }
        self.bus.metrics().handled(consumer, event_type, "ok", 1);
        if let Ok(age) = envelope.occurred_at.elapsed() {
            self.bus.metrics().end_to_end_latency(consumer, age);
        }
        tracing::debug!(%consumer, message_id = %envelope.id, event_type, "handled");
    }

    pub(super) fn report_duplicate(&self, attempt: &Attempt<'_>) {
        let consumer = &self.settings.name;
        let event_type = self.type_label(attempt);
        self.bus
            .metrics()
            .handled(consumer, event_type, "duplicate", 1);
        tracing::debug!(%consumer, message_id = %attempt.message.envelope.id, event_type, "a copy is dropped");
    }

    /// Reports that `newest` has replaced `count` older messages.
    pub(super) fn report_replaced(&self, newest: &Attempt<'_>, count: usize) {
        let consumer = &self.settings.name;
        let event_type = self.type_label(newest);
        self.status.update(|status| status.replaced += count as u64);
        self.bus
            .metrics()
            .handled(consumer, event_type, "replaced", count);
        tracing::debug!(
            %consumer, message_id = %newest.message.envelope.id, event_type, count,
            "the message replaces older messages of its key"
        );
    }

    pub(super) fn report_cancelled(&self, attempt: &Attempt<'_>) {
        let consumer = &self.settings.name;
        let event_type = self.type_label(attempt);
        self.bus
            .metrics()
            .handled(consumer, event_type, "cancelled", 1);
        tracing::info!(%consumer, message_id = %attempt.message.envelope.id, event_type, "the message is cancelled");
    }

    fn type_label(&self, attempt: &Attempt<'_>) -> &'static str {
        let handler = self.settings.handler(&attempt.message.envelope);
        handler.map_or("", |handler| handler.info.route.label())
    }

    /// Reports a failure after which the message is delivered again in `delay`.
    pub(super) fn report_retry(
        &self,
        attempt: &Attempt<'_>,
        failure: &AttemptFailure,
        delay: Duration,
    ) {
        self.count_failure(attempt, failure);
        if matches!(failure.class, FailureClass::Early(_)) && delay < QUIET_WAIT {
            return tracing::debug!(
                consumer = %self.settings.name, message_id = %attempt.message.envelope.id, error = failure.text,
                "{}", description(failure.class)
            );
        }
        self.log_failure(attempt, failure, &format!("next attempt in {delay:.1?}"));
    }

    /// Reports a failure after which the message is given up.
    pub(super) fn report_last_failure(&self, attempt: &Attempt<'_>, failure: &AttemptFailure) {
        self.count_failure(attempt, failure);
        self.log_failure(attempt, failure, "no further attempt");
    }

    fn count_failure(&self, attempt: &Attempt<'_>, failure: &AttemptFailure) {
        if let Some(handler) = self.settings.handler(&attempt.message.envelope) {
            let result = metric_result(failure.class);
            self.bus
                .metrics()
                .handled(&self.settings.name, handler.info.route.label(), result, 1);
        }
    }

    fn log_failure(&self, attempt: &Attempt<'_>, failure: &AttemptFailure, next: &str) {
        let consumer = &self.settings.name;
        let message = &attempt.message;
        let envelope = &message.envelope;
        // The span has some of these fields too, but the filter `warn` disables it.
        tracing::warn!(
            %consumer, message_id = %envelope.id, event_type = one_line(&envelope.event_type, 200),
            tenant = envelope.tenant().map(short), key = envelope.key.as_deref().map(short),
            correlation_id = short(&envelope.correlation_id),
            subject = short(&envelope.subject), attempt = message.attempt,
            max_attempts = self.settings.limits(envelope).options.max_attempts, deliveries = message.deliveries,
            error = failure.text, "{}; {next}", description(failure.class)
        );
    }

    /// Reports that a group has failed, and runs again in smaller groups.
    pub(super) fn report_split(&self, group: &[Attempt<'_>], failure: &AttemptFailure) {
        if failure.class == FailureClass::Cancelled {
            return;
        }
        let first = group.first().map(|first| &first.message.envelope);
        let event_type = first.map(|first| &first.event_type);
        let tenant = first.and_then(|first| first.tenant()).map(short);
        tracing::warn!(
            consumer = %self.settings.name, event_type, tenant, messages = group.len(), error = failure.text,
            "messages failed together; they run again in smaller groups"
        );
    }

    /// Reports that a consumer on every instance gives a message up in this process.
    pub(super) fn report_skipped(&self, in_flight: &InFlightDelivery, error: &str) {
        let origin = &in_flight.delivered.origin;
        self.status.instance().record_skip(error);
        tracing::error!(
            consumer = %self.settings.name, stream = %origin.stream, sequence = origin.sequence,
            subject = %short(&in_flight.delivered.message.subject), error,
            "this instance skips a message"
        );
    }
}

/// Returns the label `result` with which the metrics count a failure. Spans have it as their `error.type`.
pub(super) const fn metric_result(class: FailureClass) -> &'static str {
    use FailureClass as F;
    match class {
        F::Stopped | F::Outage | F::Interrupted => "outage",
        F::Busy | F::NotStarted | F::PartialOutage => "busy",
        F::Unavailable(_) | F::GroupDelayed(_) | F::Early(_) => "unavailable",
        F::Unsupported(_) | F::Failed(_) | F::TimedOut => "retry",
        F::Fatal(_) => "dead",
        F::Cancelled => "cancelled",
    }
}

/// Returns the words with which the log describes a failure.
const fn description(class: FailureClass) -> &'static str {
    use FailureClass as F;
    match class {
        F::Stopped | F::Outage | F::Interrupted => "the database could not be reached",
        F::Busy | F::NotStarted | F::PartialOutage => "the database or a layer was busy",
        F::Unavailable(_) | F::GroupDelayed(_) => "the handler waits for another service",
        F::Cancelled => "the call was interrupted by a cancellation",
        F::Early(_) => "the message waits for an earlier message",
        F::Unsupported(_) => "this build cannot handle the message, which waits for a deploy",
        F::Failed(_) | F::TimedOut | F::Fatal(_) => "the handler failed",
    }
}
