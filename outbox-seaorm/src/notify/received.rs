//! Passes on to this process what a listener has received, on any database.

use std::sync::atomic::Ordering;

use crate::{SeaOrm, state::notifier::Notification};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListenerState {
    Receiving,
    NotReceiving,
}

impl SeaOrm {
    /// Records whether notifications of other processes arrive. While they do not, this process polls more often.
    pub(super) fn set_receiving(&self, state: ListenerState) {
        let is_receiving = state == ListenerState::Receiving;
        self.inner
            .notifier
            .receiving
            .store(is_receiving, Ordering::Relaxed);
    }

    /// Wakes all tasks of this process that wait for this kind of notification.
    pub(super) fn wake_for(&self, notification: Notification) {
        match notification {
            Notification::Events => self.inner.notifier.events_committed.send_replace(()),
            Notification::Messages => self.inner.subscriptions.wake_all(),
        }
    }
}
