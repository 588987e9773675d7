//! Makes the plan of an action.

use std::{
    collections::{BTreeSet, HashSet},
    time::SystemTime,
};

use futures_util::future::BoxFuture;
use outbox_core::{
    Broker,
    internal::{counted, one_line},
    store::HeldReason,
};

use super::{
    action::Action,
    cancel::CancellableMessages,
    causes::Causes,
    edit::check_edit,
    error::AdminError,
    handle::Admin,
    matcher::tenant_of,
    messages::SEARCHED,
    names::check_name,
    pending::PendingMessage,
    plan::{MessageLocation, Plan, PlannedLoss, PlannedMessage},
    replay_selection::{NeedsId, OmittedLetters, saga_command},
    restore::Resumption,
    selection::{MessageFilter, MessageRef, Selection},
    sql::{self, replays::ReplayState},
    summary::DeadLetterSummary,
    waiting::DEPTHS,
    warnings::warn_of_announcements,
};
use crate::job::MessageState;
use crate::queue::blocked::ListScope;

/// The messages that a selection has matched so far.
#[derive(Default)]
struct SelectedMessages {
    messages: Vec<PlannedMessage>,
    causes: Causes,
    warnings: Vec<String>,
    /// The latest time at which one of the messages has entered its state.
    latest: Option<SystemTime>,
    /// The number of messages whose dead letter was announced.
    announced: u64,
}

impl SelectedMessages {
    fn add(&mut self, letter: DeadLetterSummary, location: MessageLocation, at: SystemTime) {
        self.causes.add(&letter);
        self.announced += u64::from(letter.announcement.is_some());
        self.latest = self.latest.max(Some(at));
        self.messages
            .push(PlannedMessage::of_dead(letter, location));
    }

    fn add_dead(&mut self, letter: DeadLetterSummary) {
        let at = letter.dead_at;
        self.add(letter, MessageLocation::Dead(at), at);
    }

    fn ids(&self) -> impl Iterator<Item = MessageRef> {
        self.messages.iter().map(|message| message.id.clone())
    }
}

/// Returns the state of the messages that `action` changes, or `None` if the action is not for pending messages.
const fn pending_state(action: &Action) -> Option<MessageState> {
    match action {
        Action::RetryNow(_) | Action::DeadLetterNow(_) => Some(MessageState::Retrying),
        Action::Reschedule(..) => Some(MessageState::Scheduled),
        _ => None,
    }
}

impl Admin {
    /// Finds out what an action would change. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`AdminError::UnknownName`] for a consumer, target or cause that the service does not have.
    /// [`AdminError::Refused`] if the action does not fit the state: for example, a live process runs the consumer that
    /// is to be removed, or the new payload of a JSON message is not JSON. The documentation of `Admin` describes the
    /// other errors.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn plan(&self, action: Action) -> BoxFuture<'_, Result<Plan, AdminError>> {
        Box::pin(self.make_plan(action))
    }

    async fn make_plan(&self, action: Action) -> Result<Plan, AdminError> {
        if action.changes_broker() {
            self.direct_to_change().await?;
        }
        let mut plan = Plan {
            service: self.bus.service().to_owned(),
            action: action.clone(),
            subject: String::new(),
            filter: None,
            messages: Vec::new(),
            causes: Vec::new(),
            missing: Vec::new(),
            warnings: Vec::new(),
            loss: PlannedLoss::default(),
            replays_announced: false,
        };
        match &action {
            Action::Pause(component) | Action::Resume(component) => {
                plan.subject = component.to_string();
                let pauses = self.store().pause_entries().await?;
                // The name is checked only if the consumer or relay is not paused. So an operator can still end the
                // pause of a consumer that no longer exists.
                if !pauses.iter().any(|pause| pause.subject == plan.subject) {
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
                if replay.is_none_or(|replay| replay.state != ReplayState::Running) {
                    return Err(AdminError::Refused(format!("replay {id} does not run")));
                }
            }
            Action::RemoveConsumer(name) => self.plan_removal(name, &mut plan).await?,
            Action::RemoveSubject(removal) => self.plan_subject_removal(removal, &mut plan).await?,
            Action::Reset(reset) => self.plan_reset(reset, &mut plan).await?,
            Action::AcknowledgeLoss(name) => self.plan_acknowledgement(name, &mut plan).await?,
            Action::AcceptUnread(filter) => self.plan_acceptance(filter, &mut plan).await?,
            Action::ForgetBroker(name) => self.plan_broker_removal(name, &mut plan).await?,
            Action::PrepareCopy => self.plan_copy(&mut plan).await?,
            Action::TakeOver | Action::ForgetService => {
                plan.subject = format!("service {}", plan.service);
                if action == Action::ForgetService {
                    self.ended_processes(None).await?;
                }
            }
            #[cfg(feature = "sagas")]
            Action::EraseSaga(saga) => self.plan_saga_erasure(saga, &mut plan).await?,
            #[cfg(feature = "sagas")]
            Action::ForgetRequests(event_type) => {
                self.plan_forgetting(event_type, &mut plan).await?
            }
            Action::Edit(id, payload) => self.plan_edit(id, Some(payload), &[], &mut plan).await?,
            Action::EditHeaders(id, edit) => {
                self.plan_edit(id, edit.payload.as_deref(), &edit.headers, &mut plan)
                    .await?
            }
            _ => {
                let mut action = action.clone();
                if let Some(selection) = action.selection_mut() {
                    self.select(&mut plan, selection).await?;
                }
            }
        }
        self.check_consumers_exist(&plan).await?;
        self.add_warnings(&mut plan).await?;
        Ok(plan)
    }

    /// Finds the messages of `selection`. Two tenants can use one key, so a filter with a key must say which tenants it means.
    async fn find_in_tenants(
        &self,
        action: &Action,
        selection: &Selection,
    ) -> Result<SelectedMessages, AdminError> {
        let mut selected = self.find_selected(action, selection).await?;
        let consumers = self.latest_descriptions().await?;
        for message in &mut selected.messages {
            let event_type = message.event_type.as_deref().unwrap_or_default();
            let subject = message.subject.as_deref().unwrap_or_default();
            let headers = std::mem::take(&mut message.headers);
            let tenant = tenant_of(
                &consumers,
                message.consumer.as_deref(),
                event_type,
                subject,
                &headers,
            );
            message.tenant = tenant.map(|tenant| one_line(&tenant, 255));
        }
        let Selection::Matching(filter) = selection else {
            return Ok(selected);
        };

        let only_tenant = filter.tenant_id();
        for message in &mut selected.messages {
            message.only_tenant = only_tenant;
        }
        let is_ambiguous = filter.key.is_some() && filter.tenant.is_none() && !filter.all_tenants;
        let tenants = BTreeSet::from_iter(
            selected
                .messages
                .iter()
                .filter_map(|message| message.tenant.as_deref()),
        );
        if !is_ambiguous || tenants.is_empty() {
            return Ok(selected);
        }
        let names = Vec::from_iter(
            tenants
                .iter()
                .take(5)
                .map(|tenant| format!("`{}`", one_line(tenant, 60))),
        );
        Err(AdminError::Refused(format!(
            "the key selects messages of {} ({}), and two tenants can use one key: name the tenant, or ask for all tenants. \
             The command has `--tenant` and `--all-tenants`, and the dashboard takes `*` as the tenant",
            counted(tenants.len() as u64, "tenant"),
            names.join(", ")
        )))
    }

    /// Selects the one dead letter that `id` names, and warns about fields that the new `payload` lacks or changes.
    async fn plan_edit(
        &self,
        id: &MessageRef,
        payload: Option<&[u8]>,
        headers: &[(String, Option<String>)],
        plan: &mut Plan,
    ) -> Result<(), AdminError> {
        self.select(plan, &id.clone().into()).await?;
        match plan.messages.as_slice() {
            [] => {}
            [one] => {
                if let Some(old) = self.load_planned(one).await? {
                    self.edited_headers(&old, headers).await?;
                    if let Some(payload) = payload {
                        plan.warnings.extend(check_edit(&old, payload)?);
                    }
                }
            }
            several => return Err(ambiguous(id, several.iter().map(|message| &message.id))),
        }
        Ok(())
    }

    /// Fills the plan with the selected messages, and narrows the plan's action to these messages.
    async fn select(&self, plan: &mut Plan, selection: &Selection) -> Result<(), AdminError> {
        let selection = &self.with_own_ids(&plan.action, selection).await?;
        let selected = self.find_in_tenants(&plan.action, selection).await?;
        let noun = plan.action.noun().unwrap_or_default();
        let narrowed = match selection {
            Selection::Ids(wanted) => {
                let known: HashSet<_> = selected
                    .messages
                    .iter()
                    .flat_map(PlannedMessage::names)
                    .collect();
                plan.missing = wanted
                    .iter()
                    .filter(|id| !known.contains(id))
                    .cloned()
                    .collect();
                plan.subject = match selected.messages.len() {
                    ..=3 => selected
                        .ids()
                        .map(String::from)
                        .collect::<Vec<_>>()
                        .join(", "),
                    count => counted(count as u64, noun),
                };
                // The same ids give the same digest, although some of the messages have moved on meanwhile.
                match plan.action.is_for_unfinished() {
                    true => selection.clone(),
                    false => Selection::Ids(selected.ids().collect()),
                }
            }
            Selection::Matching(filter) => {
                if selected.messages.is_empty() {
                    self.check_filter(filter).await?;
                }
                let state = filter
                    .state
                    .filter(|_| !matches!(plan.action, Action::Reschedule(..)));
                let state = state.map(|state| format!("{state} ")).unwrap_or_default();
                let description = format!("{state}{noun}s{}", filter.conditions());
                plan.subject = one_line(&description, 250);
                plan.filter = Some(one_line(&description, 2000));
                match pending_state(&plan.action) {
                    // The same `until` gives the same digest, although the latest message has been handled meanwhile.
                    None if matches!(plan.action, Action::Cancel(_)) && filter.until.is_some() => {
                        selection.clone()
                    }
                    // The stored action must not select messages that match later. Retrying and scheduled messages have
                    // no stable time for the filter's `until`, so the action lists their ids instead.
                    Some(_) => Selection::Ids(selected.ids().collect()),
                    // `until` excludes the messages that arrive after the operator has seen the plan.
                    None => Selection::Matching(MessageFilter {
                        until: selected.latest.or(Some(SystemTime::UNIX_EPOCH)),
                        ..filter.clone()
                    }),
                }
            }
        };
        if let Some(selection) = plan.action.selection_mut() {
            *selection = narrowed;
        }
        warn_of_announcements(plan, selected.announced);
        plan.warnings.extend(selected.warnings);
        plan.messages = selected.messages;
        plan.causes = selected.causes.finish();
        Ok(())
    }

    /// An event that the relay retries or holds back is cancelled in its consumers, which know it only by its own id.
    async fn with_own_ids(
        &self,
        action: &Action,
        selection: &Selection,
    ) -> Result<Selection, AdminError> {
        let mut selection = selection.clone();
        if let (Action::Cancel(_), Selection::Ids(ids)) = (action, &mut selection) {
            for id in ids
                .iter_mut()
                .filter(|id| matches!(id, MessageRef::Stored(_)))
            {
                let held = self.find_held(id).await?.pop();
                if let Some(held) = held.filter(|held| {
                    matches!(held.reason, HeldReason::Retrying | HeldReason::Blocked)
                }) {
                    *id = held.row.id.into();
                }
            }
        }
        Ok(selection)
    }

    /// Finds the messages of `selection` that are in a state to which `action` applies.
    async fn find_selected(
        &self,
        action: &Action,
        selection: &Selection,
    ) -> Result<SelectedMessages, AdminError> {
        let state = pending_state(action);
        // Actions on retrying messages need the service's broker. The other actions work without it. But if the
        // operator has given a broker such as JetStream, it is checked too: a wrong broker suggests that the operator
        // means another environment.
        if state == Some(MessageState::Retrying) || matches!(self.broker, Broker::Direct(_)) {
            self.check_broker().await?;
        }
        let mut selected = SelectedMessages::default();
        match state {
            Some(state) => self.select_pending(state, selection, &mut selected).await?,
            None if matches!(action, Action::Cancel(_)) => {
                self.select_cancellable(selection, &mut selected).await?
            }
            None if matches!(action, Action::Restore(_) | Action::Erase(_)) => {
                self.select_discarded(action, selection, &mut selected)
                    .await?;
                // A dead letter can be erased without a discard, but only by its id.
                if let (Action::Erase(_), Selection::Ids(ids)) = (action, selection) {
                    self.select_dead(action, selection, &mut selected).await?;
                    let mut named: HashSet<_> = selected
                        .messages
                        .iter()
                        .flat_map(PlannedMessage::names)
                        .collect();
                    for id in ids.iter().filter(|id| named.insert((*id).clone())) {
                        let mut remains = Vec::from_iter(self.plan_remains(id).await?);
                        self.set_planned_states(&mut remains, None).await?;
                        selected.messages.extend(remains);
                    }
                }
            }
            None => self.select_dead(action, selection, &mut selected).await?,
        }
        Ok(selected)
    }

    /// Selects the scheduled events, and then the messages of consumers.
    async fn select_cancellable(
        &self,
        selection: &Selection,
        selected: &mut SelectedMessages,
    ) -> Result<(), AdminError> {
        let state = match selection {
            Selection::Matching(filter) => filter.state,
            Selection::Ids(_) => None,
        };
        if state.is_none_or(|state| state == MessageState::Scheduled) {
            self.select_pending(MessageState::Scheduled, selection, selected)
                .await?;
        }
        let remaining = match selection {
            Selection::Matching(_) if state == Some(MessageState::Scheduled) => return Ok(()),
            Selection::Matching(_) => selection.clone(),
            Selection::Ids(ids) => {
                let scheduled: HashSet<_> = selected
                    .messages
                    .iter()
                    .flat_map(PlannedMessage::names)
                    .collect();
                let is_left = |id: &&MessageRef| {
                    matches!(id, MessageRef::Message { .. }) && !scheduled.contains(id)
                };
                let left = Vec::from_iter(ids.iter().filter(is_left).cloned());
                if left.is_empty() {
                    return Ok(());
                }
                Selection::Ids(left)
            }
        };
        let CancellableMessages {
            messages,
            latest,
            warnings,
        } = self.find_cancellable(&remaining).await?;
        selected.messages.extend(messages);
        selected.latest = selected.latest.max(latest);
        selected.warnings.extend(warnings);
        Ok(())
    }

    async fn select_discarded(
        &self,
        action: &Action,
        selection: &Selection,
        selected: &mut SelectedMessages,
    ) -> Result<(), AdminError> {
        let mut messages = Vec::new();
        match selection {
            Selection::Ids(ids) => {
                for id in ids {
                    messages.extend(self.discarded_of(id).await?);
                }
                messages.sort_by_key(|message| message.dead_letter.id);
                messages.dedup_by_key(|message| message.dead_letter.id);
            }
            Selection::Matching(filter) => {
                let unlimited = MessageFilter {
                    limit: u32::MAX,
                    ..filter.clone()
                };
                messages = self.discarded(&unlimited).await?;
            }
        }
        let mut resumption = Resumption::default();
        if matches!(action, Action::Restore(_)) {
            resumption = self.plan_resumption(&messages).await?;
        }
        selected.warnings.extend(resumption.warnings);
        for message in messages {
            if resumption.left_out.contains(&message.dead_letter.id) {
                continue;
            }
            let location = match resumption.resumed.contains(&message.dead_letter.id) {
                true => MessageLocation::Resumable,
                false => MessageLocation::Discarded,
            };
            selected.add(message.dead_letter, location, message.discarded_at);
            if let Some(planned) = selected.messages.last_mut() {
                planned.state = message.state;
                planned.name = message.name;
            }
        }
        Ok(())
    }

    async fn select_dead(
        &self,
        action: &Action,
        selection: &Selection,
        selected: &mut SelectedMessages,
    ) -> Result<(), AdminError> {
        let mut letters = Vec::new();
        let is_release = matches!(action, Action::ReleaseKey(_));
        let is_replay = action.is_replay();
        match selection {
            Selection::Matching(filter) if is_replay => {
                return self.select_for_replay(filter, selected).await;
            }
            Selection::Matching(filter) if !is_release => {
                return self
                    .scan(filter, usize::MAX, |letter| selected.add_dead(letter))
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
        // A replay follows the order of the plan, so the oldest dead letter must come first.
        letters.sort_by_key(|letter| letter.id);
        let mut earlier = HashSet::new();
        if is_replay {
            earlier = self.of_earlier_runs(&letters).await?;
        }
        let mut seen = HashSet::new();
        for letter in letters {
            if seen.insert(letter.id) && (!is_release || self.blocks_its_key(letter.id).await?) {
                selected.add_dead(letter);
            }
        }
        for message in &mut selected.messages {
            message.is_of_earlier_run =
                matches!(message.id, MessageRef::Stored(id) if earlier.contains(&id));
        }
        if !earlier.is_empty() {
            selected.warnings.push(format!(
                "A saga has started again since the arrival of {}. The replay changes the current run.",
                counted(earlier.len() as u64, "dead letter")
            ));
        }
        Ok(())
    }

    /// Selects the dead letters that match `filter`, except those that need their ids.
    async fn select_for_replay(
        &self,
        filter: &MessageFilter,
        selected: &mut SelectedMessages,
    ) -> Result<(), AdminError> {
        let mut omitted = OmittedLetters::default();
        let mut commands = Vec::new();
        let visit = |letter: DeadLetterSummary| match NeedsId::of(&letter) {
            Some(cause) => omitted.add(cause, letter.id),
            None if saga_command(&letter).is_some() => commands.push(letter),
            None => selected.add_dead(letter),
        };
        self.scan(filter, usize::MAX, visit).await?;
        let earlier = self.of_earlier_runs(&commands).await?;
        for letter in commands {
            if earlier.contains(&letter.id) {
                omitted.add(NeedsId::EarlierRun, letter.id);
            } else {
                selected.add_dead(letter);
            }
        }
        // A replay follows the order of the plan, so the oldest dead letter must come first.
        selected.messages.sort_by_key(|message| match message.id {
            MessageRef::Stored(id) => Some(id),
            MessageRef::Message { .. } => None,
        });
        selected.warnings.extend(omitted.warnings());
        Ok(())
    }

    async fn select_pending(
        &self,
        state: MessageState,
        selection: &Selection,
        selected: &mut SelectedMessages,
    ) -> Result<(), AdminError> {
        let mut messages = match selection {
            Selection::Matching(filter) => {
                let filter = MessageFilter {
                    wants_headers: filter.key.is_some(),
                    ..filter.clone()
                };
                let found = self.find_messages(state, &filter, usize::MAX).await?;
                let warnings = found
                    .gaps
                    .iter()
                    .map(|gap| format!("Further messages can match: {gap}."));
                selected.warnings.extend(warnings);
                found.messages
            }
            Selection::Ids(ids) => {
                let mut messages = self
                    .consumer_messages(state, ListScope::All, SEARCHED)
                    .await?;
                let wanted: HashSet<_> = ids.iter().collect();
                messages.retain(|message| {
                    wanted.contains(&message.id)
                        || wanted.contains(&MessageRef::from(message.message_id))
                });
                // A retry that runs is selected, too.
                self.set_states(&mut messages, None).await?;
                messages.retain(|message| message.state.is_unfinished());
                for id in ids {
                    let held = self.find_held(id).await?;
                    messages.extend(
                        held.iter()
                            .filter_map(PendingMessage::of_held)
                            .filter(|message| message.state == state),
                    );
                }
                messages
            }
        };
        // The plan counts the messages by tenant.
        self.add_heads(&mut messages, None, &DEPTHS[..1]).await?;
        messages.sort_by_cached_key(|message| message.id.to_string());
        messages.dedup_by(|a, b| a.id == b.id && a.attempt_id == b.attempt_id);
        selected.latest = messages.iter().map(|message| message.since).max();
        selected
            .messages
            .extend(messages.into_iter().map(PlannedMessage::of_pending));
        Ok(())
    }

    /// Fails if `filter` names a consumer or a cause that does not exist. The caller uses this after the filter has
    /// matched nothing, to tell a typing error from an empty result.
    async fn check_filter(&self, filter: &MessageFilter) -> Result<(), AdminError> {
        if let Some(name) = &filter.consumer {
            self.check_consumer(name).await?;
        }
        let Some(cause) = &filter.cause else {
            return Ok(());
        };
        let causes = self.causes(&MessageFilter::default()).await?;
        // A cause disappears with its last dead letter. If no dead letters are left, or if the filter has an `until` as
        // in an earlier plan, the cause was probably valid. Somebody has replayed or discarded its dead letters.
        if causes.is_empty() || filter.until.is_some() {
            return Ok(());
        }
        check_name("cause", cause, causes.into_iter().map(|cause| cause.id))
    }
}

/// Returns the error for an `id` that names several messages where the action needs exactly one.
pub(super) fn ambiguous<'a>(
    id: &MessageRef,
    matches: impl Iterator<Item = &'a MessageRef>,
) -> AdminError {
    let names: Vec<_> = matches.map(ToString::to_string).collect();
    AdminError::Refused(format!(
        "{id} names several messages: choose one of {}",
        names.join(", ")
    ))
}
