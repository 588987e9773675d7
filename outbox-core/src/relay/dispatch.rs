//! Publishes one batch of events without a runtime, for tests and scheduled jobs.

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{
    Relay,
    engine::{Engine, EngineExit, EngineMode},
    lease::{
        AcquiredLease, acquire, engine_parts, open_publisher, release, renew, until_connected,
    },
};
use crate::{broker::BrokerError, error::StoreError, store::RelayStore};

/// The result of [`Relay::dispatch_batch`](../relay/struct.Relay.html#method.dispatch_batch).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Dispatched {
    /// The number of events that the broker has confirmed.
    pub published: u64,
    /// The number of events that the broker has refused.
    pub failed: u64,
    /// The number of refused events that have become dead events. The relay does not retry a dead event, which stays in
    /// `outbox_held` until an operator replays or discards it.
    pub dead: u64,
}

/// The error of [`Relay::dispatch_batch`](../relay/struct.Relay.html#method.dispatch_batch).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DispatchError {
    /// A setting is out of range, or cannot apply. The text names the setting.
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
    /// The relay lost its lease during the call. Each event that it has sent is deleted, or will be published again.
    #[error("the lease of target `{target}` was lost on the way")]
    LeaseLost {
        /// The target.
        target: String,
    },
    /// The broker is unreachable. The events stay in the outbox.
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
    /// Publishes one batch of waiting events, and returns when the broker has answered. Use it in tests and in scheduled
    /// jobs, which have no runtime.
    ///
    /// # Errors
    ///
    /// [`DispatchError::NotLeader`] if another relay is the leader. [`DispatchError`] has the other cases.
    pub async fn dispatch_batch(&self) -> Result<Dispatched, DispatchError> {
        let store = self.bus.store();
        let target = self.bus.target().to_owned();
        self.options.check().map_err(DispatchError::Setting)?;
        let AcquiredLease { lease, sent_at } = match acquire(self).await {
            Ok(Some(acquired)) => acquired,
            Ok(None) => return Err(DispatchError::NotLeader { target }),
            Err(error) => {
                return Err(DispatchError::Store {
                    target,
                    source: Some(error),
                });
            }
        };
        let publisher = match open_publisher(self).await {
            Ok(publisher) => publisher,
            Err(source) => {
                release(store, &lease).await;
                return Err(DispatchError::Broker { target, source });
            }
        };
        let is_connected = timeout(self.options.lease / 2, until_connected(&*publisher))
            .await
            .is_ok();
        // Connecting to the broker can use up most of the lease's duration, so the lease is renewed before the work.
        let renewed_at = renew(store, &lease).await.unwrap_or(sent_at);
        let mut engine = Engine::new(
            engine_parts(self, publisher),
            lease.clone(),
            renewed_at,
            EngineMode::OneBatch,
        );
        let exit = if is_connected {
            engine.run(&CancellationToken::new()).await
        } else {
            EngineExit::BrokerUnavailable
        };
        let counts = engine.counts();
        engine.into_undeleted().delete().await;
        release(store, &lease).await;
        match exit {
            EngineExit::Stopped => Ok(Dispatched {
                published: counts.published,
                failed: counts.failed,
                dead: counts.dead,
            }),
            EngineExit::LeaseLost => Err(DispatchError::LeaseLost { target }),
            EngineExit::BrokerUnavailable | EngineExit::EventsLost => {
                Err(DispatchError::BrokerUnavailable { target })
            }
            EngineExit::Rebuild => Err(DispatchError::Store {
                target,
                source: None,
            }),
        }
    }
}
