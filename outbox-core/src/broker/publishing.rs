//! Publishing: a broker stores messages and confirms them.

use std::{any::Any, fmt, sync::Arc};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use uuid::Uuid;

use super::{error::BrokerError, identity::BrokerInfo};
use crate::message::wire_message::WireMessage;

/// A broker that a relay can publish to.
#[async_trait]
pub trait PublishingBroker: Send + Sync + 'static {
    /// A publisher with a separate connection. Dropping it closes that connection, so that
    /// nothing that it still had queued is sent later.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the configuration is wrong; an unavailable broker is no error.
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError>;

    /// Identifies the broker, so that services with different brokers for one outbox are refused. Does not ask the server.
    /// The default has only the name of the type.
    fn describe(&self) -> BrokerInfo {
        BrokerInfo::new(std::any::type_name::<Self>())
    }
}

/// The publishing side of a broker.
#[async_trait]
pub trait Publisher: Any + fmt::Debug + Send + Sync {
    /// Publishes one message; resolves when the broker has confirmed or refused it, or after a
    /// time-out. The message is handed over at the first poll.
    fn publish(
        &self,
        message: WireMessage,
    ) -> BoxFuture<'static, Result<PublishAck, PublishFailure>>;

    /// The number of the present connection; `None` while there is none. Each connection has another number.
    fn connection(&self) -> Option<u64>;

    /// Whether a stream has lost a message that it had confirmed. A message that the stream removed by its own rules is not
    /// lost: it was too old, or was handled, or a later one took its place. The default suits brokers that lose nothing.
    ///
    /// # Errors
    ///
    /// [`BrokerError`]: it is not known now.
    async fn has_lost(&self, message: &Confirmed) -> Result<bool, BrokerError> {
        let _ = message;
        Ok(false)
    }

    /// The stream that would store a message with this subject. `None` if there is none, or if it is unknown now.
    ///
    /// While [`has_lost`](Self::has_lost) fails for one stream, the relay uses this to continue with other streams.
    async fn stream_of(&self, subject: &str) -> Option<String> {
        let _ = subject;
        None
    }

    /// Why there is no [connection](Self::connection), in the words of the client or the server. The default is `None`.
    fn outage(&self) -> Option<PublishFailure> {
        None
    }
}

/// The broker's confirmation that it has stored a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishAck {
    /// The stream that stored it.
    pub stream: Arc<str>,
    /// Its sequence there.
    pub sequence: u64,
    /// The broker had it already.
    pub duplicate: bool,
}

/// A message that a stream has confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmed {
    /// The message's id.
    pub id: Uuid,
    /// The stream.
    pub stream: String,
    /// The message's sequence in the stream.
    pub sequence: u64,
}

/// A message was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishFailure {
    kind: FailureKind,
    message: String,
}

/// Why a message was not confirmed, as far as the broker tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The connection is down. Says nothing about the message.
    Disconnected,
    /// The stream is full, has no leader, or is otherwise not able. Says nothing about the message.
    Unavailable,
    /// No stream carries the subject (or none answers for it).
    NoStream,
    /// The broker has no queue or topic for the subject. The relay holds the event with this reason, and counts no attempt.
    Unroutable,
    /// No answer in time: it may have been stored.
    TimedOut,
    /// This message or its subject was refused: too large, not permitted, ...
    Rejected,
}

impl PublishFailure {
    /// A failure with a text that names the subject or stream and the broker's code, never the payload.
    #[must_use]
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    /// Why.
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
