//! Queries of operators: the broker's server, and its stored messages.

use async_trait::async_trait;
use serde::Serialize;
use uuid::Uuid;

use super::{BrokerError, ConsumerProgress, StreamChange, StreamWindow};
use crate::message::{
    wire::encode,
    wire_message::{ORDERING_KEY, StreamPosition},
};

/// A database or broker server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ServerInfo {
    /// Its product and version, such as `PostgreSQL 17.2`.
    pub version: String,
    /// One sentence per warning: a wrong clock, or a setting with which the server can lose data.
    pub warnings: Vec<String>,
}

impl ServerInfo {
    /// Describes a server.
    #[must_use]
    pub const fn new(version: String, warnings: Vec<String>) -> Self {
        Self { version, warnings }
    }
}

/// Which messages to look for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MessageQuery {
    /// The message with this id.
    Id(Uuid),
    /// Messages with this ordering key.
    Key(String),
}

impl MessageQuery {
    /// The header of messages with this key: its name and value. `None` for an id.
    #[must_use]
    pub fn header(&self) -> Option<(&'static str, String)> {
        match self {
            Self::Id(_) => None,
            Self::Key(key) => Some((ORDERING_KEY, encode(key).into_owned())),
        }
    }
}

/// A message that a broker stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundMessage {
    /// Its id.
    pub id: Uuid,
    /// The name of the program that published it.
    pub source: String,
    /// The event's stable name.
    pub event_type: String,
    /// The ordering key.
    pub key: Option<String>,
    /// Where it is stored.
    pub origin: StreamPosition,
    /// The consumers that may not have handled it yet.
    pub waits_for: Vec<String>,
}

/// What operators and health ask of a broker that has its own consumers.
#[async_trait]
pub trait Inspect: Send + Sync {
    /// Records the [owner](super::SubscribingBroker::owned_by)'s installation in its service's consumers and dead letters. Returns the names of
    /// those that had another one, or none.
    ///
    /// # Errors
    ///
    /// A process of another installation reads one of the consumers, or the broker is unavailable.
    async fn take_over(&self) -> Result<Vec<String>, BrokerError>;

    /// Deletes a consumer with its position. Its dead letters stay. `false` if it does not exist.
    ///
    /// # Errors
    ///
    /// The consumer belongs to another installation, or the broker is unavailable or refuses the change.
    async fn remove_consumer(&self, name: &str) -> Result<bool, BrokerError>;

    /// Lists the [owner](super::SubscribingBroker::owned_by)'s consumers, whichever processes run them.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    async fn consumers(&self) -> Result<Vec<ConsumerProgress>, BrokerError>;

    /// Whether a consumer of any service reads `subject`.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or does not permit listing consumers.
    async fn has_consumer(&self, subject: &str) -> Result<bool, BrokerError>;

    /// The progress of one consumer that handles these subjects. `None` if the broker does not have it. A runtime calls this
    /// for its own consumers, so it should need only their permissions. Replayed dead letters need not count.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or no stream carries the subjects.
    async fn progress(
        &self,
        consumer: &str,
        subjects: &[String],
    ) -> Result<Option<ConsumerProgress>, BrokerError>;

    /// Ends the delay of a [`nak`](super::DeliveryHandle::nak), in any process. `receipt` is [that](super::DeliveryHandle::receipt) of the
    /// delivery. Returns `false` if the broker cannot do this.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or the permission to acknowledge the consumer's messages is missing.
    async fn redeliver(&self, receipt: &str) -> Result<bool, BrokerError>;

    /// Looks for messages among those that the broker stores. Of a large stream, only a part is searched: for an id the messages
    /// that were stored after the id was created, and for a key the latest ones.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    async fn find(&self, wanted: &MessageQuery) -> Result<Vec<FoundMessage>, BrokerError>;

    /// Describes the server: its version, and dangerous settings.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    async fn server(&self) -> Result<ServerInfo, BrokerError>;

    /// Checks whether the broker's user can publish to the subjects in `publishes`, and read those in `reads`, each with the name of
    /// its consumer. Each missing permission is a sentence. Nothing is stored or delivered.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    async fn check_permissions(
        &self,
        publishes: &[String],
        reads: &[(String, String)],
    ) -> Result<Vec<String>, BrokerError>;

    /// Compares a stream with an earlier observation.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable.
    async fn stream_change(&self, since: &StreamWindow) -> Result<StreamChange, BrokerError>;
}
