//! This step finds the cause of an error: the message, the database, or a layer.

use tower::load_shed::error::Overloaded;

use super::decide::{FailureClass, Progress};
use crate::{
    broker::DeadReason,
    error::{BoxError, StoreErrorKind, find},
    handler::{HandlerErrorKind, UnreadableState, marked_kind, missing_before},
    middleware::{Contended, DeliveryError, DeliveryErrorKind, NotReady, Phase, TransactionEnded},
    store::{AttemptLog, InboxStore, Interruption},
    telemetry::Chain,
    text::one_line,
};

/// The longest error text that is kept, in characters.
const ERROR_TEXT: usize = 1000;

/// The value for a `Store::epoch` that is not known. With this value, [`classify`] does not check whether the database
/// was unavailable during the attempt.
pub(super) const UNKNOWN_EPOCH: u64 = 0;

/// The cause of a failed attempt, with the text that logs and operators see.
#[derive(Debug)]
pub(super) struct AttemptFailure {
    pub(super) class: FailureClass,
    pub(super) text: String,
}

impl AttemptFailure {
    pub(super) const STOPPED: Self = Self {
        class: FailureClass::Stopped,
        text: String::new(),
    };

    pub(super) fn interrupted(reason: Interruption) -> Self {
        Self {
            class: match reason {
                Interruption::Cancelled => FailureClass::Cancelled,
                Interruption::Superseded | Interruption::Stopped => FailureClass::Stopped,
            },
            text: reason.to_string(),
        }
    }

    /// Returns how many earlier messages are missing, if the message has come too early.
    pub(super) const fn missing(&self) -> Option<u64> {
        match self.class {
            FailureClass::Early(missing) => Some(missing),
            _ => None,
        }
    }

    /// Returns whether an early message waits for the first time, or for fewer messages than in `log`.
    pub(super) fn progress(&self, log: &AttemptLog) -> Progress {
        match self.missing() {
            Some(now) if log.missing.is_none_or(|before| now < before) => Progress::Advanced,
            _ => Progress::Unchanged,
        }
    }

    /// Reclassifies the failure of a handler that was cancelled while it waited for a lock. The lock is the cause, so
    /// the failure must not use an attempt of the message.
    pub(super) fn after_lock_wait(self) -> Self {
        if !matches!(
            self.class,
            FailureClass::TimedOut | FailureClass::Failed(None)
        ) {
            return self;
        }
        let text = "the handler was cancelled while it waited for a lock of another transaction, such as a migration \
                    or a slow handler of the same saga";
        Self {
            class: FailureClass::PartialOutage,
            text: text.to_owned(),
        }
    }
}

/// Classifies the error of a stack.
///
/// A database error alone does not prove an outage, because the handler may have broken its own connection. So this
/// function pings the database on a separate connection. A failed ping shows an outage.
///
/// `epoch` is the value of `Store::epoch` from before the attempt. If the ping returns another value, the separate
/// connection had to be replaced, so the database was unavailable during the attempt.
pub(super) async fn classify<S: InboxStore>(
    store: &S,
    epoch: u64,
    phase: Phase,
    error: &BoxError,
) -> AttemptFailure {
    // `store.classify` must be called for each error, because it has a side effect: the store learns from the error
    // which connections to replace.
    let database = store.classify(error.as_ref());
    let apparent = match by_error(error, database, phase) {
        FailureClass::Failed(None) | FailureClass::Busy
            if store.is_partial_outage(error.as_ref()) =>
        {
            FailureClass::PartialOutage
        }
        class => class,
    };
    let class = if outage_can_cause(apparent) {
        after_ping(apparent, epoch, Box::pin(store.ping()).await.ok())
    } else {
        apparent
    };
    let text = one_line(&Chain(error.as_ref()).to_string(), ERROR_TEXT);
    AttemptFailure { class, text }
}

/// Returns the class of a failure that looks like `apparent`. `before` is the store's epoch from before the attempt. `now`
/// is the epoch that a ping has returned, or `None` if the ping has failed.
fn after_ping(apparent: FailureClass, before: u64, now: Option<u64>) -> FailureClass {
    match now {
        None => FailureClass::Outage,
        Some(now) if now != before && before != UNKNOWN_EPOCH => after_interruption(apparent),
        Some(_) => apparent,
    }
}

/// Returns whether an outage of the database can be the real cause of an error that looks like `class`.
const fn outage_can_cause(class: FailureClass) -> bool {
    !matches!(
        class,
        FailureClass::Unsupported(_)
            | FailureClass::Unavailable(_)
            | FailureClass::Early(_)
            | FailureClass::Fatal(
                DeadReason::Undecodable | DeadReason::ReusedId | DeadReason::SecondRun
            )
    )
}

/// Returns the class of a failure during which the database was unavailable for a moment.
const fn after_interruption(class: FailureClass) -> FailureClass {
    match class {
        FailureClass::Fatal(_) | FailureClass::NotStarted | FailureClass::PartialOutage => class,
        _ => FailureClass::Interrupted,
    }
}

/// Returns the class of an error, assuming that the database is available. `database` is the kind of database error
/// that the store has found in `error`, if any.
fn by_error(error: &BoxError, database: Option<StoreErrorKind>, phase: Phase) -> FailureClass {
    use DeliveryErrorKind as D;
    use FailureClass as F;
    use HandlerErrorKind as H;
    let error = error.as_ref();
    let reported = find::<DeliveryError>(error).map(DeliveryError::kind);
    // A layer can return or add a `Rejection` or an `Unavailable`, which then has the same effect as if the handler had
    // returned it.
    let kind = match (reported, marked_kind(error)) {
        (None | Some(D::Handler(H::Retry)), Some(marked)) => Some(D::Handler(marked)),
        (kind, _) => kind,
    };
    let started = phase != Phase::NotStarted;
    let refused = find::<NotReady>(error).is_some() || find::<Overloaded>(error).is_some();
    match kind {
        _ if find::<TransactionEnded>(error).is_some() => F::Fatal(DeadReason::TransactionEnded),
        Some(D::Handler(H::Undecodable)) => F::Fatal(DeadReason::Undecodable),
        Some(D::Handler(H::Reject)) => F::Fatal(DeadReason::of_rejection(error)),
        Some(D::ReusedId) if DeadReason::of_rejection(error) == DeadReason::SecondRun => {
            F::Fatal(DeadReason::SecondRun)
        }
        Some(D::ReusedId) => F::Fatal(DeadReason::ReusedId),
        _ if find::<UnreadableState>(error).is_some() => {
            F::Unsupported(DeadReason::UnreadableState)
        }
        Some(D::Handler(H::NewerVersion)) => F::Unsupported(DeadReason::NewerVersion),
        Some(D::Handler(H::Unavailable)) => {
            missing_before(error).map_or(F::Unavailable(None), F::Early)
        }
        Some(D::Handler(H::UnavailableFor(delay))) => F::Unavailable(Some(delay)),
        Some(D::Handler(H::RetryAfter(delay))) => F::Failed(Some(delay)),
        Some(D::TimedOut(_)) => F::TimedOut,
        // Another transaction has the inbox row, or has locked its table.
        Some(D::Store(StoreErrorKind::Busy)) if !started => F::PartialOutage,
        Some(D::Store(_)) if !started => F::NotStarted,
        _ if refused && !started => F::NotStarted,
        Some(D::Store(
            StoreErrorKind::Unavailable
            | StoreErrorKind::Busy
            | StoreErrorKind::CommitUnknown
            | StoreErrorKind::ServerChanged,
        )) => F::Busy,
        _ if refused || find::<Contended>(error).is_some() => F::Busy,
        _ if database == Some(StoreErrorKind::Busy) => F::Busy,
        // A time-out layer has cancelled the handler while it waited in `Context::begin`. The message is not at fault.
        _ if phase == Phase::Beginning => F::Busy,
        _ => F::Failed(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{error::StoreError, handler::MissingVersions};

    #[test]
    fn an_early_message_advances_when_a_missing_version_is_applied() {
        let after = |applied| {
            let missing = MissingVersions {
                version: 9,
                applied,
            };
            AttemptFailure {
                class: FailureClass::Early(missing.count()),
                text: missing.to_string(),
            }
        };
        let log = AttemptLog {
            missing: after(3).missing(),
            ..AttemptLog::default()
        };
        assert_eq!(after(3).progress(&log), Progress::Unchanged);
        assert_eq!(after(4).progress(&log), Progress::Advanced);
    }

    #[test]
    fn a_ping_tells_an_outage_from_a_failure_of_the_message() {
        let failed = FailureClass::Failed(None);
        assert_eq!(after_ping(failed, 1, None), FailureClass::Outage);
        assert_eq!(after_ping(failed, 1, Some(2)), FailureClass::Interrupted);
        assert_eq!(after_ping(failed, 1, Some(1)), failed);
        assert_eq!(after_ping(failed, UNKNOWN_EPOCH, Some(2)), failed);
    }

    #[test]
    fn an_interruption_of_the_database_is_not_a_failure_of_the_message() {
        for kind in [
            StoreErrorKind::Unavailable,
            StoreErrorKind::Busy,
            StoreErrorKind::CommitUnknown,
        ] {
            let error = StoreError::new(kind, "commit", "the connection was closed");
            let error = DeliveryError::from(error).into();
            assert_eq!(by_error(&error, None, Phase::Returned), FailureClass::Busy);
            let before_the_start = match kind {
                StoreErrorKind::Busy => FailureClass::PartialOutage,
                _ => FailureClass::NotStarted,
            };
            assert_eq!(by_error(&error, None, Phase::NotStarted), before_the_start);
        }
        let error = "the article does not exist".into();
        assert_eq!(
            by_error(&error, None, Phase::Returned),
            FailureClass::Failed(None)
        );
    }
}
