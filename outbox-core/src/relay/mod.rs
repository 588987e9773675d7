//! Publishes the events of committed transactions.
//!
//! One relay per outbox is the leader, because it holds a lease in the database. The other relays are standbys.
//!
//! | module | part |
//! |---|---|
//! | `lease` | the entry for a runtime: acquires the lease, runs an engine until the stop, and releases the lease |
//! | `dispatch` | the entry for tests and scheduled jobs: does the same for one batch of events |
//! | `engine` | reads, publishes and deletes rows, and does all I/O for that |
//! | `scheduler` | decides what becomes of each row in memory, and keeps the order of each key |
//! | `circuits`, `probes` | keep a stream that fails from stopping the other streams |
//! | `requeue` | decides which held rows return to the outbox, and when |
//! | `poll`, `skip` | decide when to read the outbox, and which `seq` values a read can skip |
//! | `loss_check`, `resend` | notice that a stream has lost confirmed events, and publish those events again |
//!
//! The *number* of a row is its `seq`, which the database assigns at the INSERT. A *held* row is a row of
//! `outbox_held`, the *held table*. To *requeue* a held row means to move it back to the outbox. A *key* is an ordering
//! key. The *window* is the set of rows that are sent to the broker and not yet answered.

mod circuits;
mod dispatch;
mod engine;
mod lease;
mod loss_check;
mod options;
mod passing;
mod poll;
mod probes;
mod requeue;
mod resend;
mod row_origin;
mod scheduler;
mod skip;
mod status;
#[cfg(test)]
mod tests;

use std::fmt;

pub use dispatch::{DispatchError, Dispatched};
pub use options::RelayOptions;
pub(crate) use status::{PublishedKind, SharedStatus};
pub use status::{RelayState, RelayStatus};

use crate::{
    broker::{BrokerError, BrokerErrorKind, PublishingBroker},
    bus::Bus,
    store::RelayStore,
};

/// The relay, generic over the database layer `S`. Users see its wrapper `outbox::relay::Relay`, which has the full
/// documentation of the methods.
pub struct Relay<S: RelayStore> {
    bus: Bus<S>,
    broker: Box<dyn PublishingBroker>,
    options: RelayOptions,
    status: SharedStatus,
}

impl<S: RelayStore> Relay<S> {
    /// Creates a relay for the outbox of `bus`.
    #[must_use]
    pub fn new(bus: impl AsRef<Bus<S>>, broker: impl PublishingBroker) -> Self {
        Self {
            bus: bus.as_ref().clone(),
            broker: Box::new(broker),
            options: RelayOptions::default(),
            status: SharedStatus::default(),
        }
    }

    /// Replaces the options.
    #[must_use]
    pub fn with_options(mut self, options: RelayOptions) -> Self {
        self.options = options;
        self
    }

    /// Fails if the broker denies a permission that the relay needs with `options` to find lost events.
    pub(crate) async fn check_permissions(
        &self,
        options: &RelayOptions,
    ) -> Result<(), BrokerError> {
        if options
            .clone()
            .for_broker(&*self.broker)
            .keep_confirmed
            .is_none()
        {
            return Ok(());
        }
        match self.broker.check_loss_permissions().await {
            Err(error) if error.kind() == BrokerErrorKind::Configuration => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) const fn shared_status(&self) -> &SharedStatus {
        &self.status
    }
}

impl<S: RelayStore> fmt::Debug for Relay<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay")
            .field("bus", &self.bus)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}
