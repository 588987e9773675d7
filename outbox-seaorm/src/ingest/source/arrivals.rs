//! Estimates when a message has reached the broker, from counts of the backlog.
//!
//! The age of a queue's first message tells operators how far a consumer is behind. A message stays in a bounded queue
//! only for a short time, so its age has to include its time in the broker.

use std::{collections::VecDeque, time::SystemTime};

/// The largest number of backlog counts that are remembered: one per 10 s for a day. Further counts are dropped, so the
/// messages that they cover seem younger than they are.
const MAX_COUNTS: usize = 8640;

/// The remembered counts of one consumer's backlog in the broker. Both `last_seq` and `time` ascend.
#[derive(Debug, Default)]
pub(super) struct Arrivals(VecDeque<ArrivalCount>);

/// The observation that the broker had all messages up to the number `last_seq` at `time`.
#[derive(Debug)]
struct ArrivalCount {
    last_seq: u64,
    time: SystemTime,
}

impl Arrivals {
    /// Records that the messages up to the number `last_seq` are in the broker at `time`.
    pub(super) fn counted(&mut self, last_seq: u64, mut time: SystemTime) {
        // An earlier count was too high if it included messages that were deleted or were for other consumers. The new
        // count replaces that count and keeps its time, because the remaining messages were already there.
        while let Some(too_high) = self.0.pop_back_if(|count| count.last_seq > last_seq) {
            time = too_high.time;
        }
        let has_new = self.0.back().is_none_or(|count| count.last_seq < last_seq);
        if has_new && self.0.len() < MAX_COUNTS {
            self.0.push_back(ArrivalCount { last_seq, time });
        }
    }

    /// Returns the time of the first count that included the message `number`.
    ///
    /// The numbers of successive calls must ascend, because each call discards the earlier counts.
    pub(super) fn of(&mut self, number: u64) -> Option<SystemTime> {
        while self.0.front().is_some_and(|count| count.last_seq < number) {
            self.0.pop_front();
        }
        self.0.front().map(|count| count.time)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_message_is_as_old_as_the_first_count_that_included_it() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let mut arrivals = Arrivals::default();
        for (last, seconds) in [(100, 1), (200, 2), (190, 3), (300, 4)] {
            arrivals.counted(last, at(seconds));
        }
        let times = [100, 101, 190, 191, 301].map(|number| arrivals.of(number));
        assert_eq!(
            times,
            [Some(1), Some(2), Some(2), Some(4), None].map(|it| it.map(at))
        );
    }
}
