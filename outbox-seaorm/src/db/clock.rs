//! Defines the store's clock, and converts times and durations to and from microseconds.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, SystemTime},
};

/// The clock from which outbox takes the current time, for example for leases and due times.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub enum Clock {
    /// The database's clock. All processes then use one clock, even if the clocks of their hosts differ.
    #[default]
    Database,
    /// A clock that a test sets.
    Manual(ManualClock),
}

/// A clock for tests. It changes only when you call [`advance`](Self::advance) or [`set`](Self::set). All clones are
/// the same clock.
///
/// ```
/// use std::time::Duration;
/// # mod outbox { pub use outbox_seaorm as store; }
/// use outbox::store::ManualClock;
///
/// let clock = ManualClock::default();
/// let start = clock.now();
/// clock.advance(Duration::from_secs(90));
/// assert_eq!(clock.now(), start + Duration::from_secs(90));
/// ```
#[derive(Debug, Clone)]
pub struct ManualClock(Arc<AtomicI64>);

impl ManualClock {
    /// Creates a clock that is set to `now`, in whole microseconds.
    #[must_use]
    pub fn new(now: SystemTime) -> Self {
        Self(Arc::new(AtomicI64::new(time_micros(now))))
    }

    /// The time of the clock.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        moment(self.micros())
    }

    /// Moves the clock forward.
    pub fn advance(&self, by: Duration) {
        self.0.fetch_add(duration_micros(by), Ordering::SeqCst);
    }

    /// Sets the clock. It can also go back.
    pub fn set(&self, now: SystemTime) {
        self.0.store(time_micros(now), Ordering::SeqCst);
    }

    pub(crate) fn micros(&self) -> i64 {
        self.0.load(Ordering::SeqCst)
    }
}

impl Default for ManualClock {
    /// A clock that shows the present.
    fn default() -> Self {
        Self::new(SystemTime::now())
    }
}

/// Converts `moment` to microseconds since 1970.
pub(crate) fn time_micros(moment: SystemTime) -> i64 {
    let since = moment.duration_since(SystemTime::UNIX_EPOCH);
    i64::try_from(since.unwrap_or_default().as_micros()).unwrap_or(i64::MAX)
}

/// Converts microseconds since 1970 to a time. A negative number becomes the start of 1970.
pub(crate) fn moment(micros: i64) -> SystemTime {
    let since = Duration::from_micros(micros.try_into().unwrap_or_default());
    SystemTime::UNIX_EPOCH + since
}

/// Converts a duration to microseconds. The result is at most a hundred years, which every database can add to a date.
pub(crate) fn duration_micros(duration: Duration) -> i64 {
    const CENTURY: i64 = 100 * 366 * 86_400 * 1_000_000;
    i64::try_from(duration.as_micros())
        .unwrap_or(CENTURY)
        .min(CENTURY)
}

/// Converts microseconds to a duration. A negative number becomes zero.
pub(crate) fn to_duration(micros: i64) -> Duration {
    Duration::from_micros(u64::try_from(micros).unwrap_or(0))
}
