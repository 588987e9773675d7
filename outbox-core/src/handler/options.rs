//! This module defines the options of a handler, with their defaults.

use std::time::Duration;

use crate::{policy::Backoff, store::Isolation};

/// Options of one handler: attempts, backoff and time-out.
///
/// Set them with `#[handler(max_attempts = 3, ..)]`. Override them with
/// [`Consumer::options`](crate::Consumer::options), for example in tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandlerOptions {
    /// See [`max_attempts`](Self::max_attempts).
    pub max_attempts: u32,
    /// See [`max_crashes`](Self::max_crashes).
    pub max_crashes: u32,
    /// See [`max_wait`](Self::max_wait).
    pub max_wait: Duration,
    /// See [`backoff`](Self::backoff).
    pub backoff: Backoff,
    /// See [`timeout`](Self::timeout).
    pub timeout: Duration,
    /// See [`isolation`](Self::isolation).
    pub isolation: Option<Isolation>,
}

impl HandlerOptions {
    /// Returns the default options.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            max_attempts: 20,
            max_wait: Duration::from_hours(24),
            max_crashes: 3,
            backoff: Backoff::exponential(Duration::from_secs(1), Duration::from_secs(300)),
            timeout: Duration::from_secs(60),
            isolation: None,
        }
    }

    /// The number of failures after which a message becomes a dead letter. Default 20. With the default backoff,
    /// that takes 29 to 59 minutes.
    #[must_use]
    pub const fn max_attempts(mut self, attempts: u32) -> Self {
        self.max_attempts = attempts;
        self
    }

    /// The number of crashes after which a message becomes a dead letter. A message that was running during two crashes
    /// of a process then runs alone, and only the crashes of these runs count. Default 3.
    #[must_use]
    pub const fn max_crashes(mut self, crashes: u32) -> Self {
        self.max_crashes = crashes;
        self
    }

    /// How long a message can wait for an [unavailable](crate::HandlerError::unavailable)
    /// service or for an [earlier version](crate::Context::is_next). Then it becomes a dead letter. Default 24 hours.
    #[must_use]
    pub const fn max_wait(mut self, wait: Duration) -> Self {
        self.max_wait = wait;
        self
    }

    /// The delay between attempts. Default: 1 s, doubling to 5 min, with jitter.
    ///
    /// While many messages of a consumer fail, the delays are longer, so that retries leave time for new messages.
    #[must_use]
    pub const fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// The time-out of one attempt. Default 60 s, at most a week. It starts with the handler, and excludes the wait
    /// for a connection and the commit.
    ///
    /// It applies at `.await` points: a handler that blocks its thread cannot be cancelled. Use
    /// [`Context::run_blocking`](crate::Context::run_blocking) for such work.
    ///
    /// PostgreSQL, MariaDB and MySQL end the handler's transaction when the transaction has been idle for five seconds
    /// longer than this time-out. That counts as a time-out.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// The isolation level of the handler's transactions: `tx`, `cx.begin()`, and the chunks of a long job. Default: that of
    /// the database.
    ///
    /// After a serialization failure, the message is retried without using an attempt.
    #[must_use]
    pub const fn isolation(mut self, level: Isolation) -> Self {
        self.isolation = Some(level);
        self
    }
}

impl Default for HandlerOptions {
    fn default() -> Self {
        Self::new()
    }
}
