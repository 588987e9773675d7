//! Tells a test whether messages are in flight.

#[cfg(feature = "testing")]
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// Each message has a clone, from before it is claimed until its delivery has ended. Without the feature `testing`, it is nothing.
#[derive(Debug, Default)]
pub(crate) struct InFlightToken {
    /// Counts the clones that were ever made.
    #[cfg(feature = "testing")]
    clones: Arc<AtomicU64>,
}

impl Clone for InFlightToken {
    fn clone(&self) -> Self {
        #[cfg(feature = "testing")]
        self.clones.fetch_add(1, Ordering::SeqCst);
        Self {
            #[cfg(feature = "testing")]
            clones: Arc::clone(&self.clones),
        }
    }
}

#[cfg(feature = "testing")]
impl InFlightToken {
    /// `None` while a message is in flight. Two equal numbers prove that none was in flight between the two calls.
    pub(crate) fn idle(&self) -> Option<u64> {
        let clones = self.clones.load(Ordering::SeqCst);
        (Arc::strong_count(&self.clones) == 1).then_some(clones)
    }
}
