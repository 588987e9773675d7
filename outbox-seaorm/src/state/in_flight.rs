//! Lets a test find out whether any message is in flight.

#[cfg(feature = "testing")]
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// A token whose clones tell the test kit that work is in flight, so that the test kit waits for that work. Each
/// message holds a clone from before its claim until its delivery ends.
///
/// Without the feature `testing`, the token is empty and costs nothing.
#[derive(Debug, Default)]
pub(crate) struct InFlightToken {
    /// The number of clones that were ever made. The `Arc` itself counts the clones that still exist.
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
    /// Returns `None` while a message is in flight, and otherwise the number of clones so far.
    ///
    /// If two calls return the same number, no message was in flight between them.
    pub(crate) fn idle(&self) -> Option<u64> {
        let clones = self.clones.load(Ordering::SeqCst);
        (Arc::strong_count(&self.clones) == 1).then_some(clones)
    }
}
