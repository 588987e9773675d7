//! Taking, keeping and giving up the lease.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use uuid::Uuid;

use super::{
    Relay,
    engine::{End, Engine, Mode, Parts},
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

const RETRY: Backoff = Backoff::exponential(Duration::from_millis(200), Duration::from_secs(5));
/// How long the last deletions and the release may take.
const LAST_STATEMENTS: Duration = Duration::from_secs(3);
/// A database that is silent for so long is a problem.
const SILENCE: Duration = Duration::from_secs(5);
const BROKER_UNAVAILABLE: &str = "it has no connection, and lets another process try";

/// The result of [`Relay::dispatch_batch`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Dispatched {
    /// Rows that the broker confirmed.
    pub published: u64,
    /// Events that the broker refused.
    pub failed: u64,
    /// Those of the refused events that became dead letters.
    pub dead: u64,
}

/// The error of [`Relay::dispatch_batch`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DispatchError {
    /// A setting is out of range, or cannot apply. The text names it.
    #[error("{0}")]
    Setting(&'static str),
    /// Another relay holds the lease.
    #[error(
        "another relay is the leader for target `{target}`: it publishes the events, or its lease will expire"
    )]
    NotLeader {
        /// The target.
        target: String,
    },
    /// The lease was lost on the way: what was published is settled or will be published again.
    #[error("the lease of target `{target}` was lost on the way")]
    LeaseLost {
        /// The target.
        target: String,
    },
    /// The broker is out of reach; nothing was lost.
    #[error("the broker of target `{target}` cannot be reached; the rows wait")]
    BrokerUnavailable {
        /// The target.
        target: String,
    },
    /// The database reported an error.
    #[error("the relay of target `{target}` could not use its database")]
    Store {
        /// The target.
        target: String,
        /// The cause, if it is known.
        #[source]
        source: Option<StoreError>,
    },
    /// The broker's configuration is wrong.
    #[error("the relay of target `{target}` could not open a publisher")]
    Broker {
        /// The target.
        target: String,
        /// The cause.
        #[source]
        source: BrokerError,
    },
}

impl<S: RelayStore> Relay<S> {
    /// Relays until `stop` is cancelled, then waits for what is in flight, settles it, and releases the lease, so that the
    /// next relay starts at once. Returns whether the lease was released.
    pub(crate) async fn run_until(&self, stop: CancellationToken) -> bool {
        run(self, &stop).await
    }

    /// The same, but not while an operator has paused this relay.
    pub(crate) async fn run_unless_paused(
        &self,
        pauses: &Pauses,
        stop: &CancellationToken,
    ) -> bool {
        let part = Component::Relay(self.bus.target().to_owned()).to_string();
        loop {
            if let Some(by) = pauses.of(&part) {
                self.status.update(|status| {
                    status.paused_by = Some(by);
                    status.problem = None;
                    status.store_error = None;
                    status.unavailable.clear();
                });
                tokio::select! {
                    () = pauses.until_resumed(&part) => {}
                    () = stop.cancelled() => return true,
                }
                self.status.update(|status| status.paused_by = None);
            }
            let until_paused = stop.child_token();
            let running = self.run_until(until_paused.clone());
            let pausing = async {
                pauses.until_paused(&part).await;
                until_paused.cancel();
                std::future::pending().await
            };
            let released = tokio::select! {
                released = running => released,
                released = pausing => released,
            };
            if stop.is_cancelled() {
                return released;
            }
        }
    }

    /// Publishes one batch of waiting events, and returns when the broker has answered. For tests and scheduled jobs,
    /// which have no runtime.
    ///
    /// # Errors
    ///
    /// [`DispatchError::NotLeader`] if another relay is the leader. [`DispatchError`] has the other cases.
    pub async fn dispatch_batch(&self) -> Result<Dispatched, DispatchError> {
        dispatch_batch(self).await
    }
}

/// How a relay's time as the leader ended.
enum Next {
    /// Asked to stop; whether the lease was given up.
    Stop(bool),
    Standby,
    YieldToOthers,
}

/// Returns whether the lease was released.
pub(super) async fn run<S: RelayStore>(relay: &Relay<S>, stop: &CancellationToken) -> bool {
    let target = relay.bus.target().to_owned();
    let mut outage = OutageLog::new("taking the relay's lease");
    let mut released = true;
    let mut is_standby = false;
    while !stop.is_cancelled() {
        telemetry::relay_is_not_leader(&target);
        let taken = tokio::select! {
            taken = watched(relay, acquire(relay)) => taken,
            // The statement may still take the lease.
            () = overdue(stop) => {
                released = false;
                break;
            }
        };
        let wait = match taken {
            Ok(taken) => {
                outage.worked(&target);
                relay.status.update(|status| {
                    status.state = RelayState::Standby;
                    status.broker_connected = false;
                    status.store_error = None;
                    status.unavailable.clear();
                });
                if taken.is_none() && !is_standby {
                    tracing::info!(
                        target_name = %target,
                        "another relay holds the lease, or has crashed with it; this one takes over when the lease ends, at \
                         most {:?} after a crash",
                        relay.options.lease
                    );
                }
                is_standby = taken.is_none();
                match taken {
                    None => {
                        relay.status.update(|status| status.problem = None);
                        relay.options.standby_poll
                    }
                    Some((lease, _)) => match lead(relay, lease, stop).await {
                        Next::Stop(gone) => {
                            released = gone;
                            break;
                        }
                        Next::Standby => continue,
                        Next::YieldToOthers => {
                            yield_to_others(relay, stop).await;
                            continue;
                        }
                    },
                }
            }
            Err(error) => {
                outage.failed(&target, &error);
                relay.status.update(|status| {
                    status.state = RelayState::Standby;
                    status.store_error = Some(telemetry::Chain(&error).to_string());
                });
                RETRY.delay(outage.failures())
            }
        };
        tokio::select! {
            () = stop.cancelled() => break,
            () = sleep(wait) => {}
        }
    }
    relay
        .status
        .update(|status| status.state = RelayState::Stopped);
    telemetry::relay_is_not_leader(&target);
    released
}

/// Completes some time after `stop` was cancelled: a locked database must not delay the stop.
async fn overdue(stop: &CancellationToken) {
    stop.cancelled().await;
    sleep(LAST_STATEMENTS).await;
}

/// Leaves the lease to others for as long as one lasts, or until the broker can be reached again.
async fn yield_to_others<S: RelayStore>(relay: &Relay<S>, stop: &CancellationToken) {
    let reachable = async {
        match relay.broker.publisher().await {
            Ok(publisher) => until_connected(publisher.as_ref()).await,
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = sleep(relay.options.lease) => {}
        () = reachable => {}
    }
}

async fn until_connected(publisher: &dyn Publisher) {
    while publisher.connection().is_none() {
        sleep(Duration::from_millis(20)).await;
    }
}

async fn acquire<S: RelayStore>(relay: &Relay<S>) -> Result<Option<(Lease, Instant)>, StoreError> {
    // The lease is measured from before the statement was sent, so that it never seems longer here
    // than it is there.
    let acquired = Instant::now();
    let (target, owner, length) = (relay.bus.target(), Uuid::new_v4(), relay.options.lease);
    let taken = relay.bus.store().acquire(target, owner, length).await?;
    let target = target.to_owned();
    Ok(taken.then(|| {
        let lease = Lease {
            target,
            owner,
            length,
            per_minute: 0,
            first_seq: 0,
        };
        (lease, acquired)
    }))
}

/// Waits for the database, and says so if that takes long: a server that is frozen reports no error.
async fn watched<S: RelayStore, T>(relay: &Relay<S>, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    tokio::select! {
        biased;
        done = &mut work => return done,
        () = sleep(SILENCE) => {}
    }
    let text = format!("no answer for {} s", SILENCE.as_secs());
    relay
        .status
        .update(|status| status.store_error = Some(text));
    work.await
}

/// Opens a publisher within half a lease.
async fn open<S: RelayStore>(relay: &Relay<S>) -> Result<Arc<dyn Publisher>, BrokerError> {
    let late = || {
        BrokerError::new(
            BrokerErrorKind::Unavailable,
            "no connection to the broker within half a lease",
        )
    };
    timeout(relay.options.lease / 2, relay.broker.publisher())
        .await
        .unwrap_or_else(|_| Err(late()))
}

/// Works while the lease lasts.
async fn lead<S: RelayStore>(relay: &Relay<S>, lease: Lease, stop: &CancellationToken) -> Next {
    let store = relay.bus.store();
    let opened = tokio::select! {
        opened = open(relay) => opened,
        () = stop.cancelled() => return Next::Stop(release(store, &lease).await),
    };
    let publisher = match opened {
        Ok(publisher) => publisher,
        Err(error) => {
            tracing::error!(target_name = %lease.target, error = %telemetry::Chain(&error), "the relay cannot open a publisher");
            let text = format!(
                "the relay cannot open a publisher: {}",
                telemetry::Chain(&error)
            );
            relay
                .status
                .update(|status| (status.problem, status.broker_error) = (Some(text), None));
            release(store, &lease).await;
            return Next::YieldToOthers;
        }
    };
    // Opening may have taken long: from here on the lease counts anew.
    let Some(mut acquired) = renew(store, &lease).await else {
        return Next::Standby;
    };
    relay.status.update(|status| {
        status.state = RelayState::Leader;
        status.broker_connected = publisher.connection().is_some();
        status.problem = None;
    });
    telemetry::relay_is_leader(&lease.target);
    tracing::info!(target_name = %lease.target, "the relay is the leader");
    let signal = relay.bus.signal();
    let _leading = signal.lead();
    let mut publisher = Some(publisher);
    let mut rebuilds = 0_u32;
    while let Some(shared) = publisher.clone() {
        let began = Instant::now();
        let mut engine = Engine::new(parts(relay, shared), lease.clone(), acquired, Mode::Run);
        let span = tracing::info_span!("relay", target_name = %lease.target);
        let end = tokio::select! {
            end = engine.run(stop).instrument(span) => end,
            never = store.listen(|| signal.hear_notification()) => match never {},
        };
        let undeleted = engine.into_undeleted();
        if matches!(end, End::LeaseLost | End::BrokerUnavailable) {
            // Before anything else: what it still has queued must not outlive the lease.
            publisher = None;
        }
        match end {
            End::Stopped | End::Rebuild | End::EventsLost => {}
            End::LeaseLost => step_down(relay, &lease, None),
            End::BrokerUnavailable => step_down(relay, &lease, Some(BROKER_UNAVAILABLE)),
        }
        let settled = timeout(LAST_STATEMENTS, undeleted.delete()).await.is_ok();
        tracing::debug!(target_name = %lease.target, ?end, settled, "the relay's engine ended");
        match end {
            End::Stopped => {
                let released = release(store, &lease).await;
                tracing::info!(target_name = %lease.target, released, "the relay has stopped");
                return Next::Stop(released);
            }
            End::LeaseLost => {
                tracing::warn!(target_name = %lease.target, "the relay has lost its lease and is a standby now");
                return if stop.is_cancelled() {
                    Next::Stop(false)
                } else {
                    Next::Standby
                };
            }
            End::BrokerUnavailable => {
                tracing::warn!(target_name = %lease.target, "the relay cannot reach its broker and lets another host try");
                release(store, &lease).await;
                return Next::YieldToOthers;
            }
            End::Rebuild | End::EventsLost => {
                // A statement that fails again and again must not become a loop of publishing.
                rebuilds = if began.elapsed() > relay.options.lease {
                    1
                } else {
                    rebuilds.saturating_add(1)
                };
                tokio::select! {
                    () = sleep(RETRY.delay(rebuilds)) => {}
                    () = stop.cancelled() => return Next::Stop(release(store, &lease).await),
                }
            }
        }
        match renew(store, &lease).await {
            Some(at) => acquired = at,
            None => {
                step_down(relay, &lease, None);
                return Next::Standby;
            }
        }
    }
    Next::Standby
}

/// Says that this relay is not the leader any more, before another one can be.
fn step_down<S: RelayStore>(relay: &Relay<S>, lease: &Lease, problem: Option<&str>) {
    relay.status.update(|status| {
        status.state = RelayState::Standby;
        status.broker_connected = false;
        // The engine can know the reason.
        status.problem = problem.map(|text| status.problem.take().unwrap_or(text.to_owned()));
        status.unavailable.clear();
    });
    telemetry::relay_is_not_leader(&lease.target);
}

/// Renews the lease. Returns from when it counts, or `None` if it is not certainly ours.
async fn renew<S: RelayStore>(store: &S, lease: &Lease) -> Option<Instant> {
    let before = Instant::now();
    match store.renew(lease).await {
        Ok(()) => Some(before),
        Err(error) => {
            tracing::warn!(target_name = %lease.target, error = %telemetry::Chain(&error), "the relay could not renew its lease and is a standby now");
            None
        }
    }
}

fn parts<S: RelayStore>(relay: &Relay<S>, publisher: Arc<dyn Publisher>) -> Parts<S> {
    Parts {
        store: relay.bus.store().clone(),
        publisher,
        signal: Arc::clone(relay.bus.signal()),
        options: relay.options.clone(),
        source_name: relay.bus.encoder().source().to_owned(),
        status: relay.status.clone(),
    }
}

/// Gives the lease up; whether that is certain.
async fn release<S: RelayStore>(store: &S, lease: &Lease) -> bool {
    match timeout(LAST_STATEMENTS, store.release(lease)).await {
        Ok(Ok(())) => true,
        Ok(Err(error)) => {
            tracing::warn!(target_name = %lease.target, error = %telemetry::Chain(&error), "the relay's lease could not be given up and has to run out");
            false
        }
        Err(_) => {
            tracing::warn!(target_name = %lease.target, "the relay's lease could not be given up in time and has to run out");
            false
        }
    }
}

pub(super) async fn dispatch_batch<S: RelayStore>(
    relay: &Relay<S>,
) -> Result<Dispatched, DispatchError> {
    let target = relay.bus.target().to_owned();
    relay.options.check().map_err(DispatchError::Setting)?;
    let store_error = |source| DispatchError::Store {
        target: target.clone(),
        source,
    };
    let Some((lease, acquired)) = acquire(relay)
        .await
        .map_err(|error| store_error(Some(error)))?
    else {
        return Err(DispatchError::NotLeader { target });
    };
    let publisher = match open(relay).await {
        Ok(publisher) => publisher,
        Err(source) => {
            release(relay.bus.store(), &lease).await;
            return Err(DispatchError::Broker { target, source });
        }
    };
    let reachable = timeout(relay.options.lease / 2, until_connected(&*publisher))
        .await
        .is_ok();
    let acquired = renew(relay.bus.store(), &lease).await.unwrap_or(acquired);
    let mut engine = Engine::new(parts(relay, publisher), lease.clone(), acquired, Mode::Once);
    let end = if reachable {
        engine.run(&CancellationToken::new()).await
    } else {
        End::BrokerUnavailable
    };
    let tally = engine.tally();
    engine.into_undeleted().delete().await;
    release(relay.bus.store(), &lease).await;
    match end {
        End::Stopped => Ok(Dispatched {
            published: tally.published,
            failed: tally.failed,
            dead: tally.dead,
        }),
        End::LeaseLost => Err(DispatchError::LeaseLost { target }),
        End::BrokerUnavailable | End::EventsLost => {
            Err(DispatchError::BrokerUnavailable { target })
        }
        End::Rebuild => Err(store_error(None)),
    }
}
