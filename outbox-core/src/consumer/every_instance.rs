//! Failures of a consumer that runs on every instance.
//!
//! Such a consumer writes nothing to the database. All instances would share one attempt log, and the rows of a killed instance
//! would stay. So each delivery counts as an attempt, and a message that cannot succeed is skipped.

use std::time::Duration;

use super::{
    classify::Failure,
    decide::FailureClass,
    in_flight::{Attempt, InFlight},
    shared::Shared,
};
use crate::{policy::Backoff, store::RuntimeStore, telemetry};

impl<S: RuntimeStore> Shared<S> {
    /// Returns the delay before the next attempt, or `None` if the message is to be skipped.
    pub(super) fn local_retry(&self, attempt: &Attempt<'_>, failure: &Failure) -> Option<Duration> {
        let options = self.settings.limits(&attempt.message.envelope).options;
        let attempts = attempt.flight.deliveries();
        match failure.class {
            FailureClass::Cancelled => Some(Duration::ZERO),
            // No other build will get this delivery.
            FailureClass::Fatal(_) | FailureClass::Unsupported(_) => None,
            _ if attempts >= options.max_attempts => None,
            FailureClass::Failed(Some(delay))
            | FailureClass::Unavailable(Some(delay))
            | FailureClass::GroupDelayed(delay) => Some(delay),
            _ => Some(Backoff::fixed(options.backoff.base(attempts)).delay(1)),
        }
    }

    /// Gives a message up in this process. The caller acknowledges it.
    pub(super) fn report_skipped(&self, flight: &InFlight, error: &str) {
        let (consumer, origin) = (&self.settings.name, &flight.delivered.origin);
        self.status.instance().skipped(error);
        tracing::error!(
            %consumer, stream = %origin.stream, sequence = origin.sequence,
            subject = %telemetry::short(&flight.delivered.message.subject), error,
            "this instance skips a message"
        );
    }
}
