//! This module listens for the signals with which the operating system asks the process to stop: ctrl-c and SIGTERM.

use std::sync::{Arc, OnceLock};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use tokio::{runtime::Handle, sync::Mutex};

static FROM_THE_START: OnceLock<OsSignals> = OnceLock::new();

/// Listens for ctrl-c and SIGTERM from now on. Call it in the first line of `main`.
///
/// [`Running::until_signal`](crate::Running::until_signal) and [`Running::serve`](crate::Running::serve) then also see
/// a signal that has come before them. A runtime that gets such a signal stops gracefully at once, even during its
/// start.
///
/// Without this call, outbox listens only while one of these two methods runs. An earlier signal kills the process.
/// Process 1 of a container ignores an earlier signal instead, and keeps running.
///
/// After this call, these signals no longer kill the process. The call needs a tokio runtime. Without one, it logs an error.
pub fn listen_for_signals() {
    if Handle::try_current().is_err() {
        tracing::error!(
            "`listen_for_signals` needs a tokio runtime: call it in an `async fn main`"
        );
        return;
    }
    FROM_THE_START.get_or_init(OsSignals::listen);
}

/// Futures that resolve at the first signal and at the second one.
#[derive(Clone)]
pub(super) struct OsSignals {
    pub(super) first: Shared<BoxFuture<'static, ()>>,
    pub(super) second: Shared<BoxFuture<'static, ()>>,
}

impl OsSignals {
    /// Returns the signals since the call of [`listen_for_signals`], if the program has made that call.
    pub(super) fn from_the_start() -> Option<Self> {
        FROM_THE_START.get().cloned()
    }

    /// Starts to listen, and returns the signals from now on.
    pub(super) fn listen() -> Self {
        let listener = Arc::new(Mutex::new(SignalListener::new()));
        let next = || {
            let listener = Arc::clone(&listener);
            async move { listener.lock().await.next().await }
        };
        let first = next().boxed().shared();
        let second = next();
        let second = first.clone().then(|()| second).boxed().shared();
        Self { first, second }
    }
}

/// A listener that remembers each signal from its creation on, even if nothing waits for the signal yet.
struct SignalListener(
    #[cfg(unix)] Vec<tokio::signal::unix::Signal>,
    #[cfg(not(unix))] Vec<tokio::signal::windows::CtrlC>,
);

impl SignalListener {
    fn new() -> Self {
        #[cfg(unix)]
        let registered = {
            use tokio::signal::unix::{SignalKind, signal};
            [SignalKind::interrupt(), SignalKind::terminate()].map(signal)
        };
        #[cfg(not(unix))]
        let registered = [tokio::signal::windows::ctrl_c()];

        let log = |error: &std::io::Error| tracing::error!(%error, "cannot listen for a signal");
        let signals = registered
            .into_iter()
            .flat_map(|result| result.inspect_err(log));
        Self(signals.collect())
    }

    async fn next(&mut self) {
        std::future::poll_fn(|cx| {
            let mut signals = self.0.iter_mut();
            if signals.any(|signal| signal.poll_recv(cx).is_ready()) {
                std::task::Poll::Ready(())
            } else {
                std::task::Poll::Pending
            }
        })
        .await;
    }
}
