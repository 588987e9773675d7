//! The rules for messages that a stream's limits delete.
//!
//! A broker does not report this. But a message leaves a consumer's backlog only by a delivery or by its deletion.
//! So two observations of the backlog give a lower bound of the loss between them.

use std::time::Duration;

use crate::{
    broker::{ConsumerProgress, StreamWindow},
    problem::{Problem, ProblemKind},
    text::{counted, rough},
};

/// The time until the oldest message expires, if it has used half of its time.
pub(super) fn time_left(window: &StreamWindow) -> Option<Duration> {
    let age = window.oldest?;
    Some(window.max_age?.saturating_sub(age)).filter(|left| *left < age)
}

/// Reports messages that have used half of their time.
#[must_use]
pub fn expiring(progress: &ConsumerProgress) -> Option<Problem> {
    let (left, window) = progress
        .windows
        .iter()
        .filter_map(|it| Some((time_left(it)?, it)))
        .min_by_key(|(left, _)| *left)?;
    let (name, count) = (&progress.name, window.pending + window.ack_pending);
    let summary = format!(
        "consumer `{name}` has {} in stream `{}`, and the first expires in {}",
        counted(count, "message"),
        window.stream,
        rough(left)
    );
    Some(
        Problem::new(ProblemKind::MessagesExpiring, summary)
            .of_consumer(name)
            .with_count(count),
    )
}

/// The messages that were deleted between two observations. `has_expired` says that the time of the oldest one has ended.
pub(super) fn deleted(then: &StreamWindow, now: &StreamWindow, has_expired: bool) -> u64 {
    let Some(deliveries) = now
        .deliveries
        .checked_sub(then.deliveries)
        .filter(|_| then.generation == now.generation)
    else {
        return 0;
    };
    // The counts of stream and consumer are not of one moment, so a work queue can have deleted handled messages in between.
    let is_replaced = !now.deletes_handled && now.first_sequence > then.last_sequence;
    let remaining = |count| if is_replaced { 0 } else { count };
    let mut lost = then
        .pending
        .saturating_sub(deliveries + remaining(now.pending));
    // A delivered message is also acknowledged without another delivery, so it counts only after its deadline.
    if deliveries == 0 && has_expired {
        lost += then.ack_pending.saturating_sub(remaining(now.ack_pending));
    }
    lost.min(now.first_sequence.saturating_sub(then.first_sequence))
}

/// Whether messages have come and gone between two observations, without a delivery. They can have had other subjects.
pub(super) const fn has_unseen(then: &StreamWindow, now: &StreamWindow) -> bool {
    let unseen = now.first_sequence.saturating_sub(then.last_sequence + 1);
    let remaining = (now.last_sequence + 1).saturating_sub(now.first_sequence);
    !now.deletes_handled
        && unseen
            > now
                .deliveries
                .saturating_sub(then.deliveries + then.pending + remaining)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(
        [
            first_sequence,
            last_sequence,
            deliveries,
            pending,
            ack_pending,
        ]: [u64; 5],
    ) -> StreamWindow {
        StreamWindow {
            first_sequence,
            last_sequence,
            deliveries,
            pending,
            ack_pending,
            ..StreamWindow::default()
        }
    }

    #[test]
    fn only_deleted_messages_count() {
        let lost = |has_expired, now| deleted(&window([1, 20, 5, 10, 2]), &now, has_expired);
        assert_eq!(
            lost(false, window([21, 20, 15, 0, 0])),
            0,
            "all were delivered"
        );
        assert_eq!(
            lost(false, window([1, 20, 5, 0, 2])),
            0,
            "nothing was deleted"
        );
        assert_eq!(lost(false, window([9, 20, 5, 6, 0])), 4);
        assert_eq!(lost(true, window([9, 20, 5, 6, 0])), 6);
        assert_eq!(
            lost(false, window([21, 40, 8, 20, 0])),
            7,
            "new ones hide nothing"
        );
        let recreated = StreamWindow {
            generation: "another".to_owned(),
            ..window([21, 20, 5, 0, 0])
        };
        assert_eq!(lost(true, recreated), 0);
    }
}
