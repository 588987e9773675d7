//! This module starts and stops all consumers of a runtime together.

use std::{sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, OptionFuture, join_all};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use uuid::Uuid;

use super::{
    builder::BuiltConsumer,
    database_watch::DatabaseWatch,
    fetch::{Fetcher, Opening},
    heartbeat::GRACE,
    isolation::IsolationLock,
    process_list::ProcessList,
    rate_limit::RateLimiter,
    running_consumer::RunningConsumer,
    settings::ConsumerSettings,
    settings::ExpectedFailures,
    status::SharedConsumerStatus,
    unhandled_state::UnhandledState,
};
use crate::{
    broker::{
        Broker, BrokerError, BrokerErrorKind, ConsumerBacklog, PublishingBroker, Subscription,
    },
    bus::Bus,
    pauses::Pauses,
    position::PositionKeeper,
    store::{Component, RuntimeStore},
    telemetry,
    telemetry::Chain,
};

/// Handlers that still run at the deadline of a stop are abandoned. This is the least time that they get to roll back
/// and to return their messages to the broker.
const SHORTEST_ABANDON_WAIT: Duration = Duration::from_millis(500);
/// The most time that abandoned handlers get to roll back and to return their messages.
const LONGEST_ABANDON_WAIT: Duration = Duration::from_secs(2);

/// How long a starting consumer waits for the broker to count its backlog. The count is only for the log.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// The running consumers of a runtime, with their tasks.
#[derive(Debug)]
pub(crate) struct ConsumerSet {
    stop: CancellationToken,
    abandon: CancellationToken,
    fetchers: JoinSet<()>,
    tasks: TaskTracker,
}

/// The parts of the runtime that all its consumers use.
struct ConsumerEnvironment<'a, S: RuntimeStore> {
    bus: &'a Bus<S>,
    process: Uuid,
    broker: &'a Broker,
    database: &'a DatabaseWatch,
    pauses: &'a Pauses,
    isolation: IsolationLock,
    processes: ProcessList<S>,
}

/// A fetcher after its first try to subscribe.
struct OpenedFetcher<S: RuntimeStore> {
    fetcher: Fetcher<S>,
    /// The subscription is `None` if the broker was unavailable. The fetcher then tries again.
    subscription: Option<Box<dyn Subscription>>,
}

impl ConsumerSet {
    /// Opens all subscriptions and starts pulling.
    ///
    /// A wrong configuration is an error. An unavailable broker is not: the consumer then waits for the broker.
    pub(crate) async fn start<S: RuntimeStore>(
        bus: &Bus<S>,
        process: Uuid,
        broker: &Broker,
        consumers: Vec<(BuiltConsumer, SharedConsumerStatus)>,
        database: &DatabaseWatch,
        pauses: &Pauses,
        positions: &PositionKeeper<S>,
    ) -> Result<Self, BrokerError> {
        let store = bus.store();
        let mut set = Self {
            stop: CancellationToken::new(),
            abandon: CancellationToken::new(),
            fetchers: JoinSet::new(),
            tasks: TaskTracker::new(),
        };
        // The first ping opens the connection with which `classify` tells an outage from a handler's own error.
        if let Err(error) = store.ping().await {
            database.mark_down(Chain(&error));
        }
        let timeouts = consumers
            .iter()
            .map(|(built, _)| built.settings.longest_timeout());
        let isolation = IsolationLock::new(timeouts.max().unwrap_or_default() + GRACE);
        let environment = ConsumerEnvironment {
            bus,
            process,
            broker,
            database,
            pauses,
            isolation,
            processes: ProcessList::new(store.clone(), Arc::clone(bus.shared_service())),
        };
        let mut fetchers = Vec::new();
        for (built, status) in consumers {
            if built.settings.failures == ExpectedFailures::Some {
                status.retries().tolerate_failures();
            }
            let consumer = Arc::new(set.running_consumer(&environment, built, status));
            fetchers.extend(consumer.settings.mode.feeds().iter().map(|&feed| Fetcher {
                consumer: Arc::clone(&consumer),
                feed,
                positions: positions.clone(),
                tasks: set.tasks.clone(),
            }));
        }
        let opened = open_all(fetchers).await?;
        let logs: Vec<_> = opened
            .iter()
            .filter(|opened| opened.fetcher.feed.is_from_broker())
            .map(|opened| {
                let backlog = opened
                    .subscription
                    .as_ref()
                    .map(|subscription| subscription.pending());
                log_start(&opened.fetcher.consumer.settings, backlog)
            })
            .collect();
        join_all(logs).await;
        for OpenedFetcher {
            fetcher,
            subscription,
        } in opened
        {
            set.fetchers.spawn(fetcher.run(subscription));
        }
        let metrics = bus.metrics().clone();
        let monitor = database
            .clone()
            .monitor(store.clone(), metrics, set.stop.clone());
        set.fetchers.spawn(monitor);
        Ok(set)
    }

    fn running_consumer<S: RuntimeStore>(
        &self,
        environment: &ConsumerEnvironment<'_, S>,
        built: BuiltConsumer,
        status: SharedConsumerStatus,
    ) -> RunningConsumer<S> {
        let bus = environment.bus;
        // A test with a simulated clock skips all delays. So its consumer has no rate limit, and does not wait for a
        // missing handler.
        let has_test_clock = bus.hooks().clock.is_some();
        let call_interval = built.settings.call_interval.filter(|_| !has_test_clock);
        let rate_limiter = call_interval.map(|interval| {
            let name = Arc::clone(&built.settings.name);
            Arc::new(RateLimiter::new(interval, environment.process, name))
        });
        let unhandled = if has_test_clock {
            UnhandledState::with_patience(Duration::ZERO)
        } else {
            UnhandledState::default()
        };
        let event_types = built
            .settings
            .handlers
            .values()
            .map(|handler| handler.info.route.label());
        bus.metrics()
            .consumer_starts(&built.settings.name, event_types);
        RunningConsumer {
            bus: bus.clone(),
            messaging_system: telemetry::messaging_system(&environment.broker.describe()),
            store: bus.store().clone(),
            broker: environment.broker.clone(),
            processes: environment.processes.clone(),
            subscriptions: Default::default(),
            process: environment.process,
            started: std::time::Instant::now(),
            component: Component::Consumer(built.settings.name.to_string()).to_string(),
            pauses: environment.pauses.clone(),
            rate_limiter,
            run_permits: Arc::new(Semaphore::new(built.settings.concurrency)),
            settings: built.settings,
            service: built.service.into(),
            state: built.state,
            connections: built.connections,
            isolation: environment.isolation.clone(),
            unhandled,
            exclusive_attempts: Arc::default(),
            sharing_suspended_at: None.into(),
            stop: self.stop.clone(),
            database: environment.database.clone(),
            abandon: self.abandon.clone(),
            status,
        }
    }

    /// Stops pulling, returns the messages that have not started, and waits for the running handlers until `deadline`.
    ///
    /// Handlers that still run then are abandoned: they roll back, and their messages are redelivered. `end` is the
    /// time at which the runtime's whole stop must be over. Returns the number of executor tasks that were abandoned.
    pub(crate) async fn stop(mut self, deadline: impl Future<Output = ()>, end: Instant) -> usize {
        self.stop.cancel();
        self.tasks.close();
        let finished = async {
            while self.fetchers.join_next().await.is_some() {}
            self.tasks.wait().await;
        };
        tokio::select! {
            biased;
            () = finished => return 0,
            () = deadline => {}
        }
        let abandoned = self.tasks.len();
        self.abandon.cancel();
        // The other half of the remaining time is for the later steps of the runtime's stop.
        let half = end.saturating_duration_since(Instant::now()) / 2;
        let wait = half.clamp(SHORTEST_ABANDON_WAIT, LONGEST_ABANDON_WAIT);
        if timeout(wait, self.tasks.wait()).await.is_err() {
            tracing::warn!(
                left = self.tasks.len(),
                "some handlers did not end in time; their messages are delivered again after the ack wait"
            );
        }
        abandoned
    }
}

impl Drop for ConsumerSet {
    /// A runtime that is dropped instead of stopped abandons its handlers.
    fn drop(&mut self) {
        self.stop.cancel();
        self.abandon.cancel();
    }
}

/// Opens the subscriptions of all fetchers concurrently. An unavailable broker is not an error.
async fn open_all<S: RuntimeStore>(
    fetchers: Vec<Fetcher<S>>,
) -> Result<Vec<OpenedFetcher<S>>, BrokerError> {
    let results = join_all(
        fetchers
            .iter()
            .map(|fetcher| fetcher.open(Opening::AtStart)),
    )
    .await;
    let mut opened = Vec::new();
    for (fetcher, result) in fetchers.into_iter().zip(results) {
        let subscription = match result {
            Ok(subscription) => Some(subscription),
            Err(error) if error.kind() == BrokerErrorKind::Unavailable => {
                tracing::warn!(
                    consumer = %fetcher.consumer.settings.name, error = %Chain(&error),
                    "the broker cannot be reached; the consumer starts when it can"
                );
                None
            }
            Err(error) => return Err(error),
        };
        opened.push(OpenedFetcher {
            fetcher,
            subscription,
        });
    }
    Ok(opened)
}

/// Logs the start of a consumer with its backlog. The backlog is missing if the broker answers too slowly.
async fn log_start(
    settings: &ConsumerSettings,
    backlog: Option<BoxFuture<'static, Result<ConsumerBacklog, BrokerError>>>,
) {
    let backlog = timeout(COUNT_TIMEOUT, OptionFuture::from(backlog))
        .await
        .ok()
        .flatten()
        .and_then(Result::ok);
    tracing::info!(
        consumer = %settings.name,
        subjects = settings.subjects.join(" "),
        waiting = backlog.map(|backlog| backlog.pending),
        backfill = backlog.and_then(|backlog| backlog.needs_backfill.then_some(true)),
        "the consumer starts"
    );
    if let Some(count @ 1..) = backlog.map(|backlog| backlog.ack_pending) {
        tracing::info!(
            consumer = %settings.name,
            count,
            "further messages are in flight or wait for a retry; those of a killed process return within `ack_wait`, {:?}",
            settings.ack_wait
        );
    }
}
