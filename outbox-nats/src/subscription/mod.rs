//! Delivering: messages are pulled, a few at a time, as many as there is demand for.
//!
//! async-nats' own pull streams prefetch, never end when their consumer is gone, and lose a wake-up
//! in some versions; so the pull protocol is spoken here, over an inbox that lives as long as a
//! connection. What can go wrong, and what happens:
//!
//! | what | then |
//! |---|---|
//! | the connection breaks | a new inbox on the next connection asks at once |
//! | the server falls silent about a request (a lost leader) | after two missed heartbeats the durable is looked up and asked again |
//! | no responders | the durable is looked up: if it is there, a pause and another request |
//! | the stream has lost its last messages, and the durable is ahead of it | both are compared after each new connection or leader; [`pull`](Subscription::pull) returns an error, and subscribing again creates the durable again |
//! | the durable or its stream is gone | [`pull`](Subscription::pull) returns an error; subscribing again creates it, unless the topology is only verified |
//! | the durable has another owner, or lacks a filter | [`pending`](Subscription::pending) notices it, and [`pull`](Subscription::pull) returns an error; subscribing again is refused, or adds the filter |
//! | messages waited unread here for half of the ack wait | they are dropped: others have them by now |
//! | a stored message has headers that end our connection | see the source of `unreadable` |

mod ack_subject;
mod acknowledge;
mod backlog;
mod deliver;
mod demand;
mod pull_inbox;
mod status;
mod steps;
mod unreadable;

use std::{
    collections::VecDeque,
    fmt,
    time::{Duration, Instant},
};

use async_nats::{Message, Subject};
use futures_util::future::BoxFuture;
use outbox_core::broker::{
    BrokerError, ConsumerBacklog, Delivered, StreamPosition, Subscription, WireMessage, async_trait,
};
use serde_json::Value;

use self::{
    pull_inbox::{Arrival, PullInbox, PullTiming},
    unreadable::ConnectionLosses,
};
use crate::{
    api::{Api, ConsumerInfo},
    durable::{
        backfill::BackfillReader, position::DurablePosition, spec::Durable,
        truncation::TruncationCheck,
    },
};

pub(crate) use self::acknowledge::JetStreamDelivery;
pub(crate) use self::{
    ack_subject::AckSubject,
    backlog::{BacklogQuery, ResubscribeSignal},
};

/// Short, since a request that outlives its silent network swallows a message until the ack wait.
const REQUEST_EXPIRY: Duration = Duration::from_secs(8);
const HEARTBEAT: Duration = Duration::from_secs(3);
/// How long the end of a subscription, or of a request that has expired, may take.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// The deliveries of one durable.
///
/// Dropping it without [`close`](Subscription::close) leaves what has already been sent to wait for
/// the ack wait.
pub(crate) struct StreamSubscription {
    api: Api,
    durable: Durable,
    position: DurablePosition,
    timing: PullTiming,
    pull_subject: Subject,
    inbox: Option<PullInbox>,
    arrived: VecDeque<Message>,
    /// Deliveries for the next pull: those that a dropped pull had prepared, and messages that were read from the
    /// stream because the server cannot deliver them.
    ready: VecDeque<Delivered>,
    losses: ConnectionLosses,
    /// When new pull requests are to expire; `None` for their usual life.
    expires_at: Option<Instant>,
    /// When arrivals were last looked at.
    last_polled: Instant,
    paused_until: Option<Instant>,
    /// There was a connection before.
    has_connected: bool,
    truncation_check: TruncationCheck,
    backfill: BackfillReader,
    resubscribe: ResubscribeSignal,
    /// The durable is to be looked up before it is asked again.
    needs_lookup: bool,
}

impl StreamSubscription {
    pub(crate) fn new(
        api: Api,
        durable: Durable,
        position: DurablePosition,
        info: &ConsumerInfo,

        resubscribe: ResubscribeSignal,
    ) -> Self {
        let pull_subject = api
            .subject(&format!(
                "CONSUMER.MSG.NEXT.{}.{}",
                durable.stream, durable.name
            ))
            .into();
        let limit = |field| {
            info.config
                .get(field)
                .and_then(Value::as_u64)
                .filter(|limit| *limit > 0)
        };
        let expires = limit("max_expires").map_or(REQUEST_EXPIRY, |nanos| {
            REQUEST_EXPIRY.min(Duration::from_nanos(nanos))
        });
        let timing = PullTiming {
            expires,
            heartbeat: HEARTBEAT.min(expires / 2),
            max_batch: limit("max_batch")
                .and_then(|batch| usize::try_from(batch).ok())
                .unwrap_or(usize::MAX),
            no_wait: false,
        };
        Self {
            api,
            durable,
            position,
            timing,
            pull_subject,
            inbox: None,
            arrived: VecDeque::new(),
            ready: VecDeque::new(),
            losses: ConnectionLosses::default(),
            expires_at: None,
            last_polled: Instant::now(),
            paused_until: None,
            has_connected: false,
            truncation_check: TruncationCheck::default(),
            backfill: BackfillReader::default(),
            resubscribe,
            needs_lookup: false,
        }
    }
}

impl StreamSubscription {
    pub(crate) fn backlog_query(&self) -> BacklogQuery {
        BacklogQuery {
            api: self.api.clone(),
            durable: self.durable.clone(),
            position: self.position.clone(),
            resubscribe: self.resubscribe.clone(),
        }
    }

    /// Waits for messages.
    async fn next(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        loop {
            self.check_unchanged()?;
            self.truncation_check.check(&self.durable)?;
            self.drop_stale()?;
            self.listen().await?;
            self.gather()?;
            if !(self.arrived.is_empty() && self.ready.is_empty()) {
                let ready = self.deliver(demand).await;
                if !ready.is_empty() {
                    return Ok(ready);
                }
            }
            self.ask(demand).await?;
            self.wait().await?;
        }
    }

    /// Waits until no pull request is open, so that nothing is sent any more.
    async fn end_requests(&mut self) -> Result<(), BrokerError> {
        match tokio::time::timeout(END_TIMEOUT, self.expired()).await {
            Ok(expired) => expired,
            Err(_) => {
                tracing::debug!("{self}: the end of a pull request was not confirmed");
                self.inbox = None;
                Ok(())
            }
        }
    }

    /// Waits until the server has reported each pull request as expired.
    async fn expired(&mut self) -> Result<(), BrokerError> {
        while let Some(inbox) = &mut self.inbox
            && inbox.demand.outstanding() > 0
        {
            let arrival = inbox.next().await;
            self.take(arrival)?;
        }
        Ok(())
    }
}

#[async_trait]
impl Subscription for StreamSubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.expires_at = None;
        self.timing.no_wait = false;
        self.next(demand.max(1)).await
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Vec<Delivered>, BrokerError> {
        if !within.is_zero() {
            self.expires_at = Some(Instant::now() + within);
            self.timing.no_wait = false;
            let next = tokio::time::timeout(within, self.next(demand.max(1))).await;
            if let Ok(pulled) = next {
                return pulled;
            }
        }
        self.end_requests().await?;
        Ok(self.deliver(demand.max(1)).await)
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.check_unchanged()?;
        // An ordered consumer that misses messages makes only this call, also after a lost connection.
        if self.api.client.current().is_some() {
            self.listen().await?;
        }
        let missing = demand.saturating_sub(self.arrived.len() + self.ready.len());
        if missing > 0 {
            self.timing.no_wait = true;
            let asked = self.ask(missing).await;
            self.timing.no_wait = false;
            asked?;
        }
        self.end_requests().await?;
        Ok(self.deliver(demand).await)
    }

    async fn close(&mut self) -> Vec<Delivered> {
        self.backfill = BackfillReader::default();
        let mut inbox = self.inbox.take();
        let rest = async {
            let inbox = inbox.as_mut()?;
            inbox.end(&self.pull_subject).await.ok()?;
            loop {
                match inbox.next().await {
                    Arrival::Message(message) => self.arrived.push_back(*message),
                    Arrival::Status(_) => {}
                    Arrival::Closed => return Some(()),
                }
            }
        };
        let ended = tokio::time::timeout(END_TIMEOUT, rest).await;
        if !matches!(ended, Ok(Some(()))) {
            tracing::debug!(
                "{}: the server did not confirm the end of the subscription; messages in flight are delivered again \
                 after the ack wait",
                self.durable
            );
        }
        self.deliver(usize::MAX).await
    }

    async fn backfill(
        &mut self,
        max: usize,
        in_order: bool,
    ) -> Result<Vec<(WireMessage, StreamPosition)>, BrokerError> {
        self.backfill
            .next_page(&self.api, &self.durable, max, in_order)
            .await
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        Box::pin(self.backlog_query().ask())
    }
}

impl fmt::Display for StreamSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.durable.fmt(f)
    }
}

impl fmt::Debug for StreamSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamSubscription")
            .field("stream", &self.durable.stream)
            .field("consumer", &self.durable.name)
            .finish_non_exhaustive()
    }
}
