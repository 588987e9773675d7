//! This module has the requests that operators and health checks send to a broker.

use async_trait::async_trait;
use serde::Serialize;

use super::{
    BrokerError, BrokerErrorKind, ConsumerProgress, FoundMessage, MessageQuery, SearchResult,
    StreamChange, StreamPosition, StreamWindow, WireMessage,
};

/// A database or broker server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ServerInfo {
    /// The server's product and version, such as `PostgreSQL 17.2`.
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

/// The requests that operators and health checks send to a broker that has its own consumers.
#[async_trait]
pub trait Inspect: Send + Sync {
    /// Makes the service's consumers and dead letters in the broker belong to the
    /// [owner](super::SubscribingBroker::owned_by)'s installation, which is its set of tables. Returns the names of the
    /// objects that belonged to another installation before, or to none.
    ///
    /// # Errors
    ///
    /// A process of another installation reads one of the consumers, or the broker is unavailable.
    async fn take_over(&self) -> Result<Vec<String>, BrokerError>;

    /// Deletes a consumer with its position. The consumer's dead letters stay. Returns `false` if the consumer does not
    /// exist.
    ///
    /// # Errors
    ///
    /// The consumer belongs to another installation, or the broker is unavailable or refuses the change.
    async fn remove_consumer(&self, name: &str) -> Result<bool, BrokerError>;

    /// Lists the [owner](super::SubscribingBroker::owned_by)'s consumers, whichever processes run them.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the request.
    async fn consumers(&self) -> Result<Vec<ConsumerProgress>, BrokerError>;

    /// Returns whether a consumer of any service reads `subject`.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or does not permit listing consumers.
    async fn has_consumer(&self, subject: &str) -> Result<bool, BrokerError>;

    /// Returns the progress of a consumer that handles `subjects`, or `None` if the broker does not have the consumer.
    /// The counts do not have to include replayed dead letters.
    ///
    /// A runtime calls this method for its own consumers, so the method should need only the permissions of those
    /// consumers.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or no stream carries the subjects.
    async fn progress(
        &self,
        consumer: &str,
        subjects: &[String],
    ) -> Result<Option<ConsumerProgress>, BrokerError>;

    /// Makes the broker redeliver a message now, although a [`nak`](super::DeliveryHandle::nak) of any process has
    /// asked for a delay. `receipt` is the delivery's [receipt](super::DeliveryHandle::receipt). Returns `false` if the
    /// broker cannot end a delay.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or the permission to acknowledge the consumer's messages is missing.
    async fn redeliver(&self, receipt: &str) -> Result<bool, BrokerError>;

    /// Searches the messages that the broker stores.
    ///
    /// The search covers only a part of a large stream. For an id, it covers the messages that were stored after the id
    /// was created. For a key, it covers the latest messages and the oldest waiting ones. The result names the gaps.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the request.
    async fn find(&self, wanted: &MessageQuery) -> Result<SearchResult<FoundMessage>, BrokerError>;

    /// Calls `visit` with the messages that one consumer, or each of the owner's consumers, may not have settled. Each
    /// message has one consumer in `waits_for`. The messages come in any order.
    ///
    /// If a consumer has more than `limit` such messages, only the oldest ones are read. The result then has a sentence
    /// about that gap.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the request.
    async fn visit_waiting(
        &self,
        consumer: Option<&str>,
        limit: usize,
        visit: &mut (dyn FnMut(FoundMessage) + Send),
    ) -> Result<Vec<String>, BrokerError>;

    /// Reads a message that a search has found, in the form in which a consumer gets it. Returns `None` if the stream no
    /// longer has the message.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the request.
    async fn read(&self, position: &StreamPosition) -> Result<Option<WireMessage>, BrokerError>;

    /// Deletes the original of a message that an operator has erased for `consumer`, unless a consumer still needs the
    /// message. Returns the broker's names of such consumers. A missing message is no error.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, refuses the request, or cannot delete single messages.
    async fn erase(
        &self,
        position: &StreamPosition,
        consumer: &str,
    ) -> Result<Vec<String>, BrokerError> {
        let _ = (position, consumer);
        let message = "this broker cannot delete single messages";
        Err(BrokerError::new(BrokerErrorKind::Configuration, message))
    }

    /// Describes the server: its version, and dangerous settings.
    ///
    /// # Errors
    ///
    /// The broker is unavailable, or refuses the request.
    async fn server(&self) -> Result<ServerInfo, BrokerError>;

    /// Returns whether a stream was deleted, created again or truncated after the observation `since`.
    ///
    /// # Errors
    ///
    /// The broker is unavailable.
    async fn stream_change(&self, since: &StreamWindow) -> Result<StreamChange, BrokerError>;

    /// Returns whether relays have published all messages again that the stream had at the observation `before`, that
    /// the consumer had not settled, and that the stream has lost since.
    ///
    /// # Errors
    ///
    /// The broker is unavailable.
    async fn is_repaired(&self, before: &StreamWindow) -> Result<bool, BrokerError>;
}
