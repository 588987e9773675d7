//! Makes the plan of an action.

use std::{
    collections::{BTreeSet, HashSet},
    time::SystemTime,
};

use futures_util::future::BoxFuture;
use outbox_core::{
    Broker,
    internal::{counted, one_line},
    store::Component,
};

use super::{
    action::Action,
    causes::Causes,
    edit::check_edit,
    error::AdminError,
    handle::Admin,
    messages::{MessageState, PendingMessage, SEARCHED},
    names::check_name,
    plan::{Place, Plan, PlannedMessage},
    selection::{MessageFilter, MessageRef, Selection},
    sql::{self, replays::ReplayState},
    summary::DeadLetterSummary,
};

/// Collects the messages of a plan.
#[derive(Default)]
struct Found {
    messages: Vec<PlannedMessage>,
    causes: Causes,
    /// When the last of them died or was discarded.
    latest: Option<SystemTime>,
}

impl Found {
    fn add(&mut self, letter: DeadLetterSummary, place: Place, at: SystemTime) {
        self.causes.add(&letter);
        self.latest = self.latest.max(Some(at));
        self.messages.push(PlannedMessage::of_dead(letter, place));
    }

    fn add_dead(&mut self, letter: DeadLetterSummary) {
        let at = letter.dead_at;
        self.add(letter, Place::Dead(at), at);
    }
}

impl Admin {
    /// Finds out what an action would change. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`AdminError::UnknownName`] for a consumer, target or cause that the service does not have.
    /// [`AdminError::Refused`] if the action does not fit the state: for example, a live process runs the consumer that is to
    /// be removed, or the new payload of a JSON message is not JSON. The type describes the other errors.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn plan(&self, action: Action) -> BoxFuture<'_, Result<Plan, AdminError>> {
        Box::pin(self.make_plan(action))
    }

    async fn make_plan(&self, action: Action) -> Result<Plan, AdminError> {
        let mut plan = Plan {
            service: self.bus.service().to_owned(),
            action: action.clone(),
            subject: String::new(),
            messages: Vec::new(),
            causes: Vec::new(),
            missing: Vec::new(),
            warnings: Vec::new(),
            loss: (0, String::new()),
        };
        match &action {
            Action::Pause(component) | Action::Resume(component) => {
                plan.subject = component.to_string();
                let pauses = self.store().pause_entries().await?;
                if !pauses.iter().any(|it| it.subject == plan.subject) {
                    self.check_component(component).await?;
                    if matches!(action, Action::Resume(_)) {
                        plan.warnings
                            .push(format!("The {component} is not paused."));
                    }
                }
            }
            Action::StopReplay(id) => {
                plan.subject = format!("replay {id}");
                let replay = sql::replays::list(self.store(), Some(*id)).await?.pop();
                if replay.is_none_or(|it| it.state != ReplayState::Running) {
                    return Err(AdminError::Refused(format!("replay {id} does not run")));
                }
            }
            Action::RemoveConsumer(name) => self.plan_removal(name, &mut plan).await?,
            Action::RemoveSubject(removal) => self.plan_subject_removal(removal, &mut plan).await?,
            Action::AcknowledgeLoss(name) => self.plan_acknowledgement(name, &mut plan).await?,
            Action::TakeOver | Action::ForgetService => {
                plan.subject = format!("service {}", plan.service);
                if action == Action::ForgetService {
                    self.ended_processes(None).await?;
                }
            }
            Action::Edit(id, payload) => {
                self.select(&mut plan, &id.clone().into()).await?;
                match plan.messages.as_slice() {
                    [] => {}
                    [one] => {
                        if let Some(old) = self.load_planned(one).await? {
                            plan.warnings = check_edit(&old, payload)?;
                        }
                    }
                    several => return Err(ambiguous(id, several.iter().map(|it| &it.id))),
                }
            }
            _ => {
                let mut action = action.clone();
                if let Some(selection) = action.selection_mut() {
                    self.select(&mut plan, selection).await?;
                }
                self.warn_of_idle_consumers(&mut plan).await?;
            }
        }
        Ok(plan)
    }

    /// Fills the plan with the selected messages, and narrows its action to them.
    async fn select(&self, plan: &mut Plan, selection: &Selection) -> Result<(), AdminError> {
        let mut found = Found::default();
        let action = &plan.action;
        let state = match action {
            Action::RetryNow(_) | Action::DeadLetterNow(_) => Some(MessageState::Retrying),
            Action::Reschedule(..) | Action::Cancel(_) => Some(MessageState::Scheduled),
            _ => None,
        };
        // Dead letters need no broker. A wrong one suggests that the operator means another environment.
        if state == Some(MessageState::Retrying) || matches!(self.broker, Broker::Direct(_)) {
            self.check_broker().await?;
        }
        match state {
            Some(state) => self.select_pending(state, selection, &mut found).await?,
            None if matches!(action, Action::Restore(_) | Action::Erase(_)) => {
                let is_wanted = |letter: &DeadLetterSummary, at| match selection {
                    Selection::Ids(ids) => ids.iter().any(|id| letter.is_named(id)),
                    Selection::Matching(filter) => letter.matches(filter, at),
                };
                for it in self
                    .find_discarded(usize::MAX, |it| is_wanted(&it.dead_letter, it.discarded_at))
                    .await?
                {
                    found.add(it.dead_letter, Place::Discarded, it.discarded_at);
                }
                if matches!((action, selection), (Action::Erase(_), Selection::Ids(_))) {
                    self.select_dead(action, selection, &mut found).await?;
                }
            }
            None => self.select_dead(action, selection, &mut found).await?,
        }
        let noun = action.noun().unwrap_or_default();
        let ids = found.messages.iter().map(|it| it.id.clone());
        let narrowed = match selection {
            Selection::Ids(wanted) => {
                let known: HashSet<_> = found
                    .messages
                    .iter()
                    .flat_map(PlannedMessage::names)
                    .collect();
                plan.missing = wanted
                    .iter()
                    .filter(|id| !known.contains(id))
                    .cloned()
                    .collect();
                plan.subject = match found.messages.len() {
                    ..=3 => ids.clone().map(String::from).collect::<Vec<_>>().join(", "),
                    count => counted(count as u64, noun),
                };
                Selection::Ids(ids.collect())
            }
            Selection::Matching(filter) => {
                if found.messages.is_empty() {
                    self.check_filter(filter).await?;
                }
                plan.subject = one_line(&format!("{noun}s{}", filter.conditions()), 250);
                match state {
                    // These have no time that stays the same.
                    Some(_) => Selection::Ids(ids.collect()),
                    None => Selection::Matching(MessageFilter {
                        until: found.latest.or(Some(SystemTime::UNIX_EPOCH)),
                        ..filter.clone()
                    }),
                }
            }
        };
        if let Some(selection) = plan.action.selection_mut() {
            *selection = narrowed;
        }
        (plan.messages, plan.causes) = (found.messages, found.causes.finish());
        Ok(())
    }

    async fn select_dead(
        &self,
        action: &Action,
        selection: &Selection,
        found: &mut Found,
    ) -> Result<(), AdminError> {
        let mut letters = Vec::new();
        let is_release = matches!(action, Action::ReleaseKey(_));
        match selection {
            Selection::Matching(filter) if !is_release => {
                return self
                    .scan(filter, usize::MAX, |letter| found.add_dead(letter))
                    .await;
            }
            Selection::Matching(filter) => {
                self.scan(filter, usize::MAX, |letter| letters.push(letter))
                    .await?
            }
            Selection::Ids(ids) => {
                for id in ids {
                    letters.extend(self.dead_letters_of(id).await?);
                }
            }
        }
        // Replays keep the order of the plan.
        letters.sort_by_key(|letter| letter.id);
        let mut seen = HashSet::new();
        for letter in letters {
            if seen.insert(letter.id) && (!is_release || self.blocks_its_key(letter.id).await?) {
                found.add_dead(letter);
            }
        }
        Ok(())
    }

    async fn select_pending(
        &self,
        state: MessageState,
        selection: &Selection,
        found: &mut Found,
    ) -> Result<(), AdminError> {
        let mut messages = match selection {
            Selection::Matching(filter) => self.find_messages(state, filter, usize::MAX).await?,
            Selection::Ids(ids) => {
                let mut messages = self.of_consumers(state, None, SEARCHED).await?;
                let wanted: HashSet<_> = ids.iter().collect();
                messages.retain(|it| {
                    wanted.contains(&it.id) || wanted.contains(&MessageRef::from(it.message_id))
                });
                for id in ids {
                    let held = self.find_held(id).await?;
                    messages.extend(
                        held.iter()
                            .filter_map(PendingMessage::of_held)
                            .filter(|it| it.state == state),
                    );
                }
                messages
            }
        };
        // A listing's order changes with each failure, and the digest must not.
        messages.sort_by_cached_key(|it| it.id.to_string());
        messages.dedup_by(|a, b| a.id == b.id && a.attempt_id == b.attempt_id);
        found
            .messages
            .extend(messages.into_iter().map(PlannedMessage::of_pending));
        Ok(())
    }

    /// Refuses a filter that finds nothing because of a wrong name.
    async fn check_filter(&self, filter: &MessageFilter) -> Result<(), AdminError> {
        if let Some(name) = &filter.consumer {
            self.check_consumer(name).await?;
        }
        let Some(cause) = &filter.cause else {
            return Ok(());
        };
        let causes = self.causes(&MessageFilter::default()).await?;
        // Without any dead letter, the cause was probably right, and is repaired.
        if causes.is_empty() || filter.until.is_some() {
            return Ok(());
        }
        check_name("cause", cause, causes.into_iter().map(|cause| cause.id))
    }

    /// These actions only take effect when the messages' consumers run.
    async fn warn_of_idle_consumers(&self, plan: &mut Plan) -> Result<(), AdminError> {
        if !matches!(
            plan.action,
            Action::Replay(_)
                | Action::StartReplay(..)
                | Action::RetryNow(_)
                | Action::DeadLetterNow(_)
        ) {
            return Ok(());
        }
        let (processes, pauses) = (
            self.own_processes().await?,
            self.store().pause_entries().await?,
        );
        let names: BTreeSet<_> = plan
            .messages
            .iter()
            .filter_map(|it| it.consumer.clone())
            .collect();
        for name in names {
            let subject = Component::Consumer(name.clone()).to_string();
            if pauses.iter().any(|entry| entry.subject == subject) {
                plan.warnings.push(format!(
                    "Consumer `{name}` is paused. Its messages wait until it is resumed."
                ));
            } else if !processes
                .iter()
                .any(|it| it.is_live() && it.consumer(&name).is_some())
            {
                plan.warnings.push(format!(
                    "No process runs consumer `{name}`. Its messages wait until one does."
                ));
            }
        }
        for cause in plan.causes.iter().filter(|cause| cause.last_minute > 0) {
            plan.warnings.push(format!(
                "Cause {} has made {} in the last minute. If it is not removed, the messages fail again.",
                cause.id,
                counted(cause.last_minute, "dead letter")
            ));
        }
        Ok(())
    }
}

pub(super) fn ambiguous<'a>(
    id: &MessageRef,
    found: impl Iterator<Item = &'a MessageRef>,
) -> AdminError {
    let found: Vec<_> = found.map(ToString::to_string).collect();
    AdminError::Refused(format!(
        "{id} names several messages: choose one of {}",
        found.join(", ")
    ))
}
