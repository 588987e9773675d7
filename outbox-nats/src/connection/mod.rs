//! Provides a NATS client that replaces its connection when the connection is lost.

mod connect;
mod multiplexer;
mod reconnect;
mod single;
mod violation;

use std::{sync::Arc, time::Duration};

use async_nats::Subject;
use bytes::Bytes;
use outbox_core::broker::{BrokerError, BrokerErrorKind};
use tokio::{sync::watch, time::Instant};

use self::{
    connect::Dialer,
    reconnect::{ClientState, supervise},
};
pub(crate) use self::{
    connect::{ConnectSettings, DialError, TlsUse},
    multiplexer::{NatsRequestError, Reply},
    single::NatsConnection,
    violation::is_about,
};

/// A handle of a connection that a background task replaces when it is lost. Dropping the last handle closes the
/// connection.
#[derive(Debug, Clone)]
pub(crate) struct ReconnectingClient {
    state: watch::Receiver<ClientState>,
}

impl ReconnectingClient {
    /// Spawns the task that connects, and returns without waiting for the connection.
    pub(crate) fn open(settings: Arc<ConnectSettings>) -> Self {
        let (sender, state) = watch::channel(ClientState::Connecting);
        tokio::spawn(supervise(Dialer::new(settings), sender));
        Self { state }
    }

    /// Returns the current connection, or `None` while the client is not connected.
    pub(crate) fn current(&self) -> Option<Arc<NatsConnection>> {
        match &*self.state.borrow() {
            ClientState::Up(connection) => Some(connection.clone()),
            ClientState::Connecting | ClientState::Down(_) => None,
        }
    }

    /// Waits until an attempt to connect has succeeded or failed.
    pub(crate) async fn first_attempt(&self) -> Result<Arc<NatsConnection>, Arc<DialError>> {
        let mut state = self.state.clone();
        let outcome = state
            .wait_for(|state| !matches!(state, ClientState::Connecting))
            .await;
        match outcome.as_deref() {
            Ok(ClientState::Up(connection)) => Ok(connection.clone()),
            Ok(ClientState::Down(error)) => Err(error.clone()),
            Ok(ClientState::Connecting) | Err(_) => Err(Arc::new(DialError {
                kind: BrokerErrorKind::Unavailable,
                text: "the tokio runtime of the NATS connection has ended".to_owned(),
                cause: None,
            })),
        }
    }

    /// Waits for a connection, however long it takes.
    pub(crate) async fn connected(&self) -> Result<Arc<NatsConnection>, BrokerError> {
        let mut state = self.state.clone();
        let up = state
            .wait_for(|state| matches!(state, ClientState::Up(_)))
            .await;
        match up.as_deref() {
            Ok(ClientState::Up(connection)) => Ok(connection.clone()),
            _ => Err(BrokerError::new(
                BrokerErrorKind::Other,
                "the tokio runtime of the NATS connection has ended",
            )),
        }
    }

    /// Waits until the connection with this number is no longer the current one.
    pub(crate) async fn lost(&self, number: u64) {
        let mut state = self.state.clone();
        let _ = state.wait_for(|state| !matches!(state, ClientState::Up(connection) if connection.number == number)).await;
    }

    /// Sends a request and waits for its reply. If the connection is lost before the time-out, the request is sent
    /// again on the next connection, so the request must be idempotent.
    pub(crate) async fn request(
        &self,
        subject: &Subject,
        headers: Option<&async_nats::HeaderMap>,
        payload: &Bytes,
        timeout: Duration,
    ) -> Result<Reply, NatsRequestError> {
        let deadline = Instant::now() + timeout;
        loop {
            let Ok(Ok(connection)) = tokio::time::timeout_at(deadline, self.connected()).await
            else {
                return Err(NatsRequestError::Disconnected);
            };
            let left = deadline.saturating_duration_since(Instant::now());
            match connection
                .request(subject.clone(), headers.cloned(), payload.clone(), left)
                .await
            {
                Err(NatsRequestError::Disconnected) if Instant::now() < deadline => {
                    // `self.state` can still contain the lost connection. The pause prevents a busy loop until the
                    // background task has noticed the loss.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                reply => return reply,
            }
        }
    }

    /// Returns the error of the last attempt to connect, if that attempt has failed.
    pub(crate) fn connect_error(&self) -> Option<Arc<DialError>> {
        match &*self.state.borrow() {
            ClientState::Down(error) => Some(error.clone()),
            ClientState::Up(_) | ClientState::Connecting => None,
        }
    }
}
