//! This step calls a consumer's stack within the handler's time-out, and classifies a failure.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::FutureExt;
use tokio::time::Instant;
use tower::{Service, ServiceExt};

use super::{
    classify::{AttemptFailure, UNKNOWN_EPOCH, classify},
    decide::FailureClass,
    group::AttemptGroup,
    in_flight::Attempt,
    report::metric_result,
    running_consumer::RunningConsumer,
    settings::HandlerSettings,
    status::handler_samples::FinishedCalls,
};
use crate::{
    error::BoxError,
    middleware::{
        CallState, Delivery, DeliveryError, DeliveryOutcome, DeliveryService, IDLE_MARGIN,
        InboxMode, MessageOutcome, NotReady, Phase,
    },
    store::RuntimeStore,
    telemetry, tenant,
};

/// After a handler's time-out, the layers have this time to process its error. Then the layers are cancelled, too.
const LAYER_GRACE: Duration = Duration::from_secs(2);

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Waits for the layers and for a connection, opens the attempts (`attempt_log.rs`), and calls the stack.
    ///
    /// Messages that could not start are settled, and removed from `group`.
    pub(super) async fn call(
        &self,
        group: &mut AttemptGroup<'_>,
        handler: &HandlerSettings,
        call_state: &Arc<CallState>,
    ) -> Result<DeliveryOutcome, AttemptFailure> {
        let getting_ready =
            self.within_timeout(call_state, self.ready_service(handler, call_state));
        let mut service = match self.stop.run_until_cancelled(getting_ready).await {
            Some(Ok(service)) => service,
            Some(Err(error)) => {
                return Err(classify(&self.store, UNKNOWN_EPOCH, Phase::NotStarted, &error).await);
            }
            None => return Err(AttemptFailure::STOPPED),
        };
        let paused = call_state.timer.pause();
        self.open_attempts(group, handler).await;
        drop(paused);

        let first = &group.first().ok_or(AttemptFailure::STOPPED)?.message;
        let consumer = &self.settings.name;
        let event_type = handler.info.route.label();
        let delivery = self.delivery(group, handler, call_state);
        let span = match group.len() {
            1 => telemetry::handling(
                self.messaging_system,
                consumer,
                &first.envelope,
                first.attempt,
                first.deliveries,
            ),
            _ => telemetry::handling_together(
                self.messaging_system,
                consumer,
                event_type,
                delivery.tenant(),
                delivery.envelopes(),
            ),
        };
        let began = Instant::now();
        let epoch = self.store.epoch();
        let calling = self.within_timeout(call_state, async move { service.call(delivery).await });
        let calling = tenant::handling(first.envelope.tenant.clone(), calling);
        let calling = telemetry::in_span(calling, span.clone(), &first.envelope.trace);
        let finished = self.abandon.run_until_cancelled(calling).await;
        if !call_state.threads.is_empty() {
            tracing::warn!(
                %consumer, message_id = %first.envelope.id,
                "the handler was ended by its `timeout`, a cancellation or a stop, and its blocking work still runs; the message \
                 waits for that work"
            );
            self.wait_for_blocking_work(group, call_state).await;
        }

        let result = finished.ok_or(AttemptFailure::STOPPED)?;
        let duration = began.elapsed();
        self.bus
            .metrics()
            .handler_duration(consumer, event_type, duration);
        let result = match result {
            Ok(outcome) => Ok(outcome),
            Err(error) => {
                let failure = self.classify_call(call_state, epoch, &error).await;
                telemetry::failed(&span, metric_result(failure.class), error.as_ref());
                if let [only] = group.as_mut_slice() {
                    only.failed_in = span;
                }
                Err(failure)
            }
        };
        if call_state.phase() != Phase::NotStarted {
            let calls = count_calls(handler, &result, duration);
            self.status.samples().record(handler.info.name, calls);
        }
        result
    }

    fn delivery(
        &self,
        group: &AttemptGroup<'_>,
        handler: &HandlerSettings,
        call_state: &Arc<CallState>,
    ) -> Delivery {
        Delivery {
            messages: group
                .iter()
                .map(|attempt| attempt.message.clone())
                .collect(),
            consumer: Arc::clone(&self.settings.name),
            mode: handler.inbox_mode,
            owner: handler.owner,
            state: self.state.clone(),
            saga_events: Arc::clone(&self.settings.saga_events),
            is_answered: handler.info.replies(),
            takes_groups: handler.takes_groups,
            versions: self.settings.versions,
            isolation: handler.options.isolation,
            messaging_system: self.messaging_system,
            tenant_name: Arc::clone(&self.settings.tenant_name),
            extensions: http::Extensions::new(),
            call_state: Arc::clone(call_state),
        }
    }

    /// Waits until the layers are ready, and reserves a connection for a handler that takes a transaction.
    ///
    /// The connection is reserved before the call, so that a user's time-out layer does not count the wait for the
    /// connection.
    async fn ready_service(
        &self,
        handler: &HandlerSettings,
        call_state: &CallState,
    ) -> Result<DeliveryService, BoxError> {
        let service = self.service.lock().clone();
        let ready = service.ready_oneshot().await.map_err(NotReady)?;
        if handler.inbox_mode != InboxMode::Deferred {
            call_state.reserve_connection().await;
        }
        Ok(ready)
    }

    /// Waits for the threads that a cancelled handler has started with `Context::run_blocking`. If the message were
    /// redelivered before they end, its next attempt would run at the same time as these threads.
    async fn wait_for_blocking_work(&self, group: &[Attempt<'_>], call_state: &CallState) {
        let ended = self
            .abandon
            .run_until_cancelled(call_state.threads.wait())
            .await;
        if ended.is_none() {
            // The process will probably exit before the work ends. That exit must not count as a crash.
            for attempt in group {
                self.excuse(attempt.in_flight).await;
            }
            call_state.threads.wait().await;
        }
    }

    /// Finds the cause of a failed call. `epoch` is the value of `Store::epoch` from before the call. That value
    /// changes after each outage of the database.
    async fn classify_call(
        &self,
        call_state: &CallState,
        epoch: u64,
        error: &BoxError,
    ) -> AttemptFailure {
        let phase = call_state.phase();
        let is_overdue = call_state.timer.has_expired(IDLE_MARGIN);
        let failure = classify(&self.store, epoch, phase, error).await;
        if let Some(reason) = call_state.job.interruption() {
            return AttemptFailure::interrupted(reason);
        }
        // A handler that blocks its thread cannot be cancelled, so the database server ends the handler's idle
        // transaction. The resulting error looks like a conflict with another transaction. The real cause is the
        // time-out, so the failure must count as one.
        if is_overdue && failure.class == FailureClass::Busy {
            return AttemptFailure {
                class: FailureClass::TimedOut,
                text: DeliveryError::timed_out(call_state.timer.timeout()).to_string(),
            };
        }
        failure
    }

    /// Runs the user's code until the call's timer expires. A panic becomes an error.
    async fn within_timeout<T>(
        &self,
        call_state: &CallState,
        work: impl Future<Output = Result<T, BoxError>>,
    ) -> Result<T, BoxError> {
        tokio::select! {
            biased;
            result = AssertUnwindSafe(work).catch_unwind() => {
                result.map_err(|panic| DeliveryError::panicked(panic.as_ref()))?
            }
            () = self.until_expired(call_state) => Err(timeout_error(call_state)),
        }
    }

    /// Waits until the call's timer expires. If the inbox is retrying a failed statement meanwhile, the consumer's
    /// status shows the statement's error.
    async fn until_expired(&self, call_state: &CallState) {
        let mut report = self.status.store_error();
        let grace = || match call_state.phase() {
            Phase::NotStarted => Duration::ZERO,
            _ => LAYER_GRACE,
        };
        while !call_state.timer.has_expired(grace()) {
            call_state.timer.tick().await;
            report.set(call_state.store_error());
        }
    }
}

/// Counts how often the handler has run and failed in a call of the stack that has reached it.
fn count_calls(
    handler: &HandlerSettings,
    result: &Result<DeliveryOutcome, AttemptFailure>,
    duration: Duration,
) -> FinishedCalls {
    let count = match result {
        Ok(outcome) if handler.inbox_mode == InboxMode::Shared => {
            let messages = outcome.messages().iter();
            messages
                .filter(|message| **message == MessageOutcome::Handled)
                .count() as u32
        }
        _ => 1,
    };
    let is_failure = |AttemptFailure { class, .. }: &AttemptFailure| {
        !class.is_wait() && !matches!(class, FailureClass::Stopped | FailureClass::Cancelled)
    };
    FinishedCalls {
        count,
        failures: result.as_ref().is_err_and(is_failure).into(),
        duration,
    }
}

/// Returns the error of a call whose timer has expired. Only a handler that has started can have timed out.
fn timeout_error(call_state: &CallState) -> BoxError {
    match call_state.phase() {
        Phase::NotStarted => {
            NotReady("the database or a layer made it wait too long".into()).into()
        }
        _ => DeliveryError::timed_out(call_state.timer.timeout()).into(),
    }
}
