//! Observes the application's calls of a bus, so that their failures are a metric, a log line and a problem.

use std::{error::Error, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    problem::{FailureRate, NextCall, Problem, ProblemKind},
    telemetry::{self, Chain},
    text::rough,
};

/// A call that is dropped after this time has failed. The time-out of a request is often shorter than that of the pool.
const GIVEN_UP: Duration = Duration::from_secs(1);
const LOG_EVERY: Duration = Duration::from_secs(30);

/// One kind of call. The kinds are counted apart, so that a `begin` that works does not hide a `publish` that fails.
#[derive(Debug)]
pub(crate) struct Call {
    name: &'static str,
    rate: Mutex<FailureRate>,
    logged_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
pub(crate) struct BusCalls {
    pub(crate) begin: Call,
    pub(crate) publish: Call,
    pub(crate) cancel: Call,
    pub(crate) commit: Call,
}

impl Default for BusCalls {
    fn default() -> Self {
        let call = |name| Call {
            name,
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
}

impl BusCalls {
    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        [&self.begin, &self.publish, &self.cancel, &self.commit]
            .into_iter()
            .filter_map(Call::problem)
    }
}

impl Call {
    pub(crate) fn start(&self) -> Started<'_> {
        Started {
            call: self,
            at: Some(Instant::now()),
        }
    }

    fn problem(&self) -> Option<Problem> {
        let who = format!("the application's `{}`", self.name);
        Some(
            self.rate
                .lock()
                .problem(
                    Instant::now(),
                    ProblemKind::OperationFailing,
                    &who,
                    NextCall::Unknown,
                )?
                .about(self.name),
        )
    }

    fn failed(&self, began: Instant, error: &str) {
        telemetry::operation_failed(self.name);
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

/// A call that runs.
pub(crate) struct Started<'a> {
    call: &'a Call,
    /// `None` after its end.
    at: Option<Instant>,
}

impl Started<'_> {
    pub(crate) fn end<T, E: Error + 'static>(mut self, result: Result<T, E>) -> Result<T, E> {
        match (self.at.take(), &result) {
            (Some(began), Err(error)) => self.call.failed(began, &Chain(error).to_string()),
            _ => self.call.rate.lock().succeeded(),
        }
        result
    }
}

impl Drop for Started<'_> {
    fn drop(&mut self) {
        if let Some(began) = self.at.filter(|at| at.elapsed() >= GIVEN_UP) {
            self.call.failed(
                began,
                &format!("its caller gave up after {}", rough(began.elapsed())),
            );
        }
    }
}
