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

/// The key of a pause of all components. No operator ends it.
const ALL: &str = "*";

fn find<'a>(paused: &'a BTreeMap<String, String>, component: &str) -> Option<&'a String> {
    paused.get(ALL).or_else(|| paused.get(component))
}

impl Pauses {
    /// Replaces the pauses of operators. Waiting tasks wake only if a pause has changed.
    pub(crate) fn replace(&self, paused: BTreeMap<String, String>) {
        self.0.send_if_modified(|known| {
            let is_changed = *known != paused && !known.contains_key(ALL);
            if is_changed {
                *known = paused;
            }
            is_changed
        });
    }

    /// Pauses all components until the process ends.
    pub(crate) fn pause_all(&self, why: &str) {
        self.0
            .send_replace([(ALL.to_owned(), why.to_owned())].into());
    }

    /// Returns the operator and the reason of the component's pause, or `None` if the component is not paused.
    pub(crate) fn of(&self, component: &str) -> Option<String> {
        find(&self.0.borrow(), component).cloned()
    }

    pub(crate) fn state(&self, component: &str) -> PauseState {
        match find(&self.0.borrow(), component) {
            Some(_) => PauseState::Paused,
            None => PauseState::NotPaused,
        }
    }

    pub(crate) async fn until_paused(&self, component: &str) {
        // The wait cannot fail, because `self` keeps the sender alive.
        let _ = self
            .0
            .subscribe()
            .wait_for(|paused| find(paused, component).is_some())
            .await;
    }

    pub(crate) async fn until_resumed(&self, component: &str) {
        let _ = self
            .0
            .subscribe()
            .wait_for(|paused| find(paused, component).is_none())
            .await;
    }
}
