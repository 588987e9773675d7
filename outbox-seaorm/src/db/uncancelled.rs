//! Runs a future to completion after its caller is cancelled.

use std::{
    any::Any,
    fmt,
    panic::AssertUnwindSafe,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{FutureExt, future::CatchUnwind};
use tokio::runtime::Handle;

use crate::task::detach;

/// Runs `work` in the caller's task, which is faster than a separate task. If the caller is dropped after the work has
/// begun, the work continues in a separate task, until it ends or the tokio runtime does.
pub(crate) fn run_to_completion<F>(work: F) -> RunToCompletion<F>
where
    F: Future<Output: Send> + Send + 'static,
{
    RunToCompletion {
        work: Some(Box::pin(AssertUnwindSafe(work).catch_unwind())),
        runtime: None,
    }
}

pub(crate) struct RunToCompletion<F: Future<Output: Send> + Send + 'static> {
    /// This is `None` after the work has ended.
    work: Option<Pin<Box<CatchUnwind<AssertUnwindSafe<F>>>>>,
    /// The runtime in which the work continues after a drop. It is `None` until the first poll, so work that has not begun
    /// is simply dropped.
    runtime: Option<Handle>,
}

impl<F: Future<Output: Send> + Send + 'static> Future for RunToCompletion<F> {
    type Output = Result<F::Output, DriverPanic>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if self.runtime.is_none() {
            self.runtime = Handle::try_current().ok();
        }
        let Some(work) = &mut self.work else {
            return Poll::Pending;
        };
        let done = work.poll_unpin(cx);
        if done.is_ready() {
            self.work = None;
        }
        done.map_err(DriverPanic::from)
    }
}

impl<F: Future<Output: Send> + Send + 'static> Drop for RunToCompletion<F> {
    fn drop(&mut self) {
        if let (Some(work), Some(runtime)) = (self.work.take(), &self.runtime) {
            detach(runtime, work);
        }
    }
}

/// A panic during the work, with the panic's message.
#[derive(Debug)]
pub(crate) struct DriverPanic(String);

impl From<Box<dyn Any + Send>> for DriverPanic {
    fn from(panic: Box<dyn Any + Send>) -> Self {
        let literal = panic.downcast_ref::<&str>().copied();
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        Self(
            literal
                .or(formatted)
                .unwrap_or("of unknown cause")
                .to_owned(),
        )
    }
}

impl fmt::Display for DriverPanic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the database driver panicked: {}", self.0)
    }
}

impl std::error::Error for DriverPanic {}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn it_goes_on_when_its_caller_is_dropped() {
        let (go_on, may_go_on) = oneshot::channel::<()>();
        let (done, is_done) = oneshot::channel::<()>();
        let mut work = Box::pin(run_to_completion(async move {
            let _ = may_go_on.await;
            let _ = done.send(());
        }));
        assert!(work.as_mut().now_or_never().is_none());
        drop(work);
        go_on.send(()).unwrap();
        tokio::time::timeout(Duration::from_secs(10), is_done)
            .await
            .unwrap()
            .unwrap();
    }

    #[tokio::test]
    async fn what_nobody_began_does_not_begin() {
        let (done, is_done) = oneshot::channel::<()>();
        drop(run_to_completion(async move {
            let _ = done.send(());
        }));
        assert!(is_done.await.is_err());
    }

    #[tokio::test]
    async fn a_panic_is_an_error() {
        let error = run_to_completion(async { panic!("too bad") })
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "the database driver panicked: too bad");
    }
}
