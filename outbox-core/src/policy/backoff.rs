//! This module computes the delay before the next attempt.

use std::time::Duration;

/// The longest delay, so that adding it to an `Instant` cannot overflow.
const LONGEST: Duration = Duration::from_hours(24 * 365);

/// The delay before the next attempt.
///
/// Each delay is random, between half of the computed delay and all of it. So messages that failed at the same time are
/// not retried at the same time.
///
/// ```
/// use std::time::Duration;
/// # extern crate outbox_core as outbox;
/// use outbox::Backoff;
///
/// let backoff = Backoff::exponential(Duration::from_secs(1), Duration::from_secs(300));
/// assert_eq!(backoff.base(1), Duration::from_secs(1));
/// assert_eq!(backoff.base(4), Duration::from_secs(8));
/// assert_eq!(backoff.base(u32::MAX), Duration::from_secs(300));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    factor: u32,
}

impl Backoff {
    /// A delay that starts at `initial` and doubles after each failure, up to `max`.
    #[must_use]
    pub const fn exponential(initial: Duration, max: Duration) -> Self {
        Self {
            initial,
            max,
            factor: 2,
        }
    }

    /// The same delay after each failure.
    #[must_use]
    pub const fn fixed(delay: Duration) -> Self {
        Self {
            initial: delay,
            max: delay,
            factor: 1,
        }
    }

    /// Returns the delay after this number of failures, without the random part. Pass 1 for the delay after the first
    /// failure.
    #[must_use]
    pub fn base(&self, failures: u32) -> Duration {
        let doublings = failures.saturating_sub(1);
        let factor = self.factor.checked_pow(doublings).unwrap_or(u32::MAX);
        self.initial
            .checked_mul(factor)
            .unwrap_or(self.max)
            .min(self.max)
            .min(LONGEST)
    }

    /// Returns the delay after this number of failures. Pass 1 for the delay after the first failure. The delay is
    /// random, between half of [`base`](Self::base) and all of it.
    #[must_use]
    pub fn delay(&self, failures: u32) -> Duration {
        let base = self.base(failures);
        base.mul_f64(0.5 + fastrand::f64() / 2.0)
    }

    /// Returns the row for `check_settings` that validates this backoff: a condition and its error text.
    pub(crate) fn rule(&self) -> (bool, &'static str) {
        (
            self.initial <= self.max,
            "the first delay of `backoff` must not exceed its longest one",
        )
    }
}

impl Default for Backoff {
    /// One second, doubling up to five minutes.
    fn default() -> Self {
        Self::exponential(Duration::from_secs(1), Duration::from_mins(5))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_spread_over_the_upper_half_of_the_base() {
        fastrand::seed(1);
        let backoff = Backoff::fixed(Duration::from_secs(100));
        let seconds: Vec<_> = (0..1000).map(|_| backoff.delay(1).as_secs()).collect();
        assert_eq!(seconds.iter().min(), Some(&50));
        assert_eq!(seconds.iter().max(), Some(&99));
    }

    #[test]
    fn no_delay_exceeds_a_year() {
        let year = Duration::from_hours(8760);
        assert_eq!(Backoff::fixed(Duration::MAX).base(1), year);
    }

    #[test]
    fn the_first_delay_must_not_exceed_the_longest() {
        let second = Duration::from_secs(1);
        let (is_valid, _) = Backoff::exponential(second, second).rule();
        assert!(is_valid);
        let (is_valid, error) = Backoff::exponential(2 * second, second).rule();
        assert!(!is_valid);
        assert!(error.contains("`backoff`"));
    }

    #[test]
    fn never_above_the_cap_nor_below_half_of_the_base() {
        let backoff = Backoff::exponential(Duration::from_hours(24), Duration::from_hours(48));
        for failures in [1, 2, 31, 32, 63, 64, 500, u32::MAX] {
            let delay = backoff.delay(failures);
            assert!(delay <= Duration::from_hours(48));
            assert!(delay >= backoff.base(failures) / 2);
        }
    }
}
