//! Describes where the messages of a search are, and counts them.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    time::SystemTime,
};

use outbox_core::{
    broker::{Causality, DeadLetterId, FoundMessage},
    internal::one_line,
    store::HeldReason,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::sql::{settled::Settlements, trace::WaitingMessage};
use crate::job::JobState;

/// A message that a search has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LocatedMessage {
    /// The message's id, for [`Admin::history`](super::Admin::history).
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The subject.
    pub subject: String,
    /// The message's state. If it differs between consumers, this is the state that needs an operator most.
    pub state: LocatedState,
    /// The time at which the event was written to the outbox, stored by the broker, or dead-lettered. `location` says
    /// which applies.
    #[serde(with = "outbox_core::serde_time")]
    pub at: SystemTime,
    /// A description of where the message is, such as "waits in the outbox".
    pub location: String,
    #[serde(skip)]
    pub(super) causality: Causality,
}

/// The state of a [`LocatedMessage`]. A state that needs an operator more comes first in the order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum LocatedState {
    /// The message is a dead letter.
    Dead,
    /// A handler has failed, or the broker has refused the event. The message is tried again.
    Retrying,
    /// A handler has been running for more than five seconds.
    Running,
    /// The message waits in the outbox, or for a consumer.
    Waiting,
    /// The event's delay has not passed.
    Scheduled,
    /// The message was cancelled or discarded.
    Cancelled,
    /// A consumer has handled the message.
    Handled,
    /// A newer message of its key has replaced the message.
    Replaced,
    /// The broker has the message, and no consumer of this service has a record of it.
    Published,
}

impl fmt::Display for LocatedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Dead => "dead",
            Self::Retrying => "retrying",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Scheduled => "scheduled",
            Self::Cancelled => "cancelled",
            Self::Handled => "handled",
            Self::Replaced => "replaced",
            Self::Published => "published",
        })
    }
}

/// The number of the messages of a search that have one subject and one state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SubjectCount {
    /// The subject.
    pub subject: String,
    /// The state.
    pub state: LocatedState,
    /// The number of messages.
    pub count: u64,
}

impl SubjectCount {
    /// Counts `messages`. The result is sorted by state, and then by subject.
    #[must_use]
    pub fn of<'a>(messages: impl IntoIterator<Item = &'a LocatedMessage>) -> Vec<Self> {
        let mut counts: BTreeMap<_, u64> = BTreeMap::new();
        for message in messages {
            *counts.entry((message.state, &message.subject)).or_default() += 1;
        }
        let counts = counts.into_iter().map(|((state, subject), count)| Self {
            subject: subject.clone(),
            state,
            count,
        });
        counts.collect()
    }
}

impl LocatedMessage {
    pub(super) fn of_unpublished(message: WaitingMessage) -> Self {
        Self {
            id: message.id,
            event_type: one_line(&message.event_type, 200),
            subject: one_line(&message.subject, 200),
            state: match message.held {
                Some(HeldReason::Dead) => LocatedState::Dead,
                Some(HeldReason::Retrying) => LocatedState::Retrying,
                Some(HeldReason::Scheduled) => LocatedState::Scheduled,
                _ => LocatedState::Waiting,
            },
            at: message.since,
            location: match message.held {
                None => "waits in the outbox".to_owned(),
                Some(HeldReason::Dead) => "could not be published, and is a dead letter".to_owned(),
                Some(reason) => format!("is held in the outbox: {reason}"),
            },
            causality: message.causality,
        }
    }

    pub(super) fn of_published(message: FoundMessage, settlements: &Settlements) -> Self {
        let ended = |state| settlements.consumers(message.id, state).join(", ");
        let mut places = vec![
            (
                LocatedState::Waiting,
                "waits for",
                message.waits_for.join(", "),
            ),
            (
                LocatedState::Cancelled,
                "was cancelled in",
                ended(JobState::Cancelled),
            ),
            (
                LocatedState::Handled,
                "was handled by",
                ended(JobState::Done),
            ),
            (
                LocatedState::Replaced,
                "was replaced in",
                ended(JobState::Replaced),
            ),
        ];
        places.retain(|(_, _, consumers)| !consumers.is_empty());
        let Some((state, ..)) = places.first() else {
            let location = format!("was published to `{}`", message.origin.stream);
            return Self::new(message, LocatedState::Published, location);
        };
        let texts = places
            .iter()
            .map(|(_, words, consumers)| format!("{words} {consumers}"));
        Self::new(message, *state, Vec::from_iter(texts).join("; "))
    }

    pub(super) fn of_dead(message: FoundMessage, number: u64, dead_at: SystemTime) -> Self {
        let location = format!("is dead letter {}", DeadLetterId::Consumer(number));
        Self {
            at: dead_at,
            ..Self::new(message, LocatedState::Dead, location)
        }
    }

    fn new(message: FoundMessage, state: LocatedState, location: String) -> Self {
        Self {
            id: message.id,
            event_type: one_line(&message.event_type, 200),
            subject: one_line(&message.head.subject, 200),
            state,
            at: message.origin.stored_at,
            location,
            causality: message.causality,
        }
    }
}

/// Leaves one entry per message, at the position of its first place. The entry names all places of the message.
pub(super) fn merge_places(found: Vec<LocatedMessage>) -> Vec<LocatedMessage> {
    let mut merged: Vec<LocatedMessage> = Vec::new();
    let mut positions = HashMap::new();
    for message in found {
        let position = *positions.entry(message.id).or_insert(merged.len());
        match merged.get_mut(position) {
            Some(first) => {
                first.location = format!("{}; {}", first.location, message.location);
                first.state = first.state.min(message.state);
            }
            None => merged.push(message),
        }
    }
    merged
}
