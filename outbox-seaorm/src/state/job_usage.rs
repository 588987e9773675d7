//! Remembers which services of a store use cancellations.
//!
//! The statement that begins a handler's transaction is not prepared. A search for cancellations in that statement costs
//! PostgreSQL about as much as a further statement, so a service that never cancels leaves the search out. That is safe only
//! while a notification would report the service's first cancellation at once.

use std::collections::HashSet;

use outbox_core::store::OperatorState;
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

    /// Records the result of a query of `service`, which has begun during `watch`.
    pub(crate) fn observe(&self, service: &str, state: &OperatorState, watch: Option<Watch>) {
        let mut services = self.0.write();
        if state.has_jobs {
            services.using.insert(service.to_owned());
        } else if watch.is_some() && watch == services.current {
            services.checked.insert(service.to_owned());
        }
    }

    /// Records that this process or another one writes a cancellation for `service`.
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
