//! Lets background checks end a subscription, so that the consumer subscribes again.

use std::sync::{Arc, OnceLock};

use outbox_core::broker::{BrokerError, BrokerErrorKind};

/// A signal that all streams of one subscription share. After it is raised, each further pull fails.
#[derive(Debug, Clone, Default)]
pub(crate) struct ResubscribeSignal(Arc<OnceLock<ResubscribeReason>>);

#[derive(Debug)]
struct ResubscribeReason {
    kind: BrokerErrorKind,
    message: String,
}

impl ResubscribeSignal {
    /// Raises the signal. Only the first reason is kept, and the result is the message of that reason.
    pub(crate) fn raise(&self, kind: BrokerErrorKind, message: String) -> &str {
        &self
            .0
            .get_or_init(|| ResubscribeReason { kind, message })
            .message
    }

    /// Returns the reason as an error if the signal has been raised.
    pub(super) fn check(&self) -> Result<(), BrokerError> {
        match self.0.get() {
            Some(reason) => Err(BrokerError::new(reason.kind, reason.message.as_str())),
            None => Ok(()),
        }
    }
}
