//! Distinguishes lasting demand for connections from a few statements that happen to begin together.
//!
//! A pool grows only for lasting demand. Otherwise each burst of periodic statements would open connections.

use std::time::Duration;

use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(1);
/// Demand is lasting when callers have waited for a connection for this much time within one [`WINDOW`].
const LASTING: Duration = Duration::from_millis(100);
/// Each wait counts for at least this time. Many very short waits then also make the pool grow, because they raise the
/// latency under a steady load.
const SHORTEST_WAIT: Duration = Duration::from_millis(10);

/// Measures for how long at least one caller has waited for a connection.
#[derive(Default)]
pub(super) struct ConnectionDemand {
    window: Option<DemandWindow>,
}

struct DemandWindow {
    start: Instant,
    /// The end of the last recorded wait. Earlier time is not counted again, so waits that overlap count once.
    counted_until: Instant,
    waited: Duration,
}

impl ConnectionDemand {
    /// Records that a caller has waited from `since` until now.
    pub(super) fn record_wait(&mut self, since: Instant) {
        let now = Instant::now();
        self.window.take_if(|window| now - window.start > WINDOW);
        let window = self.window.get_or_insert(DemandWindow {
            start: since,
            counted_until: since,
            waited: Duration::ZERO,
        });
        let start = since.max(window.counted_until);
        let end = now.max(since + SHORTEST_WAIT).max(window.counted_until);
        window.waited += end - start;
        window.counted_until = end;
    }

    /// Returns whether the demand was lasting at the last recorded wait.
    pub(super) fn is_lasting(&self) -> bool {
        self.window
            .as_ref()
            .is_some_and(|window| window.waited >= LASTING)
    }
}
