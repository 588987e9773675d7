//! The relay: publishes the events of committed transactions.
//!
//! One relay per outbox is the leader, because it holds a lease in the database. The others are standbys. The parts:
//!
//! * `lease`: taking, keeping and giving up the lease around an engine;
//! * `engine`: the task that overlaps reading, publishing and settling;
//! * `scheduler`, `circuits`: the rows in memory, and what becomes of each, as a state machine without I/O;
//! * `returning`: which held rows come back to the outbox, and when;
//! * `poll`: when to read; `skip`: what reads may pass over;
//! * `loss_check`: notices that a stream has lost confirmed messages.
//! * `resend`: what the broker has lost after it had confirmed it.
//!
//! Each read also gets the lowest held number of each key that it finds. Later rows of that key are held, too. A read and a move
//! never run at the same time, so this number is still correct when the rows are sent.

mod circuits;
mod engine;
mod lease;
mod loss_check;
mod options;
mod poll;
mod probes;
mod resend;
mod returning;
mod scheduler;
mod skip;
mod status;
#[cfg(test)]
mod tests;

use std::fmt;

pub use lease::{DispatchError, Dispatched};
pub use options::RelayOptions;
pub(crate) use status::SharedStatus;
pub use status::{RelayState, RelayStatus};

use crate::{broker::PublishingBroker, bus::Bus, store::RelayStore};

/// The relay for any store. `outbox::relay::Relay` has the documentation of its methods.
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
