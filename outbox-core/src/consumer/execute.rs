//! The executor takes the messages of one fetch through their handler to their settlement.
//!
//! The messages are decoded and sorted into groups. A group is one call of the consumer's stack, and most groups have
//! one message. Each group passes these steps:
//!
//! | step | file | what the step decides |
//! |---|---|---|
//! | wait for a run permit | `permits.rs` | run, or cancel |
//! | admit | `admit.rs` | run, skip, redeliver, retry or dead-letter |
//! | wait for the rate limit and for isolation | `wait.rs` | run, redeliver or cancel |
//! | record the starts, and call the stack | `start.rs`, `call.rs` | a success, or the class of the failure |
//! | evaluate the call | `outcome.rs` | acknowledge, fail or split |
//!
//! A failure counts only for a message that ran alone. A group that fails is split, and its parts pass the steps again.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{sync::SemaphorePermit, time::Instant};

use super::{
    classify::AttemptFailure,
    decide::FailureClass,
    decode::decode,
    group::{AttemptGroup, bisect, join_group, separate},
    heartbeat::heartbeats,
    in_flight::{Attempt, InFlightDelivery},
    outcome::{FinishedCall, GroupOutcome, evaluate},
    permits::{FetchPermit, Permits},
    running_consumer::RunningConsumer,
    settings::HandlerSettings,
    settlement::Admission,
    wait::Turn,
};
use crate::{
    broker::Delivered,
    middleware::{CallState, DeliveryOutcome, MessageOutcome, PanicText, ROLLBACK_WAIT},
    store::RuntimeStore,
};

/// The wait for a rollback during an outage or a stop. It is short, because another process may be able to continue.
const SHORT_ROLLBACK_WAIT: Duration = Duration::from_millis(100);

/// Groups that have yet to run, with the fetch permit that they share.
#[derive(Default)]
struct PendingGroups<'a> {
    groups: Vec<AttemptGroup<'a>>,
    fetch_permit: Option<FetchPermit>,
}

/// Handles and settles the messages of one fetch, and sends their heartbeats meanwhile.
pub(super) async fn execute<S: RuntimeStore>(
    consumer: Arc<RunningConsumer<S>>,
    fetched: Vec<Delivered>,
    permits: Arc<Permits>,
    fetch_permit: FetchPermit,
) {
    let deliveries: Vec<_> = fetched.into_iter().map(InFlightDelivery::new).collect();
    let work = AssertUnwindSafe(consumer.run_all(&deliveries, &permits, fetch_permit));
    tokio::select! {
        biased;
        result = work.catch_unwind() => if let Err(panic) = result {
            tracing::error!(
                consumer = %consumer.settings.name, panic = %PanicText::from_payload(panic.as_ref()),
                "handling a message panicked outside its handler; the message is redelivered after the ack wait"
            );
        },
        never = heartbeats(&consumer, &deliveries) => match never {},
    }
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Runs the groups of one fetch concurrently, and the parts of split groups, until all messages are settled.
    async fn run_all(
        &self,
        deliveries: &[InFlightDelivery],
        permits: &Permits,
        fetch_permit: FetchPermit,
    ) {
        let groups = self.decode_and_group(deliveries).await;
        let mut running = FuturesUnordered::new();
        let mut next = Some(PendingGroups {
            groups,
            fetch_permit: Some(fetch_permit),
        });
        while let Some(PendingGroups {
            groups,
            fetch_permit,
        }) = next
        {
            for group in groups {
                running.push(self.run_group(group, permits, fetch_permit.clone()));
            }
            // Only the groups may hold the permit, so that a commit can release it for the next fetch.
            drop(fetch_permit);
            next = running.next().await;
        }
        for in_flight in deliveries {
            self.clear_start(&in_flight.schedule_lock).await;
        }
    }

    /// Sorts the messages into groups. A message that cannot be decoded is settled at once.
    async fn decode_and_group<'a>(
        &self,
        deliveries: &'a [InFlightDelivery],
    ) -> Vec<AttemptGroup<'a>> {
        let mut groups = Vec::new();
        for in_flight in deliveries {
            match decode(&self.settings, in_flight) {
                Ok(mut attempt) => {
                    self.check_rejoining(&mut attempt).await;
                    join_group(&self.settings, &mut groups, attempt);
                }
                Err(error) => {
                    let error = error.to_string();
                    self.retries().failed(Duration::ZERO, &error);
                    self.settle_undecodable(in_flight, error).await;
                }
            }
        }
        groups
    }

    /// Takes one group through all steps. Returns the messages that have to run again.
    async fn run_group<'a>(
        &self,
        mut group: AttemptGroup<'a>,
        permits: &Permits,
        fetch_permit: Option<FetchPermit>,
    ) -> PendingGroups<'a> {
        if group.len() > 1 && self.is_sharing_suspended() {
            let groups = separate(group);
            return PendingGroups {
                groups,
                fetch_permit,
            };
        }
        let Some(first) = group.first_mut() else {
            return PendingGroups::default();
        };
        let run_permit = permits.run().await;
        // A message joins a group only if nothing in its history can keep it from running. So the first message stands
        // for its group, and `Settle` occurs only for a message that is alone.
        let admission = match run_permit {
            Some(_) => self.admit_and_wait(first).await,
            None => Admission::CANCELLED,
        };
        match admission {
            Admission::Run(turn) => {
                return self
                    .run_admitted(group, run_permit, turn, fetch_permit)
                    .await;
            }
            Admission::Settle(settlement) => self.settle(first, settlement).await,
            Admission::Fail(failure) => self.fail_all(&group, &failure, Duration::ZERO).await,
        }
        PendingGroups::default()
    }

    /// Runs the steps between the run permit and the call.
    async fn admit_and_wait(&self, attempt: &mut Attempt<'_>) -> Admission<Turn<'_>> {
        let began = Instant::now();
        match self.admit(attempt).await {
            Admission::Run(handler) => self.wait_for_turn(attempt, handler, began).await,
            Admission::Settle(settlement) => Admission::Settle(settlement),
            Admission::Fail(failure) => Admission::Fail(failure),
        }
    }

    /// Calls the stack with an admitted group, and settles the group. Returns the messages that have to run again.
    async fn run_admitted<'a>(
        &self,
        mut group: AttemptGroup<'a>,
        mut run_permit: Option<SemaphorePermit<'_>>,
        mut turn: Turn<'_>,
        fetch_permit: Option<FetchPermit>,
    ) -> PendingGroups<'a> {
        let call_state = CallState::new(turn.handler.options.timeout, self.connections.clone());
        call_state.hold_fetch_permit(fetch_permit);
        let result = self
            .call_and_roll_back(&mut group, turn.handler, &call_state)
            .await;
        let mut report = call_state.finish();
        turn.end_call();

        let mut fetch_permit = report.fetch_permit.take();
        let call = FinishedCall {
            result,
            report,
            cost: turn.began.elapsed(),
        };
        let outcome = evaluate(&self.settings, group, call);
        if let GroupOutcome::Succeeded { outcome, .. } = &outcome {
            // The next handler and the next fetch need not wait for the acknowledgements.
            drop(run_permit.take());
            if !outcome.messages().contains(&MessageOutcome::Skipped) {
                fetch_permit = None;
            }
        }
        let groups = self.settle_group(outcome).await;
        if self.abandon.is_cancelled() {
            // The process is about to exit. The rollback must first cancel the handler's statement on the server.
            call_state.until_rolled_back(ROLLBACK_WAIT).await;
        }
        PendingGroups {
            groups,
            fetch_permit,
        }
    }

    /// Calls the stack, and waits for the rollback of a failed call. The rollback completes the call's report.
    async fn call_and_roll_back(
        &self,
        group: &mut AttemptGroup<'_>,
        handler: &HandlerSettings,
        call_state: &Arc<CallState>,
    ) -> Result<DeliveryOutcome, AttemptFailure> {
        let first = &group.first().ok_or(AttemptFailure::CANCELLED)?.message;
        let listed =
            self.status
                .running()
                .enter(first, handler.options.timeout, Arc::clone(call_state));
        let result = self.call(group, handler, call_state).await;
        drop(listed);
        let wait = match result.as_ref().map_err(|failure| failure.class) {
            Err(FailureClass::Outage | FailureClass::Cancelled) => SHORT_ROLLBACK_WAIT,
            _ => ROLLBACK_WAIT,
        };
        call_state.until_rolled_back(wait).await;
        result
    }

    /// Carries out the outcome of a call. Returns the groups that have to run again.
    async fn settle_group<'a>(&self, outcome: GroupOutcome<'a>) -> Vec<AttemptGroup<'a>> {
        match outcome {
            GroupOutcome::Succeeded { group, outcome } => {
                let skipped = self.ack_handled(group, &outcome).await;
                separate(skipped)
            }
            GroupOutcome::Failed {
                failed,
                failure,
                cost,
                run_again,
            } => {
                self.fail_all(&failed, &failure, cost).await;
                run_again
            }
            GroupOutcome::Bisect {
                group,
                failure,
                failed_message,
            } => {
                self.prepare_split(&group, &failure);
                bisect(group, failed_message.as_ref())
            }
            GroupOutcome::Separate { group, failure } => {
                self.prepare_split(&group, &failure);
                separate(group)
            }
        }
    }

    /// Logs that a group is split. After a conflict in the database, later messages do not share transactions either.
    fn prepare_split(&self, group: &[Attempt<'_>], failure: &AttemptFailure) {
        self.report_split(group, failure);
        if matches!(
            failure.class,
            FailureClass::Busy | FailureClass::PartialOutage
        ) {
            self.suspend_sharing();
        }
    }
}
