//! Sends pull requests on one connection, and receives the messages and statuses that answer them.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use async_nats::{Message, Subject, Subscriber};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use serde_json::{Value, json};

use super::{demand::PullDemand, status::PullStatus};
use crate::api::AckSubject;
use crate::connection::{NatsConnection, NatsRequestError};

/// The shortest expiry of a pull request. The server would never end a request with an expiry of zero.
const MIN_EXPIRY: Duration = Duration::from_millis(5);

/// The bytes that a request may get without naming a bound, if each message has the server's `max_payload`. A bound costs a
/// status per request, and the default number of handlers keeps as much in memory.
const IMPLICIT_BOUND: usize = 16 << 20;

/// The expiry, heartbeat interval and size limits of a durable's pull requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct PullTiming {
    pub(super) expires: Duration,
    pub(super) heartbeat: Duration,
    /// The largest batch that the durable's settings allow per request.
    pub(super) max_batch: usize,
    pub(super) max_bytes: u64,
}

/// How long a pull request may wait at the server for messages.
#[derive(Debug, Clone, Copy)]
pub(super) enum PullKind {
    /// The request waits for [`PullTiming::expires`].
    Normal,
    /// The request expires at this time at the latest.
    Until(Instant),
    /// The request gets only the messages that are in the stream now.
    NoWait,
}

/// The decision whether to send a pull request.
#[derive(Debug)]
pub(super) enum PullDecision {
    /// Request this number of messages.
    Request(usize),
    /// The open requests cover enough of the demand.
    Covered,
    /// The server has stopped sending heartbeats for the open requests.
    ServerSilent,
    /// The server has denied a permission that pulling needs, with this text.
    Denied(Arc<str>),
}

impl PullTiming {
    /// Shortens the expiry for a request that has to end at `deadline`.
    fn until(mut self, deadline: Instant) -> Self {
        let left = deadline.saturating_duration_since(Instant::now());
        self.expires = self.expires.min(left.max(MIN_EXPIRY));
        // The server refuses a heartbeat interval of more than half the expiry, and a short request needs no heartbeat.
        if self.expires < self.heartbeat * 2 {
            self.heartbeat = Duration::ZERO;
        }
        self
    }

    /// Returns the body of a request for `batch` messages that waits at the server.
    fn waiting_request(&self, batch: usize) -> Value {
        json!({
            "batch": batch,
            "expires": nanos(self.expires),
            "idle_heartbeat": nanos(self.heartbeat),
        })
    }

    /// Returns the time without any arrival after which the open requests count as lost: two heartbeats and a margin.
    fn silence_timeout(&self) -> Duration {
        self.heartbeat * 2 + Duration::from_secs(1)
    }
}

/// A message or a status from the server.
#[derive(Debug)]
pub(super) enum Arrival {
    Message(Box<Message>),
    Status(PullStatus),
    /// The inbox's subscription has ended, because the connection was lost or after [`PullInbox::unsubscribe`].
    Closed,
}

/// The NATS subscription on which the server answers the pull requests of one durable.
#[derive(Debug)]
pub(super) struct PullInbox {
    pub(super) connection: Arc<NatsConnection>,
    subscriber: Subscriber,
    /// The prefix of the reply subjects of requests, with its dot.
    prefix: String,
    pub(super) demand: PullDemand,
    /// The time of the last message or status, from which the server's silence is measured. A request that is sent
    /// while no message is outstanding also resets this time.
    last_arrival: Instant,
    /// The number of messages and statuses that were read from the subscription.
    received_count: u64,
    /// A request has run out of bytes since the last message. The next message may fit no bound, so it is requested alone.
    next_is_large: bool,
    max_payload: usize,
    opened_at: Instant,
}

impl PullInbox {
    pub(super) async fn open(connection: Arc<NatsConnection>) -> Result<Self, NatsRequestError> {
        let opened_at = Instant::now();
        let prefix = format!("{}.", connection.nats.new_inbox());
        let subscribing = connection.nats.subscribe(format!("{prefix}*"));
        let subscriber = match tokio::time::timeout(Duration::from_secs(5), subscribing).await {
            Ok(Ok(subscriber)) => subscriber,
            Ok(Err(_)) => return Err(NatsRequestError::Disconnected),
            Err(_) => return Err(NatsRequestError::TimedOut),
        };
        Ok(Self {
            max_payload: connection.nats.server_info().max_payload,
            opened_at,
            connection,
            subscriber,
            prefix,
            demand: PullDemand::default(),
            last_arrival: Instant::now(),
            received_count: 0,
            next_is_large: false,
        })
    }

    /// Decides whether to send a pull request to `subject`, for a caller that wants `demand` messages.
    pub(super) fn decide(
        &self,
        subject: &Subject,
        demand: usize,
        timing: &PullTiming,
    ) -> PullDecision {
        if let Some(text) = self.denial().or_else(|| self.connection.denial(subject)) {
            return PullDecision::Denied(text);
        }
        if self.is_silent(timing) {
            return PullDecision::ServerSilent;
        }
        match self.demand.shortfall(demand) {
            Some(batch) => PullDecision::Request(batch),
            None => PullDecision::Covered,
        }
    }

    /// Sends a pull request for `batch` more messages, or for as many as the durable allows.
    pub(super) async fn request(
        &mut self,
        subject: &Subject,
        batch: usize,
        timing: &PullTiming,
        kind: PullKind,
    ) -> Result<(), NatsRequestError> {
        let batch = if self.next_is_large {
            1
        } else {
            batch.min(timing.max_batch)
        };
        let mut request = match kind {
            PullKind::Normal => timing.waiting_request(batch),
            PullKind::Until(deadline) => timing.until(deadline).waiting_request(batch),
            PullKind::NoWait => json!({ "batch": batch, "no_wait": true }),
        };
        if batch > 1 && batch.saturating_mul(self.max_payload) > IMPLICIT_BOUND {
            request["max_bytes"] = timing.max_bytes.into();
        }
        let number = self.demand.next_number();
        let reply = format!("{}{number}", self.prefix);
        let payload = Bytes::from(request.to_string());
        if self.demand.outstanding() == 0 {
            self.last_arrival = Instant::now();
        }
        self.connection
            .publish(
                subject.clone(),
                Some(reply),
                payload,
                Duration::from_secs(5),
            )
            .await?;
        // The request is counted only after it is sent. If it were counted first and this call were cancelled, the
        // subscription would wait for messages that it has never requested.
        self.demand.requested(number, batch);
        Ok(())
    }

    /// Returns the next arrival if one has been received, without waiting.
    pub(super) fn try_next(&mut self) -> Option<Arrival> {
        self.subscriber
            .next()
            .now_or_never()
            .map(|message| self.classify(message))
    }

    /// Waits for the next arrival.
    pub(super) async fn next(&mut self) -> Arrival {
        let message = self.subscriber.next().await;
        self.classify(message)
    }

    /// Tells a delivery from a status, and updates the count of outstanding messages.
    fn classify(&mut self, message: Option<Message>) -> Arrival {
        let Some(message) = message else {
            return Arrival::Closed;
        };
        self.last_arrival = Instant::now();
        self.received_count += 1;
        // A status message of the server has a status code in its headers. But a publisher can put such a code into a
        // stored message, too. So a delivery is recognised by its reply subject, which is the subject for
        // acknowledgements.
        let is_delivery = message
            .reply
            .as_ref()
            .is_some_and(|reply| AckSubject::parse(reply).is_some());
        let number = message
            .subject
            .strip_prefix(self.prefix.as_str())
            .and_then(|number| number.parse().ok());
        match (is_delivery, number, PullStatus::of(&message)) {
            (false, Some(number), Some(status)) => {
                match &status {
                    PullStatus::Ended { left } | PullStatus::Paused { left, .. } => {
                        self.demand.ended(number, *left)
                    }
                    PullStatus::OutOfBytes { left } => {
                        self.next_is_large = true;
                        self.demand.ended(number, *left);
                    }
                    PullStatus::NoResponders
                    | PullStatus::Deleted
                    | PullStatus::Unusable { .. } => self.demand.reset(),
                    PullStatus::Heartbeat => {}
                }
                Arrival::Status(status)
            }
            _ => {
                self.demand.arrived();
                self.next_is_large = false;
                Arrival::Message(Box::new(message))
            }
        }
    }

    /// Returns whether requests are open and the server has sent nothing for too long.
    fn is_silent(&self, timing: &PullTiming) -> bool {
        self.demand.outstanding() > 0 && self.last_arrival.elapsed() > timing.silence_timeout()
    }

    /// Returns the server's error text if the server has denied the subscription of this inbox.
    fn denial(&self) -> Option<Arc<str>> {
        let limit = || {
            self.connection
                .limit_since(self.opened_at)
                .filter(|_| self.received_count == 0)
        };
        self.connection
            .denial(&format!("{}*", self.prefix))
            .or_else(limit)
    }

    /// Ends the subscription. Messages in flight still arrive, followed by [`Arrival::Closed`].
    ///
    /// The `drain` of async-nats is not used, because it forgets a subscription too early, and drops messages that the
    /// server has already sent. Instead, `unsubscribe_after` tells server and client to end the subscription after a
    /// total count of messages. That count is higher than all that can be in flight. This method then sends invalid
    /// pull requests until the count is reached, since the server answers each one with a status message. Server and
    /// client count the same messages, so the client receives everything that the server sends.
    pub(super) async fn unsubscribe(&mut self, subject: &Subject) -> Result<(), NatsRequestError> {
        if self.demand.outstanding() == 0 {
            let ended = self.subscriber.unsubscribe().await;
            return ended.map_err(|_| NatsRequestError::Disconnected);
        }
        let more = self.demand.most_in_flight();
        let ended = self
            .subscriber
            .unsubscribe_after(self.received_count + more)
            .await;
        ended.map_err(|_| NatsRequestError::Disconnected)?;
        for _ in 0..more {
            let reply = format!("{}0", self.prefix);
            let unreadable = Bytes::from_static(b"{");
            self.connection
                .publish(
                    subject.clone(),
                    Some(reply),
                    unreadable,
                    Duration::from_secs(1),
                )
                .await?;
        }
        Ok(())
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
