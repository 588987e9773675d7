//! Admission decides whether a message of a durable consumer runs now. It reads the message's attempt log for that.

use std::time::Duration;

use super::{
    decide::exhausted,
    in_flight::Attempt,
    overlap::{PeriodAdmission, exclusive_schedule},
    running_consumer::RunningConsumer,
    settings::HandlerSettings,
    settlement::{Admission, LetterCause, Settlement},
    unhandled::HandlerLocation,
};
use crate::{
    broker::DeadReason,
    store::{AttemptLog, OperatorRequest, RuntimeStore},
};

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Decides whether a message runs now, and stores the message's log in `attempt`.
    pub(super) async fn admit_durable(
        &self,
        attempt: &mut Attempt<'_>,
    ) -> Admission<&HandlerSettings> {
        let handler = match self.settings.handler(&attempt.message.envelope) {
            Some(handler) => Ok(handler),
            None => match Box::pin(self.locate_handler(attempt)).await {
                Some(HandlerLocation::Missing(missing)) => Err(missing),
                Some(HandlerLocation::Elsewhere(delay)) => {
                    return Admission::Settle(Settlement::Redeliver(delay));
                }
                None => return Admission::Settle(Settlement::REDELIVER_NOW),
            },
        };
        let Some(log) = self.read_log(attempt).await else {
            return Admission::Settle(Settlement::REDELIVER_NOW);
        };
        if let Some(delay) = self.remaining_delay(attempt, &log) {
            return Admission::Settle(Settlement::Retry(delay));
        }
        // Another delivery holds an exclusive start. Only its end or its expiry shows whether its process has crashed.
        if log.running {
            return Admission::Settle(Settlement::blocked(attempt.in_flight));
        }
        attempt.adopt_log(log);
        if let Some(cause) = dead_letter_cause(&attempt.log, handler.ok()) {
            return Admission::Settle(Settlement::DeadLetter(cause));
        }
        let handler = match handler {
            Ok(handler) => handler,
            Err(missing) => return self.refuse_unhandled(attempt, missing),
        };
        let Some(schedule) = exclusive_schedule(attempt) else {
            return Admission::Run(handler);
        };
        match Box::pin(self.admit_period(attempt, schedule)).await {
            PeriodAdmission::Run => Admission::Run(handler),
            PeriodAdmission::Superseded => Admission::Settle(Settlement::SkipPeriod),
            PeriodAdmission::Wait(delay) => Admission::Settle(Settlement::Redeliver(delay)),
        }
    }

    /// Returns the message's attempt log, or `None` if the runtime stops first. A first delivery needs no statement.
    pub(super) async fn read_log(&self, attempt: &Attempt<'_>) -> Option<AttemptLog> {
        let consumer = &self.settings.name;
        let id = attempt.log_id();
        if attempt.rejoins_batch {
            return Some(attempt.log.clone());
        }
        if attempt.message.deliveries > 1 {
            let read = || self.store.attempt_log(consumer, id);
            return self.until_database_works(read).await;
        }
        // A replay gets all its attempts anew. A crash can have left the log of the dead letter behind.
        if attempt.message.is_replayed() {
            let clear = || self.store.clear(consumer, id, None);
            self.until_database_works(clear).await?;
        }
        Some(AttemptLog::default())
    }

    /// Returns the next step of a retry's delay, if the delay was too long to give to the broker at once.
    ///
    /// A request of an operator ends the delay.
    fn remaining_delay(&self, attempt: &Attempt<'_>, log: &AttemptLog) -> Option<Duration> {
        let can_wait =
            attempt.message.deliveries > 1 && log.request.is_none() && !attempt.rejoins_batch;
        if !can_wait {
            return None;
        }
        self.retries().postpone(attempt.log_id())
    }
}

/// Returns why a message must become a dead letter without another attempt, if its log has such a reason.
fn dead_letter_cause(log: &AttemptLog, handler: Option<&HandlerSettings>) -> Option<LetterCause> {
    let reason = match handler.and_then(|handler| exhausted(log, &handler.options)) {
        Some(reason) => reason,
        None if log.request == Some(OperatorRequest::DeadLetter) => DeadReason::Operator,
        None => return None,
    };
    let error = match reason {
        DeadReason::Crashed => format!(
            "the process crashed {} times while it handled only this message: look for aborts, stack overflows, or \
             too much memory",
            log.isolated_starts
        ),
        _ => log.last_error.clone().unwrap_or_default(),
    };
    Some(LetterCause::new(reason, error, log))
}
