//! Lets the idle transfers of a process wake at the same time, so that they can share their statements.

use std::{sync::LazyLock, time::Duration};

use tokio::time::Instant;

/// Returns the next tick that is at least half a `period` away. All callers with the same period get the same ticks.
pub(super) fn next_tick(period: Duration) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let periods = (ORIGIN.elapsed() + period / 2).div_duration_f64(period);
    *ORIGIN + period.mul_f64(periods.ceil())
}
