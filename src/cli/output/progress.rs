//! Reports the progress of long work, with its measured rate.

use std::time::{Duration, Instant};

use super::{format, note, text::dim};

const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Progress {
    total: u64,
    /// The time and the count of the last report.
    last: (Instant, u64),
}

impl Progress {
    pub(crate) fn new(done: u64, total: u64) -> Self {
        Self {
            total,
            last: (Instant::now(), done),
        }
    }

    /// Prints nothing if the last report is recent.
    pub(crate) fn update(&mut self, done: u64) {
        let (elapsed, total) = (self.last.0.elapsed(), self.total);
        if elapsed < INTERVAL {
            return;
        }
        let rate = done.saturating_sub(self.last.1) as f64 / elapsed.as_secs_f64();
        self.last = (Instant::now(), done);
        let left = Duration::try_from_secs_f64(total.saturating_sub(done) as f64 / rate);
        note(dim(match left {
            Ok(left) if done < total => format!(
                "{done} of {total}, {rate:.1} per second, about {} left",
                format::duration(left)
            ),
            _ => format!("{done} of {total}, waiting"),
        }));
    }
}
