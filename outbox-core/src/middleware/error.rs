//! This module defines the errors that the inbox and the router return to the layers and to the executor.

use std::{error::Error, fmt, time::Duration};

use bytes::Bytes;

use crate::{
    broker::DeadReason,
    error::{BoxError, StoreError, StoreErrorKind},
    handler::{HandlerError, HandlerErrorKind},
    message::envelope::Envelope,
    message::row::DERIVED_ID,
    store::Interruption,
    text::one_line,
};

/// The error of a handler or of the inbox. Layers get it in a [`BoxError`]: use `downcast_ref`.
#[derive(Debug)]
pub struct DeliveryError {
    kind: DeliveryErrorKind,
    source: BoxError,
}

/// Why a delivery failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeliveryErrorKind {
    /// The handler returned an error.
    Handler(HandlerErrorKind),
    /// The handler panicked.
    Panicked,
    /// The handler took longer than its time-out.
    TimedOut(Duration),
    /// One of outbox's own statements failed: the BEGIN, a statement on the inbox table, or the COMMIT.
    Store(StoreErrorKind),
    /// The consumer has already handled a different event with the same source and id.
    ReusedId,
    /// The message is cancelled, the runtime stops, or another process has taken over the checkpoint. It uses no attempt.
    Interrupted,
}

impl DeliveryError {
    pub(crate) fn new(kind: DeliveryErrorKind, source: impl Into<BoxError>) -> Self {
        Self {
            kind,
            source: source.into(),
        }
    }

    pub(crate) fn reused_id(message: &Envelope<Bytes>) -> Self {
        if let Some(text) = second_run(message) {
            return Self::new(
                DeliveryErrorKind::ReusedId,
                DeadReason::SecondRun.because(text),
            );
        }
        if message.event_type.is_empty() {
            let text = "this consumer has already handled a message with the same subject and id, and another \
                        payload; the id comes from the publisher, as `Nats-Msg-Id` does. If this message is a copy, \
                        discard it, and give the handler an `id` function. To handle it too, replay it";
            return Self::new(DeliveryErrorKind::ReusedId, text.to_owned());
        }
        let text = format!(
            "this consumer has already handled a different event of source `{}` with the same id; the publisher must \
             give each event a new id. To handle this event too, replay it. If only the order of a `HashSet` differs, it is \
             a copy: discard it, and use `BTreeSet`",
            one_line(&message.source, 200)
        );
        Self::new(DeliveryErrorKind::ReusedId, text)
    }

    pub(crate) fn id_of_other_tenant() -> Self {
        let text = "a message of another tenant with the same id is handled or dead in this consumer; derive each given id \
                    from its tenant, too. To handle this message, replay it";
        Self::new(DeliveryErrorKind::ReusedId, text)
    }

    pub(crate) fn timed_out(timeout: Duration) -> Self {
        let text = "it was cancelled and its transaction rolled back; if it needs more time, raise `timeout` in its \
                    `#[handler]`";
        Self::new(DeliveryErrorKind::TimedOut(timeout), text)
    }

    pub(crate) fn panicked(payload: &(dyn std::any::Any + Send)) -> Self {
        Self::new(
            DeliveryErrorKind::Panicked,
            PanicText::from_payload(payload),
        )
    }

    /// Returns why the delivery failed.
    #[must_use]
    pub const fn kind(&self) -> DeliveryErrorKind {
        self.kind
    }
}

impl From<HandlerError> for DeliveryError {
    fn from(error: HandlerError) -> Self {
        Self::new(
            DeliveryErrorKind::Handler(error.kind()),
            error.into_source(),
        )
    }
}

#[doc(hidden)]
impl From<Interruption> for DeliveryError {
    fn from(reason: Interruption) -> Self {
        Self::new(DeliveryErrorKind::Interrupted, reason)
    }
}

impl From<StoreError> for DeliveryError {
    fn from(error: StoreError) -> Self {
        Self::new(DeliveryErrorKind::Store(error.kind()), error)
    }
}

impl fmt::Display for DeliveryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            DeliveryErrorKind::Handler(HandlerErrorKind::Reject) => {
                f.write_str("the handler rejected the message")
            }
            DeliveryErrorKind::Handler(
                HandlerErrorKind::Undecodable | HandlerErrorKind::NewerVersion,
            ) => f.write_str("the payload cannot be decoded"),
            DeliveryErrorKind::Handler(_) => f.write_str("the handler failed"),
            DeliveryErrorKind::Panicked => f.write_str("the handler panicked"),
            DeliveryErrorKind::TimedOut(after) => {
                write!(f, "the handler took longer than {after:?}")
            }
            DeliveryErrorKind::Store(StoreErrorKind::Other) => {
                f.write_str("the database refused the message's transaction")
            }
            DeliveryErrorKind::Store(_) => f.write_str("the inbox could not use its database"),
            DeliveryErrorKind::Interrupted => f.write_str("the call was interrupted"),
            DeliveryErrorKind::ReusedId => f.write_str("another event has the same id"),
        }
    }
}

impl Error for DeliveryError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.source.as_ref())
    }
}

/// A layer failed in `poll_ready`, or was not ready in time.
#[derive(Debug, thiserror::Error)]
#[error("the handler could not start")]
pub(crate) struct NotReady(#[source] pub(crate) BoxError);

/// A call in a shared transaction was cancelled because it took too long. It may have been in a deadlock.
#[derive(Debug, thiserror::Error)]
#[error("a handler was too slow for a shared transaction, or waited for a lock")]
pub(crate) struct Contended;

/// The handler has ended its transaction, for example with COMMIT. A part of its work can be saved, so the handler must
/// not be called again.
#[derive(Debug, thiserror::Error)]
#[error(
    "the handler ended its transaction, with COMMIT, ROLLBACK or a statement that commits implicitly. A part of its \
     work can be in the database, and its events can be missing"
)]
pub(crate) struct TransactionEnded;

/// The text of a panic.
#[derive(Debug, Clone)]
pub(crate) struct PanicText(String);

impl PanicText {
    pub(crate) fn from_payload(payload: &(dyn std::any::Any + Send)) -> Self {
        let text = payload
            .downcast_ref::<&'static str>()
            .map(|text| (*text).to_owned())
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "with a value that is not text".to_owned());
        Self(text)
    }
}

impl fmt::Display for PanicText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for PanicText {}

/// Explains a message whose id another payload has taken, if a handler has derived that id.
pub(crate) fn second_run(message: &Envelope<Bytes>) -> Option<String> {
    message.attribute(DERIVED_ID)?;
    Some(format!(
        "a handler of `{}` has run a second time, after a restore, a failover or a reset, and has published another payload than \
         in the first run, which this consumer has got. The publisher's database has only the second run. If you replay this \
         message, its handler runs for it, too, with a new idempotency key, and the first payload's effects stay. If you discard \
         it, this service keeps only the first payload, with values such as ids that the publisher no longer has",
        one_line(&message.source, 200)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_tells_its_text_if_it_has_one() {
        let text = |payload: Box<dyn std::any::Any + Send>| {
            PanicText::from_payload(payload.as_ref()).to_string()
        };
        assert_eq!(text(Box::new("a literal")), "a literal");
        assert_eq!(text(Box::new("a string".to_owned())), "a string");
        assert_eq!(text(Box::new(17)), "with a value that is not text");
    }
}
