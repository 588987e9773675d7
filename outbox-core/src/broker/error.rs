//! Errors of a broker.

use std::fmt;

use crate::error::BoxError;

/// An error of the broker.
///
/// Its text names the operation, and the stream, consumer or subject.
#[derive(Debug)]
pub struct BrokerError {
    kind: BrokerErrorKind,
    message: String,
    source: Option<BoxError>,
}

/// The kind of a broker error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BrokerErrorKind {
    /// The broker cannot be reached or does not answer. Trying again can help.
    Unavailable,
    /// A stream, a consumer or a permission is missing or has wrong settings, or the server is too old.
    Configuration,
    /// The broker refused this message, for example because it is too large. Trying again does not help.
    Refused,
    /// The broker has no position for the consumer: the consumer is new, or its position was lost.
    /// [`ConsumerSpec::history`](super::ConsumerSpec::history) has to tell which.
    PositionLost,
    /// Anything else.
    Other,
}

impl BrokerError {
    /// An error with its text.
    pub fn new(kind: BrokerErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            source: None,
        }
    }

    /// An error of the kind [`Unavailable`](BrokerErrorKind::Unavailable).
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(BrokerErrorKind::Unavailable, message)
    }

    /// An error of the kind [`Configuration`](BrokerErrorKind::Configuration).
    pub fn configuration(message: impl Into<String>) -> Self {
        Self::new(BrokerErrorKind::Configuration, message)
    }

    /// Adds the cause.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<BoxError>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// The kind of the error.
    #[must_use]
    pub const fn kind(&self) -> BrokerErrorKind {
        self.kind
    }
}

impl fmt::Display for BrokerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for BrokerError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.source.as_deref().map(|source| source as _)
    }
}
