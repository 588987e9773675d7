//! The state of a store's replication.

use std::sync::Arc;

use outbox_core::periods::Periods;
use parking_lot::{Mutex, MutexGuard};
use tokio::{task::JoinHandle, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::{feed::Feeds, stream::Source};

const MOST_DOUBLINGS: u32 = 6;

/// The stream of one store, and what it has delivered.
#[derive(Debug, Default)]
pub(crate) struct Replication {
    /// Where to connect; none if the table alone is read.
    pub(crate) source: Option<Source>,
    pub(crate) feeds: Arc<Feeds>,
    stream: Mutex<Option<Stream>>,
}

#[derive(Debug)]
struct Stream {
    began: Instant,
    task: AbortOnDropHandle<()>,
}

impl Replication {
    pub(crate) fn new(source: Option<Source>) -> Self {
        Self {
            source,
            ..Self::default()
        }
    }

    fn stream(&self) -> MutexGuard<'_, Option<Stream>> {
        self.stream.lock()
    }

    /// Whether a stream is open, is being opened, or was opened a moment ago.
    pub(crate) fn has_stream(&self) -> bool {
        let failures = self.feeds.lock().failures.min(MOST_DOUBLINGS);
        let pause = Periods::current().replication_retry * 2_u32.pow(failures);
        let stream = self.stream();
        let stream = stream.as_ref();
        stream.is_some_and(|stream| !stream.task.is_finished() || stream.began.elapsed() < pause)
    }

    pub(crate) fn started(&self, task: JoinHandle<()>) {
        *self.stream() = Some(Stream {
            began: Instant::now(),
            task: AbortOnDropHandle::new(task),
        });
    }
}
