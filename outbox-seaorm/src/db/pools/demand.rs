//! Tells lasting demand for connections from a few statements that begin at the same time.

use std::time::Duration;

use tokio::time::Instant;

/// Demand lasts if callers have waited during so much of one window.
const LASTING: Duration = Duration::from_millis(100);
/// Each wait counts at least so long, because many short waits raise the latency of a steady flow.
const SHORTEST: Duration = Duration::from_millis(10);
const WINDOW: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Demand {
    /// The start of the window, and the end of the last wait in it.
    window: Option<(Instant, Instant)>,
    waited: Duration,
}

impl Demand {
    /// Records that a caller has waited from `since` until now. Returns whether the demand lasts.
    pub(super) fn record(&mut self, since: Instant) -> bool {
        let now = Instant::now();
        if self
            .window
            .take_if(|(start, _)| now - *start > WINDOW)
            .is_some()
        {
            self.waited = Duration::ZERO;
        }
        let (_, counted_to) = self.window.get_or_insert((since, since));
        let end = now.max(since + SHORTEST).max(*counted_to);
        self.waited += end - since.max(std::mem::replace(counted_to, end));
        self.waited >= LASTING
    }
}
