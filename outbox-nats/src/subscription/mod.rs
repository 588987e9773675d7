//! Pulls the messages of one durable, and never requests more messages than the caller asks for.
//!
//! This module implements the pull protocol itself. The pull streams of async-nats fetch ahead, do not end when their
//! consumer is deleted, and lose a wake-up in some versions. Here, "inbox" means the NATS subscription on which the
//! server answers pull requests. An inbox lives as long as its connection.
//!
//! # States
//!
//! The state follows from three fields of [`StreamSubscription`]. The first row that applies is the current state.
//!
//! | state | condition | action | entered when |
//! |---|---|---|---|
//! | disconnected | `inbox` is `None` | opens an inbox on the next connection | the connection ends; also at the start |
//! | paused | `paused_until` is in the future | only receives | the server ends a request early, or a request fails |
//! | unverified | `needs_lookup` is set | looks up the durable | a request has no responders, or misses two heartbeats |
//! | pulling | otherwise | keeps requests open for the demand | an inbox is open, a pause ends, or a lookup succeeds |
//!
//! # Failures
//!
//! In these cases [`pull`](Subscription::pull) returns an error, and the caller subscribes again:
//!
//! | failure | noticed by | the new subscription |
//! |---|---|---|
//! | The durable or its stream is deleted | a status, or the lookup | creates it, unless the topology is only verified |
//! | The stream has lost its last messages | a check after each new connection or leader | creates the durable again |
//! | The durable of an ordered consumer is replaced | [`pending`](Subscription::pending) | reads the new one |
//! | The durable has another owner | [`pending`](Subscription::pending) | is refused |
//! | The durable lacks a filter | [`pending`](Subscription::pending) | adds the filter |
//!
//! Messages that have waited here for half of the ack wait are dropped, and the server redelivers them. The module
//! `unreadable` deals with messages whose headers break the connection.

mod ack_batch;
mod acknowledge;
mod backlog;
mod deliver;
mod demand;
mod pull_inbox;
mod resubscribe;
mod status;
mod steps;
mod unreadable;

use std::{
    collections::VecDeque,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use async_nats::{Message, Subject};
use futures_util::future::BoxFuture;
use outbox_core::broker::{
    BrokerError, ConsumerBacklog, Delivered, StreamPosition, Subscription, WireMessage, async_trait,
};
use serde_json::Value;

use self::{
    ack_batch::AckBatch,
    backlog::DurableIdentity,
    pull_inbox::{Arrival, PullInbox, PullKind, PullTiming},
    unreadable::ConnectionLosses,
};
use crate::{
    api::{Api, ConsumerInfo},
    durable::{
        added::AddedFilters,
        backfill::{BackfillReader, PageContent},
        position::DurablePosition,
        recorded::read_before,
        spec::Durable,
        truncation::TruncationCheck,
    },
};

pub(crate) use self::{
    acknowledge::JetStreamDelivery, backlog::BacklogQuery, resubscribe::ResubscribeSignal,
};

/// The time after which the server ends a pull request. The time is short, because the server can keep a request open
/// after the network has broken. A message that the server sends for such a request is lost on the way, and is
/// redelivered only after the ack wait.
const REQUEST_EXPIRY: Duration = Duration::from_secs(8);
/// The interval at which the server confirms that an idle pull request is still open.
const HEARTBEAT: Duration = Duration::from_secs(3);
/// The longest wait for the server to confirm the end of a subscription or of its pull requests.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// A subscription to one durable, in one stream.
///
/// If it is dropped without [`close`](Subscription::close), the messages that the server has already sent are
/// redelivered only after the ack wait.
pub(crate) struct StreamSubscription {
    api: Api,
    durable: Durable,
    opened: DurableIdentity,
    position: DurablePosition,
    timing: PullTiming,
    pull_subject: Subject,
    acks: Arc<AckBatch>,
    /// The sequence up to which a first delivery repeats one of an earlier durable.
    read_before: u64,
    /// If the durable has replaced another one: how far that one can have read, and the filters that it has got late.
    added: Option<(u64, AddedFilters)>,
    /// The stream's `max_age` when the durable was opened.
    max_age: Option<Duration>,
    inbox: Option<PullInbox>,
    /// The messages that were read from the inbox, and are not yet converted to deliveries.
    arrived: VecDeque<Message>,
    /// The deliveries for the next pull. A cancelled pull has prepared them, or the search for unreadable messages has
    /// found them.
    ready: VecDeque<Delivered>,
    losses: ConnectionLosses,
    /// The time at which a pull last checked for arrivals. It shows how long messages can have waited here.
    last_polled: Instant,
    /// The time at which the wait for the end of the open pull requests is given up. It outlasts a cancelled wait. A caller
    /// that cancels each wait earlier would otherwise wait forever for a request that the server never ends.
    end_deadline: Option<Instant>,
    /// The time before which no pull request is sent.
    paused_until: Option<Instant>,
    /// `true` after the first [`PullInbox`] was opened. Each later one replaces a lost connection, so the stream is
    /// then checked for lost messages.
    has_connected: bool,
    truncation_check: TruncationCheck,
    backfill: BackfillReader,
    resubscribe: ResubscribeSignal,
    /// The server has not answered a pull request. The durable may be deleted, so it is looked up before the next
    /// request.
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
            max_bytes: limit("max_bytes")
                .unwrap_or(u64::MAX)
                .min(WireMessage::PAGE_BYTES as u64),
        };
        Self {
            acks: AckBatch::new(api.clone()),
            api,
            durable,
            opened: DurableIdentity::of(info),
            added: (read_before(&info.config) > 0)
                .then(|| (read_before(&info.config), AddedFilters::read(&info.config))),
            max_age: position
                .stream_settings()
                .and_then(|settings| crate::stream::spec::max_age(&settings)),
            position,
            read_before: read_before(&info.config),
            timing,
            pull_subject,
            inbox: None,
            arrived: VecDeque::new(),
            ready: VecDeque::new(),
            losses: ConnectionLosses::default(),
            last_polled: Instant::now(),
            end_deadline: None,
            paused_until: None,
            has_connected: false,
            truncation_check: TruncationCheck::default(),
            backfill: BackfillReader::default(),
            resubscribe,
            needs_lookup: false,
        }
    }

    pub(crate) fn backlog_query(&self) -> BacklogQuery {
        BacklogQuery {
            api: self.api.clone(),
            durable: self.durable.clone(),
            position: self.position.clone(),
            resubscribe: self.resubscribe.clone(),
            opened: self.opened,
            refuses_replacement: false,
        }
    }

    /// Repeats the steps of a pull until there is at least one delivery. Returns at most `demand` deliveries.
    async fn next_deliveries(
        &mut self,
        demand: usize,
        kind: PullKind,
    ) -> Result<Vec<Delivered>, BrokerError> {
        loop {
            self.resubscribe.check()?;
            self.truncation_check.check(&self.durable)?;
            self.drop_stale()?;
            self.ensure_inbox().await?;
            self.drain_inbox()?;
            if !(self.arrived.is_empty() && self.ready.is_empty()) {
                let deliveries = self.deliver(demand).await;
                if !deliveries.is_empty() {
                    return Ok(deliveries);
                }
            }
            self.request_messages(demand, kind).await?;
            self.wait_for_arrival().await?;
        }
    }

    /// Waits until no pull request is open, so that no message arrives while the caller is not pulling. If the server falls
    /// silent first, the NATS subscription that receives the messages is dropped.
    async fn finish_requests(&mut self) -> Result<(), BrokerError> {
        while let Some(inbox) = &mut self.inbox
            && inbox.demand.outstanding() > 0
        {
            let deadline = *self
                .end_deadline
                .get_or_insert_with(|| Instant::now() + END_TIMEOUT);
            match tokio::time::timeout_at(deadline.into(), inbox.next()).await {
                Ok(arrival) => {
                    // A slow link is still delivering. The next message can take as long as a heartbeat may.
                    if matches!(arrival, Arrival::Message(_)) {
                        self.end_deadline = Some(Instant::now() + HEARTBEAT);
                    }
                    self.handle_arrival(arrival)?;
                }
                Err(_) => {
                    tracing::debug!("{self}: the end of a pull request was not confirmed");
                    self.inbox = None;
                }
            }
        }
        self.end_deadline = None;
        Ok(())
    }
}

#[async_trait]
impl Subscription for StreamSubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.next_deliveries(demand.max(1), PullKind::Normal).await
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Vec<Delivered>, BrokerError> {
        if !within.is_zero() {
            let kind = PullKind::Until(Instant::now() + within);
            let pull = self.next_deliveries(demand.max(1), kind);
            if let Ok(pulled) = tokio::time::timeout(within, pull).await {
                return pulled;
            }
        }
        self.finish_requests().await?;
        Ok(self.deliver(demand.max(1)).await)
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.resubscribe.check()?;
        // An ordered consumer that knows of undelivered messages calls only this kind of pull until it has them. So
        // after a lost connection, this method also has to open a new NATS subscription for the deliveries.
        if self.api.client.current().is_some() {
            self.ensure_inbox().await?;
        }
        let missing = demand.saturating_sub(self.arrived.len() + self.ready.len());
        if missing > 0 {
            self.request_messages(missing, PullKind::NoWait).await?;
        }
        self.finish_requests().await?;
        Ok(self.deliver(demand).await)
    }

    async fn close(&mut self) -> Vec<Delivered> {
        self.backfill = BackfillReader::default();
        let mut inbox = self.inbox.take();
        let rest = async {
            let inbox = inbox.as_mut()?;
            inbox.unsubscribe(&self.pull_subject).await.ok()?;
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
        let content = if in_order {
            PageContent::AllSubjects
        } else {
            PageContent::AddedSubjects
        };
        self.backfill
            .next_page(&self.api, &self.durable, max, content)
            .await
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        Box::pin(self.backlog_query().run())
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
