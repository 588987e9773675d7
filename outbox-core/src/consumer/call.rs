//! Calls a consumer's stack, within the handler's time-out.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::FutureExt;
use tokio::time::Instant;
use tower::{Service, ServiceExt};
use tracing::Instrument;

use super::{
    classify::{Failure, classify},
    decide::FailureClass,
    in_flight::Attempt,
    settings::HandlerSettings,
    shared::Shared,
};
use crate::{
    error::BoxError,
    middleware::{
        Delivery, DeliveryError, DeliveryOutcome, DeliveryService, IDLE_MARGIN, InboxMode,
        NotReady, Phase, Progress,
    },
    store::RuntimeStore,
    telemetry,
};

/// After a handler's time-out, the layers have so long to see its error. Then they are cancelled, too.
const LAYER_GRACE: Duration = Duration::from_secs(2);

impl<S: RuntimeStore> Shared<S> {
    /// Waits for the layers and for a connection, and calls the stack. Removes the messages that could not start.
    pub(super) async fn call(
        &self,
        attempts: &mut Vec<Attempt<'_>>,
        handler: &HandlerSettings,
        progress: &Arc<Progress>,
    ) -> Result<DeliveryOutcome, Failure> {
        let ready = self.limited(progress, self.ready(handler, progress));
        let ready = self.stop.run_until_cancelled(ready).await;
        let mut service = match ready.ok_or(Failure::CANCELLED)? {
            Ok(service) => service,
            Err(error) => return Err(classify(&self.store, 0, Phase::NotStarted, &error).await),
        };
        let paused = progress.timer.pause();
        self.start(attempts, handler).await;
        drop(paused);
        let first = &attempts.first().ok_or(Failure::CANCELLED)?.message;
        let (consumer, event_type) = (&self.settings.name, handler.route.label());
        let delivery = Delivery {
            messages: attempts
                .iter()
                .map(|attempt| attempt.message.clone())
                .collect(),
            consumer: Arc::clone(consumer),
            mode: handler.mode,
            state: self.state.clone(),
            progress: Arc::clone(progress),
        };
        let span = match attempts.len() {
            1 => telemetry::handling(consumer, &first.envelope, first.attempt, first.deliveries),
            _ => telemetry::handling_together(consumer, event_type, delivery.envelopes()),
        };
        let (began, epoch) = (Instant::now(), self.store.epoch());
        let calling = self.limited(progress, async move { service.call(delivery).await });
        let calling = calling.instrument(span.clone());
        let result = self.abandon.run_until_cancelled(calling).await;
        if !progress.threads.is_empty() {
            tracing::warn!(%consumer, message_id = %first.envelope.id, "the handler was cancelled by its `timeout` or a stop, and its blocking work still runs; the message waits for that work");
            if self
                .abandon
                .run_until_cancelled(progress.threads.wait())
                .await
                .is_none()
            {
                // The process will probably end before the work does. That must not look like a crash.
                for attempt in &*attempts {
                    self.record_graceful_stop(attempt).await;
                }
                progress.threads.wait().await;
            }
        }
        let result = result.ok_or(Failure::CANCELLED)?;
        telemetry::handler_duration(consumer, event_type, began.elapsed());
        let error = match result {
            Ok(outcome) => return Ok(outcome),
            Err(error) => error,
        };
        telemetry::failed(&span, error.as_ref());
        drop(span);
        let phase = progress.state().phase;
        let is_overdue = progress.timer.has_expired(IDLE_MARGIN);
        let failure = classify(&self.store, epoch, phase, &error).await;
        // A handler that blocks its thread cannot be cancelled. The server has ended its transaction instead.
        if is_overdue && failure.class == FailureClass::Busy {
            return Err(Failure {
                class: FailureClass::TimedOut,
                text: DeliveryError::timed_out(progress.timer.timeout()).to_string(),
            });
        }
        Err(failure)
    }

    /// The connection is reserved before the call, so that a time-out layer does not include the wait.
    async fn ready(
        &self,
        handler: &HandlerSettings,
        progress: &Progress,
    ) -> Result<DeliveryService, BoxError> {
        let service = self.service.lock().clone();
        let service = service.ready_oneshot().await.map_err(NotReady)?;
        if handler.mode != InboxMode::Deferred {
            let permit = progress.connection().await;
            progress.state().connection = permit;
        }
        Ok(service)
    }

    /// Runs code of the user until the timer expires. A panic becomes an error.
    async fn limited<T>(
        &self,
        progress: &Progress,
        work: impl Future<Output = Result<T, BoxError>>,
    ) -> Result<T, BoxError> {
        tokio::select! {
            biased;
            result = AssertUnwindSafe(work).catch_unwind() => {
                result.map_err(|panic| DeliveryError::panicked(panic.as_ref()))?
            }
            () = self.expired(progress) => Err(if progress.state().phase != Phase::NotStarted {
                DeliveryError::timed_out(progress.timer.timeout()).into()
            } else {
                NotReady("the database or a layer made it wait too long".into()).into()
            }),
        }
    }

    /// Waits until the timer expires. Meanwhile, reports the errors of statements that the inbox repeats.
    async fn expired(&self, progress: &Progress) {
        let mut report = self.status.store_error();
        let grace = || match progress.state().phase {
            Phase::NotStarted => Duration::ZERO,
            _ => LAYER_GRACE,
        };
        while !progress.timer.has_expired(grace()) {
            progress.timer.tick().await;
            report.set(progress.state().store_error.clone());
        }
    }
}
