//! Why a consumer misses messages although no call fails.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long health reports a loss.
const REPORT_LOSS_FOR: Duration = Duration::from_hours(1);

/// How long health reports a gap that this process no longer observes. Another process can have taken the transfer.
const REPORT_GAP_FOR: Duration = Duration::from_secs(20);

/// The problems of one consumer in this process. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Problems(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    loss: Option<(Instant, String)>,
    of_broker: Option<String>,
    of_reader: Option<String>,

    /// The last report that an ordered consumer waits for an earlier message.
    gap: Option<(Instant, String)>,
}

impl Problems {
    /// The broker no longer has a consumer that it has had.
    pub(crate) fn report_loss(&self, broker: &str, consumer: &str) {
        let text = format!(
            "the queue of `{consumer}` was deleted in {broker}, and is declared again. The consumer has lost the messages that were in \
             it, and the events that were published while it was missing: publish them again"
        );
        tracing::error!(consumer, "{text}");
        self.0.lock().loss = Some((Instant::now(), text));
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

    /// The current problem, or else a recent loss.
    pub(crate) fn first(&self) -> Option<String> {
        let known = self.0.lock();
        let loss = known.loss.as_ref();
        let loss = loss.filter(|(at, _)| at.elapsed() < REPORT_LOSS_FOR);
        let current = known.of_broker.as_ref().or(known.of_reader.as_ref());
        let gap = known
            .gap
            .as_ref()
            .filter(|(at, _)| at.elapsed() < REPORT_GAP_FOR);
        current.or(gap.or(loss).map(|(_, text)| text)).cloned()
    }
}
