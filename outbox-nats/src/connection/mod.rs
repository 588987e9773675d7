//! A NATS client that replaces its connection when the connection is lost.

mod calls;
mod connect;
mod reconnect;
mod single;
mod violation;

use std::{sync::Arc, time::Duration};

use async_nats::Subject;
use bytes::Bytes;
use outbox_core::broker::{BrokerError, BrokerErrorKind};
use tokio::{sync::watch, time::Instant};

pub(crate) use self::{
    calls::{CallError, Reply},
    connect::{ConnectSettings, DialError},
    single::Connection,
    violation::subject as violated_subject,
};
use self::{
    connect::Dialer,
    reconnect::{State, supervise},
};

/// A handle on a supervised connection; when the last one is dropped, the connection closes.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    state: watch::Receiver<State>,
}

impl Client {
    /// Starts connecting.
    pub(crate) fn open(settings: Arc<ConnectSettings>) -> Self {
        let (sender, state) = watch::channel(State::Connecting);
        tokio::spawn(supervise(Dialer::new(settings), sender));
        Self { state }
    }

    /// The connection, if it is up.
    pub(crate) fn current(&self) -> Option<Arc<Connection>> {
        match &*self.state.borrow() {
            State::Up(connection) => Some(connection.clone()),
            State::Connecting | State::Down(_) => None,
        }
    }

    /// Waits for the connection or for the first failure to make it.
    pub(crate) async fn first_outcome(&self) -> Result<Arc<Connection>, Arc<DialError>> {
        let mut state = self.state.clone();
        let outcome = state
            .wait_for(|state| !matches!(state, State::Connecting))
            .await;
        match outcome.as_deref() {
            Ok(State::Up(connection)) => Ok(connection.clone()),
            Ok(State::Down(error)) => Err(error.clone()),
            Ok(State::Connecting) | Err(_) => Err(Arc::new(DialError {
                kind: BrokerErrorKind::Unavailable,
                text: "the tokio runtime of the NATS connection has ended".to_owned(),
                cause: None,
            })),
        }
    }

    /// Waits for a connection, however long it takes.
    pub(crate) async fn up(&self) -> Result<Arc<Connection>, BrokerError> {
        let mut state = self.state.clone();
        let up = state.wait_for(|state| matches!(state, State::Up(_))).await;
        match up.as_deref() {
            Ok(State::Up(connection)) => Ok(connection.clone()),
            _ => Err(BrokerError::new(
                BrokerErrorKind::Other,
                "the tokio runtime of the NATS connection has ended",
            )),
        }
    }

    /// A request that may be repeated: when a connection is lost, it is sent again over the next.
    pub(crate) async fn call(
        &self,
        subject: &Subject,
        headers: Option<&async_nats::HeaderMap>,
        payload: &Bytes,
        timeout: Duration,
    ) -> Result<Reply, CallError> {
        let deadline = Instant::now() + timeout;
        loop {
            let Ok(Ok(connection)) = tokio::time::timeout_at(deadline, self.up()).await else {
                return Err(CallError::Disconnected);
            };
            let left = deadline.saturating_duration_since(Instant::now());
            match connection
                .call(subject.clone(), headers.cloned(), payload.clone(), left)
                .await
            {
                Err(CallError::Disconnected) if Instant::now() < deadline => {
                    // The next connection is another one, or this one's end is about to be seen.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                reply => return reply,
            }
        }
    }

    /// Why the last attempt to connect failed, if the client is down for that.
    pub(crate) fn why_down(&self) -> Option<Arc<DialError>> {
        match &*self.state.borrow() {
            State::Down(error) => Some(error.clone()),
            State::Up(_) | State::Connecting => None,
        }
    }
}
