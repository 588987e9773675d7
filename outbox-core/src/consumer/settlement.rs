//! The executor's steps return these types to say what happens to a message. `settle.rs` carries a [`Settlement`] out,
//! and answers the broker.

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;

use super::{classify::AttemptFailure, in_flight::InFlightDelivery};
use crate::{
    broker::{DeadReason, Delivered},
    policy::Backoff,
    store::AttemptLog,
    telemetry::Chain,
};

/// The delay of a message that cannot run because another handler is running.
const BLOCKED: Backoff = Backoff::exponential(Duration::from_secs(1), Duration::from_secs(30));

/// The decision of a step before the handler's call.
#[must_use]
pub(super) enum Admission<T> {
    /// The message continues to the next step, which needs this value.
    Run(T),
    /// The message does not run now: it is skipped, redelivered, retried or dead-lettered.
    Settle(Settlement),
    /// The message does not run, and is treated as if its handler had failed in this way.
    Fail(AttemptFailure),
}

impl<T> Admission<T> {
    /// The consumer stops or pauses, so the broker gets the message back.
    pub(super) const STOPPED: Self = Self::Fail(AttemptFailure::STOPPED);
}

/// The answer to the broker for a message whose handler has failed, or has not run.
#[must_use]
pub(super) enum Settlement {
    /// Acknowledges a message that a consumer on every instance gives up, and reports the error. The message does not
    /// run again, unlike one with `MessageOutcome::Skipped`.
    Skip {
        error: String,
    },
    /// Acknowledges a copy of a message that still waits in the queue, or is a dead letter.
    SkipCopy,
    /// Acknowledges a message that the inbox has already recorded.
    Finished,
    /// Asks the broker to deliver the message again after this delay.
    Redeliver(Duration),
    /// Redelivers the message after this delay, and shows operators that the message waits for a retry.
    Retry(Duration),
    /// Works like `Retry`, for a message that has arrived before the start of its saga, or before an earlier version.
    Early(Duration),
    DeadLetter(LetterCause),
    /// Redelivers the copy of a moved handler's message after this delay. The copy blocks no key meanwhile.
    WaitAside(Duration),
    /// Lets a message block its key, because it is a dead letter for this reason.
    StayDead(DeadReason),
}

impl Settlement {
    /// Returns the message without a delay when the runtime stops, so that another process can take it.
    pub(super) const REDELIVER_NOW: Self = Self::Redeliver(Duration::ZERO);

    /// Redelivers a message that has to wait for another handler. The delay has no jitter, so that the messages of a
    /// batch return together.
    pub(super) fn blocked(in_flight: &InFlightDelivery) -> Self {
        Self::Redeliver(BLOCKED.base(in_flight.deliveries()))
    }
}

/// Asks the broker to redeliver messages that have not started.
pub(super) async fn nak_all(unstarted: Vec<Delivered>) {
    let naks = unstarted
        .iter()
        .map(|delivered| delivered.handle.nak(Duration::ZERO));
    for error in join_all(naks).await.into_iter().filter_map(Result::err) {
        tracing::debug!(
            error = %Chain(&error),
            "a message could not be returned; it is delivered again after the ack wait"
        );
    }
}

/// What a dead letter tells an operator about the failure of its message.
pub(super) struct LetterCause {
    pub(super) reason: DeadReason,
    pub(super) error: String,
    pub(super) attempts: u32,
    pub(super) first_error: Option<String>,
    pub(super) first_failed_at: Option<SystemTime>,
    pub(super) log_owner: LogOwner,
}

/// The message to which the attempt log under a message's id belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogOwner {
    ThisMessage,
    OtherMessage,
}

impl LetterCause {
    pub(super) fn new(reason: DeadReason, error: String, log: &AttemptLog) -> Self {
        Self {
            reason,
            error,
            attempts: log.attempts,
            first_error: log.first_error.clone(),
            first_failed_at: log.first_failed_at,
            log_owner: LogOwner::ThisMessage,
        }
    }
}
