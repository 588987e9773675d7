//! Defines the bound with which the engine's public types accept the bus of users.

use super::Bus;
use crate::store::Store;

/// A bus whose store is `S`. [`Bus`](../struct.Bus.html) implements this trait, and its store is `SeaOrm`.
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
