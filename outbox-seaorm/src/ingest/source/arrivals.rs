//! Estimates when a message has reached the broker, from counts of the backlog.
//!
//! The age of a queue's first message tells operators how far a consumer is behind. A message stays in a bounded queue only for
//! a short time, so its age has to include its time in the broker.

use std::{collections::VecDeque, time::SystemTime};

/// One count per 10 s for a day. After that, later messages seem younger than they are.
const MAX_COUNTS: usize = 8640;

/// Per count: the number that the broker's last message will get, and the time. Both ascend.
#[derive(Debug, Default)]
pub(super) struct Arrivals(VecDeque<(u64, SystemTime)>);

impl Arrivals {
    /// Records that the messages up to the number `last` are in the broker at `time`.
    pub(super) fn counted(&mut self, last: u64, mut time: SystemTime) {
        // Earlier counts were too high if messages were deleted, or were for other consumers. The remaining messages are not younger.
        while let Some((_, earlier)) = self.0.pop_back_if(|(number, _)| *number > last) {
            time = earlier;
        }
        let has_new = self.0.back().is_none_or(|(earlier, _)| *earlier < last);
        if has_new && self.0.len() < MAX_COUNTS {
            self.0.push_back((last, time));
        }
    }

    /// The time of the first count that included the message. Call it with ascending numbers.
    pub(super) fn of(&mut self, number: u64) -> Option<SystemTime> {
        while self.0.front().is_some_and(|(last, _)| *last < number) {
            self.0.pop_front();
        }
        self.0.front().map(|(_, time)| *time)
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
