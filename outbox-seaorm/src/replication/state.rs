//! Holds a store's replication task, and decides when the next one may start.

use std::sync::Arc;

use outbox_core::periods::Periods;
use parking_lot::{Mutex, MutexGuard};
use tokio::{task::JoinHandle, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::{feed::Feeds, stream::ReplicationSource};

/// The most times that the pause between two attempts doubles while the replication stream cannot be opened.
const MAX_DOUBLINGS: u32 = 6;

/// The replication stream of one store, and the rows that the stream has delivered.
#[derive(Debug, Default)]
pub(crate) struct Replication {
    /// The server to connect to. `None` if replication is off.
    pub(crate) source: Option<ReplicationSource>,
    pub(crate) feeds: Arc<Feeds>,
    stream: Mutex<Option<StreamTask>>,
}

#[derive(Debug)]
struct StreamTask {
    began: Instant,
    task: AbortOnDropHandle<()>,
}

impl Replication {
    pub(crate) fn new(source: Option<ReplicationSource>) -> Self {
        Self {
            source,
            ..Self::default()
        }
    }

    fn stream(&self) -> MutexGuard<'_, Option<StreamTask>> {
        self.stream.lock()
    }

    /// Returns `true` if the caller must not open a replication stream now. Either the task of a stream is running, or
    /// the last task began too recently for another attempt.
    pub(crate) fn has_stream(&self) -> bool {
        let failures = self.feeds.lock().failures.min(MAX_DOUBLINGS);
        let pause = Periods::current().replication_retry * 2_u32.pow(failures);
        let stream = self.stream();
        stream
            .as_ref()
            .is_some_and(|stream| !stream.task.is_finished() || stream.began.elapsed() < pause)
    }

    pub(crate) fn started(&self, task: JoinHandle<()>) {
        *self.stream() = Some(StreamTask {
            began: Instant::now(),
            task: AbortOnDropHandle::new(task),
        });
    }
}
