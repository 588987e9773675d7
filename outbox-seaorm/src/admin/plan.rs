//! Defines the plan of an action, which lists the changes that the action will make, and the outcome of a plan.

use std::{collections::BTreeMap, time::SystemTime};

use outbox_core::{
    Headers,
    broker::WireMessage,
    internal::{SagaAddress, counted},
    store::SCHEDULE_PREFIX,
    wire,
};
use serde::Serialize;
use uuid::Uuid;

use super::{
    action::Action, causes::DeadLetterCause, pending::PendingMessage, selection::MessageRef,
    summary::DeadLetterSummary, waiting::BacklogPlace,
};
use crate::job::{
    MessageState,
    records::{MessageCopy, MessageIds},
};

/// Exactly what an [`Action`] will change. Created with [`Admin::plan`](super::Admin::plan). A dry run shows the plan.
#[derive(Debug, Clone, Serialize)]
#[must_use = "a plan changes nothing until it is applied"]
pub struct Plan {
    pub(super) service: String,
    #[serde(serialize_with = "serialize_name")]
    pub(super) action: Action,
    pub(super) subject: String,
    pub(super) filter: Option<String>,
    pub(super) messages: Vec<PlannedMessage>,
    pub(super) causes: Vec<DeadLetterCause>,
    pub(super) missing: Vec<MessageRef>,
    pub(super) warnings: Vec<String>,
    #[serde(skip)]
    pub(super) loss: PlannedLoss,
    /// The plan replays a dead letter whose announcement may have caused a compensation.
    #[serde(skip)]
    pub(super) replays_announced: bool,
}

/// The number of lost messages and the reason, as the plan of [`Action::AcknowledgeLoss`] shows them. Both are empty in
/// other plans.
#[derive(Debug, Clone, Default)]
pub(super) struct PlannedLoss {
    pub(super) count: u64,
    pub(super) reason: String,
}

fn serialize_name<S: serde::Serializer>(action: &Action, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(action.name())
}

impl Plan {
    /// Returns the action, with its selection narrowed to the plan: messages that match later are not selected. Store
    /// the action with the [`digest`](Self::digest) to make the same plan again, for example after an operator has
    /// confirmed a form.
    #[must_use]
    pub const fn action(&self) -> &Action {
        &self.action
    }

    /// Returns a hash of the service, the action and the messages. Two plans with the same digest make the same
    /// changes.
    ///
    /// Unfinished messages move on all the time. So the digest of an action on them leaves the messages out, and its later plan
    /// lacks those that have moved on.
    #[must_use]
    pub fn digest(&self) -> String {
        let fixed = self
            .messages
            .iter()
            .filter(|_| !self.action.is_for_unfinished());
        let messages = Vec::from_iter(fixed.map(|message| {
            // A letter that was replayed or edited has died again at another time.
            let dead_at = match message.location {
                MessageLocation::Dead(at) => Some(at),
                _ => None,
            };
            (
                &message.id,
                message.message_id,
                dead_at,
                message.location == MessageLocation::Resumable,
            )
        }));
        let loss = (self.loss.count, &self.loss.reason);
        let json = serde_json::to_vec(&(&self.service, &self.action, loss, messages));
        Uuid::new_v5(&Uuid::NAMESPACE_OID, &json.unwrap_or_default())
            .simple()
            .to_string()
    }

    /// Returns the plan as an imperative, such as `Discard 2 dead letters` or `Pause consumer shipping`.
    #[must_use]
    pub fn question(&self) -> String {
        let object = self
            .noun()
            .map(|noun| counted(self.messages.len() as u64, noun));
        let object = object.as_ref().unwrap_or(&self.subject);
        match (&self.action, self.schedule()) {
            (Action::Reschedule(_, delay), Some(name)) if delay.is_zero() => {
                format!("Run schedule {name} now")
            }
            (Action::Reschedule(_, delay), None) if delay.is_zero() => {
                format!("Publish {object} now")
            }
            (Action::Cancel(_), Some(name)) => format!("Cancel the next period of schedule {name}"),
            (action, _) => format!("{} {object}", action.words().imperative),
        }
    }

    /// Returns the name of the schedule, if all planned messages are its next period.
    #[must_use]
    pub fn schedule(&self) -> Option<&str> {
        let name = self.messages.first()?.name.as_deref()?;
        let is_only_one = self
            .messages
            .iter()
            .all(|message| message.name.as_deref() == Some(name));
        name.strip_prefix(SCHEDULE_PREFIX).filter(|_| is_only_one)
    }

    /// Describes the filter that has selected the messages, such as `waiting messages of tenant acme`. Returns `None` if ids
    /// have selected them.
    #[must_use]
    pub fn filter(&self) -> Option<&str> {
        self.filter.as_deref()
    }

    /// Counts the messages by state and tenant.
    #[must_use]
    pub fn counts(&self) -> Vec<PlannedCount> {
        let mut counts: BTreeMap<_, u64> = BTreeMap::new();
        for message in &self.messages {
            *counts.entry((message.state, &message.tenant)).or_default() += 1;
        }
        let counts = counts
            .into_iter()
            .map(|((state, tenant), count)| PlannedCount {
                state,
                tenant: tenant.clone(),
                count,
            });
        counts.collect()
    }

    /// Returns the noun for the plan's messages, or `None` if the action changes no messages.
    pub(super) fn noun(&self) -> Option<&'static str> {
        let is_held =
            |message: &PlannedMessage| matches!(message.location, MessageLocation::Pending(_));
        match self.action {
            Action::Cancel(_) if !self.is_empty() && self.messages.iter().all(is_held) => {
                Some("scheduled event")
            }
            _ => self.action.noun(),
        }
    }

    /// Returns the messages that will be changed.
    #[must_use]
    pub fn messages(&self) -> &[PlannedMessage] {
        &self.messages
    }

    /// Returns the causes of the planned messages that are, or were, dead letters.
    #[must_use]
    pub fn causes(&self) -> &[DeadLetterCause] {
        &self.causes
    }

    /// Returns the requested ids that the plan leaves out, because their message does not exist, or is in a state to
    /// which the action does not apply.
    #[must_use]
    pub fn missing(&self) -> &[MessageRef] {
        &self.missing
    }

    /// Returns sentences for the operator: what will be lost, and why the action may not help.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns `true` if the action is one that changes messages, and the plan has found no message.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.action.noun().is_some() && self.messages.is_empty()
    }

    /// Returns `true` if a tool should ask the operator first: the plan has several messages, cannot be undone, is
    /// an edit with warnings, or replays a dead letter that was announced.
    #[must_use]
    pub const fn needs_confirmation(&self) -> bool {
        let is_irreversible = self.action.is_irreversible();
        let is_risky_edit = matches!(self.action, Action::Edit(..) | Action::EditHeaders(..))
            && !self.warnings.is_empty();
        !self.is_empty()
            && (self.messages.len() > 1
                || is_irreversible
                || is_risky_edit
                || self.replays_announced)
    }
}

/// The number of a plan's messages that have one state and one tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PlannedCount {
    /// The state.
    pub state: MessageState,
    /// The tenant, if the messages have one that is known.
    pub tenant: Option<String>,
    /// The number of messages.
    pub count: u64,
}

/// A message in a [`Plan`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PlannedMessage {
    /// The message's id as listings show it.
    pub id: MessageRef,
    /// The message's own id, if it could be read.
    pub message_id: Option<Uuid>,
    /// The message's consumer. `None` for an event of the outbox.
    pub consumer: Option<String>,
    /// The event's stable name, if it could be read.
    pub event_type: Option<String>,
    /// The ordering key.
    pub key: Option<String>,
    /// The message's state when the plan was made.
    pub state: MessageState,
    /// The message's tenant, if it has one that is known.
    pub tenant: Option<String>,
    /// The name of a timer.
    pub name: Option<String>,
    /// Somebody waits for the message's reply.
    #[serde(skip)]
    pub(super) is_request: bool,

    #[serde(skip)]
    pub(super) subject: Option<String>,
    #[serde(skip)]
    pub(super) attempt_id: Option<Uuid>,
    #[serde(skip)]
    pub(super) location: MessageLocation,
    #[serde(skip)]
    pub(super) saga: Option<Box<SagaAddress>>,
    /// The plan warns that the message belongs to an earlier run of its saga, so the saga accepts its replay.
    #[serde(skip)]
    pub(super) is_of_earlier_run: bool,
    /// The headers that can name the tenant, until the plan has read it.
    #[serde(skip)]
    pub(super) headers: Headers,
    /// The hash of the filter's tenant, or of the tenant of a message that is named by its id. Another tenant's message with this id is not meant.
    #[serde(skip)]
    pub(super) only_tenant: Option<Uuid>,
}

/// The state of a message when the plan was made. The action skips a message whose state has changed since then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MessageLocation {
    /// The message is a dead letter since this time. A failed replay changes the time.
    Dead(SystemTime),
    Discarded,
    /// The message is cancelled. Its restore lets it continue, and makes no dead letter of it.
    Resumable,
    /// The dead letter is gone, but its original or its payload from before an edit is left.
    Remains,
    /// The message is retrying or scheduled. The value is the target's name for an event of the outbox, and `None` for
    /// a consumer's message.
    Pending(Option<String>),
    /// The message waits in a consumer's backlog, from which a cancellation can read and discard it.
    Waiting(BacklogPlace),
    /// The message can be cancelled only by its consumer.
    InConsumer,
}

/// What an action has done with one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeResult {
    Changed,
    /// The message is changed, and its cancellation cannot be undone.
    Irreversible,
    /// The message's consumer has yet to carry the change out.
    Requested,
    Skipped,
}

impl From<bool> for ChangeResult {
    fn from(is_changed: bool) -> Self {
        if is_changed {
            Self::Changed
        } else {
            Self::Skipped
        }
    }
}

impl PlannedMessage {
    pub(super) fn of_dead(letter: DeadLetterSummary, location: MessageLocation) -> Self {
        let headers = tenant_headers(letter.head.as_deref());
        Self {
            state: MessageState::Dead,
            tenant: None,
            name: None,
            is_request: letter
                .head
                .as_ref()
                .is_some_and(|head| head.has_asker() && !head.is_failed_request()),

            id: letter.id.into(),
            message_id: letter.message_id,
            consumer: letter.consumer,
            event_type: letter.event_type,
            key: letter.key,
            subject: Some(letter.subject),
            attempt_id: letter.attempt_id,
            location,
            saga: concerned_saga(letter.head.as_deref()),
            headers,
            only_tenant: None,
            is_of_earlier_run: false,
        }
    }

    pub(super) fn of_pending(message: PendingMessage) -> Self {
        let headers = tenant_headers(message.head.as_deref());
        Self {
            state: message.state,
            tenant: None,
            name: message.name,
            is_request: message.head.as_deref().is_some_and(WireMessage::has_asker),

            id: message.id,
            message_id: Some(message.message_id),
            consumer: message.consumer,
            event_type: Some(message.event_type),
            key: message.key,
            subject: message.subject,
            attempt_id: message.attempt_id,
            location: MessageLocation::Pending(message.target),
            saga: concerned_saga(message.head.as_deref()),
            headers,
            only_tenant: None,
            is_of_earlier_run: false,
        }
    }

    pub(super) fn ids(&self) -> Option<MessageIds> {
        Some(MessageIds {
            id: self.message_id?,
            log_id: self.attempt_id,
        })
    }

    pub(super) fn copy(&self) -> Option<MessageCopy<'_>> {
        Some(MessageCopy {
            id: self.message_id?,
            consumer: self.consumer.as_deref(),
            subject: self.subject.as_deref(),
        })
    }

    pub(super) const fn is_cancelled_in_consumer(&self) -> bool {
        matches!(
            self.location,
            MessageLocation::Waiting(_) | MessageLocation::InConsumer
        )
    }

    /// Returns all ids that select this message.
    pub(super) fn names(&self) -> impl Iterator<Item = MessageRef> {
        let own = self.message_id.into_iter().flat_map(|id| {
            [None, self.consumer.clone()].map(|consumer| MessageRef::Message { consumer, id })
        });
        own.chain([self.id.clone()])
    }
}

/// Leaves out the headers that each message has, because a plan can have a million messages.
fn tenant_headers(head: Option<&WireMessage>) -> Headers {
    let mut headers = head.map(wire::own_headers).unwrap_or_default();
    wire::state_tenant(
        &mut headers,
        head.and_then(|head| wire::stated_tenant(&head.headers))
            .as_deref(),
    );
    headers
}

fn concerned_saga(head: Option<&WireMessage>) -> Option<Box<SagaAddress>> {
    SagaAddress::concerned_by(head?).map(Box::new)
}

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
    /// Those of `changed` whose cancellation is requested, and that their consumer has yet to cancel. Such a message can
    /// still have its effect if its handler is running.
    pub requested: Vec<MessageRef>,
    /// Those of `changed` whose cancellation cannot be undone. A cancellation has kept no copy of them, or has failed their
    /// request. A restore has made dead letters of them.
    pub irreversible: Vec<MessageRef>,
    /// The messages that no longer existed or were in another state, including the ids that the plan did not find.
    pub skipped: Vec<MessageRef>,
    /// The id of the replay that `Action::StartReplay` has started. `None` for other actions.
    pub replay: Option<i64>,
}
