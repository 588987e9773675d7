//! Under a rate limit, a consumer with keys or slots fetches each message just before its token is due.
//!
//! A fetched message takes its slot, blocks its key, and can no longer be replaced. If the message then waited for a
//! token of this process, the tokens of the other processes would expire unused. So a message waits in the queue, and
//! the process that has the next token fetches it.
//!
//! | state | a pull | next state |
//! |---|---|---|
//! | idle | waits for a message, as without a rate limit | busy, when a message arrives |
//! | busy | fetches shortly before each token | idle, after some tokens without a message |
//!
//! While the messages need no tokens, as those of a cancelled backlog, a pull does not wait for one.

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::TaskTracker;

use super::{
    process_list::ProcessList,
    rate_limit::{LONGEST_SLEEP, PREFETCH, RateLimiter, recent_peak},
    settlement::nak_all,
};
use crate::{
    broker::{BrokerError, ConsumerBacklog, Delivered, Subscription},
    store::RuntimeStore,
};

/// After this many tokens in a row without a message, the subscription is idle.
const EMPTY_TOKENS: u8 = 3;

/// A subscription whose `pull` returns messages only shortly before their token is due.
pub(super) struct JustInTime<S> {
    inner: Box<dyn Subscription>,
    limiter: Arc<RateLimiter>,
    processes: ProcessList<S>,
    /// The tasks for which a stop waits.
    tasks: TaskTracker,
    /// The number of further tokens that may expire without a message. It is zero while the subscription is idle.
    tokens_until_idle: u8,
    /// The longest duration of the recent fetches.
    fetch_time: Duration,
    /// The expiry of the last token for which the queue had no message.
    empty_until: Instant,
    /// A fetch has begun and has not returned. If its pull was cancelled, the next pull continues without waiting.
    is_fetching: bool,
}

impl<S: RuntimeStore> JustInTime<S> {
    pub(super) fn new(
        inner: Box<dyn Subscription>,
        limiter: Arc<RateLimiter>,
        processes: ProcessList<S>,
        tasks: TaskTracker,
    ) -> Self {
        Self {
            inner,
            limiter,
            processes,
            tasks,
            tokens_until_idle: 0,
            fetch_time: Duration::ZERO,
            empty_until: Instant::now(),
            is_fetching: false,
        }
    }

    /// Returns how long before a token its fetch begins. A fetch that ends late loses the token, and one that begins
    /// early finds the previous message of a busy key still running.
    fn lead(&self) -> Duration {
        let half_tick = self.limiter.tick_length() / 2;
        half_tick.min(PREFETCH).max(self.least_lead())
    }

    /// Returns the time that a message needs from the start of its fetch to its token, with a margin.
    fn least_lead(&self) -> Duration {
        (self.fetch_time + self.limiter.preparation()) * 2
    }

    /// Returns whether the time of a fetch matters. It does not if this process has all tokens, and they are frequent.
    fn needs_timing(&self) -> bool {
        let period = self.limiter.period();
        period > PREFETCH || period > self.limiter.tick_length()
    }

    /// Waits for messages. If their token is far away, returns them to the queue, and the result is empty.
    async fn pull_while_idle(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        let messages = self.inner.pull(demand).await?;
        self.tokens_until_idle = EMPTY_TOKENS;
        if !self.needs_timing() || self.limiter.until_free_token() <= PREFETCH {
            return Ok(messages);
        }
        self.tasks.spawn(nak_all(messages));
        Ok(Vec::new())
    }

    /// Fetches messages for the next free token. The result is empty if the queue has none by then.
    async fn pull_while_busy(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        if !self.is_fetching {
            self.wait_for_lead().await;
            self.is_fetching = true;
        }
        let began = Instant::now();
        let until_token = self.limiter.until_free_token();
        let Some(spare) = self.lead().checked_sub(until_token) else {
            // The last message needed no token, so another message can take its token.
            let messages = self.inner.pull_waiting(1).await;
            self.is_fetching = false;
            return messages;
        };
        let tokens = 1 + spare.div_duration_f64(self.limiter.period()) as usize;
        let demand = demand.min(tokens);

        let messages = self.fetch_until(began + until_token, demand).await?;
        self.is_fetching = false;
        if messages.is_empty() {
            self.tokens_until_idle = self.tokens_until_idle.saturating_sub(1);
            self.empty_until = began + until_token + self.limiter.lateness();
        } else {
            self.tokens_until_idle = EMPTY_TOKENS;
        }
        Ok(messages)
    }

    /// Fetches now, and then waits for messages until the token at `token_at`.
    async fn fetch_until(
        &mut self,
        token_at: Instant,
        demand: usize,
    ) -> Result<Vec<Delivered>, BrokerError> {
        let began = Instant::now();
        let messages = self.inner.pull_waiting(demand).await?;
        self.fetch_time = recent_peak(self.fetch_time, began.elapsed());
        if !messages.is_empty() {
            return Ok(messages);
        }
        let until_token = || token_at.saturating_duration_since(Instant::now());
        if let Some(early) = until_token().checked_sub(self.least_lead()) {
            let mut messages = self.inner.pull_within(demand, early).await?;
            // Without notifications, only a fetch finds a message that another process has released meanwhile.
            if messages.is_empty() {
                messages = self.inner.pull_waiting(demand).await?;
            }
            if !messages.is_empty() {
                return Ok(messages);
            }
        }
        self.inner.pull_within(demand, until_token()).await
    }

    /// Waits until the next free token is near, or until a fetched message has left its token unused.
    #[allow(
        clippy::needless_pass_by_ref_mut,
        reason = "a subscription is not `Sync`"
    )]
    async fn wait_for_lead(&mut self) {
        sleep_until(self.empty_until).await;
        loop {
            self.limiter.count_processes(&self.processes).await;
            let wait = self.limiter.until_free_token().saturating_sub(self.lead());
            if wait.is_zero() {
                return;
            }
            let unused = timeout(wait.min(LONGEST_SLEEP), self.limiter.until_unused());
            if unused.await.is_ok() {
                return;
            }
        }
    }
}

#[async_trait]
impl<S: RuntimeStore> Subscription for JustInTime<S> {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        loop {
            let messages = if self.limiter.surplus() > 0 {
                self.inner.pull(demand).await?
            } else if self.tokens_until_idle > 0 && self.needs_timing() {
                self.pull_while_busy(demand).await?
            } else {
                self.pull_while_idle(demand).await?
            };
            if !messages.is_empty() {
                return Ok(messages);
            }
        }
    }

    /// Does not wait for a token, because the messages join a batch that already has one.
    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Vec<Delivered>, BrokerError> {
        self.inner.pull_within(demand, within).await
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.inner.pull_waiting(demand).await
    }

    async fn close(&mut self) -> Vec<Delivered> {
        self.is_fetching = false;
        self.tokens_until_idle = 0;
        self.inner.close().await
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        self.inner.pending()
    }

    fn problem(&self) -> Option<String> {
        self.inner.problem()
    }
}

impl<S> fmt::Debug for JustInTime<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
