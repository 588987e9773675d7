//! Acquires the lease, runs an engine while the relay is the leader, and releases the lease.
//!
//! | state | the relay | next state |
//! |---|---|---|
//! | standby | tries to acquire the lease at intervals | leader, when it gets the lease |
//! | leader | runs one engine after another | standby, when it loses the lease; yielding, when it cannot reach the broker |
//! | yielding | leaves the lease to other relays | standby, when the broker is reachable or a lease's duration has passed |
//!
//! A stop or an operator's pause ends each of these states.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use uuid::Uuid;

use super::{
    Relay,
    engine::{Engine, EngineExit, EngineMode, EngineParts, UndeletedRows},
    status::RelayState,
};
use crate::{
    broker::{BrokerError, BrokerErrorKind, Publisher},
    error::StoreError,
    pauses::Pauses,
    policy::Backoff,
    store::{Component, Lease, RelayStore},
    telemetry::{self, OutageLog},
};

/// The pause before the relay tries again to acquire the lease, or restarts its engine.
const RETRY: Backoff = Backoff::exponential(Duration::from_millis(200), Duration::from_secs(5));
/// The time-out of each final statement, such as the last deletion and the release of the lease.
const FINAL_STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// The relay's status reports a database that has not answered for this time.
const SLOW_ANSWER: Duration = Duration::from_secs(5);
/// The interval at which a relay without an engine checks its connection to the broker.
const CONNECTION_POLL: Duration = Duration::from_millis(20);
const BROKER_UNAVAILABLE: &str = "it has no connection, and lets another process try";

pub(super) struct AcquiredLease {
    pub(super) lease: Lease,
    /// The time just before the statement that acquired the lease was sent. The relay counts the lease's duration from
    /// this time, so the lease never ends later in this process than in the database.
    pub(super) sent_at: Instant,
}

/// The way in which a relay's time as the leader has ended.
enum LeadershipEnd {
    /// The relay was asked to stop. If the lease is not `released`, the next leader waits until the lease expires.
    Stopped { released: bool },
    /// The relay has lost the lease, and tries to acquire it again.
    LeaseLost,
    /// The relay cannot use the broker, and leaves the lease to other relays for a while.
    Yielded,
}

impl<S: RelayStore> Relay<S> {
    /// Relays until `stop` is cancelled. Then completes the rows in flight and releases the lease, so that the next relay can
    /// take over at once. Returns `false` if the relay may still hold the lease.
    pub(crate) async fn run_until(&self, stop: CancellationToken) -> bool {
        let target = self.bus.target();
        let mut outage = OutageLog::new("taking the relay's lease", self.bus.metrics());
        let mut released = true;
        let mut has_logged_standby = false;
        let mut lost_lease = None;
        while !stop.is_cancelled() {
            self.bus.metrics().relay_is_not_leader(target);
            let acquired = tokio::select! {
                acquired = report_if_slow(self, acquire(self)) => acquired,
                () = stop_overdue(&stop) => {
                    // The relay no longer waits for the statement of `acquire`, but the database may still run it and
                    // grant the lease.
                    released = false;
                    break;
                }
            };
            let pause = match acquired {
                Ok(Some(AcquiredLease { lease, .. })) => {
                    on_database_answered(self, &mut outage);
                    has_logged_standby = false;
                    match lead(self, lease.clone(), &stop).await {
                        LeadershipEnd::Stopped {
                            released: is_released,
                        } => {
                            released = is_released;
                            break;
                        }
                        LeadershipEnd::LeaseLost => lost_lease = Some(lease),
                        LeadershipEnd::Yielded => yield_to_others(self, &stop).await,
                    }
                    continue;
                }
                Ok(None) => {
                    on_database_answered(self, &mut outage);
                    // A lease ends in the process first. In the database, it never ends while a test's clock stands still.
                    if let Some(lease) = &lost_lease
                        && release(self.bus.store(), lease).await
                    {
                        lost_lease = None;
                    }
                    if !has_logged_standby {
                        log_standby(self);
                        has_logged_standby = true;
                    }
                    self.status.update(|status| status.problem = None);
                    self.options.standby_poll
                }
                Err(error) => {
                    on_database_failed(self, &mut outage, &error);
                    RETRY.delay(outage.failures())
                }
            };
            tokio::select! {
                () = stop.cancelled() => break,
                () = sleep(pause) => {}
            }
        }
        self.status
            .update(|status| status.state = RelayState::Stopped);
        self.bus.metrics().relay_is_not_leader(target);
        released
    }

    /// Relays until `stop` is cancelled, except while an operator has paused the relay. Returns `false` if the relay may still
    /// hold the lease.
    pub(crate) async fn run_unless_paused(
        &self,
        pauses: &Pauses,
        stop: &CancellationToken,
    ) -> bool {
        let component = Component::Relay(self.bus.target().to_owned()).to_string();
        loop {
            if let Some(operator) = pauses.of(&component) {
                self.status.update(|status| {
                    status.paused_by = Some(operator);
                    status.problem = None;
                    status.store_error = None;
                    status.unavailable.clear();
                });
                tokio::select! {
                    () = pauses.until_resumed(&component) => {}
                    () = stop.cancelled() => return true,
                }
                self.status.update(|status| status.paused_by = None);
            }
            let stop_or_pause = stop.child_token();
            let running = self.run_until(stop_or_pause.clone());
            // This future never completes. Otherwise `select!` would drop `running` before it has released the lease.
            let cancel_on_pause = async {
                pauses.until_paused(&component).await;
                stop_or_pause.cancel();
                std::future::pending().await
            };
            let released = tokio::select! {
                released = running => released,
                released = cancel_on_pause => released,
            };
            if stop.is_cancelled() {
                return released;
            }
        }
    }
}

fn on_database_answered<S: RelayStore>(relay: &Relay<S>, outage: &mut OutageLog) {
    outage.worked(relay.bus.target());
    relay.status.update(|status| {
        status.state = RelayState::Standby;
        status.broker_connected = false;
        status.store_error = None;
        status.unavailable.clear();
    });
}

fn on_database_failed<S: RelayStore>(relay: &Relay<S>, outage: &mut OutageLog, error: &StoreError) {
    outage.failed(relay.bus.target(), error);
    relay.status.update(|status| {
        status.state = RelayState::Standby;
        status.store_error = Some(telemetry::Chain(error).to_string());
    });
}

fn log_standby<S: RelayStore>(relay: &Relay<S>) {
    tracing::info!(
        target_name = %relay.bus.target(),
        "another relay holds the lease, or has crashed with it; this one takes over when the lease ends, at \
         most {:?} after a crash",
        relay.options.lease
    );
}

/// Completes a few seconds after `stop` was cancelled. A locked database must not delay the stop for longer.
async fn stop_overdue(stop: &CancellationToken) {
    stop.cancelled().await;
    sleep(FINAL_STATEMENT_TIMEOUT).await;
}

/// Leaves the lease to other relays for one lease's duration, or until this relay can reach the broker again.
async fn yield_to_others<S: RelayStore>(relay: &Relay<S>, stop: &CancellationToken) {
    let reachable = async {
        loop {
            match relay.broker.publisher().await {
                Ok(publisher) => return until_connected(publisher.as_ref()).await,
                Err(error) if error.kind() == BrokerErrorKind::Unavailable => {
                    sleep(Duration::from_secs(1)).await
                }
                Err(_) => std::future::pending().await,
            }
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = sleep(relay.options.lease) => {}
        () = reachable => {}
    }
}

pub(super) async fn until_connected(publisher: &dyn Publisher) {
    while publisher.connection().is_none() {
        sleep(CONNECTION_POLL).await;
    }
}

/// Tries to acquire the lease. Returns `None` if another relay holds it.
pub(super) async fn acquire<S: RelayStore>(
    relay: &Relay<S>,
) -> Result<Option<AcquiredLease>, StoreError> {
    let sent_at = Instant::now();
    let target = relay.bus.target();
    let owner = Uuid::new_v4();
    let length = relay.options.lease;
    if !relay.bus.store().acquire(target, owner, length).await? {
        return Ok(None);
    }
    let lease = Lease {
        target: target.to_owned(),
        owner,
        length,
        per_minute: 0,
        first_seq: 0,
    };
    Ok(Some(AcquiredLease { lease, sent_at }))
}

/// Awaits a statement, and shows an error in the relay's status if the statement is slow. A frozen database server
/// returns no error, so the status would otherwise show no problem.
async fn report_if_slow<S: RelayStore, T>(
    relay: &Relay<S>,
    statement: impl Future<Output = T>,
) -> T {
    let mut statement = pin!(statement);
    tokio::select! {
        biased;
        result = &mut statement => return result,
        () = sleep(SLOW_ANSWER) => {}
    }
    let text = format!("no answer for {} s", SLOW_ANSWER.as_secs());
    relay
        .status
        .update(|status| status.store_error = Some(text));
    statement.await
}

/// Opens a publisher. Gives up after half of the lease's duration, because nothing renews the lease meanwhile.
pub(super) async fn open_publisher<S: RelayStore>(
    relay: &Relay<S>,
) -> Result<Arc<dyn Publisher>, BrokerError> {
    match timeout(relay.options.lease / 2, relay.broker.publisher()).await {
        Ok(opened) => opened,
        Err(_) => Err(BrokerError::new(
            BrokerErrorKind::Unavailable,
            "no connection to the broker within half a lease",
        )),
    }
}

/// Opens a publisher, and publishes for as long as the relay is the leader.
async fn lead<S: RelayStore>(
    relay: &Relay<S>,
    lease: Lease,
    stop: &CancellationToken,
) -> LeadershipEnd {
    let store = relay.bus.store();
    let opened = tokio::select! {
        opened = open_publisher(relay) => opened,
        () = stop.cancelled() => return LeadershipEnd::Stopped { released: release(store, &lease).await },
    };
    let publisher = match opened {
        Ok(publisher) => publisher,
        Err(error) => {
            report_publisher_error(relay, &lease, &error);
            release(store, &lease).await;
            return LeadershipEnd::Yielded;
        }
    };
    // Opening the publisher can use up half of the lease's duration, so the lease is renewed before the engine starts.
    let Some(renewed_at) = renew(store, &lease).await else {
        return LeadershipEnd::LeaseLost;
    };
    relay.status.update(|status| {
        status.state = RelayState::Leader;
        status.broker_connected = publisher.connection().is_some();
        status.problem = None;
    });
    relay.bus.metrics().relay_is_leader(&lease.target);
    tracing::info!(target_name = %lease.target, "the relay is the leader");
    let _leading = relay.bus.signal().lead();
    run_engines(relay, &lease, publisher, renewed_at, stop).await
}

fn report_publisher_error<S: RelayStore>(relay: &Relay<S>, lease: &Lease, error: &BrokerError) {
    tracing::error!(target_name = %lease.target, error = %telemetry::Chain(error), "the relay cannot open a publisher");
    let text = format!(
        "the relay cannot open a publisher: {}",
        telemetry::Chain(error)
    );
    relay.status.update(|status| {
        status.problem = Some(text);
        status.broker_error = None;
    });
}

/// Runs engines one after another while the relay is the leader. A new engine starts, and reads the tables again, when
/// the rows in memory may differ from the tables or a stream has lost events.
async fn run_engines<S: RelayStore>(
    relay: &Relay<S>,
    lease: &Lease,
    publisher: Arc<dyn Publisher>,
    mut renewed_at: Instant,
    stop: &CancellationToken,
) -> LeadershipEnd {
    let store = relay.bus.store();
    let signal = relay.bus.signal();
    let mut restarts = 0_u32;
    loop {
        let began = Instant::now();
        let parts = engine_parts(relay, Arc::clone(&publisher));
        let mut engine = Engine::new(parts, lease.clone(), renewed_at, EngineMode::Continuous);
        let span = tracing::info_span!("relay", target_name = %lease.target);
        let exit = tokio::select! {
            exit = engine.run(stop).instrument(span) => exit,
            never = store.listen(|| signal.on_notification()) => never,
        };
        let undeleted = engine.into_undeleted();
        match exit {
            EngineExit::Stopped => {
                delete_last_rows(undeleted, lease, &exit).await;
                let released = release(store, lease).await;
                tracing::info!(target_name = %lease.target, released, "the relay has stopped");
                return LeadershipEnd::Stopped { released };
            }
            EngineExit::LeaseLost => {
                // The publisher is dropped first. It may still have unsent messages, and must not send them once
                // another relay can be the leader.
                drop(publisher);
                step_down(relay, lease, None);
                delete_last_rows(undeleted, lease, &exit).await;
                tracing::warn!(target_name = %lease.target, "the relay has lost its lease and is a standby now");
                if stop.is_cancelled() {
                    return LeadershipEnd::Stopped { released: false };
                }
                return LeadershipEnd::LeaseLost;
            }
            EngineExit::BrokerUnavailable => {
                drop(publisher);
                step_down(relay, lease, Some(BROKER_UNAVAILABLE));
                delete_last_rows(undeleted, lease, &exit).await;
                tracing::warn!(target_name = %lease.target, "the relay cannot reach its broker and lets another host try");
                release(store, lease).await;
                return LeadershipEnd::Yielded;
            }
            EngineExit::Rebuild | EngineExit::EventsLost => {
                delete_last_rows(undeleted, lease, &exit).await
            }
        }
        // The pause grows while engines end quickly. A statement that always fails would otherwise republish rows in a loop.
        let ran_long = began.elapsed() > relay.options.lease;
        restarts = if ran_long {
            1
        } else {
            restarts.saturating_add(1)
        };
        tokio::select! {
            () = sleep(RETRY.delay(restarts)) => {}
            () = stop.cancelled() => return LeadershipEnd::Stopped { released: release(store, lease).await },
        }
        let Some(renewed) = renew(store, lease).await else {
            step_down(relay, lease, None);
            return LeadershipEnd::LeaseLost;
        };
        renewed_at = renewed;
    }
}

/// Deletes the confirmed rows of an engine that has ended. Rows that remain after the time-out are published again.
async fn delete_last_rows<S: RelayStore>(
    undeleted: UndeletedRows<S>,
    lease: &Lease,
    exit: &EngineExit,
) {
    let settled = timeout(FINAL_STATEMENT_TIMEOUT, undeleted.delete())
        .await
        .is_ok();
    tracing::debug!(target_name = %lease.target, end = ?exit, settled, "the relay's engine ended");
}

/// Reports that this relay is no longer the leader. Call this function before another relay can take over.
fn step_down<S: RelayStore>(relay: &Relay<S>, lease: &Lease, problem: Option<&str>) {
    relay.status.update(|status| {
        status.state = RelayState::Standby;
        status.broker_connected = false;
        // If the engine has already stored a more precise reason, that reason stays.
        status.problem = problem.map(|text| status.problem.take().unwrap_or(text.to_owned()));
        status.unavailable.clear();
    });
    relay.bus.metrics().relay_is_not_leader(&lease.target);
}

/// Renews the lease. Returns the time from which the lease counts, or `None` if the relay may have lost the lease.
pub(super) async fn renew<S: RelayStore>(store: &S, lease: &Lease) -> Option<Instant> {
    let sent_at = Instant::now();
    match store.renew(lease).await {
        Ok(()) => Some(sent_at),
        Err(error) => {
            tracing::warn!(
                target_name = %lease.target, error = %telemetry::Chain(&error),
                "the relay could not renew its lease and is a standby now"
            );
            None
        }
    }
}

pub(super) fn engine_parts<S: RelayStore>(
    relay: &Relay<S>,
    publisher: Arc<dyn Publisher>,
) -> EngineParts<S> {
    EngineParts {
        store: relay.bus.store().clone(),
        publisher,
        signal: Arc::clone(relay.bus.signal()),
        options: relay.options.clone().for_broker(&*relay.broker),
        source_name: relay.bus.encoder().source().to_owned(),
        messaging_system: crate::telemetry::messaging_system(&relay.broker.describe()),
        metrics: relay.bus.metrics().clone(),
        status: relay.status.clone(),
    }
}

/// Releases the lease. Returns whether the database has confirmed the release.
pub(super) async fn release<S: RelayStore>(store: &S, lease: &Lease) -> bool {
    match timeout(FINAL_STATEMENT_TIMEOUT, store.release(lease)).await {
        Ok(Ok(())) => true,
        Ok(Err(error)) => {
            tracing::warn!(
                target_name = %lease.target, error = %telemetry::Chain(&error),
                "the relay's lease could not be given up and has to run out"
            );
            false
        }
        Err(_) => {
            tracing::warn!(target_name = %lease.target, "the relay's lease could not be given up in time and has to run out");
            false
        }
    }
}
