//! The fetch loop: requests as many deliveries as there are free permits, and starts a task for each.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::future::{OptionFuture, join_all};
use tokio::time::{Instant, Interval, MissedTickBehavior, sleep, timeout};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};

use super::{
    collect::Collector,
    execute::execute,
    permits::Permits,
    rate_limit::RateLimiter,
    shared::Shared,
    status::{ConsumerState, SharedConsumerStatus},
};
use crate::{
    broker::{BrokerError, BrokerErrorKind, Delivered, History, Instance, Subscription},
    loss,
    periods::Periods,
    policy::Backoff,
    store::{HandledAges, InboxStore, RuntimeStore},
    telemetry::{self, OutageLog},
};

const REOPEN: Backoff = Backoff::exponential(Duration::from_millis(200), Duration::from_secs(10));
/// How long it may take to return the messages that have not started.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the first fetch waits for the check for lost messages.
const LOSS_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The most replayed dead letters in flight. Each takes several statements of the system's connections.
const REPLAY_CONCURRENCY: usize = 8;

/// The kind of messages that a fetcher takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Messages,
    Replays,
}

pub(super) struct Fetcher<S: RuntimeStore> {
    pub(super) shared: Arc<Shared<S>>,
    pub(super) kind: Kind,
    pub(super) tasks: TaskTracker,
}

impl<S: RuntimeStore> Fetcher<S> {
    /// `is_late` is set after the runtime's start.
    pub(super) async fn open(&self, is_late: bool) -> Result<Box<dyn Subscription>, BrokerError> {
        let shared = &self.shared;
        let mut spec = shared.settings.spec();
        let opened = match self.kind {
            Kind::Messages if shared.settings.every_instance => {
                let instance = Instance {
                    id: shared.process,
                    started: shared.started,
                    is_late,
                };
                return shared
                    .store
                    .subscribe_instance(&shared.broker, &spec, &instance)
                    .await;
            }
            Kind::Messages => shared.store.subscribe(&shared.broker, &spec).await,
            Kind::Replays => Ok(shared.store.subscribe_replays(&spec)),
        };
        match opened {
            Err(error) if error.kind() == BrokerErrorKind::PositionLost => {
                spec.history = history(&shared.store, &spec.name).await?;
                shared.store.subscribe(&shared.broker, &spec).await
            }
            opened => opened,
        }
    }

    /// Fetches until the runtime stops. Opens the subscription again whenever it fails.
    pub(super) async fn run(self, mut subscription: Option<Box<dyn Subscription>>) {
        let stop = &self.shared.stop;
        let mut outage = OutageLog::new("the consumer's subscription");
        let concurrency = self.shared.settings.concurrency;
        let fetches = match self.kind {
            Kind::Messages => concurrency,
            Kind::Replays => concurrency.min(REPLAY_CONCURRENCY),
        };
        let permits = Permits::new(fetches, &self.shared.run_permits);
        let name = Arc::clone(&self.shared.settings.name);
        self.shared.status.mark_active();
        while !stop.is_cancelled() {
            self.wait_while_paused(stop).await;
            let opened = match subscription.take() {
                Some(subscription) => Ok(subscription),
                None => tokio::select! {
                    opened = self.open(true) => opened,
                    () = stop.cancelled() => break,
                },
            };
            let error = match opened {
                Ok(mut opened) => {
                    self.tell(ConsumerState::Running);
                    self.record_loss().await;
                    match self.fetch(opened.as_mut(), &permits, &mut outage).await {
                        Ok(Ended::Stopped) => break,
                        Ok(Ended::Paused) => {
                            subscription = Some(opened);
                            continue;
                        }
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            outage.failed(&name, &error);
            self.tell(ConsumerState::Failing(telemetry::Chain(&error).to_string()));
            tokio::select! {
                () = sleep(REOPEN.delay(outage.failures())) => {}
                () = stop.cancelled() => break,
            }
        }
        permits.close();
        self.tell(ConsumerState::Stopped);
    }

    /// If this fails, the runtime's periodic check still finds most losses.
    async fn record_loss(&self) {
        let shared = &self.shared;
        if self.kind == Kind::Replays || shared.settings.every_instance {
            return;
        }
        let spec = shared.settings.spec();
        let recording = Box::pin(loss::record_before_reading(
            &shared.store,
            &shared.broker,
            &spec,
        ));
        let recording = shared
            .stop
            .run_until_cancelled(timeout(LOSS_CHECK_TIMEOUT, recording));
        if let Some(Ok(Err(error))) = recording.await {
            tracing::debug!(consumer = spec.name, error = %telemetry::Chain(error.as_ref()), "the check for lost messages failed");
        }
    }

    /// Tells what this fetcher is doing: of the messages as the consumer's state, of replays apart.
    fn tell(&self, state: ConsumerState) {
        self.shared
            .status
            .update(|status| match (self.kind, state) {
                (Kind::Messages, state) => status.state = state,
                (Kind::Replays, ConsumerState::Failing(error)) => status.replay_error = Some(error),
                (Kind::Replays, _) => status.replay_error = None,
            });
    }

    /// Fetches until the runtime stops, the consumer is paused, or the subscription fails. Then the messages that have
    /// not started are redelivered.
    async fn fetch(
        &self,
        subscription: &mut dyn Subscription,
        permits: &Arc<Permits>,
        outage: &mut OutageLog,
    ) -> Result<Ended, BrokerError> {
        let (shared, name) = (&self.shared, &self.shared.settings.name);
        let mut grouping = shared.settings.grouping;
        if self.kind == Kind::Replays {
            grouping.size = 1;
        }
        let mut collector = Collector::new(grouping);
        let mut backlog = BacklogReport::new(shared.started.into());
        let (mut stopped, mut paused) =
            (pin!(shared.stop.cancelled()), pin!(shared.until_paused()));
        let limiter = shared
            .rate_limiter
            .as_ref()
            .filter(|_| self.kind == Kind::Messages);
        let ended = loop {
            let demand = limiter.map_or(usize::MAX, RateLimiter::demand);
            let available = permits.available().min(demand);
            tokio::select! {
                biased;
                () = &mut stopped => {
                    permits.close();
                    break Ok(Ended::Stopped);
                }
                () = &mut paused => break Ok(Ended::Paused),
                () = backlog.due(), if self.kind == Kind::Messages => {
                    // Each delivery in flight has a clone.
                    if Arc::strong_count(permits) > 1 {
                        shared.status.mark_active();
                    }
                    backlog.ask(subscription, name, &shared.status);
                }
                fetched = collector.next(subscription, available), if available > 0 => match fetched {
                    Ok(groups) => {
                        outage.worked(name);
                        shared.status.mark_active();
                        for group in groups {
                            self.tasks.spawn(execute(Arc::clone(shared), group, Arc::clone(permits), permits.fetch()));
                        }
                    }
                    Err(error) => break Err(error),
                },
                // Requests more single messages. The collection of a group is not interrupted.
                () = permits.released(), if available == 0 || grouping.size == 1 => {}
                _ = OptionFuture::from(limiter.map(RateLimiter::until_idle)), if demand == 0 => {}
            }
        };
        drop(backlog);
        if self.kind == Kind::Messages {
            shared
                .status
                .update(|status| (status.broker_error, status.stream_error) = (None, None));
        }
        let mut rest = collector.into_rest();
        let closing = async {
            rest.extend(subscription.close().await);
            nak_all(rest).await;
        };
        // An unavailable broker must not delay a stop: it redelivers the messages after the ack wait.
        if timeout(CLOSE_TIMEOUT, closing).await.is_err() {
            tracing::debug!(consumer = %name, "the broker does not answer; messages that were not started are delivered again after the ack wait");
        }
        ended
    }

    /// Waits while the database is unavailable or an operator has paused the consumer, or until `stop` is cancelled.
    async fn wait_while_paused(&self, stop: &CancellationToken) {
        if !self.shared.is_paused() {
            return;
        }
        let by = self.shared.pauses.of(&self.shared.part);
        let _pause = Pause::begin(&self.shared.settings.name, &self.shared.status, by);
        tokio::select! {
            () = self.shared.until_resumed() => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Why a fetcher stopped pulling.
enum Ended {
    Stopped,
    /// The database is unavailable, or an operator has paused the consumer.
    Paused,
}

/// Reports a consumer as paused until this value is dropped.
struct Pause {
    consumer: Arc<str>,
    status: SharedConsumerStatus,
}

impl Pause {
    fn begin(consumer: &Arc<str>, status: &SharedConsumerStatus, by: Option<String>) -> Self {
        let pause = Self {
            consumer: Arc::clone(consumer),
            status: status.clone(),
        };
        pause.tell(true);
        status.update(|status| status.paused_by = by);
        pause
    }

    fn tell(&self, paused: bool) {
        self.status.update(|status| status.paused = paused);
        if paused {
            telemetry::consumer_paused(&self.consumer);
        } else {
            telemetry::consumer_resumed(&self.consumer);
        }
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.tell(false);
        self.status.mark_active();
        let mut by = None;
        self.status.update(|status| by = status.paused_by.take());
        if by.is_some() {
            self.status.retries().resumed();
        }
    }
}

/// Reports every few seconds how many messages wait in the stream. The broker is asked in a task, so that pulling does
/// not wait for its answer.
struct BacklogReport {
    every: Interval,
    asking: Option<AbortOnDropHandle<()>>,
}

impl BacklogReport {
    /// The ticks count from the runtime's start. So all consumers ask at the same time, and can share a statement.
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

    fn ask(
        &mut self,
        subscription: &dyn Subscription,
        consumer: &Arc<str>,
        status: &SharedConsumerStatus,
    ) {
        status.update(|status| status.stream_error = subscription.problem());
        // A request's time-out can be longer than the interval. A new request would cancel it, and hide its error.
        if self.asking.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let pending = subscription.pending();
        let (consumer, status) = (Arc::clone(consumer), status.clone());
        self.asking = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let asked_at = Instant::now();
            let pending = pending.await;
            let is_empty = pending
                .as_ref()
                .is_ok_and(|pending| pending.ack_pending == 0);
            status.retries().expire(is_empty.then_some(asked_at));
            let error = pending
                .as_ref()
                .err()
                .map(|error| telemetry::Chain(error).to_string());
            status.update(|status| status.broker_error = error);
            if let Ok(pending) = pending {
                telemetry::consumer_pending(&consumer, pending);
                if pending.pending == 0 {
                    status.mark_active();
                }
                status.update(|status| status.backlog = Some(pending));
                status.instance().counted(pending.pending);
            }
        })));
    }
}

/// The history in the inbox of a consumer whose position the broker does not know.
async fn history<S: InboxStore>(store: &S, consumer: &str) -> Result<History, BrokerError> {
    match store.handled(consumer).await {
        Ok(Some(HandledAges { oldest, latest })) => Ok(History::Handled { oldest, latest }),
        Ok(None) => Ok(History::Empty),
        // Asked again: a consumer that starts as a new one could miss messages.
        Err(error) => {
            let message = format!(
                "the broker does not know the position of consumer `{consumer}`, and the inbox does not answer"
            );
            Err(BrokerError::new(BrokerErrorKind::Unavailable, message).with_source(error))
        }
    }
}

/// Returns messages that have not started.
async fn nak_all(rest: Vec<Delivered>) {
    let returned = join_all(
        rest.iter()
            .map(|delivered| delivered.handle.nak(Duration::ZERO)),
    )
    .await;
    for error in returned.into_iter().filter_map(Result::err) {
        tracing::debug!(error = %telemetry::Chain(&error), "a message could not be returned; it is delivered again after the ack wait");
    }
}
