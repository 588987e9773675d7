//! Describes where the messages of a search are, and counts them.

use std::{collections::BTreeMap, time::SystemTime};

use outbox_core::broker::Causality;
use serde::Serialize;
use uuid::Uuid;

use crate::job::MessageState;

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
    /// The message's tenant.
    pub tenant: Option<String>,
    /// The message's state. If it differs between consumers, this is the state that needs an operator most.
    pub state: MessageState,
    /// The time at which the event was written to the outbox, or stored by the broker.
    #[serde(with = "outbox_core::serde_time")]
    pub at: SystemTime,
    /// The message's states with their places, such as `dead in billing; handled in shipping`.
    pub location: String,
    #[serde(skip)]
    pub(super) causality: Causality,
}

/// The number of the messages of a search that have one subject and one state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SubjectCount {
    /// The subject.
    pub subject: String,
    /// The state.
    pub state: MessageState,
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
