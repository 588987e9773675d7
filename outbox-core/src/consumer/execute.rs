//! The executor: takes fetched messages through their handler to their settlement.
//!
//! A failure counts only for a message that ran alone. A group that fails is split, and its parts run again.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::{
    FutureExt, StreamExt,
    future::{join, join_all},
    stream::FuturesUnordered,
};
use tokio::time::Instant;

use super::{
    admit::{BLOCKED, decode, join_group},
    classify::Failure,
    decide::{Decision, FailureClass, decide, is_isolated},
    heartbeat::heartbeats,
    in_flight::{Attempt, InFlight},
    permits::{FetchPermit, Permits},
    rate_limit::RateLimiter,
    shared::Shared,
};
use crate::{
    broker::{DeadReason, Delivered},
    handler::Message,
    middleware::{
        DeliveryOutcome, MessageOutcome, Panicked, Progress, ROLLBACK_WAIT, TransactionEnded,
    },
    store::{AttemptLog, RuntimeStore},
};

/// How long a delivery waits for its rollback during an outage or a stop. Another process may be able to continue.
const SHORT_ROLLBACK_WAIT: Duration = Duration::from_millis(100);

/// Messages that run together.
type Group<'a> = Vec<Attempt<'a>>;

/// Groups that have to run.
struct Work<'a> {
    groups: Vec<Group<'a>>,
    fetch_permit: Option<FetchPermit>,
}

/// Handles and settles the messages of one fetch.
pub(super) async fn execute<S: RuntimeStore>(
    shared: Arc<Shared<S>>,
    deliveries: Vec<Delivered>,
    permits: Arc<Permits>,
    fetch_permit: FetchPermit,
) {
    let flights: Vec<_> = deliveries.into_iter().map(InFlight::new).collect();
    let work = AssertUnwindSafe(shared.run_all(&flights, &permits, fetch_permit));
    tokio::select! {
        biased;
        result = work.catch_unwind() => if let Err(panic) = result {
            tracing::error!(
                consumer = %shared.settings.name, panic = %Panicked::from_payload(panic.as_ref()),
                "handling a message panicked outside its handler; the message is redelivered after the ack wait"
            );
        },
        never = heartbeats(&shared, &flights) => match never {},
    }
}

impl<S: RuntimeStore> Shared<S> {
    async fn run_all(&self, flights: &[InFlight], permits: &Permits, fetch_permit: FetchPermit) {
        let mut groups = Vec::new();
        for flight in flights {
            match decode(&self.settings, flight) {
                Ok(mut attempt) => {
                    self.regroup(&mut attempt).await;
                    join_group(&self.settings, &mut groups, attempt);
                }
                Err(error) => {
                    let (reason, log) = (DeadReason::Undecodable, AttemptLog::default());
                    self.retries().failed(Duration::ZERO, &error.to_string());
                    self.dead_letter(flight, None, reason, error.to_string(), log)
                        .await;
                }
            }
        }
        let mut running = FuturesUnordered::new();
        let fetch_permit = Some(fetch_permit);
        let mut next = Some(Work {
            groups,
            fetch_permit,
        });
        loop {
            if let Some(Work {
                groups,
                fetch_permit,
            }) = next
            {
                for group in groups {
                    running.push(self.run(group, permits, fetch_permit.clone()));
                }
            }
            let Some(again) = running.next().await else {
                break;
            };
            next = again;
        }
        for flight in flights {
            self.clear_start(&flight.schedule_lock).await;
        }
    }

    /// Runs one group. Returns the messages that are not settled.
    async fn run<'a>(
        &self,
        mut group: Group<'a>,
        permits: &Permits,
        fetch_permit: Option<FetchPermit>,
    ) -> Option<Work<'a>> {
        if group.len() > 1 && self.is_sharing_suspended() {
            let groups = separate(group);
            return Some(Work {
                groups,
                fetch_permit,
            });
        }
        let Some(run_permit) = permits.run().await else {
            self.fail_all(&group, &Failure::CANCELLED, Duration::ZERO)
                .await;
            return None;
        };
        let mut began = Instant::now();
        let first = group.first_mut()?;
        let handler = self.admit(first).await?;
        if let Some(limiter) = &self.rate_limiter {
            if !Box::pin(self.wait_for_slot(limiter)).await {
                self.fail_all(&group, &Failure::CANCELLED, Duration::ZERO)
                    .await;
                return None;
            }
            began = Instant::now();
        }
        let isolated = is_isolated(&first.log);
        let _reported = isolated.then(|| self.status.isolating(first.message.envelope.id));
        let entering = self.isolation.enter(isolated);
        let isolation = match self.stop.run_until_cancelled(entering).await {
            Some(Some(guard)) => guard,
            Some(None) => {
                let delay = BLOCKED.delay(first.flight.deliveries());
                self.nak(first.flight, delay).await;
                return None;
            }
            None => {
                self.fail_all(&group, &Failure::CANCELLED, Duration::ZERO)
                    .await;
                return None;
            }
        };

        let progress = Progress::new(handler.options.timeout, self.connections.clone());
        progress.state().fetch_permit = fetch_permit;
        let message = &group.first()?.message;
        let running =
            self.status
                .running()
                .enter(message, handler.options.timeout, Arc::clone(&progress));
        let result = self.call(&mut group, handler, &progress).await;
        drop(running);
        let wait = match result.as_ref().map_err(|failure| failure.class) {
            Err(FailureClass::Outage | FailureClass::Cancelled) => SHORT_ROLLBACK_WAIT,
            _ => ROLLBACK_WAIT,
        };
        progress.until_rolled_back(wait).await;
        let state = std::mem::take(&mut *progress.state());
        drop(state.connection);
        // An isolated message keeps the lock until its end is recorded. Otherwise the next crash would count against it.
        let _isolation = isolated.then_some(isolation);

        let mut fetch_permit = state.fetch_permit;
        let result = match state.waited_for_lock {
            true => result.map_err(Failure::of_lock_wait),
            false => result,
        };
        let groups = match result {
            _ if !state.ended.is_empty() => {
                self.after_ended(group, &state.ended, result.err()).await
            }
            Ok(outcome) => {
                drop(run_permit);
                fetch_permit.take_if(|_| !outcome.messages().contains(&MessageOutcome::Skipped));
                self.after_success(group, &outcome).await
            }
            Err(failure) => {
                self.after_failure(group, &failure, state.failed, began.elapsed())
                    .await
            }
        };
        if self.abandon.is_cancelled() {
            // After the stop, the process may not live to cancel the handler's statement.
            progress.until_rolled_back(ROLLBACK_WAIT).await;
        }
        Some(Work {
            groups,
            fetch_permit,
        })
    }

    /// `false` if the consumer stops or is paused first.
    async fn wait_for_slot(&self, limiter: &RateLimiter) -> bool {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => false,
            () = self.until_paused() => false,
            () = limiter.acquire(&self.store, self.process, &self.service_name, &self.settings.name) => true,
        }
    }

    async fn after_success<'a>(
        &self,
        group: Group<'a>,
        outcome: &DeliveryOutcome,
    ) -> Vec<Group<'a>> {
        let mut outcomes = outcome.messages().iter();
        let (mut done, mut skipped) = (Vec::new(), Vec::new());
        for attempt in group {
            match outcomes.next() {
                Some(MessageOutcome::Skipped) | None => skipped.push(attempt),
                Some(outcome) => {
                    self.report_success(&attempt, *outcome);
                    done.push(attempt.flight);
                }
            }
        }
        if !skipped.is_empty() {
            self.suspend_sharing();
        }
        let finish = |flight: &'a InFlight| join(self.ack(flight), self.clear_start(&flight.start));
        join_all(done.into_iter().map(finish)).await;
        separate(skipped)
    }

    /// `failed` is the message whose call failed, if that is known. `cost` is how long the group had its run permit.
    async fn after_failure<'a>(
        &self,
        group: Group<'a>,
        failure: &Failure,
        failed: Option<Message>,
        cost: Duration,
    ) -> Vec<Group<'a>> {
        let Some(first) = group.first() else {
            return Vec::new();
        };
        let (event_type, size) = (&first.message.envelope.event_type, group.len());
        if size > 1
            && let FailureClass::Failed(Some(delay)) | FailureClass::Unavailable(Some(delay)) =
                failure.class
        {
            return self
                .after_delay_request(group, failure, failed, delay)
                .await;
        }
        let decision = decide(
            failure.class,
            &first.log,
            &self.settings.limits(&first.message.envelope),
            1,
            size,
        );
        if !matches!(decision, Decision::Bisect | Decision::Separate) {
            self.fail_all(&group, failure, cost).await;
            return Vec::new();
        }
        tracing::warn!(
            consumer = %self.settings.name, event_type, messages = size, error = failure.text,
            "messages failed together; they run again in smaller groups"
        );
        if matches!(
            failure.class,
            FailureClass::Busy | FailureClass::PartialOutage
        ) {
            self.suspend_sharing();
        }
        match decision {
            Decision::Bisect => bisect(group, failed.as_ref()),
            _ => separate(group),
        }
    }

    /// Delays the message that `failed`, or else the whole group. A split would call the handler again before its time.
    async fn after_delay_request<'a>(
        &self,
        group: Group<'a>,
        failure: &Failure,
        failed: Option<Message>,
        mut delay: Duration,
    ) -> Vec<Group<'a>> {
        if let Some(failed) = failed {
            let (own, others): (Vec<_>, Vec<_>) = group
                .into_iter()
                .partition(|attempt| attempt.message.is(&failed));
            self.fail_all(&own, failure, Duration::ZERO).await;
            return vec![others];
        }
        if let (FailureClass::Unavailable(_), Some(first)) = (failure.class, group.first()) {
            delay = delay.min(
                self.settings
                    .limits(&first.message.envelope)
                    .options
                    .max_wait,
            );
        }
        let failure = Failure {
            class: FailureClass::GroupDelayed(delay),
            text: failure.text.clone(),
        };
        self.fail_all(&group, &failure, Duration::ZERO).await;
        Vec::new()
    }

    /// Dead-letters the messages whose handler has ended its transaction. A retry could repeat an effect.
    async fn after_ended<'a>(
        &self,
        group: Group<'a>,
        ended: &[Message],
        cause: Option<Failure>,
    ) -> Vec<Group<'a>> {
        let class = FailureClass::Fatal(DeadReason::TransactionEnded);
        let failure = Failure {
            class,
            text: match cause.filter(|cause| cause.class != class && !cause.text.is_empty()) {
                Some(cause) => format!("{TransactionEnded}. Then: {}", cause.text),
                None => TransactionEnded.to_string(),
            },
        };
        let (ended, others): (Vec<_>, Vec<_>) = group
            .into_iter()
            .partition(|attempt| ended.iter().any(|message| message.is(&attempt.message)));
        self.fail_all(&ended, &failure, Duration::ZERO).await;
        separate(others)
    }

    async fn fail_all(&self, group: &[Attempt<'_>], failure: &Failure, cost: Duration) {
        join_all(
            group
                .iter()
                .map(|attempt| self.fail(attempt, failure, cost)),
        )
        .await;
    }
}

fn separate(group: Group<'_>) -> Vec<Group<'_>> {
    group.into_iter().map(|attempt| vec![attempt]).collect()
}

/// Splits a group around the message that `failed`, or in halves.
fn bisect<'a>(mut group: Group<'a>, failed: Option<&Message>) -> Vec<Group<'a>> {
    let at = failed.and_then(|failed| group.iter().position(|attempt| attempt.message.is(failed)));
    let after = group.split_off(at.map_or(group.len() / 2, |at| at + 1));
    let alone = group.split_off(at.unwrap_or(group.len()));
    let mut groups = vec![group, alone, after];
    groups.retain(|group| !group.is_empty());
    groups
}
