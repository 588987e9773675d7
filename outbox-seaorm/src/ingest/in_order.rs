//! The input of a consumer with order or slots on JetStream. It returns the messages of a subscription in the order of
//! their stream.
//!
//! JetStream delivers new messages in order. But a message that another process has received and not acknowledged comes
//! again only later, after newer messages. So this input collects messages in `buffer`. It sorts and returns them only
//! when `buffer` is *complete*: it has as many messages as the broker counts as unacknowledged.
//!
//! After another process has crashed, `buffer` stays incomplete until the broker redelivers that process's messages,
//! which it does when their ack wait has passed. A consumer without order does not wait for missing messages.
//!
//! The count says nothing about `buffer` if a rewind has replaced the broker's consumer. The subscription then fails.
//!
//! | state | `receive` |
//! |---|---|
//! | the consumer needs a backfill | returns the older messages of an added subject |
//! | `buffer` is incomplete | collects messages, and sends heartbeats so that `buffer` is not redelivered |
//! | `buffer` is complete | returns the next page of `buffer` |

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use outbox_core::{
    DeadKeyPolicy,
    broker::{BrokerError, ConsumerBacklog, ConsumerSpec, Delivered, Subscription},
    internal::counted,
    periods::Periods,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    input::{Input, Received, ReceivedPage},
    problems::IngestProblems,
    tick::next_tick,
};

/// The time between two requests for the backlog while no message arrives. A pull alone would not notice a lost
/// connection, because it keeps waiting without an error.
const PROBE_INTERVAL: Duration = Duration::from_millis(3400);
/// If the broker has not answered for this time, the transfer gives its lease up for another process.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);
/// The pause before the next pull for messages that another process has received and not acknowledged.
const GAP_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct InOrder {
    subscription: Box<dyn Subscription>,
    consumer: String,
    problems: IngestProblems,
    ack_wait: Duration,
    /// The consumer's policy for dead events. It is `None` without `.ordered()`, and `buffer` then counts as complete.
    order: Option<DeadKeyPolicy>,
    /// The messages that this input has received and not acknowledged.
    buffer: Vec<Delivered>,
    /// If this flag is set, `buffer` has all unacknowledged messages of the consumer, in their order.
    is_complete: bool,
    /// If this flag is set, the log and the health report say that this input waits for missing messages.
    has_reported_gap: bool,
    /// The number of messages from the front of `buffer` that the last `receive` has returned.
    returned: usize,
    /// The broker's last answer to a request for the backlog. It is `None` until the first `receive`, and after
    /// `close`.
    last_probe: Option<BacklogProbe>,
    /// The time at which `buffer` was last empty.
    empty_at: Instant,
}

#[derive(Clone, Copy)]
struct BacklogProbe {
    backlog: ConsumerBacklog,
    answered_at: Instant,
}

/// Returns whether the broker has no message for the consumer: none that is new, unacknowledged, or due for a backfill.
pub(super) const fn is_drained(backlog: &ConsumerBacklog) -> bool {
    backlog.pending + backlog.ack_pending == 0 && !backlog.needs_backfill
}

impl InOrder {
    pub(super) fn new(
        subscription: Box<dyn Subscription>,
        spec: &ConsumerSpec,
        problems: IngestProblems,
    ) -> Self {
        Self {
            problems,
            subscription,
            consumer: spec.name.clone(),
            ack_wait: spec.ack_wait,
            order: spec.order,
            buffer: Vec::new(),
            is_complete: false,
            has_reported_gap: false,
            returned: 0,
            last_probe: None,
            empty_at: Instant::now(),
        }
    }

    /// Pulls messages into `buffer`, up to a total of `max`. Then checks whether `buffer` has all messages that the broker
    /// counts as unacknowledged. If some are missing, pulls their redeliveries.
    async fn collect(&mut self, max: usize) -> Result<(), BrokerError> {
        if self.buffer.is_empty() {
            self.buffer = self.subscription.pull(1).await?;
            self.empty_at = Instant::now();
        }
        let room = max.saturating_sub(self.buffer.len());
        if room > 0 {
            let more = self.subscription.pull_waiting(room).await?;
            self.hold(more);
        }
        let backlog = self.probe_backlog().await;
        let has_all =
            backlog.is_some_and(|backlog| backlog.ack_pending <= self.buffer.len() as u64);
        if has_all || self.order.is_none() {
            self.mark_complete();
            return Ok(());
        }
        sleep(GAP_PAUSE).await;
        self.collect_redeliveries(max).await
    }

    fn mark_complete(&mut self) {
        self.buffer
            .sort_by_key(|delivered| delivered.origin.sequence);
        self.is_complete = true;
        if self.has_reported_gap {
            self.has_reported_gap = false;
            self.problems.set_gap(None);
        }
    }

    /// Pulls the redeliveries that the broker has ready. They are the unacknowledged messages that `buffer` lacks.
    ///
    /// The broker sends redeliveries before new messages. So the pulls begin small and stop at the first new message,
    /// because new messages would only fill the memory while earlier ones are missing.
    async fn collect_redeliveries(&mut self, max: usize) -> Result<(), BrokerError> {
        let mut demand = 1;
        loop {
            let buffered_before = self.buffer.len();
            let more = self.subscription.pull_waiting(demand).await?;
            let has_new = more.iter().any(|delivered| delivered.deliveries == 1);
            self.hold(more);
            if has_new || self.buffer.len() == buffered_before {
                return Ok(());
            }
            demand = max.min(demand * 2);
        }
    }

    fn hold(&mut self, deliveries: Vec<Delivered>) {
        for delivered in deliveries {
            // The broker redelivers a buffered message if its ack wait has passed. The new delivery replaces the old one.
            match self
                .buffer
                .iter_mut()
                .find(|buffered| buffered.origin == delivered.origin)
            {
                Some(buffered) => *buffered = delivered,
                None => self.buffer.push(delivered),
            }
        }
    }

    /// Asks the broker for the consumer's backlog. Returns `None` after an error or a time-out.
    pub(super) async fn probe_backlog(&mut self) -> Option<ConsumerBacklog> {
        let Ok(Ok(backlog)) = timeout(PROBE_INTERVAL, self.subscription.pending()).await else {
            return None;
        };
        self.last_probe = Some(BacklogProbe {
            backlog,
            answered_at: Instant::now(),
        });
        Some(backlog)
    }

    /// Returns whether the broker has not answered for so long that another process should try.
    fn is_unreachable(&self) -> bool {
        self.last_probe
            .is_some_and(|probe| probe.answered_at.elapsed() > UNREACHABLE_AFTER)
    }

    fn needs_backfill(&self) -> bool {
        self.last_probe
            .is_some_and(|probe| probe.backlog.needs_backfill)
    }

    /// Returns the next older messages of an added subject. An empty page ends the backfill.
    async fn next_backfill_page(&mut self, max: usize) -> Result<ReceivedPage, BrokerError> {
        let messages = self
            .subscription
            .backfill(max, self.order.is_some())
            .await?;
        if let Some(probe) = &mut self.last_probe {
            probe.backlog.needs_backfill = !messages.is_empty();
        }
        self.returned = 0;
        self.is_complete = false;
        self.empty_at = Instant::now();
        Ok(ReceivedPage {
            messages,
            caught_up: false,
        })
    }

    fn next_held_page(&mut self, max: usize) -> ReceivedPage {
        self.returned = self.buffer.len().min(max);
        let page = self.buffer.iter().take(max);
        let broker_has_no_more = self
            .last_probe
            .is_some_and(|probe| probe.backlog.pending == 0);
        ReceivedPage {
            messages: page
                .map(|buffered| (buffered.message.clone(), buffered.origin.clone()))
                .collect(),
            caught_up: broker_has_no_more && self.returned == self.buffer.len(),
        }
    }

    /// Returns the result of a `receive` that has had no messages to return for some seconds.
    ///
    /// The result is `Stalled` if the broker does not answer, and otherwise an empty page. If earlier messages have
    /// been missing from `buffer` for long, this function also reports a problem.
    async fn diagnose_silence(&mut self) -> Received {
        let backlog = self.probe_backlog().await;
        if self.is_unreachable() {
            tracing::warn!(
                consumer = &self.consumer,
                "the broker does not answer; another process can take over the consumer's transfer"
            );
            return Received::Stalled;
        }
        let missing = backlog.map_or(0, |backlog| {
            backlog.ack_pending.saturating_sub(self.buffer.len() as u64)
        });
        if !self.buffer.is_empty()
            && missing > 0
            && self.empty_at.elapsed() > Periods::current().gap
        {
            self.report_gap(missing);
        }
        Received::Page(ReceivedPage {
            messages: Vec::new(),
            caught_up: backlog.as_ref().is_some_and(is_drained),
        })
    }

    fn report_gap(&mut self, missing: u64) {
        let consumer = &self.consumer;
        let text = format!(
            "all keys wait for {} that the broker has delivered before, without an acknowledgement. If a retry from before \
             `.ordered()` waits, run `outbox retry --consumer {consumer}`. \
             If a process runs the consumer without `.ordered()`, stop it",
            counted(missing, "message")
        );
        if !self.has_reported_gap {
            self.has_reported_gap = true;
            tracing::warn!(consumer, "{text}");
        }
        self.problems.set_gap(Some(text));
    }
}

#[async_trait]
impl Input for InOrder {
    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError> {
        if self.last_probe.is_none() {
            // `is_unreachable` measures the time since the last answer. This placeholder counts as a first answer, so
            // that the measurement also runs if the broker never answers.
            self.last_probe = Some(BacklogProbe {
                backlog: ConsumerBacklog::default(),
                answered_at: Instant::now(),
            });
            self.probe_backlog().await;
        }
        let mut heartbeat_at = Instant::now();
        let deadline = next_tick(PROBE_INTERVAL);
        loop {
            // The older messages of an added subject come before the buffered messages.
            if self.needs_backfill() {
                return self.next_backfill_page(max).await.map(Received::Page);
            }
            if self.is_complete {
                return Ok(Received::Page(self.next_held_page(max)));
            }
            let collect_until = (heartbeat_at + self.ack_wait / 3).min(deadline);
            if Instant::now() < collect_until {
                timeout_at(collect_until, self.collect(max))
                    .await
                    .unwrap_or(Ok(()))?;
                continue;
            }
            heartbeat_at = Instant::now();
            join_all(
                self.buffer
                    .iter()
                    .map(|buffered| buffered.handle.in_progress()),
            )
            .await;
            if Instant::now() >= deadline {
                return Ok(self.diagnose_silence().await);
            }
        }
    }

    fn reads_again(&self) -> bool {
        self.buffer
            .iter()
            .any(|buffered| buffered.handle.is_read_again())
    }

    async fn ack(&mut self) {
        let returned = std::mem::take(&mut self.returned);
        let stored: Vec<_> = self.buffer.drain(..returned).collect();
        if self.buffer.is_empty() {
            self.is_complete = false;
        }
        let confirmed = join_all(stored.iter().map(|stored| stored.handle.ack())).await;
        for error in confirmed.into_iter().filter_map(Result::err) {
            tracing::debug!(consumer = self.consumer, %error, "a message is moved twice; the inbox drops the copy");
        }
    }

    async fn close(&mut self) {
        self.is_complete = false;
        self.returned = 0;
        self.last_probe = None;
        let mut unacknowledged = self.subscription.close().await;
        unacknowledged.append(&mut self.buffer);
        join_all(
            unacknowledged
                .iter()
                .map(|buffered| buffered.handle.nak(Duration::ZERO)),
        )
        .await;
    }
}
