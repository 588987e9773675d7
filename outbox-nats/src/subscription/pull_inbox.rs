//! Where the messages of a subscription arrive, on one connection.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use async_nats::{Message, Subject, Subscriber};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use serde_json::json;

use super::{ack_subject::AckSubject, demand::PullDemand, status::PullStatus};
use crate::connection::{NatsConnection, NatsRequestError};

/// The shortest life of a pull request: with a life of zero, the server would never end it.
const SHORTEST: Duration = Duration::from_millis(5);

/// How long a pull request lives, and how often the server says that it still does.
#[derive(Debug, Clone, Copy)]
pub(super) struct PullTiming {
    pub(super) expires: Duration,
    pub(super) heartbeat: Duration,
    /// The most messages that the durable lets a request ask for.
    pub(super) max_batch: usize,
    /// The request is for what waits in the stream now.
    pub(super) no_wait: bool,
}

impl PullTiming {
    /// The same for a request that is to expire at `end`.
    pub(super) fn until(mut self, end: Option<Instant>) -> Self {
        if let Some(end) = end {
            let left = end.saturating_duration_since(Instant::now());
            self.expires = self.expires.min(left.max(SHORTEST));
            // The server refuses a heartbeat of more than half the life, and a short request needs none.
            if self.expires < self.heartbeat * 2 {
                self.heartbeat = Duration::ZERO;
            }
        }
        self
    }

    /// Silence for so long means that nobody works on the requests any more.
    fn silence_timeout(&self) -> Duration {
        self.heartbeat * 2 + Duration::from_secs(1)
    }
}

/// A message or a status from the server.
#[derive(Debug)]
pub(super) enum Arrival {
    Message(Box<Message>),
    Status(PullStatus),
    /// The connection is over.
    Closed,
}

#[derive(Debug)]
pub(super) struct PullInbox {
    pub(super) connection: Arc<NatsConnection>,
    subscriber: Subscriber,
    /// The prefix of the reply subjects of requests, with its dot.
    prefix: String,
    pub(super) demand: PullDemand,
    last_arrival: Instant,
    /// How many messages were read, statuses included.
    read: u64,
}

impl PullInbox {
    pub(super) async fn open(connection: Arc<NatsConnection>) -> Result<Self, NatsRequestError> {
        let prefix = format!("{}.", connection.nats.new_inbox());
        let subscribing = connection.nats.subscribe(format!("{prefix}*"));
        let subscriber = match tokio::time::timeout(Duration::from_secs(5), subscribing).await {
            Ok(Ok(subscriber)) => subscriber,
            Ok(Err(_)) => return Err(NatsRequestError::Disconnected),
            Err(_) => return Err(NatsRequestError::TimedOut),
        };
        Ok(Self {
            connection,
            subscriber,
            prefix,
            demand: PullDemand::default(),
            last_arrival: Instant::now(),
            read: 0,
        })
    }

    /// Asks for `batch` more messages.
    pub(super) async fn ask(
        &mut self,
        subject: &Subject,
        batch: usize,
        timing: &PullTiming,
    ) -> Result<(), NatsRequestError> {
        let batch = batch.min(timing.max_batch);
        let request = if timing.no_wait {
            json!({ "batch": batch, "no_wait": true })
        } else {
            json!({
                "batch": batch,
                "expires": nanos(timing.expires),
                "idle_heartbeat": nanos(timing.heartbeat),
            })
        };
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
        // Counted only now: nothing is lost if this future is dropped before.
        self.demand.requested(number, batch);
        Ok(())
    }

    /// The arrivals that are not read yet.
    pub(super) fn ready(&mut self) -> Option<Arrival> {
        self.subscriber
            .next()
            .now_or_never()
            .map(|message| self.sort(message))
    }

    /// Waits for the next arrival.
    pub(super) async fn next(&mut self) -> Arrival {
        let message = self.subscriber.next().await;
        self.sort(message)
    }

    fn sort(&mut self, message: Option<Message>) -> Arrival {
        let Some(message) = message else {
            return Arrival::Closed;
        };
        self.last_arrival = Instant::now();
        self.read += 1;
        // A stored message may carry any status line that its publisher liked; only its reply
        // subject tells that it is a delivery.
        let delivered = message
            .reply
            .as_ref()
            .is_some_and(|reply| AckSubject::parse(reply).is_some());
        let number = message
            .subject
            .strip_prefix(self.prefix.as_str())
            .and_then(|number| number.parse().ok());
        match (delivered, number, PullStatus::of(&message)) {
            (false, Some(number), Some(status)) => {
                match &status {
                    PullStatus::Ended { left } | PullStatus::Paused { left, .. } => {
                        self.demand.ended(number, *left)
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
                Arrival::Message(Box::new(message))
            }
        }
    }

    /// Whether requests are open and the server has been silent about them for too long.
    pub(super) fn is_silent(&self, timing: &PullTiming) -> bool {
        self.demand.outstanding() > 0 && self.last_arrival.elapsed() > timing.silence_timeout()
    }

    /// Why the server refuses this inbox, if it does.
    pub(super) fn refused(&self) -> Option<Arc<str>> {
        self.connection.denial(&format!("{}*", self.prefix))
    }

    /// Ends the subscription. Messages in flight still arrive, and then [`Arrival::Over`].
    ///
    /// async-nats' own drain forgets a subscription with the next thing that it does after telling the
    /// server, and drops what the server had sent by then. So both are told to end it after a number
    /// of messages that is beyond all that may be in flight, and what is missing to that number is
    /// filled up with refusals: a pull request that cannot be read is answered with a status. Server
    /// and client count the same messages, so nothing is sent that is not received.
    pub(super) async fn end(&mut self, subject: &Subject) -> Result<(), NatsRequestError> {
        if self.demand.outstanding() == 0 {
            let ended = self.subscriber.unsubscribe().await;
            return ended.map_err(|_| NatsRequestError::Disconnected);
        }
        let more = self.demand.most_in_flight();
        let ended = self.subscriber.unsubscribe_after(self.read + more).await;
        ended.map_err(|_| NatsRequestError::Disconnected)?;
        for _ in 0..more {
            let (reply, unreadable) = (format!("{}0", self.prefix), Bytes::from_static(b"{"));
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
