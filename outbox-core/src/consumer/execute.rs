//! An executor is a task that takes messages through their handler, and then settles them: it tells the broker to
//! acknowledge or redeliver each message.
//!
//! The fetch loop starts one executor per fetched batch (`collect.rs`). A fetched batch has one message, unless
//! the consumer takes batches or shares transactions.
//!
//! The executor sorts its messages into groups. A group is the messages of one call of the consumer's stack, whose
//! layers get the group as a `Delivery`. After the first three steps, each group continues separately.
//!
//! | step | file | what the step decides |
//! |---|---|---|
//! | decode the headers | `decode.rs` | continue, or give the message up |
//! | replace older messages | `replace.rs` | with `latest_per_key`: continue, or skip a copy |
//! | form groups | `group.rs` | which messages run in one call |
//! | wait for a run permit | `permits.rs` | run, or cancel |
//! | admit, and wait for a token and for isolation | `admit.rs` | run, or settle without a call |
//! | open the attempts, and call the stack | `attempt_log.rs`, `call.rs` | a success, or an error |
//! | classify an error | `classify.rs` | the cause: the message, the database or a layer |
//! | evaluate the call | `outcome.rs` | acknowledge, fail or split |
//! | record a failure | `fail.rs` with the rules of `decide.rs` and `pacing.rs`, or `every_instance.rs` | retry, or give up |
//! | settle | `settle.rs`, `dead_letter.rs`, `cancel.rs` | nothing: it answers the broker |
//!
//! If several messages fail together, the failure usually counts for none of them. Their group is split, and the parts
//! continue at the run permit.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::sync::SemaphorePermit;

use super::{
    admit::ReadyCall,
    classify::AttemptFailure,
    decide::FailureClass,
    decode::decode,
    group::{AttemptGroup, bisect, join_group, separate},
    heartbeat::heartbeats,
    in_flight::{Attempt, InFlightDelivery},
    outcome::{FinishedCall, GroupOutcome, evaluate},
    permits::{FetchPermit, Permits},
    running_consumer::RunningConsumer,
    settlement::Admission,
};
use crate::{
    middleware::{CallState, DeliveryOutcome, MessageOutcome, PanicText, ROLLBACK_WAIT},
    problem::FailedMessage,
    store::RuntimeStore,
};

/// The wait for a rollback during an outage or a stop. It is short, so that the message soon returns to the broker.
/// Another process may be able to handle it.
const SHORT_ROLLBACK_WAIT: Duration = Duration::from_millis(100);

/// Groups that have yet to run, with the fetch permit that they share.
#[derive(Default)]
struct PendingGroups<'a> {
    groups: Vec<AttemptGroup<'a>>,
    fetch_permit: Option<FetchPermit>,
}

/// Handles and settles one fetched batch, which is usually a single message, and sends their heartbeats
/// meanwhile.
pub(super) async fn execute<S: RuntimeStore>(
    consumer: Arc<RunningConsumer<S>>,
    deliveries: Vec<InFlightDelivery>,
    permits: Arc<Permits>,
    fetch_permit: FetchPermit,
) {
    let work = AssertUnwindSafe(consumer.run_all(&deliveries, &permits, fetch_permit));
    tokio::select! {
        biased;
        result = work.catch_unwind() => if let Err(panic) = result {
            tracing::error!(
                consumer = %consumer.settings.name, panic = %PanicText::from_payload(panic.as_ref()),
                "handling a message panicked outside its handler; the message is redelivered after the ack wait"
            );
        },
        never = heartbeats(&consumer, &deliveries) => never,
        never = consumer.excuse_at_stop(&deliveries) => never,
    }
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Sorts the executor's messages into groups, and runs the groups concurrently until all messages are settled. The
    /// parts of a group that was split run here, too.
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
            // The fetch permit is released with its last clone. If this clone stayed, the groups could not release the
            // permit when they commit, and the next fetch would wait until the executor ends.
            drop(fetch_permit);
            next = running.next().await;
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
                Ok(mut attempt) => match self.replace_older(&mut attempt).await {
                    Ok(()) => {
                        self.check_rejoining(&mut attempt).await;
                        // Admission checks only the first message of a group.
                        if self.settings.has_unfinished_move
                            && deliveries.len() > 1
                            && let Some(settlement) = Box::pin(self.settle_shared(&attempt)).await
                        {
                            Box::pin(self.settle(&attempt, settlement)).await;
                            continue;
                        }
                        join_group(&self.settings, &mut groups, attempt);
                    }
                    Err(settlement) => Box::pin(self.settle(&attempt, settlement)).await,
                },
                Err(error) => {
                    let error = error.to_string();
                    self.retries()
                        .failed(FailedMessage::default(), Duration::ZERO, &error);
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
        let run_permit = permits.run().await;
        let admission = match run_permit {
            Some(_) => self.admit_and_wait(&mut group).await,
            None => Admission::STOPPED,
        };
        match admission {
            Admission::Run(ready) => {
                return self
                    .run_admitted(group, run_permit, ready, fetch_permit)
                    .await;
            }
            Admission::Settle(settlement) => {
                if let Some(only) = group.first() {
                    self.settle(only, settlement).await;
                }
            }
            Admission::Fail(failure) => self.fail_all(&group, &failure, Duration::ZERO).await,
        }
        PendingGroups::default()
    }

    /// Calls the stack with an admitted group, and settles the group. Returns the messages that have to run again.
    async fn run_admitted<'a>(
        &self,
        mut group: AttemptGroup<'a>,
        mut run_permit: Option<SemaphorePermit<'_>>,
        mut ready: ReadyCall<'_>,
        fetch_permit: Option<FetchPermit>,
    ) -> PendingGroups<'a> {
        let call_state = CallState::new(
            ready.handler.options.timeout,
            self.connections.clone(),
            self.stop.clone(),
        );
        call_state.hold_fetch_permit(fetch_permit);
        let result = self
            .call_and_roll_back(&mut group, &mut ready, &call_state)
            .await;
        let mut report = call_state.finish();
        ready.end_call();

        let mut fetch_permit = report.fetch_permit.take();
        let call = FinishedCall {
            result,
            report,
            cost: ready.began.elapsed(),
        };
        let outcome = evaluate(&self.settings, group, call);
        if let GroupOutcome::Succeeded { outcome, .. } = &outcome {
            // The permits are released now, so that the next handler and the next fetch need not wait for the
            // acknowledgements. Messages that a shared transaction did not reach still have to run, and keep the fetch
            // permit.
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

    /// Calls the stack, and waits for the rollback of a failed call. The rollback adds facts to the `CallReport`, such
    /// as whether the handler had ended its transaction.
    async fn call_and_roll_back(
        &self,
        group: &mut AttemptGroup<'_>,
        ready: &mut ReadyCall<'_>,
        call_state: &Arc<CallState>,
    ) -> Result<DeliveryOutcome, AttemptFailure> {
        let handler = ready.handler;
        let messages = group.iter().map(|attempt| &attempt.message);
        let listed =
            self.status
                .running()
                .enter(messages, handler.options.timeout, Arc::clone(call_state));
        let listed = listed.ok_or(AttemptFailure::STOPPED)?;
        let result = tokio::select! {
            biased;
            result = self.call(group, handler, call_state) => result,
            never = self.watch_job(&call_state.job, ready) => never,
        };
        drop(listed);
        let wait = match result.as_ref().map_err(|failure| failure.class) {
            Err(FailureClass::Outage | FailureClass::Stopped) => SHORT_ROLLBACK_WAIT,
            _ => ROLLBACK_WAIT,
        };
        call_state.until_rolled_back(wait).await;
        if let Some((checkpoint, attempt)) = call_state.job.used_checkpoint().zip(group.first_mut())
        {
            match result {
                Ok(_) => Box::pin(self.delete_checkpoint(&checkpoint)).await,
                Err(_) => Box::pin(self.record_progress(attempt, &checkpoint)).await,
            }
        }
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

    /// Logs that a group is split. After a conflict in the database, the consumer also stops sharing transactions for
    /// some time.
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
