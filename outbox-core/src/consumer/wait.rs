//! An admitted message waits first for a token of the rate limit (`rate_limit.rs`), and then for the lock
//! that lets a message run alone after crashes (`isolation.rs`).

use tokio::time::Instant;

use super::{
    decide::is_isolated,
    in_flight::Attempt,
    isolation::{IsolationGuard, LockAccess},
    rate_limit::RateLimiter,
    running_consumer::RunningConsumer,
    settings::HandlerSettings,
    settlement::{Admission, Settlement},
    status::IsolationReport,
};
use crate::store::{Recorded, RuntimeStore};

/// A call that has its token and the isolation lock, and can begin now.
pub(super) struct ReadyCall<'a> {
    pub(super) handler: &'a HandlerSettings,
    /// The time at which the group got its run permit, or its token of the rate limit.
    pub(super) began: Instant,
    access: LockAccess,
    isolation: Option<IsolationGuard<'a>>,
    /// Shows an isolated message in the consumer's status.
    _report: Option<IsolationReport<'a>>,
}

impl ReadyCall<'_> {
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
    /// Waits until the group may call `handler`. `began` is the time at which the group got its run permit.
    pub(super) async fn wait_until_ready<'a>(
        &'a self,
        group: &[Attempt<'_>],
        handler: &'a HandlerSettings,
        mut began: Instant,
    ) -> Admission<ReadyCall<'a>> {
        let Some(attempt) = group.first() else {
            return Admission::CANCELLED;
        };
        if let Some(limiter) = &self.rate_limiter {
            match Box::pin(self.wait_for_token(limiter, group)).await {
                TokenWait::Granted => began = Instant::now(),
                TokenWait::Interrupted => return Admission::CANCELLED,
            }
        }
        let access = if is_isolated(&attempt.log) {
            LockAccess::Isolated
        } else {
            LockAccess::Shared
        };
        let report = (access == LockAccess::Isolated)
            .then(|| self.status.isolating(attempt.message.envelope.id));
        match self
            .stop
            .run_until_cancelled(self.isolation.enter(access))
            .await
        {
            Some(Ok(guard)) => Admission::Run(ReadyCall {
                handler,
                began,
                access,
                isolation: Some(guard),
                _report: report,
            }),
            Some(Err(_elapsed)) => Admission::Settle(Settlement::blocked(attempt.in_flight)),
            None => Admission::CANCELLED,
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
        if !self.settings.has_inbox() {
            return true;
        }
        let keys: Vec<_> = group.iter().map(|attempt| attempt.message.key).collect();
        let recorded = self.store.look_up(&self.settings.name, &keys).await;
        !recorded.is_ok_and(|recorded| recorded.iter().all(|state| *state == Recorded::Duplicate))
    }
}
