//! Admission decides whether a message runs now, and then waits until its handler may be called.
//!
//! 1. A durable consumer decides by the message's attempt log. A consumer on every instance has the rules of
//!    `every_instance.rs`. `admit` in `mode.rs` chooses between the two.
//! 2. The message waits for a token of the rate limit (`rate_limit.rs`).
//! 3. The message waits for the lock that isolates a message after crashes (`isolation.rs`).

use std::time::Duration;

use tokio::time::Instant;

use super::{
    classify::AttemptFailure,
    decide::{exhausted, is_isolated},
    in_flight::Attempt,
    isolation::{IsolationGuard, LockAccess},
    rate_limit::RateLimiter,
    running_consumer::RunningConsumer,
    settings::HandlerSettings,
    settlement::{Admission, LetterCause, Settlement},
    status::IsolationReport,
    unhandled::HandlerLocation,
};
use crate::{
    broker::DeadReason,
    store::{AttemptLog, Interruption, OperatorRequest, Recorded, RuntimeStore},
};

/// A call that has its token and the isolation lock, and can begin now.
pub(super) struct ReadyCall<'a> {
    pub(super) handler: &'a HandlerSettings,
    /// The time at which the group got its run permit, or its token of the rate limit.
    pub(super) began: Instant,
    access: LockAccess,
    isolation: Option<IsolationGuard<'a>>,
    /// Shows an isolated message in the consumer's status.
    report: Option<IsolationReport<'a>>,
}

impl ReadyCall<'_> {
    pub(super) fn is_isolated(&self) -> bool {
        self.access == LockAccess::Isolated
    }

    /// Lets other messages run beside this call.
    pub(super) fn end_isolation(&mut self) {
        self.access = LockAccess::Shared;
        self.isolation = self.isolation.take().map(IsolationGuard::into_shared);
        self.report = None;
    }

    /// Releases the isolation lock after the call, unless the message is isolated.
    ///
    /// An isolated message keeps the lock until the end of its attempt is recorded in the attempt log. Otherwise
    /// another handler could crash the process before that, and the crash would count against the isolated message.
    pub(super) fn end_call(&mut self) {
        if self.access == LockAccess::Shared {
            self.isolation = None;
        }
    }
}

/// The end of a wait for the rate limit.
enum TokenWait {
    Granted,
    /// The consumer stops or is paused.
    Interrupted,
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Admits a group, and then waits for the rate limit and the isolation lock.
    ///
    /// Only the first message is checked. That is enough, because a group of several messages has only messages that
    /// have a handler and no earlier failures (`group.rs`), and all of those are admitted. For the same reason, the
    /// result is `Admission::Settle` only for a group of one message.
    pub(super) async fn admit_and_wait(
        &self,
        group: &mut [Attempt<'_>],
    ) -> Admission<ReadyCall<'_>> {
        let began = Instant::now();
        let Some(first) = group.first_mut() else {
            return Admission::STOPPED;
        };
        match self.admit(first).await {
            Admission::Run(handler) => self.wait_until_ready(group, handler, began).await,
            Admission::Settle(settlement) => Admission::Settle(settlement),
            Admission::Fail(failure) => Admission::Fail(failure),
        }
    }

    /// Decides whether a message runs now, and puts the message's attempt log into `attempt.log`.
    pub(super) async fn admit_durable(
        &self,
        attempt: &mut Attempt<'_>,
    ) -> Admission<&HandlerSettings> {
        let handler = self.settings.handler(&attempt.message.envelope);
        let mut settled = None;
        if attempt.is_read_again && attempt.message.deliveries == 1 {
            settled = Box::pin(self.settle_reread(attempt)).await;
        }
        let settled = match (settled, handler) {
            (None, None) => Box::pin(self.settle_copy(attempt)).await,
            (None, Some(_)) if self.settings.has_unfinished_move => {
                Box::pin(self.settle_shared(attempt)).await
            }
            (settled, _) => settled,
        };
        if let Some(settlement) = settled {
            return Admission::Settle(settlement);
        }
        let handler = match handler {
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
        if let Some(cause) = self.refusal_of_shared_id(attempt, &log) {
            return Admission::Settle(Settlement::DeadLetter(cause));
        }
        if let Some(delay) = self.remaining_delay(attempt, &log)
            && !attempt
                .in_flight
                .delivered
                .handle
                .expires_within(delay)
                .await
        {
            return Admission::Settle(Settlement::Retry(delay));
        }
        // Another delivery of this message has locked it in the attempt log (an exclusive attempt, see
        // `attempt_log.rs`). That handler still runs, or its process has crashed. This delivery waits until the lock is
        // released or expires, because only then the log shows which of the two is true.
        if log.running {
            return Admission::Settle(Settlement::blocked(attempt.in_flight));
        }
        let log = match log.open_attempts {
            0 => Some(log),
            _ => Box::pin(self.forgive_crashes(attempt, log)).await,
        };
        let Some(log) = log else {
            return Admission::Settle(Settlement::REDELIVER_NOW);
        };
        attempt.adopt_log(log);
        if let Some(cause) = dead_letter_cause(&attempt.log, handler.ok()) {
            return Admission::Settle(Settlement::DeadLetter(cause));
        }
        match handler {
            Ok(handler) => Admission::Run(handler),
            Err(missing) => match Box::pin(self.earlier_end(attempt)).await {
                Some(ended) => ended,
                None => self.refuse_unhandled(attempt, missing),
            },
        }
    }

    /// Ends the retries of a message without a handler that was cancelled or handled meanwhile. Such a message never reaches
    /// the inbox layer.
    async fn earlier_end<T>(&self, attempt: &Attempt<'_>) -> Option<Admission<T>> {
        if !self.settings.has_inbox() || !attempt.may_have_log() {
            return None;
        }
        let recorded = self
            .store
            .look_up(&attempt.message.inbox, &[attempt.message.key])
            .await;
        match recorded.ok()?.first()? {
            Recorded::Duplicate => Some(Admission::Settle(Settlement::Finished)),
            Recorded::Cancelled => Some(Admission::Fail(AttemptFailure::interrupted(
                Interruption::Cancelled,
            ))),
            _ => None,
        }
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

    /// Waits until the group may call `handler`. `began` is the time at which the group got its run permit.
    async fn wait_until_ready<'a>(
        &'a self,
        group: &[Attempt<'_>],
        handler: &'a HandlerSettings,
        mut began: Instant,
    ) -> Admission<ReadyCall<'a>> {
        let Some(attempt) = group.first() else {
            return Admission::STOPPED;
        };
        if let Some(limiter) = &self.rate_limiter {
            match Box::pin(self.wait_for_token(limiter, group)).await {
                TokenWait::Granted => began = Instant::now(),
                TokenWait::Interrupted => return Admission::STOPPED,
            }
        }
        let access = if is_isolated(&attempt.log) {
            LockAccess::Isolated
        } else {
            LockAccess::Shared
        };
        let report = (access == LockAccess::Isolated)
            .then(|| self.status.isolating(attempt.message.envelope.id));
        // Only this process gets the message of a consumer on every instance.
        let can_return = access == LockAccess::Shared && self.settings.mode.is_durable();
        let entered = tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            entered = self.isolation.enter(access) => Some(entered),
            () = self.isolation.until_blocking(), if can_return => None,
        };
        match entered {
            Some(Ok(guard)) => Admission::Run(ReadyCall {
                handler,
                began,
                access,
                isolation: Some(guard),
                report,
            }),
            Some(Err(_elapsed)) => Admission::Settle(Settlement::blocked(attempt.in_flight)),
            None => Admission::STOPPED,
        }
    }

    async fn wait_for_token(&self, limiter: &RateLimiter, group: &[Attempt<'_>]) -> TokenWait {
        let reserved = group
            .iter()
            .find_map(|attempt| attempt.in_flight.reservation.lock().take());
        let reservation = reserved.unwrap_or_else(|| limiter.reserve());
        if !self.will_call_handler(group).await {
            return TokenWait::Granted;
        }
        tokio::select! {
            biased;
            () = self.stop.cancelled() => TokenWait::Interrupted,
            () = self.until_paused() => TokenWait::Interrupted,
            () = limiter.acquire(reservation, &self.processes) => TokenWait::Granted,
        }
    }

    /// Returns `false` if the inbox will drop all messages of the group, so that the group needs no token.
    async fn will_call_handler(&self, group: &[Attempt<'_>]) -> bool {
        let Some(first) = group.first().filter(|_| self.settings.has_inbox()) else {
            return true;
        };
        let keys: Vec<_> = group.iter().map(|attempt| attempt.message.key).collect();
        let recorded = self.store.look_up(&first.message.inbox, &keys).await;
        let is_dropped = |state: &Recorded| {
            matches!(
                state,
                Recorded::Duplicate | Recorded::Cancelled | Recorded::Dead
            )
        };
        !recorded.is_ok_and(|recorded| recorded.iter().all(is_dropped))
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
