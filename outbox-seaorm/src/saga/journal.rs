//! Defines what outbox keeps about a saga beside its state: its start, what it waits for, and its latest messages.
//!
//! Each part has a bound, or one entry per type of event. So a message costs an old saga no more than a new one.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use outbox_core::{broker::StreamPosition, internal::announcement_type, serde_time};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::job::MessageState;

/// The most messages that a journal lists. Each message of a saga reads and writes the whole journal.
const KEPT_MESSAGES: usize = 50;

/// The content of the column `journal` of a saga.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Journal {
    /// The hash of the start's subject and payload, until a plain event follows. An equal start is a repetition.
    pub(super) start: Option<Uuid>,
    /// The position of the start in its stream, if the key had an earlier run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) restart: Option<StreamPosition>,
    /// The tenant of the start and the fields in its subject, each by its name.
    pub(super) fields: BTreeMap<String, String>,
    /// The deadlines that are not handled yet, at most one per event type. Any other deadline is dropped when it arrives.
    pub(super) deadlines: Vec<Deadline>,
    /// The steps by the type of their request. A type stays listed when it has no open step.
    pub(super) steps: BTreeMap<String, StepCount>,
    /// Whether the saga has taken a request, which its end may have to fail.
    pub(super) has_taken_requests: bool,
    pub(super) messages: Vec<SagaMessage>,
    /// The number of messages that were removed from `messages`.
    pub(super) omitted: u64,
}

/// The steps of a saga with one type of request.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StepCount {
    pub(super) reply_type: String,
    /// The number of steps whose outcome the saga waits for.
    pub(super) open: u64,
    /// Whether a runtime without a handler for the reply has sent such requests. `open` leaves them out.
    pub(super) has_uncounted: bool,
}

impl Journal {
    /// Adds a message. A full list loses its second message, so that the start stays.
    pub(super) fn record(&mut self, message: SagaMessage) {
        if self.messages.len() >= KEPT_MESSAGES {
            self.messages.remove(1);
            self.omitted += 1;
        }
        self.messages.push(message);
    }

    /// Returns whether another consumer has given the saga a message with this id and type. Within one consumer, the inbox
    /// finds the copies, and it also compares the payloads.
    pub(super) fn lists_for_other_consumer(&self, message: &SagaMessage) -> bool {
        self.messages.iter().any(|listed| {
            listed.message_id == message.message_id
                && listed.event_type == message.event_type
                && listed.consumer != message.consumer
        })
    }

    /// Removes the deadline with this message id. Returns `false` if the saga has no such deadline.
    pub(super) fn take_deadline(&mut self, message_id: Uuid) -> bool {
        let count = self.deadlines.len();
        self.deadlines
            .retain(|deadline| deadline.message_id != message_id);
        self.deadlines.len() < count
    }

    /// Returns whether the message at `position` is older than the start that has followed an earlier run.
    pub(super) fn is_before_restart(&self, position: &StreamPosition) -> bool {
        // A stream that was created again repeats its sequences, at later times.
        self.restart.as_ref().is_some_and(|restart| {
            position.stream == restart.stream
                && position.sequence < restart.sequence
                && position.stored_at <= restart.stored_at
        })
    }

    /// Works like [`is_before_restart`](Self::is_before_restart) for a dead letter, which can be from another stream than
    /// the start. Only the times then tell their order.
    pub(super) fn is_letter_of_earlier_run(&self, position: &StreamPosition) -> bool {
        let is_older = |restart: &StreamPosition| position.stored_at < restart.stored_at;
        self.is_before_restart(position) || self.restart.as_ref().is_some_and(is_older)
    }

    /// Returns the time of the first deadline.
    pub(super) fn first_due_at(&self) -> Option<SystemTime> {
        self.deadlines.iter().map(|deadline| deadline.due_at).min()
    }

    pub(super) fn open_steps(&self) -> u64 {
        self.steps.values().map(|count| count.open).sum()
    }

    /// Returns the type of a request whose reply has the type `event_type`, if such a step is open.
    pub(super) fn step_awaiting(&self, event_type: &str) -> Option<&str> {
        let mut steps = self.steps.iter();
        let found = steps.find(|(_, count)| count.open > 0 && count.reply_type == event_type);
        found.map(|(request_type, _)| request_type.as_str())
    }

    /// Returns whether the saga has ever sent a step with an outcome of this type.
    pub(super) fn has_asked_for(&self, event_type: &str) -> bool {
        self.steps.iter().any(|(request_type, count)| {
            count.reply_type == event_type || announcement_type(request_type) == event_type
        })
    }
}

/// A delayed event that belongs to a saga.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deadline {
    /// The id of the delayed event.
    pub message_id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The time for which the handler has set the deadline, by the database's clock.
    #[serde(with = "serde_time")]
    pub due_at: SystemTime,
    /// The state of the delayed event. An operator can have cancelled it, or published it early.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub state: Option<MessageState>,
}

impl Deadline {
    /// Returns whether an operator has cancelled the delayed event, so that the deadline does not come.
    #[must_use]
    pub const fn is_cancelled(&self) -> bool {
        matches!(
            self.state,
            Some(MessageState::Cancelled | MessageState::Discarded | MessageState::Erased)
        )
    }

    /// `due_at` is at most this far in the future, so that it can be computed and written as a date.
    pub(super) const LONGEST: Duration = Duration::from_hours(100 * 365 * 24);
}

/// A message that a saga has handled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SagaMessage {
    /// The message's id.
    pub message_id: Uuid,
    /// The event's stable name, or the subject of a message that is no event.
    pub event_type: String,
    /// The consumer that has handled the message.
    pub consumer: String,
    /// The time at which the message has locked the saga, by the database's clock.
    #[serde(with = "serde_time")]
    pub at: SystemTime,
    /// What the message has meant for the saga.
    pub effect: SagaEffect,
    /// The number of events of each type that the handler has published, without deadlines.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sent: BTreeMap<String, u64>,
}

impl SagaMessage {
    /// Returns [`sent`](Self::sent) in words, such as `3 × shop.kitchen.cook, shop.meals.started`.
    #[must_use]
    pub fn describe_sent(&self) -> String {
        let describe = |(event_type, count): (&String, &u64)| match count {
            1 => event_type.clone(),
            _ => format!("{count} × {event_type}"),
        };
        Vec::from_iter(self.sent.iter().map(describe)).join(", ")
    }
}

/// What a message has meant for its saga.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SagaEffect {
    /// The message has started the saga.
    Started,
    /// The message has ended the saga.
    Ended,
    /// The message has repeated the saga's start. Its handler was not called.
    SecondStart,
    /// The message was handled after the saga's end.
    AfterEnd,
    /// The message is a reply to a step that was already closed. Its handler has got no state.
    Late,
    /// The message is a failure or a deadline that no longer counts, or an outcome for another asker. Its handler was not
    /// called.
    Dropped,
    /// The message was handled while the saga was open. An effect of a newer release of outbox is also read as this one.
    #[serde(other)]
    Handled,
}

impl SagaEffect {
    /// Returns the effect in words, such as `ignored: a second start`.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Started => "started the saga",
            Self::Handled => "handled",
            Self::Ended => "ended the saga",
            Self::SecondStart => "ignored: a second start",
            Self::AfterEnd => "handled after the end",
            Self::Late => "handled as a late reply",
            Self::Dropped => "dropped: it does not count",
        }
    }
}
