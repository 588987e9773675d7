//! This module logs an outage without flooding the log, and formats errors for log lines.

use std::{
    fmt,
    time::{Duration, Instant},
};

use super::metrics::Metrics;
use crate::{redact::redact, text::one_line};

/// The shortest time between two warnings about one outage.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Logs the failures of one repeated operation: the first failure, a reminder at intervals, and the recovery.
#[derive(Debug)]
pub(crate) struct OutageLog {
    operation: &'static str,
    metrics: Metrics,
    since: Option<Instant>,
    logged: Option<Instant>,
    failures: u64,
}

impl OutageLog {
    pub(crate) fn new(operation: &'static str, metrics: &Metrics) -> Self {
        Self {
            operation,
            metrics: metrics.clone(),
            since: None,
            logged: None,
            failures: 0,
        }
    }

    /// Counts a failure of the operation, and logs a warning unless the last warning is recent.
    pub(crate) fn failed(&mut self, scope: &str, error: &(dyn std::error::Error + 'static)) {
        let now = Instant::now();
        self.since.get_or_insert(now);
        self.failures += 1;
        self.metrics.operation_failed(self.operation);
        if self
            .logged
            .is_none_or(|logged| now - logged >= WARNING_INTERVAL)
        {
            self.logged = Some(now);
            tracing::warn!(scope, failures = self.failures, error = %Chain(error), "{} failed; trying again", self.operation);
        }
    }

    /// Records a success of the operation, and logs the recovery if the operation had been failing.
    pub(crate) fn worked(&mut self, scope: &str) {
        if let Some(since) = self.since.take() {
            tracing::info!(scope, lasted = ?since.elapsed(), failures = self.failures, "{} works again", self.operation);
            self.logged = None;
            self.failures = 0;
        }
    }

    /// Returns the number of failures since the last success.
    pub(crate) fn failures(&self) -> u32 {
        u32::try_from(self.failures).unwrap_or(u32::MAX)
    }
}

/// Displays an error with its causes, on one line, and without the values that a database or serde quotes.
#[derive(Debug)]
pub struct Chain<'e>(pub &'e (dyn std::error::Error + 'static));

impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.0.to_string();
        let mut source = self.0.source();
        while let Some(cause) = source {
            let cause_text = cause.to_string();
            // Some errors repeat their cause in their own text.
            if !text.contains(&cause_text) {
                text.push_str(": ");
                text.push_str(&cause_text);
            }
            source = cause.source();
        }
        f.write_str(&one_line(&redact(text, self.0), 1000))
    }
}

/// Shortens a text from another program, such as a message's subject, for a field of a log line. The text is not
/// escaped here, because `tracing`'s subscribers escape fields.
pub(crate) fn short(text: &str) -> Box<str> {
    const MAX_BYTES: usize = 200;
    if text.len() <= MAX_BYTES {
        return text.into();
    }
    let end = text.floor_char_boundary(MAX_BYTES);
    format!("{}…", &text[..end]).into()
}
