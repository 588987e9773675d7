//! Applies a plan, and records its result in the audit log.

use std::{collections::HashMap, time::Duration};

use LoadedMessage::{Event, Letter};
use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{Broker, DeadLetterId},
    internal::{Chain, counted},
    store::{HeldReason, OperatorRequest, QueueStore, RuntimeStore},
};

use uuid::Uuid;

use super::{
    AuditState,
    action::Action,
    erasure::Original,
    error::AdminError,
    handle::{Admin, current},
    plan::{ChangeResult, MessageLocation, Outcome, Plan, PlannedMessage},
    selection::{MessageRef, Selection},
    sql::{self, changes::HeldChange, retrying::RequestOutcome},
    summary::LoadedMessage,
};
use crate::{
    audit::{
        entry::{AuditKey, AuditedMessage, ChangeState},
        log::StartedEntry,
    },
    dead_letter::{copies, replay::delivery, resolve},
    outbox::schedules,
    queue::delivery::settle,
};

/// The number of a plan's messages that are added to the audit log together, before they are changed.
const PAGE: usize = 500;

/// The number of messages that are changed one by one and then recorded together. A kill leaves at most these
/// changed but recorded as planned.
const RECORDED_TOGETHER: usize = 20;

/// An operator's request to apply a plan. The audit log has at most one entry per `id`.
struct ApplyRequest<'a> {
    id: Uuid,
    operator: &'a str,
    reason: &'a str,
}

/// A browser chooses the id of its confirmation. The hash keeps that id apart from those of other entries.
fn request_id(confirmation: Uuid) -> Uuid {
    Uuid::new_v5(&confirmation, b"confirmation")
}

impl Admin {
    /// Changes the messages of a plan, and no others. The audit log records `operator`, `reason` and the result.
    ///
    /// After an error or a cancellation, some messages can be changed. The others are unchanged, and the plan can be
    /// applied again.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn apply<'a>(
        &'a self,
        plan: &'a Plan,
        operator: &'a str,
        reason: &'a str,
    ) -> BoxFuture<'a, Result<Outcome, AdminError>> {
        Box::pin(self.apply_with_progress(plan, operator, reason, |_| {}))
    }

    /// Plans an action and applies the plan at once, without showing the plan to anybody.
    pub async fn run(
        &self,
        action: Action,
        operator: &str,
        reason: &str,
    ) -> Result<Outcome, AdminError> {
        self.apply(&self.plan(action).await?, operator, reason)
            .await
    }

    /// Changes the messages of a plan, as [`apply`](Self::apply) does. Calls `progress` with the number of the plan's
    /// messages that have been changed or skipped so far.
    pub async fn apply_with_progress(
        &self,
        plan: &Plan,
        operator: &str,
        reason: &str,
        progress: impl FnMut(usize) + Send,
    ) -> Result<Outcome, AdminError> {
        let request = ApplyRequest {
            id: Uuid::now_v7(),
            operator,
            reason,
        };
        Ok(self
            .apply_request(plan, request, progress)
            .await?
            .unwrap_or_default())
    }

    /// Applies a plan for the confirmation with this id. Returns `None`, and changes nothing, if that confirmation has an entry
    /// in the audit log, which [`entry_of_confirmation`](Self::entry_of_confirmation) finds.
    #[doc(hidden)]
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn apply_once<'a>(
        &'a self,
        plan: &'a Plan,
        confirmation: Uuid,
        operator: &'a str,
        reason: &'a str,
    ) -> BoxFuture<'a, Result<Option<Outcome>, AdminError>> {
        let request = ApplyRequest {
            id: request_id(confirmation),
            operator,
            reason,
        };
        Box::pin(self.apply_request(plan, request, |_| {}))
    }

    #[doc(hidden)]
    pub async fn entry_of_confirmation(
        &self,
        confirmation: Uuid,
    ) -> Result<Option<i64>, AdminError> {
        Ok(self.store().entry_of(request_id(confirmation)).await?)
    }

    async fn apply_request(
        &self,
        plan: &Plan,
        ApplyRequest {
            id,
            operator,
            reason,
        }: ApplyRequest<'_>,
        progress: impl FnMut(usize) + Send,
    ) -> Result<Option<Outcome>, AdminError> {
        if plan.service != self.bus.service() {
            let error = format!("this plan was made for service `{}`", plan.service);
            return Err(AdminError::Refused(error));
        }
        let mut outcome = Outcome {
            skipped: plan.missing.clone(),
            ..Outcome::default()
        };
        if plan.is_empty() {
            outcome.summary = summarize(plan, &outcome);
            return Ok(Some(outcome));
        }
        // A consumer can have been removed while the operator read the plan.
        self.check_consumers_exist(plan).await?;
        let store = self.store();
        let StartedEntry { entry, is_new } = store
            .start_entry_once(id, operator, plan.action.name(), &plan.subject, reason)
            .await?;
        if !is_new {
            return Ok(None);
        }
        outcome.entry = Some(entry);
        // These futures are deeply nested. Without `dyn`, a caller's crate can exceed the compiler's recursion limit.
        let change: BoxFuture<'_, _> = match plan.action.noun() {
            Some(_) => Box::pin(self.change_messages(plan, entry, &mut outcome, progress)),
            None => Box::pin(self.change_service(plan, entry, operator)),
        };
        let result = change.await;
        self.bus.notify_relay();
        match result {
            Ok(summary) => outcome.summary = summary,
            Err(error) => {
                let result = match outcome.changed.len() {
                    0 => Chain(&error).to_string(),
                    _ => format!("{}, then: {}", summarize(plan, &outcome), Chain(&error)),
                };
                // An error of this write is ignored, because the caller needs the error of the action. The audit entry
                // then stays in the state `Started`.
                let _ = store.finish_entry(entry, AuditState::Failed, &result).await;
                return Err(error);
            }
        }
        // `outcome.replay` is set only by `start_replay`, which has already recorded the result in the audit entry.
        if outcome.replay.is_none() {
            store
                .finish_entry(entry, AuditState::Done, &outcome.summary)
                .await?;
        }
        Ok(Some(outcome))
    }

    /// Applies an action that concerns a consumer, a relay, a replay, a saga or the service. Returns the summary of the
    /// result.
    async fn change_service(
        &self,
        plan: &Plan,
        entry: i64,
        operator: &str,
    ) -> Result<String, AdminError> {
        let store = self.store();
        let subject = &plan.subject;

        match &plan.action {
            Action::Pause(component) => store.pause(component, entry).await?,
            Action::Resume(component) => store.resume(component).await?,
            Action::StopReplay(id) => self.stop_replay(*id, operator).await?,
            Action::RemoveConsumer(name) => self.remove_consumer(name).await?,
            Action::RemoveSubject(removal) => {
                self.remove_subject(removal).await?;
                if !plan.messages.is_empty() {
                    let discarded = self.discard_planned(plan, entry).await?;
                    return Ok(format!("{subject} is removed; {discarded}"));
                }
            }
            Action::Reset(reset) => {
                self.reset(reset).await?;
                return Ok(format!(
                    "{subject} is reset, and stays paused until you resume it"
                ));
            }
            Action::AcknowledgeLoss(name) => self.acknowledge_loss(name, &plan.loss).await?,
            Action::AcceptUnread(filter) => self.accept_unread(filter).await?,
            Action::ForgetService => self.forget_service().await?,
            Action::ForgetBroker(name) => self.forget_broker(name).await?,
            Action::PrepareCopy => self.prepare_copy().await?,
            #[cfg(feature = "sagas")]
            Action::EraseSaga(saga) => self.erase_saga(saga).await?,
            #[cfg(feature = "sagas")]
            Action::ForgetRequests(event_type) => {
                crate::saga::retention::forget_requests(store, event_type).await?
            }
            Action::TakeOver => {
                let taken = match self.direct_to_change().await? {
                    Some(direct) => {
                        let taken = direct.take_over().await?;
                        self.adopt_positions(&*direct).await?;
                        taken
                    }
                    None => Vec::new(),
                };
                let installation = store.read_installation().await?;
                let locked = crate::queue::stream::counter::lock(
                    store,
                    "take over the records of the services",
                )
                .await?;
                crate::service_record::adopt_installation(&locked.tx, &installation).await?;
                locked.tx.commit().await?;
                let names = taken.join(", ");
                if names.is_empty() {
                    return Ok(format!("no other database owns anything of {subject}"));
                }
                return Ok(format!("taken over: {names}"));
            }
            _ => {}
        }
        Ok(format!("{subject} is {}", plan.action.words().participle))
    }

    /// Discards the messages that `plan` lists. The plan is that of an [`Action::RemoveSubject`]. Returns the
    /// summary of the result.
    async fn discard_planned(&self, plan: &Plan, entry: i64) -> Result<String, AdminError> {
        let discard = Plan {
            action: Action::Discard(Selection::Ids(Vec::new())),
            ..plan.clone()
        };
        self.change_messages(&discard, entry, &mut Outcome::default(), |_| {})
            .await
    }

    /// Adds the plan's messages to the audit entry, and changes them. Returns the summary of the result.
    async fn change_messages(
        &self,
        plan: &Plan,
        entry: i64,
        outcome: &mut Outcome,
        mut progress: impl FnMut(usize) + Send,
    ) -> Result<String, AdminError> {
        let store = self.store();
        let mut originals = Vec::new();
        for (page, first_position) in plan.messages.chunks(PAGE).zip((1..).step_by(PAGE)) {
            let audited: Vec<_> = page
                .iter()
                .zip(first_position..)
                .map(|(message, position)| audited_message(message, AuditKey { entry, position }))
                .collect();
            store.add_messages(&audited).await?;
            // A replay does not change its messages one by one. It changes many per transaction, after this loop.
            if matches!(plan.action, Action::Replay(_) | Action::StartReplay(..)) {
                continue;
            }
            let mut key = AuditKey {
                entry,
                position: first_position,
            };
            let is_same_kind = |one: &PlannedMessage, other: &PlannedMessage| {
                one.is_cancelled_in_consumer() == other.is_cancelled_in_consumer()
                    && one.only_tenant == other.only_tenant
            };
            let runs = page.chunk_by(is_same_kind).flat_map(|run| {
                match run.iter().any(PlannedMessage::is_cancelled_in_consumer) {
                    true => run.chunks(PAGE),
                    false => run.chunks(RECORDED_TOGETHER),
                }
            });
            for run in runs.collect::<Vec<_>>() {
                let mut changes = Vec::new();
                let mut failure = Ok(());
                if run.iter().any(PlannedMessage::is_cancelled_in_consumer) {
                    changes = self.cancel_in_consumers(run, entry).await?;
                } else {
                    failure = self
                        .change_each(plan, run, entry, &mut originals, &mut changes)
                        .await;
                }
                let recorded = self.record_changes(run, changes, key, outcome).await;
                failure.and(recorded)?;
                key.position += run.len() as i64;
                progress(key.position as usize - 1);
            }
        }
        match &plan.action {
            Action::StartReplay(_, options) => {
                return self.start_replay(plan, entry, options, outcome).await;
            }
            Action::Replay(_) => {
                self.schedule_replays(plan, entry, usize::MAX, None, outcome)
                    .await?;
            }
            Action::Discard(_)
            | Action::Restore(_)
            | Action::Erase(_)
            | Action::Edit(..)
            | Action::EditHeaders(..) => {}
            // The other actions change nothing that is copied to the DLQ (JetStream's dead-letter stream), so they skip
            // `update_copies`.
            _ => return Ok(summarize(plan, outcome)),
        }
        let copies = self.update_copies().await?;
        Ok(summarize(plan, outcome) + copies + &self.erase_originals(&originals).await?)
    }

    /// Changes `messages` one after the other, and adds each result to `changes`. Ends at the first error.
    async fn change_each(
        &self,
        plan: &Plan,
        messages: &[PlannedMessage],
        entry: i64,
        originals: &mut Vec<Original>,
        changes: &mut Vec<ChangeResult>,
    ) -> Result<(), AdminError> {
        for message in messages {
            changes.push(match &plan.action {
                Action::Erase(_) => self.erase(message, originals).await?.into(),
                Action::Restore(_) => match self.load_planned(message).await? {
                    Some(stored) => self.restore(message, &stored, entry).await?,
                    None => ChangeResult::Skipped,
                },
                action => match self.change_message(action, message, entry).await? {
                    true if message.is_request && matches!(action, Action::Cancel(_)) => {
                        ChangeResult::Irreversible
                    }
                    is_changed => is_changed.into(),
                },
            });
        }
        Ok(())
    }

    /// Records the results of the first of `messages`. `first` is the first message's place in the audit log.
    async fn record_changes(
        &self,
        messages: &[PlannedMessage],
        changes: Vec<ChangeResult>,
        first: AuditKey,
        outcome: &mut Outcome,
    ) -> Result<(), AdminError> {
        let mut positions: HashMap<_, Vec<_>> = HashMap::new();
        for ((message, change), position) in messages.iter().zip(changes).zip(first.position..) {
            let state = outcome.record(message, change);
            positions.entry(state).or_default().push(position);
        }
        for (state, positions) in positions {
            let store = self.store();
            store
                .set_change_states(first.entry, &positions, state)
                .await?;
        }
        Ok(())
    }

    /// Updates the copies of the changed dead letters in the DLQ (JetStream's dead-letter stream), if this `Admin` can
    /// reach the broker. Returns a remark for the summary if copies are still outdated, and an empty text otherwise.
    async fn update_copies(&self) -> Result<&'static str, AdminError> {
        let is_done = match self.broker {
            Broker::Direct(_) => {
                self.direct_to_change().await.is_ok()
                    && self.check_broker().await.is_ok()
                    && self.store().update_copies(&self.broker).await.is_ok()
            }
            _ => copies::outdated(self.store()).await?.is_empty(),
        };
        Ok(if is_done {
            ""
        } else {
            "; a running consumer of the service updates the DLQ stream later"
        })
    }

    /// Changes one message for the action with this audit `entry`. Returns `false` if the message no longer exists, or
    /// is in another state.
    async fn change_message(
        &self,
        action: &Action,
        message: &PlannedMessage,
        entry: i64,
    ) -> Result<bool, AdminError> {
        match action {
            Action::RetryNow(_) => {
                return self.end_delay(message, OperatorRequest::Retry, entry).await;
            }
            Action::DeadLetterNow(_) => {
                return self
                    .end_delay(message, OperatorRequest::DeadLetter, entry)
                    .await;
            }
            _ => {}
        }
        let store = self.store();
        let Some(stored) = self.load_planned(message).await? else {
            return Ok(false);
        };
        let change_held = |id, change| sql::changes::change(store, id, change, entry);
        Ok(match (action, &stored) {
            (Action::Edit(_, payload), _) => {
                self.edit(message, &stored, Some(payload), &[], entry)
                    .await?
            }
            (Action::EditHeaders(_, edit), _) => {
                self.edit(
                    message,
                    &stored,
                    edit.payload.as_deref(),
                    &edit.headers,
                    entry,
                )
                .await?
            }
            (Action::Discard(_), Letter(number, letter))
                if crate::moves::letters::is_spare(store, *number, letter).await? =>
            {
                resolve::delete_twin(store, &letter.consumer, *number).await?;
                true
            }
            (Action::Discard(_), Letter(number, letter)) => {
                let failure = self.failure_of_letter(letter).await?;
                resolve::discard(store, *number, letter, entry, failure).await?
            }

            (Action::ReleaseKey(_), Letter(number, letter)) => {
                resolve::release(store, *number, &letter.consumer).await?
            }
            (Action::Discard(_), Event(row)) => sql::changes::discard(store, row, entry).await?,

            (Action::ReleaseKey(_), Event(row)) => {
                row.blocks_key && change_held(row.id, HeldChange::ReleaseKey).await?
            }
            (Action::Cancel(_), Event(row)) => sql::changes::cancel(store, row, entry).await?,
            // An earlier time would take the period away from its schedule.
            (Action::Reschedule(_, delay), Event(row))
                if schedules::of_timer(row).is_some() && *delay < row.due_in =>
            {
                schedules::add_run(store, row, *delay, entry).await?
            }
            (Action::Reschedule(_, delay), Event(row)) => {
                change_held(
                    row.id,
                    HeldChange::Reschedule(HeldReason::Scheduled, *delay),
                )
                .await?
            }
            _ => false,
        })
    }

    /// Loads a planned dead letter or scheduled event. Returns `None` if the message has changed since the plan was
    /// made, so that an action changes only what the operator has seen.
    pub(super) async fn load_planned(
        &self,
        planned: &PlannedMessage,
    ) -> Result<Option<LoadedMessage>, AdminError> {
        let MessageRef::Stored(id) = planned.id else {
            return Ok(None);
        };
        if matches!(
            planned.location,
            MessageLocation::Discarded | MessageLocation::Resumable
        ) {
            return self.load_discarded(id).await;
        }
        let is_unchanged = |stored: &LoadedMessage| {
            let summary = stored.summary();
            summary.message_id == planned.message_id
                && match (stored, &planned.location) {
                    (LoadedMessage::Event(row), MessageLocation::Pending(_)) => {
                        row.reason == HeldReason::Scheduled
                    }
                    (LoadedMessage::Event(row), _) if row.reason != HeldReason::Dead => false,
                    (_, location) => *location == MessageLocation::Dead(summary.dead_at),
                }
        };
        Ok(self.load(id).await?.filter(is_unchanged))
    }

    /// Retries or dead-letters a retrying message now. Returns `false` if the message was not found, or if the delay
    /// of a retry could not be ended.
    async fn end_delay(
        &self,
        message: &PlannedMessage,
        request: OperatorRequest,
        entry: i64,
    ) -> Result<bool, AdminError> {
        let store = self.store();
        if let (MessageRef::Stored(DeadLetterId::Outbox(id)), MessageLocation::Pending(target)) =
            (&message.id, &message.location)
        {
            let change = match request {
                OperatorRequest::Retry => {
                    HeldChange::Reschedule(HeldReason::Retrying, Duration::ZERO)
                }
                OperatorRequest::DeadLetter => {
                    let processes = store.processes().await?;
                    // Without a running relay, the default policy applies.
                    let blocks_key = current(&processes)
                        .flat_map(|process| &process.description.targets)
                        .filter(|described| {
                            described.relay && Some(&described.name) == target.as_ref()
                        })
                        .all(|described| described.dead_blocks_key);
                    HeldChange::DeadLetter { blocks_key }
                }
            };
            return Ok(sql::changes::change(store, *id, change, entry).await?);
        }
        let (Some(consumer), Some(id)) = (&message.consumer, message.attempt_id) else {
            return Ok(false);
        };
        match sql::retrying::request(store, consumer, id, request).await? {
            RequestOutcome::Delayed { receipt } => {
                let is_redelivered = self.redeliver(&receipt).await?;
                // If the delay could not be ended, a request to retry now has failed. A request to dead-letter still
                // succeeds, because the delivery after the delay carries it out.
                Ok(is_redelivered || matches!(request, OperatorRequest::DeadLetter))
            }
            // There is no delay to end, usually because an attempt is running. If that attempt fails, the next delivery
            // finds the request in the attempt log.
            RequestOutcome::NotDelayed => Ok(true),
            RequestOutcome::NotFound => Ok(false),
        }
    }

    /// Ends the delay of a retry, so that the message is delivered again now. `receipt` is the text that identifies the
    /// delayed delivery. That delivery can come from a queue in the database, from a replay, or from the broker.
    /// Returns `false` if none of the three accepts the receipt.
    async fn redeliver(&self, receipt: &str) -> Result<bool, AdminError> {
        if settle::redeliver(self.store(), receipt).await?
            || delivery::redeliver(self.store(), receipt).await?
        {
            return Ok(true);
        }
        Ok(match self.direct_to_change().await? {
            Some(direct) => direct.redeliver(receipt).await?,
            None => false,
        })
    }
}

fn audited_message(message: &PlannedMessage, key: AuditKey) -> AuditedMessage {
    AuditedMessage {
        key,
        reference: message.id.to_string(),
        message_id: message.message_id,
        attempt_id: message.attempt_id,
        consumer: message.consumer.clone(),
        state: ChangeState::Planned,
    }
}

impl Outcome {
    /// Adds a message to the lists, and returns its state for the audit log.
    fn record(&mut self, message: &PlannedMessage, change: ChangeResult) -> ChangeState {
        let id = message.id.clone();
        if change == ChangeResult::Skipped {
            self.skipped.push(id);
            return ChangeState::Skipped;
        }
        if change == ChangeResult::Requested {
            self.requested.push(id.clone());
        }
        if change != ChangeResult::Changed {
            self.irreversible.push(id.clone());
        }
        self.changed.push(id);
        ChangeState::Changed
    }
}

/// Returns the summary of an outcome, such as `2 dead letters discarded, 1 not found`.
fn summarize(plan: &Plan, outcome: &Outcome) -> String {
    let noun = plan.noun().unwrap_or_default();
    let participle = match (&plan.action, plan.schedule()) {
        (Action::Reschedule(_, delay), Some(name))
            if delay.is_zero() && !outcome.changed.is_empty() =>
        {
            return format!("schedule {name} runs now");
        }
        (Action::Cancel(_), Some(name)) if !outcome.changed.is_empty() => {
            return format!("the next period of schedule {name} is cancelled");
        }
        (Action::Reschedule(_, delay), _) if delay.is_zero() => "published",
        (action, _) => action.words().participle,
    };
    let requested = outcome.requested.len() as u64;
    let mut parts = Vec::new();
    match outcome.changed.len() as u64 - requested {
        0 if requested > 0 => {}
        0 => parts.push(format!("no {noun}s {participle}")),
        count => parts.push(format!("{} {participle}", counted(count, noun))),
    }
    if requested > 0 {
        parts.push(format!(
            "cancellation requested for {}",
            counted(requested, noun)
        ));
    }
    if !outcome.skipped.is_empty() {
        let reason = match plan.action {
            Action::Cancel(_) => "not found or already ended",
            Action::Restore(_) => "not found or no longer restorable",
            _ => "not found",
        };
        parts.push(format!("{} {reason}", outcome.skipped.len()));
    }
    let summary = parts.join(", ");
    match (outcome.irreversible.len() as u64, &plan.action) {
        (0, _) => summary,
        (count, Action::Restore(_)) => format!(
            "{summary}; {} could not continue, and became dead",
            counted(count, "cancelled message")
        ),
        (count, _) => format!(
            "{summary}; {} cannot be restored",
            counted(count, "message")
        ),
    }
}
