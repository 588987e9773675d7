//! One connection, from its handshake to its end.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use async_nats::{HeaderMap, PublishError, PublishErrorKind, Subject};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use outbox_core::failpoint::Failpoint;
use parking_lot::Mutex;
use tokio::task::{Unconstrained, unconstrained};

use super::multiplexer::{NatsRequestError, PendingRequest, Reply, ReplyMultiplexer};

/// At most so many refused subjects are remembered.
const MAX_REFUSED: usize = 256;
/// Permissions may be given later, so a refusal is believed for a while only.
const BELIEVED: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct NatsConnection {
    /// Each connection of a client has another one.
    pub(crate) number: u64,
    pub(crate) nats: async_nats::Client,
    pub(super) multiplexer: Arc<ReplyMultiplexer>,
    /// The prefix of reply subjects, with its dot.
    pub(super) inbox: String,
    refused: Mutex<HashMap<String, DeniedSubject>>,
}

/// A subject that the server refused.
#[derive(Debug)]
struct DeniedSubject {
    text: Arc<str>,
    at: Instant,
    /// A refused subscription stays refused for as long as the connection lives.
    lasting: bool,
}

impl DeniedSubject {
    fn holds(&self) -> bool {
        self.lasting || self.at.elapsed() < BELIEVED
    }
}

impl NatsConnection {
    pub(super) fn new(number: u64, nats: async_nats::Client, inbox: String) -> Self {
        Self {
            number,
            nats,
            multiplexer: Arc::default(),
            inbox,
            refused: Mutex::default(),
        }
    }

    /// Hands a request to the connection at the first poll; the reply is then awaited with the request.
    pub(crate) fn send(
        &self,
        subject: Subject,
        headers: Option<HeaderMap>,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<SendRequest<'_>, NatsRequestError> {
        let (request, token) = self.multiplexer.register(subject.clone(), timeout)?;
        let point = Failpoint::after(|| step(&subject, &payload) + ": sent");
        let reply = format!("{}{token:x}", self.inbox);
        let handing: BoxFuture<'_, _> = match headers {
            Some(headers) => Box::pin(
                self.nats
                    .publish_with_reply_and_headers(subject, reply, headers, payload),
            ),
            None => Box::pin(self.nats.publish_with_reply(subject, reply, payload)),
        };
        Ok(SendRequest {
            request: Some(request),
            // Unconstrained: a task's budget must not delay the hand-over past that of a later message.
            handing: unconstrained(handing),
            point,
        })
    }

    /// A request and its reply.
    pub(crate) async fn request(
        &self,
        subject: Subject,
        headers: Option<HeaderMap>,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Reply, NatsRequestError> {
        let point = Failpoint::after(|| step(&subject, &payload) + ": answered");
        let reply = self
            .send(subject, headers, payload, timeout)?
            .await?
            .reply()
            .await?;
        point.passed();
        Ok(reply)
    }

    /// Publishes without waiting for an answer.
    pub(crate) async fn publish(
        &self,
        subject: Subject,
        reply: Option<String>,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<(), NatsRequestError> {
        let point = Failpoint::after(|| step(&subject, &payload) + ": sent");
        let sending = async {
            match reply {
                Some(reply) => self.nats.publish_with_reply(subject, reply, payload).await,
                None => self.nats.publish(subject, payload).await,
            }
        };
        match tokio::time::timeout(timeout, sending).await {
            Ok(sent) => {
                sent.map_err(|error| unsent(&error))?;
                point.passed();
                Ok(())
            }
            Err(_) => Err(NatsRequestError::TimedOut),
        }
    }

    /// Why the server refused a subject on this connection, if it did lately.
    pub(crate) fn refused(&self, subject: &str) -> Option<Arc<str>> {
        let refused = self.refused.lock();
        let refused = refused.get(subject).filter(|refused| refused.holds())?;
        Some(refused.text.clone())
    }

    /// Takes note that the server refused a subject; whether that is news.
    pub(super) fn refuse(&self, subject: &str, text: &Arc<str>) -> bool {
        let own_inbox = subject.strip_suffix('*') == Some(self.inbox.as_str());
        if own_inbox {
            self.multiplexer
                .close(&NatsRequestError::Denied(text.clone()));
        } else {
            self.multiplexer.deny(subject, text);
        }
        let mut refused = self.refused.lock();
        let news = !refused.get(subject).is_some_and(DeniedSubject::holds);
        if news && refused.len() >= MAX_REFUSED {
            refused.clear();
        }
        let lasting = text.contains("for Subscription");
        let refusal = DeniedSubject {
            text: text.clone(),
            at: Instant::now(),
            lasting,
        };
        refused.insert(subject.to_owned(), refusal);
        news
    }
}

/// A request on its way to the connection.
///
/// There are many of them at a time, nearly all of which are soon done, so it is small, and what
/// async-nats needs to hand a message over is on the heap for as long as that takes.
pub(crate) struct SendRequest<'a> {
    /// `None` when it has been sent.
    request: Option<PendingRequest>,
    handing: Unconstrained<BoxFuture<'a, Result<(), PublishError>>>,
    point: Failpoint,
}

impl Future for SendRequest<'_> {
    type Output = Result<PendingRequest, NatsRequestError>;

    /// Ready when it is sent, or answered before that is known.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(handed) = self.handing.poll_unpin(cx) {
            handed.map_err(|error| unsent(&error))?;
        } else if let Some(request) = &mut self.request {
            ready!(request.poll_early(cx));
        }
        self.point.passed();
        Poll::Ready(self.request.take().ok_or(NatsRequestError::Disconnected))
    }
}

/// The name of a message for a test that kills the process after it: the API's function, the kind of
/// acknowledgement, or where it goes.
fn step(subject: &str, payload: &[u8]) -> String {
    if let Some(function) = subject.strip_prefix("$JS.API.") {
        return function.split('.').take(2).collect::<Vec<_>>().join(".");
    }
    if subject.starts_with("$JS.ACK.") {
        let body = String::from_utf8_lossy(payload);
        return body.split_whitespace().next().unwrap_or("+ACK").to_owned();
    }
    let message: Vec<_> = subject.split('.').take(2).collect();
    format!("message to {}", message.join("."))
}

fn unsent(error: &PublishError) -> NatsRequestError {
    match error.kind() {
        PublishErrorKind::Send => NatsRequestError::Disconnected,
        PublishErrorKind::InvalidSubject => {
            NatsRequestError::Invalid("the subject is not valid".to_owned())
        }
        PublishErrorKind::MaxPayloadExceeded => NatsRequestError::Invalid(
            std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string),
        ),
    }
}
