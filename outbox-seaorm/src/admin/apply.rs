//! Applies a plan, and records its result in the audit log.

use std::time::Duration;

use Stored::{Event, Letter};
use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{Broker, DeadLetterId},
    internal::{Chain, counted},
    store::{HeldReason, OperatorRequest, QueueStore, RuntimeStore},
};

use super::{
    AuditState,
    action::Action,
    error::AdminError,
    handle::{Admin, current},
    plan::{Outcome, Place, Plan, PlannedMessage},
    selection::{MessageRef, Selection},
    sql::{self, changes::HeldChange},
    summary::Stored,
};
use crate::{
    audit::entry::{AuditKey, AuditedMessage, ChangeState},
    dead_letter::{copies, replay::delivery, resolve},
    queue::delivery::settle,
};

/// Messages that are added to the audit log with one call.
const PAGE: usize = 500;

impl Admin {
    /// Changes the messages of a plan, and no others. The audit log records `operator`, `reason` and the result.
    ///
    /// After an error or a cancellation, some messages can be changed. The others are unchanged, and the plan can be applied
    /// again.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn apply<'a>(
        &'a self,
        plan: &'a Plan,
        operator: &'a str,
        reason: &'a str,
    ) -> BoxFuture<'a, Result<Outcome, AdminError>> {
        Box::pin(self.apply_with_progress(plan, operator, reason, |_| {}))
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
        // A replay records its own result.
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

        match &plan.action {
            Action::Pause(component) => store.set_pause(component, Some(entry)).await?,
            Action::Resume(component) => store.set_pause(component, None).await?,
            Action::StopReplay(id) => self.stop_replay(*id, operator).await?,
            Action::RemoveConsumer(name) => self.remove_consumer(name).await?,
            Action::RemoveSubject(removal) => {
                self.remove_subject(removal).await?;
                if !plan.messages.is_empty() {
                    let discarded = self.discard_planned(plan, entry).await?;
                    return Ok(format!("{subject} is removed; {discarded}"));
                }
            }
            Action::AcknowledgeLoss(name) => self.acknowledge_loss(name, &plan.loss).await?,
            Action::ForgetService => self.forget_service().await?,
            Action::TakeOver => {
                let taken = match self.direct().await? {
                    Some(direct) => direct.take_over().await?,
                    None => Vec::new(),
                };
                return Ok(match taken.join(", ") {
                    taken if taken.is_empty() => {
                        format!("no other database owns anything of {subject}")
                    }
                    taken => format!("taken over: {taken}"),
                });
            }
            _ => {}
        }
        Ok(format!("{subject} is {}", plan.action.words().2))
    }

    /// Discards the messages of a plan whose own action is another one. Returns the summary.
    async fn discard_planned(&self, plan: &Plan, entry: i64) -> Result<String, AdminError> {
        let discard = Plan {
            action: Action::Discard(Selection::Ids(Vec::new())),
            ..plan.clone()
        };
        self.change_messages(&discard, entry, &mut Outcome::default(), |_| {})
            .await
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
            if matches!(plan.action, Action::Replay(_) | Action::StartReplay(..)) {
                continue;
            }
            for (message, AuditedMessage { key, .. }) in page.iter().zip(audited) {
                let (list, state) = match self.change(&plan.action, message, entry).await? {
                    true => (&mut outcome.changed, ChangeState::Changed),
                    false => (&mut outcome.skipped, ChangeState::Skipped),
                };
                list.push(message.id.clone());
                store.set_change_state(key, state).await?;
                progress(key.position as usize);
            }
        }
        match &plan.action {
            Action::StartReplay(_, options) => {
                return self.start_replay(plan, entry, options, outcome).await;
            }
            Action::Replay(_) => drop(
                self.schedule(plan, entry, usize::MAX, None, outcome)
                    .await?,
            ),
            Action::Discard(_) | Action::Restore(_) | Action::Erase(_) | Action::Edit(..) => {}
            _ => return Ok(tally(plan, outcome)),
        }
        Ok(tally(plan, outcome) + self.update_copies().await?)
    }

    /// Lets the DLQ follow the rows. Returns the end of the summary.
    async fn update_copies(&self) -> Result<&'static str, AdminError> {
        let is_done = match self.broker {
            Broker::Direct(_) => {
                self.check_broker().await.is_ok()
                    && self.store().update_copies(&self.broker).await.is_ok()
            }
            _ => copies::outdated(self.store()).await?.is_empty(),
        };
        Ok(if is_done {
            ""
        } else {
            "; a running process of the service updates the DLQ stream later"
        })
    }

    /// Changes one message for the action with this `entry`. `false` if the message is gone, or in another state.
    async fn change(
        &self,
        action: &Action,
        message: &PlannedMessage,
        entry: i64,
    ) -> Result<bool, AdminError> {
        if let Action::RetryNow(_) | Action::DeadLetterNow(_) = action {
            return self.end_delay(action, message, entry).await;
        }
        let (store, Some(stored)) = (self.store(), self.load_planned(message).await?) else {
            return Ok(false);
        };
        let held = |id, change| sql::changes::change(store, id, change, entry);
        Ok(match (action, &stored) {
            (Action::Edit(_, payload), _) => self.edit(message, &stored, payload, entry).await?,
            (Action::Discard(_), Letter(number, it)) => {
                resolve::discard(store, *number, it, entry).await?
            }
            (Action::Restore(_), Letter(number, it)) => {
                resolve::restore(store, *number, it).await?
            }
            (Action::Erase(_), Letter(number, it)) => resolve::erase(store, *number, it).await?,
            (Action::ReleaseKey(_), Letter(number, it)) => {
                resolve::release(store, *number, &it.consumer).await?
            }
            (Action::Discard(_), Event(row)) => held(row.id, HeldChange::Discard).await?,
            (Action::Restore(_), Event(row)) => held(row.id, HeldChange::Restore).await?,
            (Action::Erase(_), Event(row)) => sql::changes::erase(store, row).await?,
            (Action::ReleaseKey(_), Event(row)) => {
                row.blocks_key && held(row.id, HeldChange::ReleaseKey).await?
            }
            (Action::Cancel(_), Event(row)) => sql::changes::cancel(store, row, entry).await?,
            (Action::Reschedule(_, delay), Event(row)) => {
                held(
                    row.id,
                    HeldChange::Reschedule(HeldReason::Scheduled, *delay),
                )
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
        if planned.place == Place::Discarded {
            return self.load_discarded(id).await;
        }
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

    /// Retries or dead-letters a retrying message now.
    async fn end_delay(
        &self,
        action: &Action,
        message: &PlannedMessage,
        entry: i64,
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
            return Ok(sql::changes::change(store, *id, change, entry).await?);
        }
        let (Some(consumer), Some(id)) = (&message.consumer, message.attempt_id) else {
            return Ok(false);
        };
        let request = if is_retry {
            OperatorRequest::Retry
        } else {
            OperatorRequest::DeadLetter
        };
        match sql::retrying::request(store, consumer, id, request).await? {
            Some(Some(receipt)) => Ok(self.redeliver(&receipt).await? || !is_retry),
            // An attempt is running. If it fails, the next delivery finds the request.
            Some(None) => Ok(true),
            None => Ok(false),
        }
    }

    /// Ends the delay of the delivery with this receipt.
    async fn redeliver(&self, receipt: &str) -> Result<bool, AdminError> {
        if settle::redeliver(self.store(), receipt).await?
            || delivery::redeliver(self.store(), receipt).await?
        {
            return Ok(true);
        }
        Ok(match self.direct().await? {
            Some(direct) => direct.redeliver(receipt).await?,
            None => false,
        })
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
