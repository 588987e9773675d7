//! Why a consumer misses messages although its subscription has not failed.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long health reports a gap that this process no longer observes. Another process can have taken the transfer.
const REPORT_GAP_FOR: Duration = Duration::from_secs(20);

/// The problems of one consumer in this process. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Problems(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    of_transfer: Option<String>,
    of_broker: Option<String>,
    of_reader: Option<String>,

    /// The last report that an ordered consumer waits for an earlier message.
    gap: Option<(Instant, String)>,
}

impl Problems {
    pub(crate) fn set_of_transfer(&self, problem: Option<String>) {
        self.0.lock().of_transfer = problem;
    }

    pub(crate) fn set_of_broker(&self, problem: Option<String>) {
        self.0.lock().of_broker = problem;
    }

    pub(crate) fn set_of_reader(&self, problem: Option<String>) {
        self.0.lock().of_reader = problem;
    }

    pub(crate) fn set_gap(&self, problem: Option<String>) {
        self.0.lock().gap = problem.map(|text| (Instant::now(), text));
    }

    pub(crate) fn first(&self) -> Option<String> {
        let known = self.0.lock();
        let gap = known
            .gap
            .as_ref()
            .filter(|(at, _)| at.elapsed() < REPORT_GAP_FOR)
            .map(|(_, text)| text);
        [&known.of_transfer, &known.of_broker, &known.of_reader]
            .into_iter()
            .flatten()
            .chain(gap)
            .next()
            .cloned()
    }
}
