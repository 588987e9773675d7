//! This module defines how the live processes of a service reach each other through their broker.

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::error::BrokerError;

/// The live processes of one service. A process asks them whether their database has a value that it has committed.
#[doc(hidden)]
#[async_trait]
pub trait Peers: Send + Sync + 'static {
    /// Asks for `value`. The stream ends early if no process listens, or if this user may not ask.
    ///
    /// # Errors
    ///
    /// The broker cannot be reached, so the lack of an answer would show nothing.
    async fn ask(&self, value: Uuid) -> Result<BoxStream<'static, PeerAnswer>, BrokerError>;

    /// Waits for a connection, and returns the values for which processes ask. The stream ends with that connection.
    ///
    /// # Errors
    ///
    /// The connection has ended.
    async fn questions(&self) -> Result<BoxStream<'static, Uuid>, BrokerError>;

    /// Answers the question for `value`. The answer can get lost.
    async fn answer(&self, value: Uuid, answer: &PeerAnswer);
}

/// One process's answer to [`Peers::ask`].
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerAnswer {
    pub has_value: bool,
    pub host: String,
    /// A UUIDv7 of the time since which the answerer's database has had an admitted process.
    pub admission: Uuid,
}
