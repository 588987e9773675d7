//! This module starts the relays, the consumers and the background tasks of a runtime.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use tokio::{sync::oneshot, task::JoinSet};
use tokio_util::sync::CancellationToken;

use super::{
    Runtime, RuntimeError,
    check::CheckedParts,
    maintenance::Maintenance,
    periodic::PeriodicJobs,
    recording::Recording,
    registration::Registration,
    stop::{ShutdownReport, StartedParts, StopSignals},
};
use crate::{
    broker::{ConsumerSpec, PublishingBroker},
    consumer::{BuiltConsumer, ConsumerSet, SharedConsumerStatus},
    copy_check::{BrokerRole, CopyCheck},
    error::StoreErrorKind,
    pauses::Pauses,
    policy::Backoff,
    position::PositionKeeper,
    relay::Relay,
    schedule::ScheduleKeeper,
    store::{ProcessDescription, RuntimeStore, SubjectRecord},
    telemetry::{Chain, OutageLog},
};

const START_RETRY: Backoff =
    Backoff::exponential(Duration::from_millis(200), Duration::from_secs(5));

/// How the wait for the database has ended.
enum DatabaseWait {
    /// The tables are usable, and the runtime has written its row in `outbox_process`.
    Registered(SubjectRecord),
    /// A stop was requested first.
    Stopped,
}

impl<S: RuntimeStore> Runtime<S> {
    /// Starts all parts, and runs them until a stop is requested. `started` gets a message when the start is complete.
    pub(super) async fn run(
        self,
        signals: &StopSignals,
        started: oneshot::Sender<()>,
    ) -> Result<ShutdownReport, RuntimeError> {
        let health = self.health.clone();
        tokio::select! {
            biased;
            report = self.start_and_run(signals, started).boxed() => report,
            never = health.keep_gauges() => never,
        }
    }

    async fn start_and_run(
        self,
        signals: &StopSignals,
        started: oneshot::Sender<()>,
    ) -> Result<ShutdownReport, RuntimeError> {
        let parts = self.start_parts(&signals.stop).await?;
        let _ = started.send(());
        let Some(parts) = parts else {
            return Ok(ShutdownReport {
                abandoned: 0,
                relay_released: true,
            });
        };
        parts.run_until_stopped(signals).await
    }

    /// Checks the configuration, waits for the database, and starts all parts. Returns `None` if a stop is requested before
    /// the database answers.
    async fn start_parts(
        mut self,
        shutdown: &CancellationToken,
    ) -> Result<Option<StartedParts<S>>, RuntimeError> {
        let CheckedParts {
            mut consumers,
            schedules,
            description,
        } = self.check()?;
        // The runtime counts as live from here on, so that a liveness probe does not kill it while it waits for a server.
        self.health.mark_running();
        self.health.set_target(self.bus.target());
        tracing::info!(
            service = self.bus.service(),
            broker = %self.broker.describe(),
            relay = self.relay.is_some(),
            "the runtime starts"
        );
        if shutdown
            .run_until_cancelled(self.check_relay_permissions().boxed())
            .await
            .transpose()?
            .is_none()
        {
            return Ok(None);
        }
        let settings = Vec::from_iter(consumers.iter().map(|(built, _)| &built.settings));
        let recording = Recording::new(
            &self.bus,
            &description,
            &settings,
            self.replaced_brokers.clone(),
        );
        let mut registration = Registration::new(&self.bus, description.clone(), recording);
        let maintenance = self.maintenance(&consumers, &description);
        let waiting = wait_for_database(&maintenance, &mut registration, shutdown);
        match waiting.await? {
            DatabaseWait::Stopped => Ok(None),
            DatabaseWait::Registered(subscriptions) => {
                for (built, _) in &mut consumers {
                    built.settings.adopt_inboxes(&subscriptions);
                }
                let spawning =
                    self.spawn_parts(consumers, schedules, registration, maintenance, shutdown);
                Ok(Some(spawning.await?))
            }
        }
    }

    fn check_relay_permissions(&self) -> impl Future<Output = Result<(), RuntimeError>> + Send {
        let own = Relay::new(self.bus.clone(), self.broker.clone());
        let others = Vec::from_iter(self.targets.iter().map(|other| &other.relay));
        let options = self.relay.as_ref();
        async move {
            if let Some(options) = options {
                for relay in others.into_iter().chain([&own]) {
                    relay.check_permissions(options).await?;
                }
            }
            Ok(())
        }
    }

    /// Starts the heartbeat, the consumers, the schedules, the relays and the periodic jobs of a registered runtime.
    async fn spawn_parts(
        self,
        consumers: Vec<(BuiltConsumer, SharedConsumerStatus)>,
        schedules: ScheduleKeeper<S>,
        registration: Registration<S>,
        maintenance: Maintenance<S>,
        shutdown: &CancellationToken,
    ) -> Result<StartedParts<S>, RuntimeError> {
        let pauses = &maintenance.pauses;
        let stop_relays = CancellationToken::new();
        let mut parts = StartedParts {
            consumers: None,
            background: JoinSet::new(),
            relays: JoinSet::new(),
            relay_stop: stop_relays.clone().drop_guard(),
            registration,
            positions: maintenance.positions.clone(),
            durable: maintenance.durable.clone(),
            health: self.health.clone(),
            stop_timeout: self.stop_timeout,
        };
        let run_relay = |relay: Relay<S>| {
            let pauses = pauses.clone();
            let stop = stop_relays.clone();
            async move { relay.run_unless_paused(&pauses, &stop).await }
        };
        if let Some(options) = &self.relay {
            for other in self.targets {
                parts
                    .relays
                    .spawn(run_relay(other.relay.with_options(options.clone())));
            }
        }
        parts
            .background
            .spawn(parts.registration.clone().maintain(self.health.clone()));

        let id = parts.registration.id;
        let database = self.health.database();
        let starting = ConsumerSet::start(
            &self.bus,
            id,
            &self.broker,
            consumers,
            database,
            pauses,
            &maintenance.positions,
        );
        tokio::select! {
            started = starting => match started {
                Ok(consumers) => parts.consumers = Some(consumers),
                Err(error) => {
                    parts.undo_start().await;
                    return Err(error.into());
                }
            },
            () = shutdown.cancelled() => {}
        }

        // The schedules start after the consumers, because the broker can still refuse a consumer. A runtime that then
        // fails to start must not have changed the stored schedules.
        shutdown
            .run_until_cancelled(schedules.start().boxed())
            .await;
        let health = self.health.clone();
        let report = move |error| health.set_error("setting the timers of schedules", error);
        parts.background.spawn(schedules.run(report));

        // The relay starts after the consumers have subscribed, so that they get the events that wait in the outbox.
        if let Some(options) = self.relay {
            let relay =
                Relay::new(self.bus.clone(), maintenance.copy_check.clone()).with_options(options);
            self.health.set_relay(relay.shared_status().clone());
            parts.relays.spawn(run_relay(relay));
        }
        maintenance.start(PeriodicJobs {
            tasks: &mut parts.background,
            health: self.health,
        });
        Ok(parts)
    }

    fn maintenance(
        &self,
        consumers: &[(BuiltConsumer, SharedConsumerStatus)],
        description: &ProcessDescription,
    ) -> Maintenance<S> {
        let pauses = Pauses::default();
        let reading = BrokerRole::Reading {
            broker: self.broker.clone(),
            consumers: description.consumers.clone(),
        };
        let copy_check = CopyCheck::with_role(&self.bus, Arc::new(self.broker.clone()), reading);
        let checks = [&copy_check]
            .into_iter()
            .chain(self.targets.iter().map(|other| &other.copy_check));
        let used = description
            .targets
            .iter()
            .zip(checks)
            .filter(|(target, _)| description.used_targets().any(|used| used == *target));
        Maintenance {
            positions: PositionKeeper::new(&self.bus, &self.broker, &pauses)
                .after(copy_check.clone()),
            copy_checks: used.map(|(_, check)| check.clone()).collect(),
            copy_check,
            has_jobs: Default::default(),
            bus: self.bus.clone(),
            broker: self.broker.clone(),
            health: self.health.clone(),
            pauses,
            read_service_state: self.read_service_state,
            with_inbox: specs(consumers, |built| built.settings.has_inbox()),
            durable: specs(consumers, |built| !built.settings.is_every_instance()),
            described: description.consumers.clone(),
            sagas: super::coordination::saga_rows(&Vec::from_iter(
                consumers.iter().map(|(built, _)| built),
            )),
            retention: self.inbox_retention,
        }
    }
}

/// Returns the specs of the consumers that pass `filter`.
fn specs(
    consumers: &[(BuiltConsumer, SharedConsumerStatus)],
    filter: fn(&BuiltConsumer) -> bool,
) -> Vec<ConsumerSpec> {
    let chosen = consumers.iter().filter(|(built, _)| filter(built));
    chosen.map(|(built, _)| built.settings.spec()).collect()
}

/// Checks the tables and registers the runtime. While the database is unavailable, this function tries again until a
/// stop is requested.
async fn wait_for_database<S: RuntimeStore>(
    maintenance: &Maintenance<S>,
    registration: &mut Registration<S>,
    shutdown: &CancellationToken,
) -> Result<DatabaseWait, RuntimeError> {
    let Maintenance {
        bus,
        broker,
        pauses,
        copy_checks,
        ..
    } = maintenance;
    let database = maintenance.health.database();
    let store = bus.store();
    let mut outage = OutageLog::new("checking the schema", bus.metrics());
    // The service is not ready before the database has answered.
    database.mark_down("the checks of its start have not ended");
    loop {
        let checking = async {
            store.check_schema().await?;
            let subjects = Box::pin(registration.register(broker, copy_checks)).await?;
            // The pauses are read before any part starts, so that a paused consumer or relay does not run for a moment.
            pauses.replace(store.operator_state().await?.pauses);
            Ok(subjects)
        };
        let checked = tokio::select! {
            checked = checking => checked,
            // A database that does not answer must not hold up the stop.
            () = shutdown.cancelled() => return Ok(DatabaseWait::Stopped),
        };
        match checked {
            Ok(subscriptions) => {
                outage.worked("start");
                database.mark_up();
                database.heartbeat_stored();
                return Ok(DatabaseWait::Registered(subscriptions));
            }
            Err(RuntimeError::Store(error))
                if matches!(
                    error.kind(),
                    StoreErrorKind::Unavailable | StoreErrorKind::Busy
                ) =>
            {
                outage.failed("start", &error);
                database.mark_down(Chain(&error));
                tokio::select! {
                    () = tokio::time::sleep(START_RETRY.delay(outage.failures())) => {}
                    () = shutdown.cancelled() => return Ok(DatabaseWait::Stopped),
                }
            }
            Err(error) => {
                registration.withdraw().await;
                database.mark_up();
                return Err(error);
            }
        }
    }
}
