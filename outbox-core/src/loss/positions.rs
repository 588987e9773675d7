//! This module compares two observations of a consumer's position in a stream. All functions are pure.
//!
//! A broker does not report that a stream's limit on age or size has deleted a message. But a consumer's position
//! passes each of its messages either by a delivery, or because the message was deleted. So passed messages without a
//! delivery are lost. The size of the backlog does not show a loss, because new messages replace the lost ones.

use std::time::Duration;

use super::expiry;
use crate::{broker::StreamWindow, periods::Periods};

/// Whether any process has read a consumer between two observations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadActivity {
    /// A process has read the consumer.
    Read,
    /// No process is known to have read the consumer.
    Unread,
}

/// Two observations of one stream: `then` is the earlier one, and `now` is the later one.
pub(super) struct Interval<'a> {
    pub(super) then: &'a StreamWindow,
    pub(super) now: &'a StreamWindow,
    pub(super) elapsed: Duration,
    pub(super) activity: ReadActivity,
}

impl Interval<'_> {
    /// Returns a lower bound of the consumer's messages that were deleted before they were handled.
    pub(super) fn lost(&self) -> u64 {
        let Some(deliveries) = self.deliveries() else {
            return 0;
        };
        let skipped = self.passed().saturating_sub(deliveries);
        let undelivered = skipped.max(self.lost_at_standstill());
        let lost = undelivered + self.expired_in_flight();
        lost.min(self.deletions())
    }

    /// Returns whether the stream has deleted messages that the consumer may have needed. The loss is not certain,
    /// because the deleted messages can have had other subjects, or can have been handled.
    pub(super) fn may_have_lost(&self) -> bool {
        let Some(deliveries) = self.deliveries().filter(|_| self.deletions() > 0) else {
            return self.was_unread() && self.has_unseen();
        };
        self.is_overtaken(deliveries)
            || self.is_thinned_out(deliveries)
            || self.was_unread() && self.has_unseen()
    }

    const fn was_unread(&self) -> bool {
        matches!(self.activity, ReadActivity::Unread)
    }

    /// Returns the number of deliveries between the two observations, or `None` if the observations cannot be compared.
    fn deliveries(&self) -> Option<u64> {
        let deliveries = self.now.deliveries.checked_sub(self.then.deliveries);
        deliveries.filter(|_| self.then.generation == self.now.generation)
    }

    /// Returns the number of messages, of any subject, that have left the stream between the two observations.
    fn deletions(&self) -> u64 {
        let deleted = |window: &StreamWindow| window.last_sequence.saturating_sub(window.messages);
        deleted(self.now).saturating_sub(deleted(self.then))
    }

    /// Returns a lower bound of the consumer's messages that lie between its old position and its new position.
    fn passed(&self) -> u64 {
        let Self { then, now, .. } = self;
        let start = position(then);
        // Messages that arrived after the first observation can be for other consumers. They are counted only if the
        // consumer gets all subjects of the stream.
        let counts_arrivals = then.is_unfiltered && now.is_unfiltered && !now.deletes_handled;
        let end = if counts_arrivals {
            position(now)
        } else {
            position(now).min(then.last_sequence)
        };
        let ahead = then.last_sequence.saturating_sub(start);
        let of_others = ahead.saturating_sub(then.pending);
        end.saturating_sub(start + of_others)
    }

    /// Returns a lower bound of the lost messages in one case: the consumer got no delivery between the observations,
    /// but the message that it would have got next has left the stream. Returns 0 in all other cases.
    fn lost_at_standstill(&self) -> u64 {
        let Self { then, now, .. } = self;
        let Some(next) = then.oldest_sequence.filter(|_| then.ack_pending == 0) else {
            return 0;
        };
        let is_next_deleted = now.pending == 0 || now.oldest_sequence > Some(next);
        // A work queue is a stream that deletes acknowledged messages. An observation reads the consumer and the stream
        // with two requests. So a message that was handled between these requests looks deleted without a delivery.
        let is_certain = !now.deletes_handled || self.has_expired() || now.pending == 0;
        if self.deliveries() == Some(0) && is_next_deleted && is_certain {
            return then.pending.saturating_sub(now.pending).max(1);
        }
        0
    }

    /// Returns the number of delivered messages that the age limit has deleted before their acknowledgement.
    ///
    /// An acknowledgement also lowers `ack_pending` without a new delivery. So a decrease counts as a loss only after
    /// the oldest message has reached the age limit.
    fn expired_in_flight(&self) -> u64 {
        if self.deliveries() == Some(0) && self.has_expired() {
            return self.then.ack_pending.saturating_sub(self.now.ack_pending);
        }
        0
    }

    /// Returns whether the consumer's oldest message has reached the stream's age limit since the first observation.
    fn has_expired(&self) -> bool {
        expiry::time_left(self.then).is_some_and(|left| left <= self.elapsed)
    }

    /// Returns whether the stream has deleted the oldest message of a consumer that was too far behind to have handled
    /// that message in time.
    fn is_overtaken(&self, deliveries: u64) -> bool {
        let Self { then, now, .. } = self;
        let is_deleted = then
            .oldest_sequence
            .is_some_and(|oldest| oldest < now.first_sequence);
        // Under these conditions `passed` is exact, so `lost` would have found any loss.
        let is_exact = then.is_unfiltered && then.ack_pending == 0 && !now.deletes_handled;
        let has_waited = then.oldest > Some(Periods::current().consumer_watch);
        let is_behind = !now.deletes_handled && (then.pending > deliveries || has_waited);
        is_deleted && !is_exact && (is_behind || self.has_expired())
    }

    /// Returns whether the stream's limit on messages per subject may have deleted unread messages. The sign is that
    /// the consumer's deliveries and backlog together have grown by less than the stream has received.
    const fn is_thinned_out(&self, deliveries: u64) -> bool {
        let Self { then, now, .. } = self;
        let Some(limit) = now.max_per_subject else {
            return false;
        };
        let arrivals = now.last_sequence.saturating_sub(then.last_sequence);
        let is_incomplete = then.pending + arrivals > deliveries + now.pending;
        // A subject loses an unread message only when the stream has `limit` later messages of that subject.
        let is_slow = then.pending > deliveries && deliveries + now.pending >= limit;
        let was_unread_at_limit = self.was_unread() && now.pending >= limit;
        is_incomplete && (is_slow || was_unread_at_limit)
    }

    /// Returns whether messages were stored and deleted again between the two observations, without a delivery.
    const fn has_unseen(&self) -> bool {
        let Self { then, now, .. } = self;
        let unseen = now.first_sequence.saturating_sub(then.last_sequence + 1);
        let remaining = (now.last_sequence + 1).saturating_sub(now.first_sequence);
        let explained = then.deliveries + then.pending + remaining;
        !now.deletes_handled && unseen > now.deliveries.saturating_sub(explained)
    }
}

/// Returns the sequence up to which each message was either delivered to the consumer or deleted.
fn position(window: &StreamWindow) -> u64 {
    // A work queue deletes acknowledged messages, so its first sequence also advances without a loss. An observation
    // reads the first sequence later than the count of deliveries. A message that was handled in between would look
    // lost, so the first sequence is not used here.
    if window.deletes_handled {
        return window.delivered_sequence;
    }
    let deleted = window.first_sequence.saturating_sub(1);
    window.delivered_sequence.max(deleted)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a stream with the messages `first..=last`, all of which the consumer wants. The consumer has handled the
    /// messages up to `delivered`.
    fn window(first: u64, last: u64, delivered: u64, deliveries: u64) -> StreamWindow {
        let next = first.max(delivered + 1);
        StreamWindow {
            first_sequence: first,
            last_sequence: last,
            messages: last + 1 - first,
            delivered_sequence: delivered,
            oldest_sequence: (next <= last).then_some(next),
            deliveries,
            pending: last + 1 - next,
            is_unfiltered: true,
            ..StreamWindow::default()
        }
    }

    /// Changes a window so that every second message of its stream has another subject.
    fn mixed(window: StreamWindow) -> StreamWindow {
        StreamWindow {
            pending: window.pending / 2,
            is_unfiltered: false,
            ..window
        }
    }

    fn compare(then: &StreamWindow, now: &StreamWindow) -> (u64, bool) {
        let interval = Interval {
            then,
            now,
            elapsed: Duration::from_secs(20),
            activity: ReadActivity::Read,
        };
        (interval.lost(), interval.may_have_lost())
    }

    #[test]
    fn delivered_messages_are_no_loss() {
        let then = || window(1, 20, 10, 10);
        assert_eq!(compare(&then(), &window(21, 40, 40, 40)), (0, false));
        assert_eq!(compare(&then(), &window(11, 40, 10, 10)), (0, false));
        let caught_up = mixed(window(31, 40, 40, 25));
        assert_eq!(compare(&mixed(then()), &caught_up), (0, false));
    }

    #[test]
    fn new_messages_hide_no_loss() {
        let then = window(1, 100, 0, 0);
        let now = window(11, 110, 0, 0);
        assert_eq!(compare(&then, &now).0, 10);
        assert_eq!(compare(&mixed(then), &mixed(now)).0, 1);
    }

    #[test]
    fn a_slow_consumer_reports_what_it_has_skipped() {
        let then = window(1, 100, 0, 0);
        let now = window(31, 130, 30, 10);
        assert_eq!(compare(&then, &now).0, 20);
        assert_eq!(compare(&mixed(then), &mixed(now)), (0, true));
    }

    #[test]
    fn a_burst_between_two_observations_is_found() {
        let then = window(1, 10, 10, 10);
        let now = window(61, 110, 110, 70);
        assert_eq!(compare(&then, &now).0, 40);
    }

    #[test]
    fn a_limit_per_subject_takes_nothing_from_a_small_backlog() {
        let after_a_restart = |pending| {
            let now = StreamWindow {
                max_per_subject: Some(20),
                messages: 40,
                pending,
                ..mixed(window(1, 100, 10, 5))
            };
            let interval = Interval {
                then: &mixed(window(1, 10, 10, 5)),
                now: &now,
                elapsed: Duration::from_secs(20),
                activity: ReadActivity::Unread,
            };
            interval.may_have_lost()
        };
        assert!(!after_a_restart(1));
        assert!(after_a_restart(20));
    }

    #[test]
    fn a_durable_that_was_created_again_is_not_compared() {
        let recreated = StreamWindow {
            generation: "another".to_owned(),
            ..window(21, 40, 40, 20)
        };
        assert_eq!(compare(&window(1, 20, 10, 10), &recreated), (0, false));
    }
}
