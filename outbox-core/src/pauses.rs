//! The consumers and relays that operators have paused, as this process knows them.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::watch;

/// By their names in the audit log, with who paused them and why.
#[derive(Debug, Clone)]
pub(crate) struct Pauses(Arc<watch::Sender<BTreeMap<String, String>>>);

impl Default for Pauses {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::default()))
    }
}

impl Pauses {
    pub(crate) fn replace(&self, paused: BTreeMap<String, String>) {
        self.0.send_if_modified(|known| {
            let changed = *known != paused;
            *known = paused;
            changed
        });
    }

    /// Who paused it, and why.
    pub(crate) fn of(&self, part: &str) -> Option<String> {
        self.0.borrow().get(part).cloned()
    }

    pub(crate) async fn until_paused(&self, part: &str) {
        // The sender lives as long as `self`.
        let _ = self
            .0
            .subscribe()
            .wait_for(|paused| paused.contains_key(part))
            .await;
    }

    pub(crate) async fn until_resumed(&self, part: &str) {
        let _ = self
            .0
            .subscribe()
            .wait_for(|paused| !paused.contains_key(part))
            .await;
    }
}
