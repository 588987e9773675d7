//! Measures how many events the relay publishes per minute. Each renewal of the lease stores the rate for operators.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

const MINUTE: Duration = Duration::from_mins(1);

/// The samples of the last minute, oldest first, and one sample from before that minute.
#[derive(Debug)]
pub(super) struct ThroughputMeter(VecDeque<PublishedSample>);

/// The total number of events that the engine had published at one time.
#[derive(Debug)]
struct PublishedSample {
    published: u64,
    at: Instant,
}

impl ThroughputMeter {
    pub(super) fn new(now: Instant) -> Self {
        Self(VecDeque::from([PublishedSample {
            published: 0,
            at: now,
        }]))
    }

    /// Adds the current total of published events, and returns the number of events in the last minute.
    pub(super) fn sample(&mut self, published: u64, now: Instant) -> u32 {
        self.0.push_back(PublishedSample { published, at: now });
        while let Some(second) = self.0.get(1)
            && now - second.at >= MINUTE
        {
            self.0.pop_front();
        }
        let Some(oldest) = self.0.front() else {
            return 0;
        };
        // Samples are taken at each renewal of the lease. With a long lease, the oldest sample is therefore much older
        // than a minute, and the count is scaled down to one minute.
        let millis = (now - oldest.at).max(MINUTE).as_millis();
        let per_minute = u128::from(published - oldest.published) * MINUTE.as_millis() / millis;
        per_minute.try_into().unwrap_or(u32::MAX)
    }
}
