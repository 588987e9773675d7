//! Sends messages and requests over one connection, and remembers the subjects that the server has denied on it.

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

use super::{
    multiplexer::{NatsRequestError, PendingRequest, Reply, ReplyMultiplexer},
    violation::{self, without_domain},
};

/// The start of a reply subject that no client may use (`isReservedReply` in the server's `client.go`).
const RESERVED_REPLY: &str = "_R_.outbox-check.";
/// The largest number of denied subjects that a connection remembers.
const MAX_DENIALS: usize = 256;
/// The time for which a connection remembers that the server has denied publishing to a subject. The time is limited,
/// because an operator can grant the permission later.
const DENIAL_TTL: Duration = Duration::from_secs(60);

/// One connection to a server, from its handshake until it breaks.
#[derive(Debug)]
pub(crate) struct NatsConnection {
    /// The number that tells this connection from the client's earlier and later connections.
    pub(crate) number: u64,
    pub(crate) nats: async_nats::Client,
    /// The JetStream domain of the server.
    pub(crate) domain: Option<Arc<str>>,
    pub(super) multiplexer: Arc<ReplyMultiplexer>,
    /// The prefix of reply subjects, with its dot.
    pub(super) inbox: String,
    denials: Mutex<HashMap<String, DeniedSubject>>,
    limit: Mutex<Option<(Instant, Arc<str>)>>,
}

/// The server's report that the user has no permission for a subject.
#[derive(Debug)]
struct DeniedSubject {
    text: Arc<str>,
    at: Instant,
    /// `true` if the server has denied subscribing to the subject, and `false` for publishing. A denied subscription is
    /// remembered without a time limit, because the client never repeats that subscription.
    is_subscription: bool,
}

impl DeniedSubject {
    fn is_current(&self) -> bool {
        self.is_subscription || self.at.elapsed() < DENIAL_TTL
    }
}

impl NatsConnection {
    pub(super) fn new(number: u64, nats: async_nats::Client, inbox: String) -> Self {
        Self {
            number,
            domain: nats
                .server_info()
                .domain
                .filter(|domain| !domain.is_empty())
                .map(Arc::from),
            nats,
            multiplexer: Arc::default(),
            inbox,
            denials: Mutex::default(),
            limit: Mutex::default(),
        }
    }

    /// Returns a future that puts a request into the connection's send queue. Nothing is queued before the future's
    /// first poll. The future yields a [`PendingRequest`], with which the caller waits for the reply.
    pub(crate) fn send(
        &self,
        subject: Subject,
        headers: Option<HeaderMap>,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<SendRequest<'_>, NatsRequestError> {
        let request = self.multiplexer.register(subject.clone(), timeout)?;
        let point = Failpoint::after(|| failpoint_name(&subject, &payload) + ": sent");
        let reply = format!("{}{:x}", self.inbox, request.id);
        let enqueue: BoxFuture<'_, _> = match headers {
            Some(headers) => Box::pin(
                self.nats
                    .publish_with_reply_and_headers(subject, reply, headers, payload),
            ),
            None => Box::pin(self.nats.publish_with_reply(subject, reply, payload)),
        };
        Ok(SendRequest {
            request: Some(request),
            // tokio makes a busy task yield when the task has used up its budget. `unconstrained` switches that off.
            // Otherwise this message could be delayed, and a later message could enter the queue first.
            enqueue: unconstrained(enqueue),
            point,
        })
    }

    /// Sends a request and waits for its reply.
    pub(crate) async fn request(
        &self,
        subject: Subject,
        headers: Option<HeaderMap>,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Reply, NatsRequestError> {
        let point = Failpoint::after(|| failpoint_name(&subject, &payload) + ": answered");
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
        let point = Failpoint::after(|| failpoint_name(&subject, &payload) + ": sent");
        let sending = async {
            match reply {
                Some(reply) => self.nats.publish_with_reply(subject, reply, payload).await,
                None => self.nats.publish(subject, payload).await,
            }
        };
        match tokio::time::timeout(timeout, sending).await {
            Ok(sent) => {
                sent.map_err(|error| send_error(&error))?;
                point.passed();
                Ok(())
            }
            Err(_) => Err(NatsRequestError::TimedOut),
        }
    }

    /// Publishes a message that the server must refuse, and returns the text of the refusal. That text names `subject` if the
    /// user may not publish to it.
    pub(crate) async fn refusal_of(
        &self,
        subject: &str,
        timeout: Duration,
    ) -> Result<Arc<str>, NatsRequestError> {
        let mut request = self.multiplexer.register(subject.into(), timeout)?;
        let reply = format!("{RESERVED_REPLY}{:x}", request.id);
        self.publish(subject.into(), Some(reply), Bytes::new(), timeout)
            .await?;
        match request.reply().await {
            Err(NatsRequestError::Denied(text))
                if violation::subject(&text)
                    .is_some_and(|named| !named.starts_with(&self.inbox)) =>
            {
                Ok(text)
            }
            answer => Err(answer.err().unwrap_or(NatsRequestError::TimedOut)),
        }
    }

    /// Records that the server has refused a subscription because of a limit. The error does not say which one.
    pub(super) fn record_limit(&self, text: &str) {
        *self.limit.lock() = Some((Instant::now(), text.into()));
    }

    /// Returns the server's error text if the server has refused a subscription since `time` because of a limit.
    pub(crate) fn limit_since(&self, time: Instant) -> Option<Arc<str>> {
        let limit = self.limit.lock().clone();
        limit.filter(|(at, _)| *at >= time).map(|(_, text)| text)
    }

    /// Returns the server's error text if the server has recently denied `subject` on this connection.
    pub(crate) fn denial(&self, subject: &str) -> Option<Arc<str>> {
        let denials = self.denials.lock();
        let denial = denials
            .get(&*without_domain(subject))
            .filter(|denial| denial.is_current())?;
        Some(denial.text.clone())
    }

    /// Records that the server has denied `subject`, and fails the affected requests. Returns `true` if the denial was
    /// not known yet.
    pub(super) fn record_denial(&self, subject: &str, text: &Arc<str>) -> bool {
        if let Some(token) = subject.strip_prefix(RESERVED_REPLY) {
            self.multiplexer
                .resolve(token, Err(NatsRequestError::Denied(text.clone())));
            return false;
        }
        let subject = &*without_domain(subject);
        let is_reply_inbox = subject.strip_suffix('*') == Some(self.inbox.as_str());
        // Without the subscription for replies, no request of this connection can succeed.
        if is_reply_inbox {
            self.multiplexer
                .close(&NatsRequestError::Denied(text.clone()));
        } else {
            self.multiplexer.deny(subject, text);
        }
        let mut denials = self.denials.lock();
        let is_new = !denials.get(subject).is_some_and(DeniedSubject::is_current);
        if is_new && denials.len() >= MAX_DENIALS {
            denials.clear();
        }
        let denial = DeniedSubject {
            text: text.clone(),
            at: Instant::now(),
            is_subscription: text.contains("for Subscription"),
        };
        denials.insert(subject.to_owned(), denial);
        is_new
    }
}

/// A future that puts a request into the send queue of async-nats.
///
/// The relay has many publishes in flight, and their futures must be small. So the large future of async-nats is boxed,
/// and is freed as soon as the request is queued.
pub(crate) struct SendRequest<'a> {
    /// The handle for the reply. It is `None` after this future has returned it.
    request: Option<PendingRequest>,
    enqueue: Unconstrained<BoxFuture<'a, Result<(), PublishError>>>,
    point: Failpoint,
}

impl Future for SendRequest<'_> {
    type Output = Result<PendingRequest, NatsRequestError>;

    /// Completes when the request is queued. It also completes if the request has a result first, such as a time-out
    /// while the queue is full.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(enqueued) = self.enqueue.poll_unpin(cx) {
            enqueued.map_err(|error| send_error(&error))?;
        } else if let Some(request) = &mut self.request {
            ready!(request.poll_buffer(cx));
        }
        self.point.passed();
        Poll::Ready(self.request.take().ok_or(NatsRequestError::Disconnected))
    }
}

/// Names a message for the failpoints at which tests kill the process. The name is the API's function, the kind of
/// acknowledgement, or the first two tokens of the subject.
fn failpoint_name(subject: &str, payload: &[u8]) -> String {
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

fn send_error(error: &PublishError) -> NatsRequestError {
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
