//! Starts the relays, the consumers and the background tasks of a runtime.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::{sync::oneshot, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    Runtime, RuntimeError,
    check::Checked,
    maintenance::Maintenance,
    periodic::Periodic,
    registration::Registration,
    stop::{ShutdownReport, Signals, Started},
};
use crate::{
    broker::{Broker, ConsumerSpec, PublishingBroker},
    consumer::{BuiltConsumer, ConsumerSet, DatabaseWatch, SharedConsumerStatus},
    error::StoreErrorKind,
    pauses::Pauses,
    policy::Backoff,
    relay::Relay,
    store::RuntimeStore,
    telemetry::{Chain, OutageLog},
};

const START_RETRY: Backoff =
    Backoff::exponential(Duration::from_millis(200), Duration::from_secs(5));

/// How long a refused start waits for the relay to release its lease.
const REFUSED_STOP: Duration = Duration::from_secs(5);

impl<S: RuntimeStore> Runtime<S> {
    /// Runs until it is told to stop. Tells `started` when everything is checked and runs.
    pub(super) async fn run(
        self,
        signals: &Signals,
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

    /// `None` if the runtime is told to stop before the database answers.
    async fn start_parts(
        mut self,
        shutdown: &CancellationToken,
    ) -> Result<Option<Started<S>>, RuntimeError> {
        let Checked {
            consumers,
            scheduler,
            description,
        } = self.check()?;
        // A runtime that waits for its database or broker is alive.
        self.health.running(true);
        let store = self.bus.store();
        self.health.set_target(self.bus.target());
        tracing::info!(service = self.bus.service(), broker = %self.broker.describe(), relay = self.relay.is_some(), "the runtime starts");
        let may_be_new = specs(&consumers, |it| it.settings.may_be_new)
            .into_iter()
            .map(|it| it.name);
        let described = description.consumers.clone();
        let registration = Registration::new(&self.bus, description, may_be_new.collect());
        let pauses = Pauses::default();
        let database = self.health.database();
        let broker = self.broker;
        if !wait_for_database(store, &broker, &pauses, &registration, database, shutdown).await? {
            return Ok(None);
        }
        let stop_token = CancellationToken::new();
        let relay_stop = stop_token.clone().drop_guard();
        let mut background = JoinSet::new();
        let mut relays = JoinSet::new();
        let run_relay = |relay: Relay<S>| {
            let (pauses, stop) = (pauses.clone(), stop_token.clone());
            async move { relay.run_unless_paused(&pauses, &stop).await }
        };
        if let Some(options) = &self.relay {
            for other in self.targets {
                relays.spawn(run_relay(other.relay.with_options(options.clone())));
            }
        }
        let with_inbox = specs(&consumers, |it| it.settings.has_inbox());
        let durable = specs(&consumers, |it| !it.settings.is_every_instance());
        background.spawn(registration.clone().maintain(self.health.clone()));
        let starting = ConsumerSet::start(
            &self.bus,
            registration.id,
            &broker,
            consumers,
            database,
            &pauses,
        );
        let group = tokio::select! {
            group = starting => match group {
                Ok(group) => Some(group),
                Err(error) => {
                    self.health.running(false);
                    drop(relay_stop);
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
        background.spawn(
            scheduler.run(move |error| health.set_error("setting the timers of schedules", error)),
        );
        // After the consumers have subscribed, so that they get the events that wait in the outbox.
        if let Some(options) = self.relay {
            let relay = Relay::new(self.bus.clone(), broker.clone()).with_options(options);
            self.health.set_relay(relay.shared_status().clone());
            relays.spawn(run_relay(relay));
        }
        let maintenance = Maintenance {
            bus: self.bus.clone(),
            broker,
            health: self.health.clone(),
            pauses,
            with_inbox,
            retention: self.inbox_retention,
        };
        maintenance.start(
            Periodic {
                tasks: &mut background,
                health: self.health.clone(),
            },
            durable,
            described,
        );

        Ok(Some(Started {
            group,
            background,
            relays,
            relay_stop,
            registration,
            health: self.health,
            stop_timeout: self.stop_timeout,
        }))
    }
}

fn specs(
    consumers: &[(BuiltConsumer, SharedConsumerStatus)],
    filter: fn(&BuiltConsumer) -> bool,
) -> Vec<ConsumerSpec> {
    let chosen = consumers.iter().filter(|(built, _)| filter(built));
    chosen.map(|(built, _)| built.settings.spec()).collect()
}

/// Checks the tables and registers the runtime. Waits for an unavailable database. `false` if the runtime is to stop meanwhile.
async fn wait_for_database<S: RuntimeStore>(
    store: &S,
    broker: &Broker,
    pauses: &Pauses,
    registration: &Registration<S>,
    database: &DatabaseWatch,
    shutdown: &CancellationToken,
) -> Result<bool, RuntimeError> {
    let mut outage = OutageLog::new("checking the schema");
    // The service is not ready before the database has answered.
    database.mark_down("the checks of its start have not ended");
    loop {
        let checking = async {
            store.check_schema().await?;
            // Before anything starts that may be paused.
            pauses.replace(store.pauses().await?);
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
                database.mark_up();
                let Some(refusal) = refusal else {
                    database.heartbeat_stored();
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
                database.mark_down(Chain(&error));
                tokio::select! {
                    () = tokio::time::sleep(START_RETRY.delay(outage.failures())) => {}
                    () = shutdown.cancelled() => return Ok(false),
                }
            }
            Err(error) => {
                database.mark_up();
                return Err(error.into());
            }
        }
    }
}
