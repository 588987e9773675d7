//! Searches all places for messages, and says where each message is.

use std::collections::{HashMap, hash_map::Entry};

use outbox_core::{
    broker::{FoundMessage, MessageQuery, SearchResult},
    internal::Chain,
};

use super::{
    error::AdminError,
    handle::Admin,
    located::{LocatedMessage, LocatedState, merge_places},
    message_state::MessageState,
    messages::SEARCHED,
    sql,
};
use crate::{dead_letter::read, queue::blocked::ListScope, queue::stream};

impl Admin {
    /// Searches for messages with an ordering key: in the outbox, among the held events, among the waiting and the
    /// latest messages of the broker, and among the dead letters. Returns each message once, in the order of time.
    /// [`SubjectCount::of`](super::SubjectCount::of) counts them.
    pub async fn with_key(&self, key: &str) -> Result<SearchResult<LocatedMessage>, AdminError> {
        self.check_broker().await?;
        let mut found = self.locate(&MessageQuery::Key(key.to_owned())).await?;
        found.messages = merge_places(found.messages);
        Ok(found)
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
        self.mark_started(&mut result.messages).await?;
        Ok(result)
    }

    /// Finds out which of the waiting `messages` retry or run.
    async fn mark_started(&self, messages: &mut [LocatedMessage]) -> Result<(), AdminError> {
        let waiting = messages
            .iter_mut()
            .filter(|message| message.state == LocatedState::Waiting);
        let mut waiting: HashMap<_, _> = waiting.map(|message| (message.id, message)).collect();
        if waiting.is_empty() {
            return Ok(());
        }
        let scope = match Vec::from_iter(waiting.keys())[..] {
            [only] => ListScope::Message(*only),
            _ => ListScope::All,
        };
        for (listed, state) in [
            (MessageState::Running, LocatedState::Running),
            (MessageState::Retrying, LocatedState::Retrying),
        ] {
            for started in self.consumer_messages(listed, scope, SEARCHED).await? {
                // The attempt log has the time of a next attempt only while no attempt runs.
                let is_current =
                    listed == MessageState::Running || started.next_attempt_at.is_some();
                if let Some(message) = waiting.get_mut(&started.message_id)
                    && (is_current || message.state == LocatedState::Waiting)
                {
                    message.state = state;
                }
            }
        }
        Ok(())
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
                result
                    .messages
                    .push(LocatedMessage::of_dead(message, number, letter.dead_at));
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
