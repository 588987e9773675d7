//! This module has [`Running`], the handle with which a program waits for its runtime and stops it.

use std::time::Duration;

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    Runtime, RuntimeError,
    os_signals::OsSignals,
    stop::{ShutdownReport, StopSignals},
};
use crate::{Health, error::BoxError, store::RuntimeStore, telemetry::Chain};

/// How long `start` waits for the database and the broker. After this time, `start` returns, and the runtime keeps
/// waiting in the background.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// The relay and the consumers, running in the background.
///
/// [`serve`](Self::serve),
/// [`until_signal`](Self::until_signal), [`until`](Self::until) and [`stop`](Self::stop) stop them gracefully: running
/// handlers finish, all other messages return to the broker, and the relay releases its lease. So another process takes
/// over at once.
///
/// Dropping this value cancels everything at once, like a crash, and logs a warning. Nothing is lost, but
/// other processes get the messages and the relay's lease only after their time-outs.
#[derive(Debug)]
#[must_use = "dropping it cancels the relay and the consumers; wait with `until_signal()`"]
pub struct Running {
    health: Health,
    signals: StopSignals,
    stop_timeout: Duration,
    task: AbortOnDropHandle<Result<ShutdownReport, RuntimeError>>,
}

impl<S: RuntimeStore> Runtime<S> {
    /// Starts the relay and the consumers.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn start(self) -> BoxFuture<'static, Result<Running, RuntimeError>> {
        Running::start(self).boxed()
    }
}

impl Running {
    pub(super) async fn start<S: RuntimeStore>(runtime: Runtime<S>) -> Result<Self, RuntimeError> {
        let health = runtime.health();
        let signals = StopSignals::default();
        let stop_timeout = runtime.stop_timeout;
        let (started, has_started) = oneshot::channel();
        let task = {
            let health = health.clone();
            let signals = signals.clone();
            let stopping = signals.stop.clone().drop_guard();
            async move {
                // When the task ends, these guards resolve the future of `stopping()`, and set `HealthReport::live` to
                // `false`. They also do so if the task is dropped or panics.
                let _stopping = stopping;
                let _stopped = health.clone().stopped_when_dropped();
                let ended = tokio::select! {
                    biased;
                    never = stop_at_early_signal(&signals) => never,
                    ended = runtime.run(&signals, started) => ended,
                };
                if let Err(error) = &ended {
                    let cause = Chain(error).to_string();
                    tracing::error!(error = cause, "the runtime could not start");
                    health.could_not_start(cause);
                }
                ended
            }
        };
        let running = Self {
            health,
            signals,
            stop_timeout,
            task: AbortOnDropHandle::new(tokio::spawn(task)),
        };
        match timeout(START_TIMEOUT, has_started).await {
            Ok(Ok(())) | Err(_) => Ok(running),
            // The task has ended before it reported its start. Its result has the reason.
            Ok(Err(_)) => match running.ended().await {
                Ok(_) => Err(RuntimeError::Ended("before it had started".to_owned())),
                Err(error) => Err(error),
            },
        }
    }

    /// Returns the runtime's health, for health endpoints.
    #[must_use]
    pub fn health(&self) -> Health {
        self.health.clone()
    }

    /// Resolves when a stop begins. Use it to stop other parts of the program, such as the server in [`serve`](Self::serve).
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.signals.stopping.clone().cancelled_owned()
    }

    /// Runs an HTTP server until ctrl-c or SIGTERM. Then the server finishes its requests, and after that the runtime
    /// stops. So a request that waits for a handler still gets its answer.
    ///
    /// ```no_run
    /// # async fn example(running: outbox_core::Running) -> Result<(), Box<dyn std::error::Error>> {
    /// // let server = axum::serve(listener, app).with_graceful_shutdown(running.stopping());
    /// # let server = async { Ok::<_, std::io::Error>(()) };
    /// running.serve(server).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The requests get two fifths of the runtime's `stop_timeout`, by default 10 s. The runtime also stops if the
    /// server ends without a signal.
    ///
    /// # Errors
    ///
    /// [`RuntimeError::Server`] with the server's error. The other errors are those of
    /// [`until_signal`](Self::until_signal).
    pub async fn serve<E: Into<BoxError>>(
        self,
        server: impl IntoFuture<Output = Result<(), E>>,
    ) -> Result<ShutdownReport, RuntimeError> {
        let signals = self.signals.clone();
        let limit = self.stop_timeout * 2 / 5;
        signals.is_served.cancel();
        let os_signals = OsSignals::from_the_start().unwrap_or_else(OsSignals::listen);
        let listening = forward_signals(os_signals, &signals);
        let serving = async {
            let overdue = async {
                signals.stopping.cancelled().await;
                let _ = timeout(limit, signals.force.cancelled()).await;
                tracing::warn!(
                    "the server has not finished its requests in time; see `stop_timeout`"
                );
            };
            let served = tokio::select! {
                biased;
                served = server.into_future() => served.map_err(|error| RuntimeError::Server(error.into())),
                () = overdue => Ok(()),
            };
            let report = self.stop().await?;
            served.map(|()| report)
        };
        tokio::select! {
            biased;
            never = listening => never,
            ended = serving => ended,
        }
    }

    /// Waits for ctrl-c or SIGTERM, then stops gracefully. A second signal cancels running handlers.
    ///
    /// Call [`listen_for_signals`](crate::listen_for_signals) first in `main`, so that a signal during the start is not
    /// missed.
    ///
    /// # Errors
    ///
    /// [`RuntimeError`], if the database or the broker could not be reached at the start, and the runtime later finds
    /// that something is missing or not valid.
    pub async fn until_signal(self) -> Result<ShutdownReport, RuntimeError> {
        let no_server = self.stopping().map(Ok::<_, !>);
        self.serve(no_server).await
    }

    /// Waits for `shutdown`, then stops gracefully.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`until_signal`](Self::until_signal).
    pub async fn until(
        mut self,
        shutdown: impl Future<Output = ()>,
    ) -> Result<ShutdownReport, RuntimeError> {
        tokio::select! {
            ended = &mut self.task => return flatten(ended),
            () = shutdown => {}
        }
        self.stop().await
    }

    /// Stops gracefully.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`until_signal`](Self::until_signal).
    pub async fn stop(self) -> Result<ShutdownReport, RuntimeError> {
        self.signals.stop.cancel();
        self.ended().await
    }

    async fn ended(mut self) -> Result<ShutdownReport, RuntimeError> {
        flatten((&mut self.task).await)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.task.is_finished() {
            tracing::warn!(
                "`Running` was dropped, which cancels the relay and the consumers: keep it, and wait with `until_signal()`"
            );
        }
    }
}

fn flatten(
    ended: Result<Result<ShutdownReport, RuntimeError>, tokio::task::JoinError>,
) -> Result<ShutdownReport, RuntimeError> {
    ended.unwrap_or_else(|error| Err(RuntimeError::Ended(error.to_string())))
}

/// Begins the stop at the first signal of the operating system, and cancels running handlers at the second signal.
async fn forward_signals(os_signals: OsSignals, signals: &StopSignals) -> ! {
    os_signals.first.await;
    tracing::info!("stopping: running requests and handlers finish first");
    signals.began.get_or_init(Instant::now);
    signals.stopping.cancel();
    os_signals.second.await;
    tracing::warn!("second signal: running handlers are cancelled");
    signals.force.cancel();
    std::future::pending().await
}

/// Stops the runtime at a signal that arrives before the program calls `serve` or `until_signal`. This needs an earlier
/// call of `listen_for_signals`.
async fn stop_at_early_signal(signals: &StopSignals) -> ! {
    if let Some(os_signals) = OsSignals::from_the_start() {
        os_signals.first.await;
        if !signals.is_served.is_cancelled() {
            signals.stop.cancel();
        }
    }
    std::future::pending().await
}
