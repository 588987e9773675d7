//! This module has the traits through which the relay publishes. A broker stores each message, and then confirms it.

use std::{any::Any, fmt, sync::Arc};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use uuid::Uuid;

use super::{error::BrokerError, identity::BrokerInfo, peers::Peers};
use crate::message::wire_message::WireMessage;

/// A broker that a relay can publish to.
#[async_trait]
pub trait PublishingBroker: Send + Sync + 'static {
    /// Creates a publisher with a separate connection. Dropping the publisher closes that connection, so that a message
    /// that was still queued cannot be sent later.
    ///
    /// # Errors
    ///
    /// Returns a [`BrokerError`] if the configuration is wrong. An unavailable broker is not an error.
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError>;

    /// Identifies the broker, without a request to the server. The runtime refuses to start if its service has used
    /// another kind or namespace, or if another service uses a different broker for the same outbox. The default implementation returns only the name of the Rust type.
    fn describe(&self) -> BrokerInfo {
        BrokerInfo::new(std::any::type_name::<Self>())
    }

    /// Returns whether the broker can lose messages that it has confirmed, and its publishers
    /// [notice that](Publisher::has_lost). Relays then keep confirmed events for some minutes. The default is `false`.
    fn can_lose_confirmed(&self) -> bool {
        false
    }

    /// Checks the permissions that [`Publisher::has_lost`] needs. A runtime whose relay keeps confirmed events calls this
    /// method at its start.
    ///
    /// # Errors
    ///
    /// [`Configuration`](super::BrokerErrorKind::Configuration), with the missing permissions.
    async fn check_loss_permissions(&self) -> Result<(), BrokerError> {
        Ok(())
    }

    /// Returns the way to the live processes of `service`, if the broker has one.
    #[doc(hidden)]
    fn peers(&self, service: &str) -> Option<Arc<dyn Peers>> {
        let _ = service;
        None
    }
}

/// The publishing side of a broker.
#[async_trait]
pub trait Publisher: Any + fmt::Debug + Send + Sync {
    /// Publishes one message. The future resolves when the broker has confirmed or refused the message, or after a
    /// time-out. The message is passed to the connection when the future is first polled.
    fn publish(
        &self,
        message: WireMessage,
    ) -> BoxFuture<'static, Result<PublishAck, PublishFailure>>;

    /// Returns a number that identifies the current connection, or `None` while there is no connection. Each reconnect
    /// changes the number, so the relay notices a reconnect between two calls.
    fn connection(&self) -> Option<u64>;

    /// Returns whether a stream has lost a message that the stream had confirmed. The default suits brokers that lose
    /// nothing.
    ///
    /// A message that the stream has removed by its own rules is not lost. Such a message was too old, was handled, or
    /// was replaced by a later message.
    ///
    /// # Errors
    ///
    /// Returns a [`BrokerError`] if the broker cannot answer the question now.
    async fn has_lost(&self, message: &Confirmed) -> Result<bool, BrokerError> {
        let _ = message;
        Ok(false)
    }

    /// Returns the stream that would store a message with `subject`. Returns `None` if there is no such stream, or if
    /// the stream is unknown now.
    ///
    /// While [`has_lost`](Self::has_lost) fails for one stream, the relay uses this method to continue with the other
    /// streams.
    async fn stream_of(&self, subject: &str) -> Option<String> {
        let _ = subject;
        None
    }

    /// Returns the reason why there is no [connection](Self::connection), in the words of the client or the server. The
    /// default is `None`.
    fn outage(&self) -> Option<PublishFailure> {
        None
    }
}

/// The broker's confirmation that it has stored a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishAck {
    /// The stream that has stored the message.
    pub stream: Arc<str>,
    /// The message's sequence in the stream.
    pub sequence: u64,
    /// Whether the broker already had the message, and so has not stored it again.
    pub duplicate: bool,
}

/// A message that a stream has confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmed {
    /// The message's id.
    pub id: Uuid,
    /// The stream that has confirmed the message.
    pub stream: String,
    /// The message's sequence in the stream.
    pub sequence: u64,
    /// The message's size in bytes, if the relay knows it.
    pub size: Option<usize>,
}

/// The error for a message that the broker has not confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishFailure {
    kind: FailureKind,
    message: String,
    /// The broker works, and nobody has subscribed to the message's subject.
    pub(crate) is_unbound: bool,
}

/// The reason why a message was not confirmed, as far as the broker reports one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The connection is down. The failure does not show that the message is at fault.
    Disconnected,
    /// The stream takes no messages, for example because it is full or has no leader. The failure does not show that
    /// the message is at fault.
    Unavailable,
    /// No stream carries the subject, or no stream answers for the subject.
    NoStream,
    /// The broker has no queue or topic for the subject. The relay moves the event to `outbox_held` with the failure's
    /// text. The failure does not count as an attempt.
    Unroutable,
    /// The broker has not answered in time. It may have stored the message.
    TimedOut,
    /// The broker has refused this message or its subject, for example because the message is too large or a permission
    /// is missing.
    Rejected,
}

impl PublishFailure {
    /// Creates a failure. The text names the subject or the stream, and the broker's error code. It must never contain
    /// the payload.
    #[must_use]
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            is_unbound: false,
        }
    }

    /// Creates a failure of the kind [`Unroutable`](FailureKind::Unroutable), for a subject to which no queue is bound. No
    /// consumer waits for such an event, so the later events of its key pass it, unless they have no queue either.
    #[must_use]
    pub fn unbound(message: impl Into<String>) -> Self {
        Self {
            is_unbound: true,
            ..Self::new(FailureKind::Unroutable, message)
        }
    }

    /// Returns the kind of the failure.
    #[must_use]
    pub const fn kind(&self) -> FailureKind {
        self.kind
    }
}

impl fmt::Display for PublishFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for PublishFailure {}
