//! Tracks the application's calls of `begin`, `publish`, `cancel` and `commit`. Failed calls become a metric, a log
//! line and a problem in the health report.

use std::{error::Error, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    problem::{FailureRate, NextCall, Problem, ProblemKind},
    telemetry::{Chain, Metrics},
    text::rough,
};

/// A call counts as failed if its caller drops the future after waiting at least this long. For example, an HTTP
/// request often times out before the wait for a database connection does. The call is then dropped before it can
/// return an error, and the failure would go unnoticed.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);
/// The shortest time between two warnings about one kind of call.
const LOG_EVERY: Duration = Duration::from_secs(30);

/// The recent successes and failures of one kind of call.
#[derive(Debug)]
pub(crate) struct CallTracker {
    name: &'static str,
    metrics: Metrics,
    rate: Mutex<FailureRate>,
    logged_at: Mutex<Option<Instant>>,
}

/// One tracker per kind of call, so that a `begin` that works does not hide a `publish` that fails.
#[derive(Debug)]
pub(crate) struct BusCalls {
    pub(crate) begin: CallTracker,
    pub(crate) publish: CallTracker,
    pub(crate) cancel: CallTracker,
    pub(crate) commit: CallTracker,
}

impl Default for BusCalls {
    fn default() -> Self {
        Self::new(&Metrics::default())
    }
}

impl BusCalls {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let call = |name| CallTracker {
            name,
            metrics: metrics.clone(),
            rate: Mutex::default(),
            logged_at: Mutex::default(),
        };
        Self {
            begin: call("begin"),
            publish: call("publish"),
            cancel: call("cancel"),
            commit: call("commit"),
        }
    }

    const fn all(&self) -> [&CallTracker; 4] {
        [&self.begin, &self.publish, &self.cancel, &self.commit]
    }

    /// Creates the counters of failures at zero.
    pub(crate) fn declared(self) -> Self {
        for call in self.all() {
            call.metrics.operation_exists(call.name);
        }
        self
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.all().into_iter().filter_map(CallTracker::problem)
    }
}

impl CallTracker {
    pub(crate) fn start(&self) -> TrackedCall<'_> {
        TrackedCall {
            call: self,
            began: Some(Instant::now()),
        }
    }

    fn problem(&self) -> Option<Problem> {
        let who = format!("the application's `{}`", self.name);
        let now = Instant::now();
        let problem = self.rate.lock().problem(
            now,
            ProblemKind::OperationFailing,
            &who,
            NextCall::Unknown,
        )?;
        Some(problem.about(self.name))
    }

    fn failed(&self, began: Instant, error: &str) {
        self.metrics.operation_failed(self.name);
        self.rate
            .lock()
            .failed(Instant::now(), began.elapsed(), error);
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_EVERY)
            && let Some(problem) = self.problem()
        {
            *logged_at = Some(Instant::now());
            tracing::warn!("{problem}");
        }
    }
}

/// A call in progress. Dropping this guard before [`end`](Self::end) means that the caller has abandoned the call.
pub(crate) struct TrackedCall<'a> {
    call: &'a CallTracker,
    /// The start of the call. The value is `None` after the call has ended.
    began: Option<Instant>,
}

impl TrackedCall<'_> {
    pub(crate) fn end<T, E: Error + 'static>(mut self, result: Result<T, E>) -> Result<T, E> {
        match (self.began.take(), &result) {
            (Some(began), Err(error)) => self.call.failed(began, &Chain(error).to_string()),
            _ => self.call.rate.lock().succeeded(),
        }
        result
    }
}

impl Drop for TrackedCall<'_> {
    fn drop(&mut self) {
        if let Some(began) = self
            .began
            .filter(|began| began.elapsed() >= ABANDONED_AFTER)
        {
            self.call.failed(
                began,
                &format!("its caller gave up after {}", rough(began.elapsed())),
            );
        }
    }
}
