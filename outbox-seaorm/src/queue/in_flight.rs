//! Tells a test which messages are being delivered, since it must not change the clock meanwhile.

/// Each message has a clone, from before it is claimed until its delivery has ended. Without the feature `testing`, it is nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct InFlight {
    #[cfg(feature = "testing")]
    count: std::sync::Arc<()>,
}

#[cfg(feature = "testing")]
impl InFlight {
    /// Whether there are others.
    pub(crate) fn any(&self) -> bool {
        std::sync::Arc::strong_count(&self.count) > 1
    }
}
