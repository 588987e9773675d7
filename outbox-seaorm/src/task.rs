//! Spawns tasks as boxed futures. tokio compiles its code for a task once per type of future.

use futures_util::FutureExt;
use tokio::{runtime::Handle, task::JoinHandle};

/// Spawns `work` on the current runtime.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(work.boxed())
}

/// Spawns `work` on `runtime`, and drops its output.
pub(crate) fn detach(runtime: &Handle, work: impl Future + Send + 'static) {
    runtime.spawn(work.map(drop).boxed());
}
