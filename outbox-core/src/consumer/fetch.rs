//! The fetch loop pulls messages, and starts one executor task per fetched batch (`collect.rs`). A fetched batch
//! is usually one message. Each fetched batch needs a free fetch permit (`permits.rs`).
//!
//! | state | what the fetcher does | next state |
//! |---|---|---|
//! | paused | waits for the database, an operator, or the end of a long isolation | opening, or fetching if it has a subscription |
//! | opening | subscribes | fetching, or failing |
//! | fetching | pulls messages | paused, or failing |
//! | failing | waits for a backoff | opening |
//!
//! A stop of the runtime ends each state.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use tokio::time::{Instant, Interval, MissedTickBehavior, sleep, timeout};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};

use super::{
    collect::Collector,
    execute::execute,
    in_flight::InFlightDelivery,
    just_in_time::JustInTime,
    permits::Permits,
    rate_limit::RateLimiter,
    read_ahead::{MIN_ACK_WAIT, ReadAhead},
    running_consumer::RunningConsumer,
    settlement::nak_all,
    status::{ConsumerState, SharedConsumerStatus},
};
use crate::{
    broker::{Broker, BrokerError, Delivered, DeliveryMode, Instance, Subscription},
    loss,
    periods::Periods,
    policy::Backoff,
    position::PositionKeeper,
    store::RuntimeStore,
    telemetry::{self, Metrics, OutageLog},
};

const REOPEN: Backoff = Backoff::exponential(Duration::from_millis(200), Duration::from_secs(10));
/// The time limit for closing a subscription and returning the messages that have not started.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the first fetch waits for the check for lost messages.
const LOSS_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a fetcher checks whether a long isolation has ended.
const ISOLATION_CHECK: Duration = Duration::from_millis(50);

/// The most replayed dead letters in flight. Each replay takes several statements on the connections outside the
/// handlers' pool.
const REPLAY_CONCURRENCY: usize = 8;

/// The source of a fetcher's messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FeedKind {
    /// The subscription that all processes of a durable consumer share.
    Durable,
    /// The subscription of this process, for a consumer that runs on every instance.
    Instance,
    /// The consumer's dead letters whose replay is due.
    Replays,
}

impl FeedKind {
    /// Returns whether the messages come from the broker. Only the fetcher of such a feed reports the consumer's state
    /// and backlog.
    pub(super) const fn is_from_broker(self) -> bool {
        matches!(self, Self::Durable | Self::Instance)
    }
}

/// The occasion on which a subscription is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Opening {
    AtStart,
    /// The broker was unavailable at the runtime's start, or the subscription has failed since.
    Later,
}

/// Fetches the messages of one feed, and starts an executor task for each fetched batch.
pub(super) struct Fetcher<S: RuntimeStore> {
    pub(super) consumer: Arc<RunningConsumer<S>>,
    pub(super) feed: FeedKind,
    pub(super) positions: PositionKeeper<S>,
    pub(super) tasks: TaskTracker,
}

impl<S: RuntimeStore> Fetcher<S> {
    /// Opens the feed's subscription.
    pub(super) async fn open(
        &self,
        opening: Opening,
    ) -> Result<Box<dyn Subscription>, BrokerError> {
        let RunningConsumer { store, broker, .. } = &*self.consumer;
        let spec = self.consumer.settings.spec();
        match self.feed {
            FeedKind::Durable => {
                let subscription =
                    Box::pin(self.positions.subscribe(&spec, Some(self.consumer.clone()))).await?;
                Ok(match &self.consumer.rate_limiter {
                    Some(limiter) if spec.delivery_mode() != DeliveryMode::Plain => {
                        let processes = self.consumer.processes.clone();
                        Box::new(JustInTime::new(
                            subscription,
                            Arc::clone(limiter),
                            processes,
                            self.tasks.clone(),
                        ))
                    }
                    _ => subscription,
                })
            }
            FeedKind::Instance => {
                let instance = Instance {
                    id: self.consumer.process,
                    started: self.consumer.started,
                    is_late: opening == Opening::Later,
                };
                store.subscribe_instance(broker, &spec, &instance).await
            }
            FeedKind::Replays => Ok(store.subscribe_replays(&spec)),
        }
    }

    /// Fetches until the runtime stops. Opens the subscription again after each failure.
    pub(super) async fn run(self, mut subscription: Option<Box<dyn Subscription>>) {
        let stop = &self.consumer.stop;
        let mut outage = OutageLog::new("the consumer's subscription", self.consumer.bus.metrics());
        let concurrency = self.consumer.settings.concurrency;
        let fetches = match self.feed {
            FeedKind::Durable | FeedKind::Instance => concurrency,
            FeedKind::Replays => concurrency.min(REPLAY_CONCURRENCY),
        };
        let permits = Permits::new(fetches, &self.consumer.run_permits);
        self.consumer.status.mark_active();
        while !stop.is_cancelled() {
            self.wait_while_isolating().await;
            self.wait_while_paused(stop).await;
            let opened = match subscription.take() {
                Some(subscription) => Ok(subscription),
                None => tokio::select! {
                    opened = self.open(Opening::Later) => opened,
                    () = stop.cancelled() => break,
                },
            };
            let error = match opened {
                Ok(mut opened) => {
                    self.report_state(ConsumerState::Running);
                    self.record_loss().await;
                    match self.fetch(opened.as_mut(), &permits, &mut outage).await {
                        FetchEnd::Stopped => break,
                        FetchEnd::Paused => {
                            subscription = Some(opened);
                            continue;
                        }
                        FetchEnd::Failed(error) => error,
                    }
                }
                Err(error) => error,
            };
            outage.failed(&self.consumer.settings.name, &error);
            self.report_state(ConsumerState::Failing(telemetry::Chain(&error).to_string()));
            tokio::select! {
                () = sleep(REOPEN.delay(outage.failures())) => {}
                () = stop.cancelled() => break,
            }
        }
        permits.close();
        self.report_state(ConsumerState::Stopped);
    }

    /// Records the messages that the stream has lost while the consumer did not read. This must precede the first
    /// fetch, which moves the consumer's position past the lost messages.
    ///
    /// If this check fails, the runtime's periodic check still finds most losses.
    async fn record_loss(&self) {
        let consumer = &self.consumer;
        if self.feed != FeedKind::Durable {
            return;
        }
        let spec = consumer.settings.spec();
        let recording = Box::pin(loss::record_before_reading(
            &consumer.store,
            &consumer.broker,
            &spec,
        ));
        let in_time = timeout(LOSS_CHECK_TIMEOUT, recording);
        if let Some(Ok(Err(error))) = consumer.stop.run_until_cancelled(in_time).await {
            tracing::debug!(
                consumer = spec.name, error = %telemetry::Chain(error.as_ref()),
                "the check for lost messages failed"
            );
        }
    }

    /// Shows the fetcher's state in the consumer's status. For replays, the status shows only an error.
    fn report_state(&self, state: ConsumerState) {
        self.consumer
            .status
            .update(|status| match (self.feed, state) {
                (FeedKind::Durable | FeedKind::Instance, state) => status.state = state,
                (FeedKind::Replays, ConsumerState::Failing(error)) => {
                    status.replay_error = Some(error)
                }
                (FeedKind::Replays, _) => status.replay_error = None,
            });
    }

    /// Fetches until the runtime stops, the consumer is paused, or the subscription fails. Then the messages that have
    /// not started are redelivered.
    async fn fetch(
        &self,
        subscription: &mut dyn Subscription,
        permits: &Arc<Permits>,
        outage: &mut OutageLog,
    ) -> FetchEnd {
        let consumer = &self.consumer;
        let name = &consumer.settings.name;
        let is_from_broker = self.feed.is_from_broker();
        let mut grouping = consumer.settings.grouping;
        if self.feed == FeedKind::Replays {
            // A replayed message always runs alone.
            grouping.size = 1;
        }
        let mut collector = Collector::new(grouping);
        let mut backlog = BacklogReport::new(consumer.started.into());
        let mut stopped = pin!(consumer.stop.cancelled());
        let mut paused = pin!(consumer.until_paused());
        let mut isolating = pin!(consumer.isolation.until_blocking());
        let limiter = consumer.rate_limiter.as_deref().filter(|_| is_from_broker);
        let reads_ahead = self.reads_ahead();
        let mut pace = ReadAhead::new(consumer.settings.concurrency);
        let end = loop {
            let demand = limiter.map_or(usize::MAX, RateLimiter::demand);
            let available = permits.available().min(demand);
            let ahead = if reads_ahead && available > 0 {
                pace.request()
            } else {
                0
            };
            tokio::select! {
                biased;
                () = &mut stopped => {
                    permits.close();
                    break FetchEnd::Stopped;
                }
                () = &mut paused => break FetchEnd::Paused,
                () = &mut isolating, if self.feed != FeedKind::Instance => break FetchEnd::Paused,
                () = backlog.due(), if is_from_broker => {
                    // While slow handlers hold all permits, the consumer fetches nothing. The health report must not
                    // take that for a consumer that has stalled.
                    if permits.any_in_flight() {
                        consumer.status.mark_active();
                    }
                    consumer.status.set_token_period(limiter.map(RateLimiter::period).unwrap_or_default());
                    backlog.request(subscription, consumer);
                }
                fetched = collector.next(subscription, available, ahead), if available > 0 => match fetched {
                    Ok(batches) => {
                        outage.worked(name);
                        consumer.status.mark_active();
                        if !batches.is_empty() {
                            consumer.status.mark_received();
                        }
                        pace.count_started(batches.len());
                        for batch in batches {
                            self.start_executor(batch, permits);
                        }
                    }
                    Err(error) => break FetchEnd::Failed(error),
                },
                () = pace.until_too_slow(), if available == 0 => self.close(subscription, collector.take_rest()).await,
                // When a fetch permit is released, the loop starts again and asks for more messages. That cancels the
                // running `collector.next`. So this branch is off while the collector gathers several messages for a
                // batch or a shared transaction.
                () = permits.released(), if available == 0 || grouping.size == 1 => {}
                // `demand` is zero while enough calls already wait for the rate limit, and nothing is fetched then.
                // When no call waits any more, the loop starts again and computes a new demand.
                _ = OptionFuture::from(limiter.map(RateLimiter::until_idle)), if demand == 0 => {}
            }
        };
        drop(backlog);
        self.clear_broker_errors();
        self.close(subscription, collector.take_rest()).await;
        end
    }

    /// Only a running `BacklogReport` updates these errors, so the status would keep showing them.
    fn clear_broker_errors(&self) {
        if self.feed.is_from_broker() {
            self.consumer.status.update(|status| {
                status.broker_error = None;
                status.stream_error = None;
            });
        }
    }

    /// Returns whether this feed can ask for more messages than it can start. A queue in the database prefetches for itself.
    fn reads_ahead(&self) -> bool {
        let RunningConsumer {
            broker,
            settings,
            rate_limiter,
            ..
        } = &*self.consumer;
        let spec = settings.spec();
        let pulls_single_messages = match self.feed {
            FeedKind::Durable => matches!(broker, Broker::Direct(_)) && settings.grouping.size == 1,
            FeedKind::Replays => true,
            FeedKind::Instance => false,
        };
        pulls_single_messages
            && spec.delivery_mode() == DeliveryMode::Plain
            && spec.ack_wait >= MIN_ACK_WAIT
            && rate_limiter.is_none()
    }

    fn start_executor(&self, batch: Vec<Delivered>, permits: &Arc<Permits>) {
        let consumer = Arc::clone(&self.consumer);
        let deliveries: Vec<_> = batch.into_iter().map(InFlightDelivery::new).collect();
        // The reservation is made before the task starts, so that the next pull does not fetch for the same token.
        if let Some(first) = deliveries.first() {
            *first.reservation.lock() = consumer.rate_limiter.as_deref().map(RateLimiter::reserve);
        }
        self.tasks.spawn(execute(
            consumer,
            deliveries,
            Arc::clone(permits),
            permits.fetch(),
        ));
    }

    /// Closes the subscription, and redelivers the messages that have not started. `unstarted` has the messages that
    /// were already pulled from the subscription.
    async fn close(&self, subscription: &mut dyn Subscription, mut unstarted: Vec<Delivered>) {
        let closing = async {
            unstarted.extend(subscription.close().await);
            nak_all(unstarted).await;
        };
        // An unavailable broker must not delay a stop. The broker redelivers the messages after the ack wait anyway.
        if timeout(CLOSE_TIMEOUT, closing).await.is_err() {
            tracing::debug!(
                consumer = %self.consumer.settings.name,
                "the broker does not answer; messages that were not started are delivered again after the ack wait"
            );
        }
    }

    /// Waits while an isolated message keeps all other handlers of the runtime from running.
    async fn wait_while_isolating(&self) {
        let consumer = &self.consumer;
        while self.feed != FeedKind::Instance
            && consumer.isolation.is_blocking()
            && !consumer.stop.is_cancelled()
        {
            // The health report names the isolated message, and must not also report a stalled consumer.
            consumer.status.mark_active();
            sleep(ISOLATION_CHECK).await;
        }
    }

    /// Waits while the database is unavailable or an operator has paused the consumer, or until `stop` is cancelled.
    async fn wait_while_paused(&self, stop: &CancellationToken) {
        if !self.consumer.is_paused() {
            return;
        }
        let paused_by = self.consumer.pauses.of(&self.consumer.component);
        let _report = PauseReport::begin(
            &self.consumer.settings.name,
            &self.consumer.status,
            self.consumer.bus.metrics(),
            paused_by,
        );
        tokio::select! {
            () = self.consumer.until_resumed() => {}
            () = stop.cancelled() => {}
        }
    }
}

/// The reason why a fetcher has stopped pulling from its subscription.
enum FetchEnd {
    Stopped,
    /// The database is unavailable, an operator has paused the consumer, or a long isolation has begun.
    Paused,
    Failed(BrokerError),
}

/// Reports a consumer as paused until this value is dropped.
struct PauseReport {
    consumer: Arc<str>,
    metrics: Metrics,
    status: SharedConsumerStatus,
}

impl PauseReport {
    fn begin(
        consumer: &Arc<str>,
        status: &SharedConsumerStatus,
        metrics: &Metrics,
        paused_by: Option<String>,
    ) -> Self {
        status.update(|status| status.paused = true);
        metrics.consumer_paused(consumer);
        status.update(|status| status.paused_by = paused_by);
        Self {
            consumer: Arc::clone(consumer),
            status: status.clone(),
            metrics: metrics.clone(),
        }
    }
}

impl Drop for PauseReport {
    fn drop(&mut self) {
        self.status.update(|status| status.paused = false);
        self.metrics.consumer_resumed(&self.consumer);
        self.status.mark_active();
        let mut paused_by = None;
        self.status
            .update(|status| paused_by = status.paused_by.take());
        if paused_by.is_some() {
            self.status.retries().resumed();
        }
    }
}

/// Reports every few seconds how many messages wait in the stream. A task asks the broker, so that fetching does not
/// wait for the answer.
struct BacklogReport {
    every: Interval,
    asking: Option<AbortOnDropHandle<()>>,
}

impl BacklogReport {
    /// Creates a report whose ticks count from the runtime's start. All consumers then ask for their backlog at the
    /// same time, so one statement can count all queues in the database.
    fn new(started: Instant) -> Self {
        let mut every = tokio::time::interval_at(started, Periods::current().consumer_backlog);
        every.set_missed_tick_behavior(MissedTickBehavior::Skip);
        Self {
            every,
            asking: None,
        }
    }

    async fn due(&mut self) {
        self.every.tick().await;
    }

    /// Asks the broker for the backlog in a task, unless the last request is still running.
    fn request<S: RuntimeStore>(
        &mut self,
        subscription: &dyn Subscription,
        consumer: &Arc<RunningConsumer<S>>,
    ) {
        consumer
            .status
            .update(|status| status.stream_error = subscription.problem());
        // A request's time-out can be longer than the interval. A new request would cancel the running one, whose error
        // would then never be reported.
        if self.asking.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let pending = subscription.pending();
        let consumer = Arc::clone(consumer);
        self.asking = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let status = &consumer.status;
            let asked_at = Instant::now();
            let pending = pending.await;
            let is_empty = pending
                .as_ref()
                .is_ok_and(|pending| pending.ack_pending == 0);
            let possible_copies = status.retries().pacer.expire(is_empty.then_some(asked_at));
            let error = pending
                .as_ref()
                .err()
                .map(|error| telemetry::Chain(error).to_string());
            status.update(|status| status.broker_error = error);
            if let Ok(pending) = pending {
                consumer
                    .bus
                    .metrics()
                    .consumer_pending(&consumer.settings.name, pending);
                if pending.pending == 0 {
                    status.mark_active();
                }
                status.update(|status| status.backlog = Some(pending));
                status.instance().record_backlog(pending.pending);
            }
            consumer.clear_handled(&possible_copies).await;
        })));
    }
}
