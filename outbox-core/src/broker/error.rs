//! This module defines the error that brokers return.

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
    /// The broker has no record of how far the consumer has read. Either the consumer is new, or its position was lost.
    /// The caller subscribes again with the consumer's history from the inbox, which shows whether the consumer has
    /// handled messages before.
    PositionLost,
    /// The error has none of the other kinds.
    Other,
}

impl BrokerError {
    /// Creates an error with a kind and a text.
    pub fn new(kind: BrokerErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            source: None,
        }
    }

    /// Creates an error of the kind [`Unavailable`](BrokerErrorKind::Unavailable).
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(BrokerErrorKind::Unavailable, message)
    }

    /// Creates an error of the kind [`Configuration`](BrokerErrorKind::Configuration).
    pub fn configuration(message: impl Into<String>) -> Self {
        Self::new(BrokerErrorKind::Configuration, message)
    }

    /// Adds the cause.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<BoxError>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Returns the kind of the error.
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
