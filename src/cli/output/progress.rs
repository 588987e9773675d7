//! Reports the progress of long work, with its measured rate.

use std::time::{Duration, Instant};

use super::{format, note, text::dim};

const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct ProgressReporter {
    total: u64,
    /// The time of the last report.
    reported_at: Instant,
    /// The number of finished items at the last report.
    reported_done: u64,
}

impl ProgressReporter {
    pub(crate) fn new(done: u64, total: u64) -> Self {
        Self {
            total,
            reported_at: Instant::now(),
            reported_done: done,
        }
    }

    /// Reports that `done` items are finished. Prints nothing if the last report is recent.
    pub(crate) fn update(&mut self, done: u64) {
        let elapsed = self.reported_at.elapsed();
        let total = self.total;
        if elapsed < INTERVAL {
            return;
        }
        let rate = done.saturating_sub(self.reported_done) as f64 / elapsed.as_secs_f64();
        self.reported_at = Instant::now();
        self.reported_done = done;
        // At a rate of zero, the division gives no finite time, and the conversion fails. The note then says "waiting"
        // instead of an estimate.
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
