//! Admission decides whether a message runs now, by the message's attempt log: its earlier failures and open attempts.
//!
//! This file has the rules for a durable consumer, which is any consumer that does not run on every instance. The
//! executor calls `admit` in `mode.rs`, which chooses between these rules and those of `every_instance.rs`.

use std::time::Duration;

use super::{
    decide::exhausted,
    in_flight::Attempt,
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
    /// Decides whether a message runs now, and puts the message's attempt log into `attempt.log`.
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
        // Another delivery of this message has locked it in the attempt log (an exclusive attempt, see `start.rs`). That
        // handler still runs, or its process has crashed. This delivery waits until the lock is released or expires,
        // because only then the log shows which of the two is true.
        if log.running {
            return Admission::Settle(Settlement::blocked(attempt.in_flight));
        }
        attempt.adopt_log(log);
        if let Some(cause) = dead_letter_cause(&attempt.log, handler.ok()) {
            return Admission::Settle(Settlement::DeadLetter(cause));
        }
        match handler {
            Ok(handler) => Admission::Run(handler),
            Err(missing) => self.refuse_unhandled(attempt, missing),
        }
    }

    /// Returns the message's attempt log, or `None` if the runtime stops first.
    ///
    /// At a first delivery, the log is taken to be empty, and is not read from the database.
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
        // A replayed dead letter starts again with zero attempts. Its old log still exists if a process has crashed
        // between storing the dead letter and clearing the log.
        if attempt.message.is_replayed() {
            let clear = || self.store.clear(consumer, id, None);
            self.until_database_works(clear).await?;
        }
        Some(AttemptLog::default())
    }

    /// Returns how much longer a redelivered message must wait, or `None` if it can run. While many messages fail,
    /// retries get long delays, which are given to the broker in parts (`pacing.rs`).
    ///
    /// The wait ends early if an operator has asked to retry or dead-letter the message.
    fn remaining_delay(&self, attempt: &Attempt<'_>, log: &AttemptLog) -> Option<Duration> {
        let can_wait =
            attempt.message.deliveries > 1 && log.request.is_none() && !attempt.rejoins_batch;
        if !can_wait {
            return None;
        }
        self.retries().pacer.postpone(attempt.log_id())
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
            log.isolated_attempts
        ),
        _ => log.last_error.clone().unwrap_or_default(),
    };
    Some(LetterCause::new(reason, error, log))
}
