//! Remembers which services of a store use cancellations.
//!
//! A service that never cancels leaves out the search for cancellations before each handler. That is safe only while a notification
//! would report the service's first cancellation at once.

use std::collections::HashSet;

use parking_lot::RwLock;

/// The `kind` of a row of `outbox_job` that requests a cancellation.
pub(crate) const MARK: &str = "mark";

#[derive(Debug, Default)]
pub(crate) struct JobUsage(RwLock<Services>);

#[derive(Debug, Default)]
struct Services {
    /// No service leaves this set, so a poll cannot undo what an open transaction has announced.
    using: HashSet<String>,
    /// The services that have read `outbox_job` during the current watch.
    checked: HashSet<String>,
    current: Option<Watch>,
    #[cfg(feature = "postgres")]
    watches: u64,
}

/// Identifies a time during which the listener has been connected after its `LISTEN`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "postgres"), allow(dead_code))]
pub(crate) struct Watch(u64);

impl JobUsage {
    pub(crate) fn current_watch(&self) -> Option<Watch> {
        self.0.read().current
    }

    /// Records that a query, which has begun during `watch`, has found no cancellation of `service`.
    pub(crate) fn observe_no_mark(&self, service: &str, watch: Option<Watch>) {
        let mut services = self.0.write();
        if watch.is_some() && watch == services.current {
            services.checked.insert(service.to_owned());
        }
    }

    /// Records that this process or another one writes or has written a cancellation for `service`.
    pub(crate) fn announce(&self, service: &str) {
        self.0.write().using.insert(service.to_owned());
    }

    /// Records that notifications of cancellations arrive, until the returned guard is dropped.
    #[cfg(feature = "postgres")]
    pub(crate) fn watch(&self) -> WatchGuard<'_> {
        let mut services = self.0.write();
        services.watches += 1;
        services.current = Some(Watch(services.watches));
        WatchGuard(self)
    }

    pub(crate) fn may_have_cancellations(&self, service: &str) -> bool {
        let services = self.0.read();
        services.using.contains(service) || !services.checked.contains(service)
    }
}

#[cfg(feature = "postgres")]
pub(crate) struct WatchGuard<'a>(&'a JobUsage);

#[cfg(feature = "postgres")]
impl Drop for WatchGuard<'_> {
    fn drop(&mut self) {
        let mut services = self.0.0.write();
        services.current = None;
        services.checked.clear();
    }
}
