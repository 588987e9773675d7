//! After a call, this step decides which messages of the group have succeeded, have failed, or have to run again.
//!
//! All functions are pure. `execute.rs` carries the outcome out.

use std::time::Duration;

use super::{
    classify::AttemptFailure,
    decide::{Decision, FailureClass, decide},
    group::{AttemptGroup, separate},
    settings::ConsumerSettings,
};
use crate::{
    broker::DeadReason,
    handler::ReceivedMessage,
    middleware::{CallReport, DeliveryOutcome, TransactionEnded},
    store::EarlyEnd,
};

/// Everything that is known about a call of the stack after its end.
pub(super) struct FinishedCall {
    pub(super) result: Result<DeliveryOutcome, AttemptFailure>,
    pub(super) report: CallReport,
    /// How long the group has held its run permit, without a wait for the rate limit.
    pub(super) cost: Duration,
}

/// What happens to the messages of a group after their call.
#[must_use]
pub(super) enum GroupOutcome<'a> {
    /// The messages are acknowledged, except those that a shared transaction did not reach before its commit. Those run
    /// again.
    Succeeded {
        group: AttemptGroup<'a>,
        outcome: DeliveryOutcome,
    },
    /// The failure is recorded for each message in `failed`. The other messages of the call are in `run_again`.
    Failed {
        failed: AttemptGroup<'a>,
        failure: AttemptFailure,
        cost: Duration,
        run_again: Vec<AttemptGroup<'a>>,
    },
    /// The failure counts for no message. The group runs again in halves, or split around the message that has failed.
    Bisect {
        group: AttemptGroup<'a>,
        failure: AttemptFailure,
        failed_message: Option<ReceivedMessage>,
    },
    /// The failure counts for no message. Each message runs again alone.
    Separate {
        group: AttemptGroup<'a>,
        failure: AttemptFailure,
    },
}

impl<'a> GroupOutcome<'a> {
    /// Returns the outcome in which the failure is recorded for each message of the group.
    const fn all_failed(group: AttemptGroup<'a>, failure: AttemptFailure, cost: Duration) -> Self {
        Self::Failed {
            failed: group,
            failure,
            cost,
            run_again: Vec::new(),
        }
    }
}

/// Decides what happens to `group` after its call.
pub(super) fn evaluate<'a>(
    settings: &ConsumerSettings,
    group: AttemptGroup<'a>,
    call: FinishedCall,
) -> GroupOutcome<'a> {
    let FinishedCall {
        mut result,
        report,
        cost,
    } = call;
    if report.waited_for_lock {
        result = result.map_err(AttemptFailure::after_lock_wait);
    }
    // A handler may have ended its transaction, for example with COMMIT. That is checked before `result`, because a
    // layer can have replaced or ignored the error.
    if !report.ended_transaction.is_empty() {
        return after_ended_transaction(group, &report, result.err());
    }
    match result {
        Ok(outcome) => GroupOutcome::Succeeded { group, outcome },
        Err(failure) => after_failure(settings, group, failure, report.failed_message, cost),
    }
}

/// Fails the messages whose handler has ended its transaction, without a retry. A retry could repeat an effect.
fn after_ended_transaction<'a>(
    group: AttemptGroup<'a>,
    report: &CallReport,
    cause: Option<AttemptFailure>,
) -> GroupOutcome<'a> {
    let class = FailureClass::Fatal(DeadReason::TransactionEnded);
    let end = match report.early_end {
        EarlyEnd::Statement => TransactionEnded.to_string(),
        EarlyEnd::NestedBegin => EarlyEnd::NESTED_BEGIN.to_owned(),
    };
    let text = match cause.filter(|cause| cause.class != class && !cause.text.is_empty()) {
        Some(cause) => format!("{end}. Then: {}", cause.text),
        None => end,
    };
    let (failed, others) = group.into_iter().partition(|attempt| {
        report
            .ended_transaction
            .iter()
            .any(|message| message.is_same_delivery(&attempt.message))
    });
    GroupOutcome::Failed {
        failed,
        failure: AttemptFailure { class, text },
        cost: Duration::ZERO,
        run_again: separate(others),
    }
}

/// Decides whether a failure counts for the group's messages, or the group is split to find the cause.
fn after_failure<'a>(
    settings: &ConsumerSettings,
    group: AttemptGroup<'a>,
    failure: AttemptFailure,
    failed_message: Option<ReceivedMessage>,
    cost: Duration,
) -> GroupOutcome<'a> {
    let Some(first) = group.first() else {
        // No message could start, and `attempt_log.rs` has already settled each of them.
        return GroupOutcome::all_failed(group, failure, cost);
    };
    let limits = settings.limits(&first.message.envelope);
    // A group is not split after its handler has asked for a delay. The parts would call the handler again at once.
    if group.len() > 1
        && let FailureClass::Failed(Some(delay)) | FailureClass::Unavailable(Some(delay)) =
            failure.class
    {
        return match failed_message {
            Some(message) => delay_one(group, failure, &message),
            None => delay_all(group, failure, delay, limits.options.max_wait),
        };
    }
    // `decide` uses the number of deliveries only for the length of a delay. That length is ignored here, because
    // `fail.rs` computes it again for each message. So any number will do.
    let deliveries = 1;
    match decide(failure.class, &first.log, &limits, deliveries, group.len()) {
        Decision::Bisect => GroupOutcome::Bisect {
            group,
            failure,
            failed_message,
        },
        Decision::Separate => GroupOutcome::Separate { group, failure },
        Decision::Nak(_) | Decision::Backoff(_) | Decision::DeadLetter(_) => {
            GroupOutcome::all_failed(group, failure, cost)
        }
    }
}

/// Delays the one message of a shared transaction whose call has asked for a delay. The others run again together.
fn delay_one<'a>(
    group: AttemptGroup<'a>,
    failure: AttemptFailure,
    message: &ReceivedMessage,
) -> GroupOutcome<'a> {
    let (failed, others) = group
        .into_iter()
        .partition(|attempt| attempt.message.is_same_delivery(message));
    GroupOutcome::Failed {
        failed,
        failure,
        cost: Duration::ZERO,
        run_again: vec![others],
    }
}

/// Delays all messages of a group, because it is unknown which message has caused the request for a delay.
fn delay_all(
    group: AttemptGroup<'_>,
    failure: AttemptFailure,
    requested: Duration,
    max_wait: Duration,
) -> GroupOutcome<'_> {
    let delay = match failure.class {
        FailureClass::Unavailable(_) => requested.min(max_wait),
        _ => requested,
    };
    let delayed = AttemptFailure {
        class: FailureClass::GroupDelayed(delay),
        text: failure.text,
    };
    GroupOutcome::all_failed(group, delayed, Duration::ZERO)
}
