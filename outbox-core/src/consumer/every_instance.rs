//! This module has the rules for admission and failure of a consumer that runs on every instance.
//!
//! Such a consumer writes nothing to the database. It cannot use the attempt log: all instances would share a message's
//! row there, and the rows of a killed instance would stay. So each delivery counts as an attempt, and a message that
//! cannot succeed is skipped.

use std::time::Duration;

use super::{
    classify::AttemptFailure,
    decide::FailureClass,
    in_flight::Attempt,
    running_consumer::RunningConsumer,
    settings::HandlerSettings,
    settlement::{Admission, Settlement},
};
use crate::{handler::HandlerOptions, policy::Backoff, store::RuntimeStore};

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Admits each message that has a handler, and skips the others.
    pub(super) fn admit_on_instance(
        &self,
        attempt: &mut Attempt<'_>,
    ) -> Admission<&HandlerSettings> {
        attempt.message.attempt = attempt.in_flight.deliveries();
        match self.settings.handler(&attempt.message.envelope) {
            Some(handler) => Admission::Run(handler),
            None => Admission::Settle(Settlement::Skip {
                error: "no handler of the consumer takes the message".to_owned(),
            }),
        }
    }

    /// Decides whether a failed message is redelivered or skipped, and reports the failure.
    pub(super) fn retry_or_skip(
        &self,
        attempt: &Attempt<'_>,
        failure: &AttemptFailure,
    ) -> Settlement {
        if failure.class == FailureClass::Stopped {
            return Settlement::REDELIVER_NOW;
        }
        let options = self.settings.limits(&attempt.message.envelope).options;
        match retry_delay(failure.class, attempt.in_flight.deliveries(), &options) {
            Some(delay) => {
                self.report_retry(attempt, failure, delay);
                Settlement::Redeliver(delay)
            }
            None => {
                self.report_last_failure(attempt, failure);
                Settlement::Skip {
                    error: failure.text.clone(),
                }
            }
        }
    }
}

/// Returns the delay before the next attempt, or `None` if there is no further attempt.
fn retry_delay(class: FailureClass, attempts: u32, options: &HandlerOptions) -> Option<Duration> {
    match class {
        FailureClass::Fatal(_) => None,
        // Only this process gets the delivery, so the message cannot wait for a process with a newer version of the
        // program.
        FailureClass::Unsupported(_) => None,
        _ if attempts >= options.max_attempts => None,
        FailureClass::Failed(Some(delay))
        | FailureClass::Unavailable(Some(delay))
        | FailureClass::GroupDelayed(delay) => Some(delay),
        _ => Some(Backoff::fixed(options.backoff.base(attempts)).delay(1)),
    }
}
