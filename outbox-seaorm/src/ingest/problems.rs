//! Records why a consumer gets no messages although its subscription has not failed. The health report shows the text.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The report that an ordered consumer waits for an earlier message expires after this time, unless it is repeated.
/// This process does not clear the report if another process takes the transfer over.
const REPORT_GAP_FOR: Duration = Duration::from_secs(20);

/// The problems of one consumer in this process. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct IngestProblems(Arc<Mutex<CurrentProblems>>);

#[derive(Debug, Default)]
struct CurrentProblems {
    /// The error with which the transfer fails to store messages in the queue.
    transfer: Option<String>,
    /// The problem that the broker's adapter has reported with the backlog.
    broker: Option<String>,
    /// The observation that the source delivers nothing, or that another program reads it too.
    reader: Option<String>,
    gap: Option<GapReport>,
}

/// The last report that an ordered consumer waits for an earlier message.
#[derive(Debug)]
struct GapReport {
    text: String,
    reported_at: Instant,
}

impl IngestProblems {
    pub(crate) fn set_transfer_problem(&self, problem: Option<String>) {
        self.0.lock().transfer = problem;
    }

    pub(crate) fn set_broker_problem(&self, problem: Option<String>) {
        self.0.lock().broker = problem;
    }

    pub(crate) fn set_reader_problem(&self, problem: Option<String>) {
        self.0.lock().reader = problem;
    }

    pub(crate) fn set_gap(&self, problem: Option<String>) {
        self.0.lock().gap = problem.map(|text| GapReport {
            text,
            reported_at: Instant::now(),
        });
    }

    pub(crate) fn first(&self) -> Option<String> {
        let current = self.0.lock();
        let gap = current
            .gap
            .as_ref()
            .filter(|gap| gap.reported_at.elapsed() < REPORT_GAP_FOR)
            .map(|gap| &gap.text);
        [&current.transfer, &current.broker, &current.reader]
            .into_iter()
            .flatten()
            .chain(gap)
            .next()
            .cloned()
    }
}
