//! Runs a started runtime, from its checks to its stop.

use std::{collections::HashSet, time::Duration};

use futures_util::FutureExt;
use tokio::{
    sync::oneshot,
    task::{JoinError, JoinSet},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    Runtime, RuntimeError, operators::Requests, periodic::Periodic, registration::Registration,
    upkeep::Upkeep,
};
use crate::{
    admin::Admin,
    broker::Broker,
    consumer::{ConsumerError, DatabaseWatch, Group},
    error::StoreErrorKind,
    policy::{Backoff, DeadKeyPolicy},
    relay::Relay,
    schedule::Scheduler,
    store::{AdminStore, InboxStore, ProcessDescription, RelayStore, TargetDescription, this_host},
    telemetry::OutageLog,
};

const START_RETRY: Backoff =
    Backoff::exponential(Duration::from_millis(200), Duration::from_secs(5));

/// How long a refused start waits for the relay to release its lease.
const REFUSED_STOP: Duration = Duration::from_secs(5);

/// The result of a stop.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The number of handlers that did not finish in time. Their transactions were rolled back, and their messages were
    /// returned to the broker.
    pub abandoned: usize,
    /// Whether the relay deleted all published rows and released its lease. If not, the next relay takes over when the
    /// lease expires.
    pub relay_released: bool,
}

/// The signals that a runtime gets from outside.
#[derive(Debug, Clone, Default)]
pub(super) struct Signals {
    /// Stop gracefully.
    pub(super) stop: CancellationToken,
    /// Wait for nothing any more.
    pub(super) hurry: CancellationToken,
}

impl<S: RelayStore + InboxStore + AdminStore, B: Broker> Runtime<S, B> {
    /// Runs until it is told to stop. Tells `started` when everything is checked and runs.
    pub(super) async fn run(
        self,
        signals: &Signals,
        started: oneshot::Sender<()>,
    ) -> Result<ShutdownReport, RuntimeError> {
        self.bus.check_service()?;
        if let Some(name) = self.given_twice.first() {
            return Err(RuntimeError::StateTwice(name));
        }
        let mut built = Vec::new();
        let mut names = HashSet::new();
        let inboxes = self
            .consumers
            .iter()
            .filter(|(consumer, _)| consumer.has_inbox())
            .count();
        for (consumer, status) in self.consumers {
            let name = consumer.name();
            if !names.insert(name.to_owned()) {
                let why = "it was added twice; put all its functions into one `handlers![..]`";
                return Err(ConsumerError::new(name, why).into());
            }
            let consumer = consumer.build(&self.bus, &self.state, inboxes, &self.layers)?;
            status.update(|status| {
                status.concurrency = consumer.settings.concurrency;
                status.every_instance = consumer.settings.every_instance;
            });
            built.push((consumer, status));
        }
        self.bus.check_targets()?;
        let scheduler = Scheduler::new(&self.bus, self.schedules)?;
        let mut targets = HashSet::from([self.bus.target()]);
        for other in &self.targets {
            other.bus.check_targets()?;
            if !targets.insert(other.bus.target()) {
                return Err(RuntimeError::TargetTwice(other.bus.target().to_owned()));
            }
        }
        // A runtime that waits for its database or broker is alive.
        self.health.running(true);
        let shutdown = &signals.stop;
        let store = self.bus.store();
        self.health.set_target(self.bus.target());
        let policy = self.relay.as_ref().map(|relay| relay.on_dead_event);
        let target = |name: &str, broker| TargetDescription {
            name: name.to_owned(),
            broker,
            relay: self.relay.is_some(),
            dead_blocks_key: policy == Some(DeadKeyPolicy::Block),
        };
        let mut targets = vec![target(self.bus.target(), self.broker.describe())];
        targets.extend(
            self.targets
                .iter()
                .map(|other| target(other.bus.target(), other.broker.clone())),
        );
        let settings = built.iter().map(|(built, _)| &built.settings);
        let (own, shared): (Vec<_>, Vec<_>) = settings.partition(|it| it.every_instance);
        let specs: Vec<_> = shared.iter().map(|it| it.spec()).collect();
        let description = ProcessDescription {
            host: this_host().to_owned(),
            version: self.bus.version().map(str::to_owned),
            environment: self.bus.environment().map(str::to_owned),
            outbox_version: env!("CARGO_PKG_VERSION").to_owned(),
            targets,
            consumers: shared.into_iter().map(|it| it.describe()).collect(),
            instance_consumers: own.into_iter().map(|it| it.describe()).collect(),
            schedules: scheduler.describe(),
        };
        let registration = Registration::new(&self.bus, description);
        let requests = Requests::default();
        let pauses = requests.pauses.clone();
        let database = self.health.database();
        let broker = store.ordered(self.broker.clone());
        if !wait_for_database(store, &broker, &requests, &registration, database, shutdown).await? {
            return Ok(ShutdownReport {
                abandoned: 0,
                relay_released: true,
            });
        }
        let relay_stop = CancellationToken::new();
        let _stop_relay_when_dropped = relay_stop.clone().drop_guard();
        let mut background = JoinSet::new();
        let mut relays = JoinSet::new();
        if let Some(options) = &self.relay {
            for other in self.targets {
                relays.spawn((other.relay)(
                    options.clone(),
                    pauses.clone(),
                    relay_stop.clone(),
                ));
            }
        }
        let remembering: Vec<_> = built
            .iter()
            .filter(|(built, _)| built.settings.with_inbox)
            .map(|(built, _)| built.settings.spec())
            .collect();
        background.spawn(
            registration
                .clone()
                .maintain(broker.clone(), self.health.clone()),
        );
        let starting = Group::start(
            &self.bus,
            registration.id,
            &broker,
            built,
            database,
            &pauses,
        );
        let group = tokio::select! {
            group = starting => match group {
                Ok(group) => Some(group),
                Err(error) => {
                    self.health.running(false);
                    relay_stop.cancel();
                    // The relay may wait for a database that does not answer; dropping it loses nothing.
                    let relays_done = async { while relays.join_next().await.is_some() {} };
                    background.shutdown().await;
                    let _ = tokio::join!(timeout(REFUSED_STOP, relays_done), registration.withdraw());
                    return Err(error.into());
                }
            },
            () = shutdown.cancelled() => None,
        };
        // Not earlier: a refused start must not change a schedule.
        shutdown
            .run_until_cancelled(scheduler.start().boxed())
            .await;
        let health = self.health.clone();
        background.spawn(scheduler.run(move |problems| health.schedule_problems(problems)));
        // After the consumers have subscribed, so that they get the events that wait in the outbox.
        if let Some(options) = self.relay {
            let relay = Relay::new(self.bus.clone(), self.broker.clone()).with_options(options);
            self.health.set_relay(relay.shared_status().clone());
            let stop = relay_stop.clone();
            relays.spawn(async move { relay.run_unless_paused(&pauses, &stop).await });
        }
        let upkeep = Upkeep {
            bus: self.bus.clone(),
            broker,
            health: self.health.clone(),
            requests: requests.clone(),
            with_inbox: remembering,
            retention: self.inbox_retention,
        };
        upkeep.start(Periodic(&mut background), specs);
        background.spawn(requests.run_replays(Admin::new(&self.bus, self.broker.clone())));
        let _ = started.send(());

        let relay_failed = tokio::select! {
            () = shutdown.cancelled() => false,
            // The relay ends only when it is told to. If it panics, stop instead of running without it.
            Some(ended) = relays.join_next(), if !relays.is_empty() => {
                shutdown.cancel();
                // Tokio cancels all tasks when the program ends.
                let failed = !ended.as_ref().is_err_and(JoinError::is_cancelled);
                if failed {
                    tracing::error!(panicked = ended.is_err(), "the relay ended unexpectedly; stopping the runtime");
                }
                failed
            }
        };
        self.health.running(false);
        let began = Instant::now();
        let within = |time: Duration| async move {
            tokio::select! {
                () = sleep_until(began + time) => {}
                () = signals.hurry.cancelled() => {}
            }
        };
        let abandoned = match group {
            Some(group) => {
                let end = began + self.stop_timeout;
                group.stop(within(self.stop_timeout * 4 / 5), end).await
            }
            None => 0,
        };
        background.shutdown().await;
        // Only now, so that what the last handlers published goes out as well.
        relay_stop.cancel();
        let relays_done = async {
            let mut released = true;
            while let Some(ended) = relays.join_next().await {
                released &= ended.unwrap_or(false);
            }
            released
        };
        let mut relay_released = false;
        let last_steps = async {
            let releasing = async { relay_released = relays_done.await };
            tokio::join!(releasing, registration.mark_stopped());
        };
        tokio::select! {
            biased;
            () = last_steps => {}
            () = within(self.stop_timeout) => {}
        }
        if !relay_released {
            tracing::warn!(
                "the relay did not release its lease in time; the next relay takes over when the lease expires"
            );
        }
        tracing::info!(abandoned, relay_released, took = ?began.elapsed(), "the runtime has stopped");
        if relay_failed {
            return Err(RuntimeError::Ended("the relay panicked".to_owned()));
        }
        Ok(ShutdownReport {
            abandoned,
            relay_released,
        })
    }
}

/// Checks the tables and registers the runtime. Waits for an unavailable database. `false` if the runtime is to stop meanwhile.
async fn wait_for_database<S: AdminStore>(
    store: &S,
    broker: &impl Broker,
    requests: &Requests,
    registration: &Registration<S>,
    database: &DatabaseWatch,
    shutdown: &CancellationToken,
) -> Result<bool, RuntimeError> {
    let mut outage = OutageLog::new("checking the schema");
    // The service is not ready before the database has answered.
    database.down();
    loop {
        let checking = async {
            store.check_schema().await?;
            // Before anything starts that may be paused.
            requests.read(store).await?;
            registration.register(broker).await
        };
        let checked = tokio::select! {
            checked = checking => checked,
            // A database that does not answer must not hold up the stop.
            () = shutdown.cancelled() => return Ok(false),
        };
        match checked {
            Ok(refusal) => {
                outage.worked("start");
                database.up();
                let Some(refusal) = refusal else {
                    return Ok(true);
                };
                registration.withdraw().await;
                return Err(refusal);
            }
            Err(error)
                if matches!(
                    error.kind(),
                    StoreErrorKind::Unavailable | StoreErrorKind::Busy
                ) =>
            {
                outage.failed("start", &error);
                tokio::select! {
                    () = tokio::time::sleep(START_RETRY.delay(outage.failures())) => {}
                    () = shutdown.cancelled() => return Ok(false),
                }
            }
            Err(error) => {
                database.up();
                return Err(error.into());
            }
        }
    }
}
