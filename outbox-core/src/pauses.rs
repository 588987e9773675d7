//! This module keeps a process's copy of the consumers and relays that operators have paused.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::watch;

/// Whether an operator has paused a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PauseState {
    Paused,
    NotPaused,
}

/// The paused components. Each key is a component's text, such as `consumer mails`. Its value names the operator and
/// the reason.
#[derive(Debug, Clone)]
pub(crate) struct Pauses(Arc<watch::Sender<BTreeMap<String, String>>>);

impl Default for Pauses {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::default()))
    }
}

impl Pauses {
    /// Replaces all pauses. Waiting tasks wake only if a pause has changed.
    pub(crate) fn replace(&self, paused: BTreeMap<String, String>) {
        self.0.send_if_modified(|known| {
            let changed = *known != paused;
            *known = paused;
            changed
        });
    }

    /// Returns the operator and the reason of the component's pause, or `None` if the component is not paused.
    pub(crate) fn of(&self, component: &str) -> Option<String> {
        self.0.borrow().get(component).cloned()
    }

    pub(crate) fn state(&self, component: &str) -> PauseState {
        if self.0.borrow().contains_key(component) {
            PauseState::Paused
        } else {
            PauseState::NotPaused
        }
    }

    pub(crate) async fn until_paused(&self, component: &str) {
        // The wait cannot fail, because `self` keeps the sender alive.
        let _ = self
            .0
            .subscribe()
            .wait_for(|paused| paused.contains_key(component))
            .await;
    }

    pub(crate) async fn until_resumed(&self, component: &str) {
        let _ = self
            .0
            .subscribe()
            .wait_for(|paused| !paused.contains_key(component))
            .await;
    }
}
