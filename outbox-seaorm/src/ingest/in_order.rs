//! The source of an ordered consumer: a subscription whose messages are returned in the order of their stream.
//!
//! A broker delivers messages in order, but those that another process has received and not acknowledged come again later. So
//! messages are returned only when this process holds all that are delivered and not acknowledged. After a crash, it waits for
//! the others until the ack wait has passed.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use outbox_core::{
    broker::{BrokerError, ConsumerBacklog, ConsumerSpec, Delivered, Subscription},
    internal::counted,
    periods::Periods,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    input::{Input, Received},
    problems::Problems,
    tick::next_tick,
};

/// How often an idle source asks the broker. A pull waits for a lost connection without an error.
const ASK_EVERY: Duration = Duration::from_millis(3400);
/// Without an answer for so long, another process gets the chance.
const UNREACHABLE: Duration = Duration::from_secs(10);
/// The pause before the next look for messages that another process has received and not acknowledged.
const MISSING: Duration = Duration::from_millis(100);

pub(super) struct InOrder {
    subscription: Box<dyn Subscription>,
    consumer: String,
    problems: Problems,
    ack_wait: Duration,
    /// Messages that were received and are not acknowledged.
    held: Vec<Delivered>,
    /// `held` has all unacknowledged messages, in their order.
    is_complete: bool,
    /// It has reported that it waits for other messages.
    has_gap: bool,
    /// How many of them the last `receive` has returned.
    returned: usize,
    /// The broker's last answer, and its time. `None` until the transfer begins.
    answer: Option<(ConsumerBacklog, Instant)>,
    /// When `held` was last empty.
    empty_at: Instant,
}

impl InOrder {
    pub(super) fn new(
        subscription: Box<dyn Subscription>,
        spec: &ConsumerSpec,
        problems: Problems,
    ) -> Self {
        Self {
            problems,
            subscription,
            consumer: spec.name.clone(),
            ack_wait: spec.ack_wait,
            held: Vec::new(),
            is_complete: false,
            has_gap: false,
            returned: 0,
            answer: None,
            empty_at: Instant::now(),
        }
    }

    /// Receives what waits, and checks whether `held` is complete.
    async fn collect(&mut self, max: usize) -> Result<(), BrokerError> {
        if self.held.is_empty() {
            self.held = self.subscription.pull(1).await?;
            self.empty_at = Instant::now();
        }
        let room = max.saturating_sub(self.held.len());
        if room > 0 {
            let more = self.subscription.pull_waiting(room).await?;
            self.hold(more);
        }
        if self
            .ask_broker()
            .await
            .is_some_and(|pending| pending.ack_pending <= self.held.len() as u64)
        {
            self.held.sort_by_key(|delivered| delivered.origin.sequence);
            self.is_complete = true;
            if std::mem::take(&mut self.has_gap) {
                self.problems.set_gap(None);
            }
            return Ok(());
        }
        sleep(MISSING).await;
        // Redeliveries come first. New messages would only fill the memory while others are missing.
        let mut demand = 1;
        loop {
            let (before, more) = (
                self.held.len(),
                self.subscription.pull_waiting(demand).await?,
            );
            let has_new = more.iter().any(|delivered| delivered.deliveries == 1);
            self.hold(more);
            if has_new || self.held.len() == before {
                return Ok(());
            }
            demand = max.min(demand * 2);
        }
    }

    fn hold(&mut self, deliveries: Vec<Delivered>) {
        for delivered in deliveries {
            // It comes again if it has been held for long.
            match self
                .held
                .iter_mut()
                .find(|held| held.origin == delivered.origin)
            {
                Some(held) => *held = delivered,
                None => self.held.push(delivered),
            }
        }
    }

    pub(super) async fn ask_broker(&mut self) -> Option<ConsumerBacklog> {
        let pending = timeout(ASK_EVERY, self.subscription.pending())
            .await
            .ok()?
            .ok()?;
        self.answer = Some((pending, Instant::now()));
        Some(pending)
    }

    /// Whether the broker has not answered for so long that another process should try.
    fn is_unreachable(&self) -> bool {
        self.answer
            .is_some_and(|(_, at)| at.elapsed() > UNREACHABLE)
    }

    fn next_page(&mut self, max: usize) -> Received {
        self.returned = self.held.len().min(max);
        let page = self.held.iter().take(max);
        let has_no_more = self.answer.is_some_and(|(pending, _)| pending.pending == 0);
        Received::Messages {
            messages: page
                .map(|held| (held.message.clone(), held.origin.clone()))
                .collect(),
            caught_up: has_no_more && self.returned == self.held.len(),
        }
    }

    /// The result if no page became complete for some seconds.
    async fn idle(&mut self) -> Received {
        let pending = self.ask_broker().await;
        let consumer = &self.consumer;
        if self.is_unreachable() {
            tracing::warn!(
                consumer,
                "the broker does not answer; another process can take over the ordered consumer"
            );
            return Received::Stalled;
        }
        let missing = pending.map_or(0, |it| {
            it.ack_pending.saturating_sub(self.held.len() as u64)
        });
        if !self.held.is_empty() && missing > 0 && self.empty_at.elapsed() > Periods::current().gap
        {
            let text = format!(
                "all keys wait for {} that the broker has delivered before, without an acknowledgement. If a retry from before \
                 `.ordered()` waits, run `outbox retry --consumer {consumer}`. If a process runs the consumer without `.ordered()`, stop it",
                counted(missing, "message")
            );
            if !std::mem::replace(&mut self.has_gap, true) {
                tracing::warn!(consumer, "{text}");
            }
            self.problems.set_gap(Some(text));
        }
        Received::Messages {
            messages: Vec::new(),
            caught_up: pending
                .is_some_and(|it| it.pending + it.ack_pending == 0 && !it.needs_backfill),
        }
    }
}

#[async_trait]
impl Input for InOrder {
    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError> {
        if self.answer.is_none() {
            self.answer = Some((ConsumerBacklog::default(), Instant::now()));
            self.ask_broker().await;
        }
        let (mut heartbeat, end) = (Instant::now(), next_tick(ASK_EVERY));
        loop {
            // Older messages of an added subject come before those that are held.
            if let Some((pending, _)) = self
                .answer
                .as_mut()
                .filter(|(pending, _)| pending.needs_backfill)
            {
                let messages = self.subscription.backfill(max, true).await?;
                pending.needs_backfill = !messages.is_empty();
                (self.returned, self.is_complete, self.empty_at) = (0, false, Instant::now());
                return Ok(Received::Messages {
                    messages,
                    caught_up: false,
                });
            }
            if self.is_complete {
                return Ok(self.next_page(max));
            }
            let due = (heartbeat + self.ack_wait / 3).min(end);
            if Instant::now() < due {
                timeout_at(due, self.collect(max)).await.unwrap_or(Ok(()))?;
                continue;
            }
            heartbeat = Instant::now();
            join_all(self.held.iter().map(|held| held.handle.in_progress())).await;
            if Instant::now() >= end {
                return Ok(self.idle().await);
            }
        }
    }

    async fn ack(&mut self) {
        let stored: Vec<_> = self
            .held
            .drain(..std::mem::take(&mut self.returned))
            .collect();
        self.is_complete &= !self.held.is_empty();
        let confirmed = join_all(stored.iter().map(|stored| stored.handle.ack())).await;
        for error in confirmed.into_iter().filter_map(Result::err) {
            tracing::debug!(consumer = self.consumer, %error, "a message is moved twice; the inbox drops the copy");
        }
    }

    async fn close(&mut self) {
        (self.is_complete, self.returned, self.answer) = (false, 0, None);
        let mut rest = self.subscription.close().await;
        rest.append(&mut self.held);
        join_all(rest.iter().map(|held| held.handle.nak(Duration::ZERO))).await;
    }
}
