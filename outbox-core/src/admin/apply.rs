//! Applies a plan, and records its result in the audit log.

use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::Serialize;

use super::{
    action::Action,
    error::AdminError,
    handle::{Admin, current},
    plan::{Place, Plan, PlannedMessage},
    selection::MessageRef,
    summary::Stored,
};
use crate::{
    broker::{Broker, DeadLetterBroker, DeadLetterId, SubscribingBroker},
    store::{
        AdminStore, AuditKey, AuditState, AuditedMessage, BackupKind, ChangeState, HeldChange,
        HeldReason, OperatorRequest, OrderedStore,
    },
    telemetry::Chain,
    text::counted,
};

/// Messages that are added to the audit log with one call.
const PAGE: usize = 500;

/// The result of an applied [`Plan`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Outcome {
    /// A sentence, such as `2 dead letters discarded` or `consumer shipping is paused`.
    pub summary: String,
    /// The number of the entry in the audit log. `None` if there was nothing to do.
    pub entry: Option<i64>,
    /// The messages that were changed.
    pub changed: Vec<MessageRef>,
    /// The messages that were gone or in another state, including those that the plan did not find.
    pub skipped: Vec<MessageRef>,
    /// The replay that runs in the background. If one with these dead letters was running before, this is its number.
    pub replay: Option<i64>,
}

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl<S: AdminStore + OrderedStore, B: Broker> Admin<S, B> {
    /// Changes the messages of a plan, and no others. The audit log records `operator`, `reason` and the result.
    ///
    /// After an error or a cancellation, some messages can be changed. The others are unchanged, and the plan can be applied
    /// again.
    pub async fn apply(
        &self,
        plan: &Plan,
        operator: &str,
        reason: &str,
    ) -> Result<Outcome, AdminError> {
        self.apply_with_progress(plan, operator, reason, |_| {})
            .await
    }

    /// Plans an action and applies it, without a look at the plan.
    pub async fn run(
        &self,
        action: Action,
        operator: &str,
        reason: &str,
    ) -> Result<Outcome, AdminError> {
        self.apply(&self.plan(action).await?, operator, reason)
            .await
    }

    /// As [`apply`](Self::apply). Calls `progress` with the number of the plan's messages that have had their turn.
    pub async fn apply_with_progress(
        &self,
        plan: &Plan,
        operator: &str,
        reason: &str,
        progress: impl FnMut(usize) + Send,
    ) -> Result<Outcome, AdminError> {
        if plan.service != self.bus.service() {
            let error = format!("this plan was made for service `{}`", plan.service);
            return Err(AdminError::Refused(error));
        }
        let mut outcome = Outcome {
            skipped: plan.missing.clone(),
            ..Outcome::default()
        };
        if plan.is_empty() {
            outcome.summary = tally(plan, &outcome);
            return Ok(outcome);
        }
        if let Some(id) = self.same_replay(plan).await? {
            outcome.summary = format!("replay {id} has these dead letters, and is running");
            outcome.replay = Some(id);
            return Ok(outcome);
        }
        let store = self.store();
        let entry = store
            .start_entry(operator, plan.action.name(), &plan.subject, reason)
            .await?;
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
                    _ => format!("{}, then: {}", tally(plan, &outcome), Chain(&error)),
                };
                // If this fails, too, the entry stays `Started`.
                let _ = store.finish_entry(entry, AuditState::Failed, &result).await;
                return Err(error);
            }
        }
        // A replay records its result when it ends.
        if outcome.replay.is_none() {
            store
                .finish_entry(entry, AuditState::Done, &outcome.summary)
                .await?;
        }
        Ok(outcome)
    }

    /// Applies an action without messages. Returns the summary.
    async fn change_service(
        &self,
        plan: &Plan,
        entry: i64,
        operator: &str,
    ) -> Result<String, AdminError> {
        let (store, subject) = (self.store(), &plan.subject);
        let mut applies = true;
        match &plan.action {
            Action::Pause(component) => store.set_pause(component, Some(entry)).await?,
            Action::Resume(component) => store.set_pause(component, None).await?,
            Action::StopReplay(id) => applies = self.stop_replay(*id, operator).await?,
            Action::ResumeReplay(id) => applies = store.resume_replay(*id).await?,
            Action::RemoveConsumer(name) => self.remove_consumer(name).await?,
            Action::AcknowledgeLoss(name) => self.acknowledge_loss(name, plan.lost).await?,
            Action::ForgetService => self.forget_service().await?,
            Action::TakeOver => {
                return Ok(match self.broker.take_over().await?.join(", ") {
                    taken if taken.is_empty() => {
                        format!("no other database owns anything of {subject}")
                    }
                    taken => format!("taken over: {taken}"),
                });
            }
            _ => {}
        }
        match applies {
            true => Ok(format!("{subject} is {}", plan.action.words().2)),
            false => Err(AdminError::Refused(format!(
                "{subject} has changed its state meanwhile"
            ))),
        }
    }

    /// Returns the summary.
    async fn change_messages(
        &self,
        plan: &Plan,
        entry: i64,
        outcome: &mut Outcome,
        mut progress: impl FnMut(usize) + Send,
    ) -> Result<String, AdminError> {
        let store = self.store();
        for (page, first) in plan.messages.chunks(PAGE).zip((1..).step_by(PAGE)) {
            let audited = page
                .iter()
                .zip(first..)
                .map(|(it, position)| audited(it, AuditKey { entry, position }));
            let audited: Vec<_> = audited.collect();
            store.add_messages(&audited).await?;
            if matches!(plan.action, Action::StartReplay(..)) {
                continue;
            }
            for (message, AuditedMessage { key, .. }) in page.iter().zip(audited) {
                let (list, state) = match self.change(&plan.action, message, key).await? {
                    true => (&mut outcome.changed, ChangeState::Changed),
                    false => (&mut outcome.skipped, ChangeState::Skipped),
                };
                list.push(message.id.clone());
                store.set_change_state(key, state).await?;
                progress(key.position as usize);
            }
        }
        if let Action::StartReplay(_, options) = &plan.action {
            self.start_replay(entry, plan.messages.len() as u64, options)
                .await?;
            outcome.replay = Some(entry);
            return Ok(format!("replay {entry} is started"));
        }
        Ok(tally(plan, outcome))
    }

    /// Changes one message, whose place in the audit log is `key`. `false` if it is gone, or in another state.
    async fn change(
        &self,
        action: &Action,
        message: &PlannedMessage,
        key: AuditKey,
    ) -> Result<bool, AdminError> {
        let store = self.store();
        match (action, &message.place) {
            (Action::RetryNow(_) | Action::DeadLetterNow(_), _) => {
                return self.end_delay(action, message).await;
            }
            (Action::Restore(_), Place::Discarded(copy)) => return self.restore(*copy).await,
            (Action::Erase(_), Place::Discarded(copy)) => {
                let exists = store.backup(*copy).await?.is_some();
                store.set_backup(*copy, None).await?;
                self.erase_backups(message).await?;
                return Ok(exists);
            }
            _ => {}
        }
        let Some(stored) = self.load_planned(message).await? else {
            return Ok(false);
        };
        let id = stored.summary().id;
        Ok(match (action, id) {
            (Action::Replay(_), _) => self.replay(id).await?,
            (Action::Discard(_) | Action::Cancel(_), _) => self.discard(&stored, Some(key)).await?,
            (Action::Erase(_), _) => {
                self.erase_backups(message).await?;
                self.discard(&stored, None).await?
            }
            (Action::Edit(_, payload), _) => {
                self.check_edit(&stored, payload).await?;
                store
                    .set_backup(key, Some(&stored.backup(BackupKind::Original)))
                    .await?;
                let Some(edited) = self.edit(stored, payload.clone().into()).await? else {
                    return Ok(false);
                };
                self.replay(edited).await?
            }
            (Action::ReleaseKey(_), DeadLetterId::Outbox(id)) => {
                store.change_held(id, &HeldChange::ReleaseKey).await?
            }
            (Action::ReleaseKey(_), DeadLetterId::Consumer(number)) => {
                self.broker.release_key(number).await?
            }
            (Action::Reschedule(_, delay), DeadLetterId::Outbox(id)) => {
                store
                    .change_held(id, &HeldChange::Reschedule(HeldReason::Scheduled, *delay))
                    .await?
            }
            _ => false,
        })
    }

    /// A planned dead letter or scheduled event, if it is still the one that the plan has shown.
    pub(super) async fn load_planned(
        &self,
        planned: &PlannedMessage,
    ) -> Result<Option<Stored>, AdminError> {
        let MessageRef::Stored(id) = planned.id else {
            return Ok(None);
        };
        let is_same = |stored: &Stored| {
            let now = stored.summary();
            now.message_id == planned.message_id
                && match (stored, &planned.place) {
                    (Stored::Event(row), Place::Pending(_)) => row.reason == HeldReason::Scheduled,
                    (Stored::Event(row), _) => row.reason == HeldReason::Dead,
                    (Stored::Letter(..), place) => *place == Place::Dead(now.dead_at),
                }
        };
        Ok(self.load(id).await?.filter(is_same))
    }

    async fn erase_backups(&self, message: &PlannedMessage) -> Result<(), AdminError> {
        if let Some(id) = message.message_id {
            self.store()
                .erase_backups(id, message.consumer.as_deref())
                .await?;
        }
        Ok(())
    }

    /// Retries or dead-letters a retrying message now.
    async fn end_delay(
        &self,
        action: &Action,
        message: &PlannedMessage,
    ) -> Result<bool, AdminError> {
        let (store, is_retry) = (self.store(), matches!(action, Action::RetryNow(_)));
        if let (MessageRef::Stored(DeadLetterId::Outbox(id)), Place::Pending(target)) =
            (&message.id, &message.place)
        {
            let change = if is_retry {
                HeldChange::Reschedule(HeldReason::Retrying, Duration::ZERO)
            } else {
                let processes = store.processes().await?;
                let mut targets = current(&processes).flat_map(|it| &it.description.targets);
                let blocks_key =
                    targets.any(|it| Some(&it.name) == target.as_ref() && it.dead_blocks_key);
                HeldChange::DeadLetter { blocks_key }
            };
            return Ok(store.change_held(*id, &change).await?);
        }
        let (Some(consumer), Some(id)) = (&message.consumer, message.attempt_id) else {
            return Ok(false);
        };
        let request = if is_retry {
            OperatorRequest::Retry
        } else {
            OperatorRequest::DeadLetter
        };
        match store.request_delivery(consumer, id, request).await? {
            Some(Some(receipt)) => Ok(self.broker.redeliver(&receipt).await? || !is_retry),
            // An attempt is running. If it fails, the next delivery finds the request.
            Some(None) => Ok(true),
            None => Ok(false),
        }
    }
}

fn audited(message: &PlannedMessage, key: AuditKey) -> AuditedMessage {
    AuditedMessage {
        key,
        reference: message.id.to_string(),
        message_id: message.message_id,
        attempt_id: message.attempt_id,
        consumer: message.consumer.clone(),
        state: ChangeState::Planned,
    }
}

/// Such as `2 dead letters discarded, 1 not found`.
fn tally(plan: &Plan, outcome: &Outcome) -> String {
    let noun = plan.action.noun().unwrap_or_default();
    let changed = match outcome.changed.len() {
        0 => format!("no {noun}s"),
        count => counted(count as u64, noun),
    };
    match outcome.skipped.len() {
        0 => format!("{changed} {}", plan.action.words().2),
        skipped => format!("{changed} {}, {skipped} not found", plan.action.words().2),
    }
}
