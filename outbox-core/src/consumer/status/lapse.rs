//! This module reports a message that had no heartbeat for its whole ack wait. Its slots were then free for other messages,
//! although its handler can have been running.

use std::time::Duration;

use tokio::time::Instant;

use crate::{periods::Periods, problem::Problem, text::rough};

/// A time in which a message in flight had no heartbeat.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeartbeatLapse {
    pub(super) length: Duration,
    pub(super) ended_at: Instant,
}

impl HeartbeatLapse {
    /// Returns a notice, unless the lapse is long over.
    pub(super) fn problem(self, consumer: &str) -> Option<Problem> {
        if self.ended_at.elapsed() >= Periods::current().late {
            return None;
        }
        let summary = format!("consumer `{consumer}` may have exceeded its concurrency limit");
        let error = format!(
            "a message in flight had no heartbeat for {}, which is longer than `ack_wait`",
            rough(self.length)
        );
        let problem = Problem::failure(summary, &error).of_consumer(consumer);
        Some(problem.about("heartbeats").notice_if(true))
    }
}
