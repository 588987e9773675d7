//! All consumers of a runtime: started together, stopped together.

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
    fetch::{Fetcher, Kind},
    heartbeat::GRACE,
    isolation::IsolationLock,
    rate_limit::RateLimiter,
    settings::Settings,
    shared::Shared,
    status::SharedConsumerStatus,
    unhandled_state::Unhandled,
};
use crate::{
    broker::{Broker, BrokerError, BrokerErrorKind, ConsumerBacklog},
    bus::Bus,
    pauses::Pauses,
    store::{Component, RuntimeStore},
    telemetry::Chain,
};

/// How long abandoned handlers may take to roll back and hand their messages back: half of what is
/// left of the stop, within these bounds.
const LAST_SETTLEMENTS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(2));

/// How long the start waits for the number of waiting messages.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// The running consumers.
#[derive(Debug)]
pub(crate) struct ConsumerSet {
    stop: CancellationToken,
    abandon: CancellationToken,
    fetchers: JoinSet<()>,
    tasks: TaskTracker,
}

impl ConsumerSet {
    /// Opens all subscriptions and starts pulling.
    ///
    /// A configuration that is wrong is an error; the consumer waits for an unavailable broker.
    pub(crate) async fn start<S: RuntimeStore>(
        bus: &Bus<S>,
        process: Uuid,
        broker: &Broker,
        consumers: Vec<(BuiltConsumer, SharedConsumerStatus)>,
        database: &DatabaseWatch,
        pauses: &Pauses,
    ) -> Result<Self, BrokerError> {
        let store = bus.store();
        let mut group = Self {
            stop: CancellationToken::new(),
            abandon: CancellationToken::new(),
            fetchers: JoinSet::new(),
            tasks: TaskTracker::new(),
        };
        // The first question opens the connection that tells outages from handlers' own mistakes.
        if let Err(error) = store.ping().await {
            database.mark_down(Chain(&error));
        }
        let timeouts = consumers
            .iter()
            .map(|(built, _)| built.settings.longest_timeout());
        let isolation = IsolationLock::new(timeouts.max().unwrap_or_default() + GRACE);
        let mut fetchers = Vec::new();
        for (built, status) in consumers {
            let shared = Arc::new(Shared {
                store: store.clone(),
                broker: broker.clone(),
                service_name: Arc::clone(bus.shared_service()),
                process,
                started: std::time::Instant::now(),
                part: Component::Consumer(built.settings.name.to_string()).to_string(),
                pauses: pauses.clone(),
                // The clock of a test jumps over all delays.
                rate_limiter: built
                    .settings
                    .call_interval
                    .filter(|_| bus.hooks().clock.is_none())
                    .map(RateLimiter::new),
                run_permits: Arc::new(Semaphore::new(built.settings.concurrency)),
                settings: built.settings,
                service: built.service.into(),
                state: built.state,
                connections: built.connections,
                isolation: isolation.clone(),
                // A test does not wait a real minute.
                unhandled: match bus.hooks().clock {
                    Some(_) => Unhandled::with_patience(Duration::ZERO),
                    None => Unhandled::default(),
                },
                exclusive: Arc::default(),
                suspended_at: None.into(),
                stop: group.stop.clone(),
                database: database.clone(),
                abandon: group.abandon.clone(),
                status,
            });
            let replays = (!shared.settings.every_instance).then_some(Kind::Replays);
            fetchers.extend(
                [Kind::Messages]
                    .into_iter()
                    .chain(replays)
                    .map(|kind| Fetcher {
                        shared: Arc::clone(&shared),
                        kind,
                        tasks: group.tasks.clone(),
                    }),
            );
        }
        let subscriptions = join_all(fetchers.iter().map(|fetcher| fetcher.open(false))).await;
        let mut opened = Vec::new();
        for (fetcher, subscription) in fetchers.into_iter().zip(subscriptions) {
            let subscription = match subscription {
                Ok(subscription) => Some(subscription),
                Err(error) if error.kind() == BrokerErrorKind::Unavailable => {
                    tracing::warn!(consumer = %fetcher.shared.settings.name, error = %Chain(&error), "the broker cannot be reached; the consumer starts when it can");
                    None
                }
                Err(error) => return Err(error),
            };
            opened.push((fetcher, subscription));
        }
        let logs: Vec<_> = opened
            .iter()
            .filter(|(fetcher, _)| fetcher.kind == Kind::Messages)
            .map(|(fetcher, subscription)| {
                log_start(
                    &fetcher.shared.settings,
                    subscription.as_ref().map(|it| it.pending()),
                )
            })
            .collect();
        join_all(logs).await;
        for (fetcher, subscription) in opened {
            group.fetchers.spawn(fetcher.run(subscription));
        }
        group
            .fetchers
            .spawn(database.clone().guard(store.clone(), group.stop.clone()));
        Ok(group)
    }

    /// Stops pulling, returns the messages that have not started, and waits for running handlers until
    /// `deadline`; then abandons them, which rolls back and returns their messages. That leaves
    /// some time until `end` to others. Returns how many had to be abandoned.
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
        let (least, most) = LAST_SETTLEMENTS;
        let rest = end.saturating_duration_since(Instant::now()) / 2;
        if timeout(rest.clamp(least, most), self.tasks.wait())
            .await
            .is_err()
        {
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

/// Logs a consumer before its first message. The counts are missing if the broker is slow.
async fn log_start(
    settings: &Settings,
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
        waiting = backlog.map(|it| it.pending),
        backfill = backlog.and_then(|it| it.needs_backfill.then_some(true)),
        "the consumer starts"
    );
    if let Some(count @ 1..) = backlog.map(|it| it.ack_pending) {
        tracing::info!(
            consumer = %settings.name,
            count,
            "further messages are in flight or wait for a retry; those of a killed process return within `ack_wait`, {:?}",
            settings.ack_wait
        );
    }
}
