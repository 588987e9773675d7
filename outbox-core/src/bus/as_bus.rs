//! Defines the trait bound that lets public functions of this crate accept `outbox::Bus`, which wraps this crate's
//! `Bus`.

use super::Bus;
use crate::store::Store;

/// A bus that uses the database layer `S`. [`Bus`](../struct.Bus.html) implements this trait, with `SeaOrm` as `S`.
pub trait AsBus<S: Store> {
    /// Returns the engine's bus.
    #[doc(hidden)]
    fn as_bus(&self) -> &Bus<S>;
}

#[doc(hidden)]
#[diagnostic::do_not_recommend]
impl<S: Store, T: AsRef<Bus<S>>> AsBus<S> for T {
    fn as_bus(&self) -> &Bus<S> {
        self.as_ref()
    }
}
