//! This module has a publisher for adapters whose client neither reports nor renews its connection.
//!
//! A task opens one [`Session`] after another. Between two sessions, each request fails at once.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    error::{BrokerError, BrokerErrorKind},
    publishing::{FailureKind, PublishAck, PublishFailure, Publisher},
};
use crate::{message::wire_message::WireMessage, policy::Backoff};

/// The pause before the next attempt to connect.
const RETRY: Backoff = Backoff::exponential(Duration::from_millis(50), Duration::from_secs(1));

/// One connection that publishes. A [`ReconnectingPublisher`] opens the next session when this one ends.
pub trait Session: Send + 'static {
    /// After this time, a request without an answer fails as [`TimedOut`](FailureKind::TimedOut). Use [`Duration::MAX`]
    /// if the client answers each request in time.
    const TIMEOUT: Duration;

    /// Publishes the requests in their order, without waiting for earlier answers. Returns why the connection has ended.
    ///
    /// Drop unanswered requests only when you return. They fail as [`Disconnected`](FailureKind::Disconnected), with
    /// the returned reason. A session that is dropped must send nothing more.
    fn run(self, requests: &mut PublishRequests) -> impl Future<Output = BrokerError> + Send;
}

/// The messages that wait for a [`Session`].
pub type PublishRequests = mpsc::UnboundedReceiver<PublishRequest>;

/// A message, and the caller that waits for the broker's answer.
#[derive(Debug)]
pub struct PublishRequest {
    /// The message to publish.
    pub message: WireMessage,
    reply: oneshot::Sender<Result<Arc<str>, PublishFailure>>,
}

impl PublishRequest {
    /// Answers that the broker has stored the message in this stream, topic or exchange.
    pub fn confirm(self, stream: Arc<str>) {
        // The send fails only if the caller no longer waits, for example after its time-out.
        let _ = self.reply.send(Ok(stream));
    }

    /// Answers with a failure. `reason` says what to do, and has neither a secret nor the payload.
    pub fn fail(self, kind: FailureKind, reason: impl Into<String>) {
        let _ = self.reply.send(Err(PublishFailure::new(kind, reason)));
    }

    /// Reports that no queue is bound to the message's subject. See [`PublishFailure::unbound`].
    pub fn fail_as_unbound(self, reason: impl Into<String>) {
        let _ = self.reply.send(Err(PublishFailure::unbound(reason)));
    }
}

/// The serial number that identifies the open session, or the reason why no session is open.
type SessionState = Result<u64, PublishFailure>;

/// A [`Publisher`] that runs one [`Session`] after another. Dropping it drops the session.
///
/// The publisher gives each connection and each confirmation a serial number, and limits the wait for an answer. While
/// no session is open, each call fails at once.
#[derive(Debug)]
pub struct ReconnectingPublisher {
    requests: mpsc::UnboundedSender<PublishRequest>,
    state: watch::Receiver<SessionState>,
    timeout: Duration,
    confirmed: Arc<AtomicU64>,
    _task: AbortOnDropHandle<()>,
}

impl ReconnectingPublisher {
    /// Opens the first session with `connect`, which must return within 5 s. After a failure or the end of a session, a
    /// task calls `connect` again, with pauses of up to 1 s.
    ///
    /// # Errors
    ///
    /// The error of the first call, unless its kind is [`Unavailable`](BrokerErrorKind::Unavailable).
    pub async fn start<S, F>(connect: impl Fn() -> F + Send + 'static) -> Result<Self, BrokerError>
    where
        S: Session,
        F: Future<Output = Result<S, BrokerError>> + Send + 'static,
    {
        let first = match Box::pin(connect()).await {
            Err(error) if error.kind() != BrokerErrorKind::Unavailable => return Err(error),
            first => first,
        };
        let (requests, receiver) = mpsc::unbounded_channel();
        let (sender, state) = watch::channel(first.as_ref().map(|_| 1).map_err(disconnected));
        let task = tokio::spawn(run(first, connect, receiver, sender));
        Ok(Self {
            requests,
            state,
            timeout: S::TIMEOUT,
            confirmed: Arc::default(),
            _task: AbortOnDropHandle::new(task),
        })
    }
}

#[doc(hidden)]
impl Publisher for ReconnectingPublisher {
    fn publish(
        &self,
        message: WireMessage,
    ) -> BoxFuture<'static, Result<PublishAck, PublishFailure>> {
        let requests = self.requests.clone();
        let mut state = self.state.clone();
        let limit = self.timeout;
        let confirmed = Arc::clone(&self.confirmed);
        Box::pin(async move {
            let number = state.borrow().clone()?;
            let (reply, answer) = oneshot::channel();
            let _ = requests.send(PublishRequest { message, reply });
            let answer = async {
                if let Ok(answer) = answer.await {
                    return answer;
                }
                // The session has dropped the request, so the session is ending. The failure is returned only after
                // `state` shows that end. Otherwise the relay would get the failure while `connection()` still reports
                // a working connection.
                let ended = state.wait_for(|state| *state != Ok(number)).await;
                let failure = ended.ok().and_then(|state| state.clone().err());
                let unknown =
                    || PublishFailure::new(FailureKind::Disconnected, "the connection has ended");
                Err(failure.unwrap_or_else(unknown))
            };
            let stream = timeout(limit, answer).await.unwrap_or_else(|_| {
                let reason = format!("the broker has not confirmed the event within {limit:?}");
                Err(PublishFailure::new(FailureKind::TimedOut, reason))
            })?;
            Ok(PublishAck {
                stream,
                sequence: confirmed.fetch_add(1, Ordering::Relaxed) + 1,
                duplicate: false,
            })
        })
    }

    fn connection(&self) -> Option<u64> {
        // `has_changed` fails if the task that runs the sessions has ended, which happens only after a panic. The relay
        // then sees no connection, and starts another publisher.
        self.state.has_changed().ok()?;
        self.state.borrow().as_ref().ok().copied()
    }

    fn outage(&self) -> Option<PublishFailure> {
        self.state.borrow().clone().err()
    }
}

/// Runs one session after another, with a growing pause after each failure to connect.
async fn run<S: Session, F: Future<Output = Result<S, BrokerError>>>(
    mut opened: Result<S, BrokerError>,
    connect: impl Fn() -> F,
    mut requests: PublishRequests,
    state: watch::Sender<SessionState>,
) {
    let mut failures = 0_u32;
    let mut number = 0;
    loop {
        number += 1;
        let error = match opened {
            Ok(session) => {
                failures = 0;
                state.send_modify(|state| *state = Ok(number));
                session.run(&mut requests).await
            }
            Err(error) => error,
        };
        let failure = disconnected(&error);
        state.send_modify(|state| *state = Err(failure.clone()));
        failures = failures.saturating_add(1);
        refuse_requests_during(sleep(RETRY.delay(failures)), &mut requests, &failure).await;
        opened = refuse_requests_during(connect(), &mut requests, &failure).await;
    }
}

/// Awaits `future`, and meanwhile fails each request with `failure`. These requests were made for the session that has
/// ended.
async fn refuse_requests_during<T>(
    future: impl Future<Output = T>,
    requests: &mut PublishRequests,
    failure: &PublishFailure,
) -> T {
    let mut future = Box::pin(future);
    loop {
        tokio::select! {
            biased;
            Some(request) = requests.recv() => drop(request.reply.send(Err(failure.clone()))),
            output = &mut future => return output,
        }
    }
}

fn disconnected(error: &BrokerError) -> PublishFailure {
    PublishFailure::new(FailureKind::Disconnected, error.to_string())
}
