//! Gives the messages that a search has found their states, and names the places of these states.

use serde::Serialize;
use uuid::Uuid;

use super::{
    error::AdminError, handle::Admin, pending::PendingMessage, plan::PlannedMessage,
    selection::MessageFilter,
};
use crate::job::{MessageState, records::Records};

/// The fewest messages whose records are read together, while a list is not full.
const PAGE: usize = 512;

/// The state of a message in one consumer, or outside the consumers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[non_exhaustive]
pub struct PlacedState {
    /// The state.
    pub state: MessageState,
    /// The consumer. `None` for an event that no consumer has.
    pub consumer: Option<String>,
}

impl PlacedState {
    /// Returns the states that are known, the most urgent first.
    pub(super) fn list<'a>(
        outside: MessageState,
        in_consumers: impl Iterator<Item = (&'a str, MessageState)>,
    ) -> Vec<Self> {
        let known = in_consumers.filter(|(_, state)| *state < MessageState::Published);
        let mut states = Vec::from_iter(known.map(|(name, state)| Self {
            state,
            consumer: Some(name.to_owned()),
        }));
        // A published event stays in the outbox for a moment. But a held row can be that of another target.
        let is_held = outside <= MessageState::Scheduled && outside != MessageState::Waiting;
        if is_held || states.is_empty() && outside != MessageState::Unknown {
            states.push(Self {
                state: outside,
                consumer: None,
            });
        }
        states.sort();
        states
    }

    /// Describes sorted `states`, such as `dead in billing; handled in mails, shipping`.
    #[must_use]
    pub fn describe(states: &[Self]) -> String {
        let groups = states
            .chunk_by(|one, other| one.state == other.state)
            .filter_map(|group| {
                let places = Vec::from_iter(group.iter().map(Self::place));
                Some(format!("{} in {}", group.first()?.state, places.join(", ")))
            });
        Vec::from_iter(groups).join("; ")
    }

    /// Returns the consumer's name, `the outbox` or `the broker`.
    #[must_use]
    pub fn place(&self) -> &str {
        match (&self.consumer, self.state) {
            (Some(name), _) => name,
            (None, MessageState::Published) => "the broker",
            (None, _) => "the outbox",
        }
    }
}

impl Admin {
    /// Replaces the state that follows from each message's place with the message's state. The records of other tenants than
    /// `tenant` do not count.
    pub(super) async fn set_states(
        &self,
        messages: &mut [PendingMessage],
        tenant: Option<Uuid>,
    ) -> Result<(), AdminError> {
        let records = Records::read(
            self.store(),
            messages.iter().map(PendingMessage::ids).collect(),
            tenant,
        )
        .await?;
        for message in messages {
            message.state =
                records.state_of_found(message.copy(), message.attempt_id, message.state);
        }
        Ok(())
    }

    /// Works like [`set_states`](Self::set_states) for the messages of a plan. Returns their records.
    pub(super) async fn set_planned_states(
        &self,
        messages: &mut [PlannedMessage],
        tenant: Option<Uuid>,
    ) -> Result<Records, AdminError> {
        let records = Records::read(
            self.store(),
            messages.iter().filter_map(PlannedMessage::ids).collect(),
            tenant,
        )
        .await?;
        for message in messages {
            message.state = message.copy().map_or(message.state, |copy| {
                records.state_of_found(copy, message.attempt_id, message.state)
            });
        }
        Ok(records)
    }

    /// Returns the first `most` of `candidates` that are in `state`.
    pub(super) async fn keep_in_state(
        &self,
        candidates: Vec<PendingMessage>,
        state: MessageState,
        filter: &MessageFilter,
        most: usize,
    ) -> Result<Vec<PendingMessage>, AdminError> {
        let mut candidates = candidates.into_iter().peekable();
        let mut kept = Vec::new();
        while kept.len() < most && candidates.peek().is_some() {
            let mut page = Vec::from_iter(candidates.by_ref().take((most - kept.len()).max(PAGE)));
            self.set_states(&mut page, filter.tenant_id()).await?;
            kept.extend(page.into_iter().filter(|message| message.state == state));
        }
        kept.truncate(most);
        Ok(kept)
    }
}
