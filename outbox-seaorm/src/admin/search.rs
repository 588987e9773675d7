//! Searches all places for messages, and says where each message is.

use std::{
    collections::{HashMap, hash_map::Entry},
    time::SystemTime,
};

use outbox_core::{
    broker::{Causality, DeadLetterId, FoundMessage, MessageQuery, SearchResult},
    internal::{Chain, one_line},
    store::HeldReason,
};
use serde::Serialize;
use uuid::Uuid;

use super::{
    error::AdminError,
    handle::Admin,
    sql::{self, settled::Settlements, trace::WaitingMessage},
};
use crate::{dead_letter::read, job::JobState, queue::stream};

/// A message that a search has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LocatedMessage {
    /// The message's id, for [`Admin::history`].
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The time at which the event was written to the outbox, stored by the broker, or dead-lettered. `location` says
    /// which applies.
    #[serde(with = "outbox_core::serde_time")]
    pub at: SystemTime,
    /// A description of where the message is, such as "waits in the outbox".
    pub location: String,
    #[serde(skip)]
    pub(super) causality: Causality,
}

impl LocatedMessage {
    fn of_unpublished(message: WaitingMessage) -> Self {
        Self {
            id: message.id,
            event_type: one_line(&message.event_type, 200),
            at: message.since,
            location: match message.held {
                None => "waits in the outbox".to_owned(),
                Some(HeldReason::Dead) => "could not be published, and is a dead letter".to_owned(),
                Some(reason) => format!("is held in the outbox: {reason}"),
            },
            causality: message.causality,
        }
    }

    fn of_published(message: FoundMessage, settlements: &Settlements) -> Self {
        let handled_by = settlements.consumers(message.id, JobState::Done).join(", ");
        let waits_for = message.waits_for.join(", ");
        let location = match (&*handled_by, &*waits_for) {
            ("", "") => format!("was published to `{}`", message.origin.stream),
            ("", _) => format!("waits for {waits_for}"),
            (_, "") => format!("was handled by {handled_by}"),
            _ => format!("waits for {waits_for}; was handled by {handled_by}"),
        };
        Self {
            id: message.id,
            event_type: one_line(&message.event_type, 200),
            at: message.origin.stored_at,
            location,
            causality: message.causality,
        }
    }
}

impl Admin {
    /// Searches for messages with an ordering key: in the outbox, among the held events, among the waiting and the
    /// latest messages of the broker, and among the dead letters. Returns the messages in the order of time.
    pub async fn with_key(&self, key: &str) -> Result<SearchResult<LocatedMessage>, AdminError> {
        self.check_broker().await?;
        self.locate(&MessageQuery::Key(key.to_owned())).await
    }

    /// Searches all places. A message occurs once for the outbox, once for the broker, and once per dead letter.
    pub(super) async fn locate(
        &self,
        wanted: &MessageQuery,
    ) -> Result<SearchResult<LocatedMessage>, AdminError> {
        let mut result = SearchResult::default();
        // The places are searched in the order of a message's path, so that a message that moves on is not missed.
        let unpublished = sql::trace::unpublished(self.store(), wanted).await?;
        let messages = unpublished.messages.into_iter();
        result
            .messages
            .extend(messages.map(LocatedMessage::of_unpublished));
        result.gaps = unpublished.gaps;
        result.append(self.locate_published(wanted).await?);
        result.append(self.locate_dead(wanted).await?);
        result.messages.sort_by_key(|message| message.at);
        Ok(result)
    }

    async fn locate_published(
        &self,
        wanted: &MessageQuery,
    ) -> Result<SearchResult<LocatedMessage>, AdminError> {
        let mut result = SearchResult::default();
        // An unavailable broker must not hide what the tables know.
        let mut published = self.find_in_streams(wanted).await.unwrap_or_else(|error| {
            let gap = format!("the streams cannot be searched: {}", Chain(&error));
            result.gaps.push(gap);
            SearchResult::default()
        });
        let queued = sql::queued::find(self.store(), wanted).await?;
        published
            .messages
            .extend(queued.messages.into_iter().map(|queued| queued.message));
        published.gaps.extend(queued.gaps);
        result.gaps.extend(published.gaps);
        result.gaps.extend(self.source_gap().await?);

        let mut messages = merge_copies(published.messages);
        let settlements = sql::settled::check_waits(self.store(), &mut messages).await?;
        let located = messages
            .into_iter()
            .map(|message| LocatedMessage::of_published(message, &settlements));
        result.messages.extend(located);
        Ok(result)
    }

    async fn locate_dead(
        &self,
        wanted: &MessageQuery,
    ) -> Result<SearchResult<LocatedMessage>, AdminError> {
        let mut result = SearchResult::default();
        let letters = read::search(self.store(), wanted).await?;
        result.gaps = letters.gaps;
        for (number, letter) in letters.messages {
            let id_in_consumer = letter.message.id;
            let Some(mut message) = FoundMessage::new(letter.message, letter.origin) else {
                continue;
            };
            message.id = id_in_consumer.unwrap_or(message.id);
            if wanted.matches(&message) {
                result.messages.push(LocatedMessage {
                    id: message.id,
                    event_type: one_line(&message.event_type, 200),
                    at: letter.dead_at,
                    location: format!("is dead letter {}", DeadLetterId::Consumer(number)),
                    causality: message.causality,
                });
            }
        }
        Ok(result)
    }

    /// Searches the broker's streams, or the stream in the database.
    pub(super) async fn find_in_streams(
        &self,
        wanted: &MessageQuery,
    ) -> Result<SearchResult<FoundMessage>, AdminError> {
        self.check_broker().await?;
        let mut result = stream::search::find(self.store(), wanted).await?;
        if let Some(direct) = self.direct().await? {
            result.append(direct.find(wanted).await?);
        }
        Ok(result)
    }
}

/// Leaves one entry per message. A message occurs once per queue and in the stream, and the relay can have stored it
/// twice.
fn merge_copies(copies: Vec<FoundMessage>) -> Vec<FoundMessage> {
    let mut merged = Vec::new();
    let mut positions = HashMap::new();
    for copy in copies {
        match positions.entry((copy.id, copy.source.clone())) {
            Entry::Vacant(position) => {
                position.insert(merged.len());
                merged.push(copy);
            }
            Entry::Occupied(position) => {
                let waits_for = &mut merged[*position.get()].waits_for;
                waits_for.extend(copy.waits_for);
                waits_for.sort();
                waits_for.dedup();
            }
        }
    }
    merged
}
