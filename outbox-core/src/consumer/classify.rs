//! Finds out whose fault an error is: the message's, the database's, or a layer's.

use tower::load_shed::error::Overloaded;

use super::decide::FailureClass;
use crate::{
    broker::DeadReason,
    error::{BoxError, StoreErrorKind, find},
    handler::{HandlerErrorKind, MissingVersions, marked_kind},
    middleware::{Contended, DeliveryError, DeliveryErrorKind, NotReady, Phase, TransactionEnded},
    store::InboxStore,
    telemetry::Chain,
    text::one_line,
};

/// The longest error text that is kept, in characters.
const ERROR_TEXT: usize = 1000;

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) class: FailureClass,
    pub(super) text: String,
}

impl Failure {
    pub(super) const CANCELLED: Self = Self {
        class: FailureClass::Cancelled,
        text: String::new(),
    };

    /// The same failure, if the handler was cancelled while it waited for a lock. The message is not the cause.
    pub(super) fn of_lock_wait(self) -> Self {
        if !matches!(
            self.class,
            FailureClass::TimedOut | FailureClass::Failed(None)
        ) {
            return self;
        }
        let text = "the handler was cancelled while it waited for a lock of another transaction, such as a migration";
        Self {
            class: FailureClass::PartialOutage,
            text: text.to_owned(),
        }
    }
}

/// Classifies the error of a stack.
///
/// A database error alone is no outage: the handler may have broken its own connection. So a separate connection is
/// asked. It is an outage if that connection fails too, or was replaced since `epoch`.
pub(super) async fn classify<S: InboxStore>(
    store: &S,
    epoch: u64,
    phase: Phase,
    error: &BoxError,
) -> Failure {
    // Called for each error: the store also learns from it which connections to replace.
    let database = store.classify(error.as_ref());
    let class = match by_error(error, database, phase) {
        FailureClass::Failed(None) | FailureClass::Busy
            if store.is_partial_outage(error.as_ref()) =>
        {
            FailureClass::PartialOutage
        }
        class => class,
    };
    let class = match class {
        class @ (FailureClass::Unsupported(_)
        | FailureClass::Unavailable(_)
        | FailureClass::MissingVersions(_)
        | FailureClass::Fatal(DeadReason::Undecodable | DeadReason::ReusedId)) => class,
        class => match Box::pin(store.ping()).await {
            Err(_) => FailureClass::Outage,
            Ok(_)
                if matches!(
                    class,
                    FailureClass::Fatal(_) | FailureClass::NotStarted | FailureClass::PartialOutage
                ) =>
            {
                class
            }
            Ok(now) if now != epoch && epoch != 0 => FailureClass::Interrupted,
            Ok(_) => class,
        },
    };
    let text = one_line(&Chain(error.as_ref()).to_string(), ERROR_TEXT);
    Failure { class, text }
}

/// The class while the database is available. `database` is what the store says about the error.
fn by_error(error: &BoxError, database: Option<StoreErrorKind>, phase: Phase) -> FailureClass {
    use DeliveryErrorKind as D;
    use FailureClass as F;
    use HandlerErrorKind as H;
    let error = error.as_ref();
    let kind = find::<DeliveryError>(error).map(DeliveryError::kind);
    // A layer can reject a message, too.
    let kind = match (kind, marked_kind(error)) {
        (None | Some(D::Handler(H::Retry)), Some(marked)) => Some(D::Handler(marked)),
        (kind, _) => kind,
    };
    let started = phase != Phase::NotStarted;
    let refused = find::<NotReady>(error).is_some() || find::<Overloaded>(error).is_some();
    match kind {
        _ if find::<TransactionEnded>(error).is_some() => F::Fatal(DeadReason::TransactionEnded),
        Some(D::Handler(H::Undecodable)) => F::Fatal(DeadReason::Undecodable),
        Some(D::Handler(H::Reject)) => F::Fatal(DeadReason::Rejected),
        Some(D::ReusedId) => F::Fatal(DeadReason::ReusedId),
        Some(D::Handler(H::NewerVersion)) => F::Unsupported(DeadReason::NewerVersion),
        Some(D::Handler(H::Unavailable)) => match find::<MissingVersions>(error) {
            Some(missing) => F::MissingVersions(missing.count()),
            None => F::Unavailable(None),
        },
        Some(D::Handler(H::UnavailableFor(delay))) => F::Unavailable(Some(delay)),
        Some(D::Handler(H::RetryAfter(delay))) => F::Failed(Some(delay)),
        Some(D::TimedOut(_)) => F::TimedOut,
        // Another transaction has the inbox row, or has locked its table.
        Some(D::Store(StoreErrorKind::Busy)) if !started => F::PartialOutage,
        Some(D::Store(_)) if !started => F::NotStarted,
        _ if refused && !started => F::NotStarted,
        Some(D::Store(
            StoreErrorKind::Unavailable | StoreErrorKind::Busy | StoreErrorKind::CommitUnknown,
        )) => F::Busy,
        _ if refused || find::<Contended>(error).is_some() => F::Busy,
        _ if database == Some(StoreErrorKind::Busy) => F::Busy,
        // A layer's time-out has ended the wait for a connection.
        _ if phase == Phase::Beginning => F::Busy,
        _ => F::Failed(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::StoreError;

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
