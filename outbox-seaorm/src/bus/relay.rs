//! Defines the `Relay` that users can run without a runtime.

use std::borrow::Borrow;

use futures_util::future::BoxFuture;
use outbox_core::{
    DispatchError, Dispatched, RelayOptions, broker::PublishingBroker, internal::CopyCheck,
};

use crate::{Bus, SeaOrm};

/// Publishes the events of one outbox to a broker.
///
/// A [`Runtime`](crate::Runtime) runs a relay. In tests and scheduled jobs, use
/// [`dispatch_batch`](Self::dispatch_batch), which publishes one batch of waiting events and returns:
///
/// ```no_run
/// # mod outbox { pub use outbox_seaorm as relay; }
/// use outbox::relay::Relay;
///
/// # async fn example(bus: outbox_seaorm::Bus) -> Result<(), outbox_core::DispatchError> {
/// let dispatched = Relay::new(&bus, bus.broker()).dispatch_batch().await?;
/// println!("{} events published", dispatched.published);
/// # Ok(()) }
/// ```
///
/// # What is guaranteed
///
/// An event of a committed transaction is published at least once. Its row is deleted only after the broker has
/// confirmed it. Events of one ordering key are published in the order of their transactions. An event that cannot
/// be published is kept with the reason.
///
/// An event can be published twice: if the process crashes before it deletes the row, if a confirmation is lost, or if
/// another relay takes over. Both messages have the same id.
#[derive(Debug)]
pub struct Relay(outbox_core::Relay<SeaOrm>);

impl Relay {
    /// Creates a relay for the outbox of `bus`.
    #[must_use]
    pub fn new(bus: impl Borrow<Bus>, broker: impl PublishingBroker) -> Self {
        let bus = bus.borrow();
        Self(outbox_core::Relay::new(
            bus,
            CopyCheck::for_relay(bus.as_ref(), broker),
        ))
    }

    /// Replaces the options.
    #[must_use]
    pub fn with_options(self, options: RelayOptions) -> Self {
        Self(self.0.with_options(options))
    }

    /// Publishes one batch of waiting events, and returns when the broker has answered.
    ///
    /// # Errors
    ///
    /// [`DispatchError::NotLeader`] if another relay is the leader. [`DispatchError`] has the other cases.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn dispatch_batch(&self) -> BoxFuture<'_, Result<Dispatched, DispatchError>> {
        Box::pin(self.0.dispatch_batch())
    }
}
