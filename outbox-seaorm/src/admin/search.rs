//! Searches all places for messages, and says where each message is.

use std::{
    collections::{BTreeMap, HashMap},
    time::SystemTime,
};

use outbox_core::{
    Headers,
    broker::{Causality, FoundMessage, MessageQuery, SearchResult},
    internal::{Chain, one_line},
    store::{ConsumerDescription, in_source},
};
use uuid::Uuid;

use super::{
    error::AdminError,
    handle::Admin,
    located::LocatedMessage,
    matcher::tenant_of,
    sql::{self, trace::WaitingMessage},
    states::PlacedState,
};
use crate::{
    dead_letter::read,
    job::{
        MessageState,
        records::{MessageCopy, MessageIds, Records},
    },
    queue::stream,
};

/// A message in one place.
struct Sighting {
    ids: MessageIds,
    event_type: String,
    subject: String,
    headers: Headers,
    at: SystemTime,
    causality: Causality,
    /// The consumers that have the message in this place. This is empty for the outbox.
    consumers: Vec<String>,
    /// The state that follows from the place.
    state: MessageState,
}

impl Sighting {
    fn in_outbox(message: WaitingMessage) -> Self {
        Self {
            ids: MessageIds {
                id: message.id,
                log_id: None,
            },
            event_type: message.event_type,
            subject: message.subject,
            headers: message.headers,
            at: message.since,
            causality: message.causality,
            consumers: Vec::new(),
            state: message
                .held
                .map_or(MessageState::Waiting, MessageState::of_held),
        }
    }

    /// `state` is that of the message in the consumers for which it waits.
    fn published(message: FoundMessage, state: MessageState) -> Self {
        Self {
            ids: MessageIds {
                id: message.id,
                log_id: Some(in_source(&message.source, message.id)),
            },
            event_type: message.event_type,
            subject: message.head.subject,
            headers: message.head.headers,
            at: message.origin.stored_at,
            causality: message.causality,
            state: if message.waits_for.is_empty() {
                MessageState::Published
            } else {
                state
            },
            consumers: message.waits_for,
        }
    }
}

impl Admin {
    /// Searches for messages with an ordering key: in the outbox, among the held events, among the waiting and the
    /// latest messages of the broker, and among the dead and discarded letters. Returns each message once, in the order of
    /// time. [`SubjectCount::of`](super::SubjectCount::of) counts them.
    pub async fn with_key(&self, key: &str) -> Result<SearchResult<LocatedMessage>, AdminError> {
        self.check_broker().await?;
        self.locate(&MessageQuery::Key(key.to_owned())).await
    }

    /// Searches all places. Returns each message once, in the order of time.
    pub(super) async fn locate(
        &self,
        wanted: &MessageQuery,
    ) -> Result<SearchResult<LocatedMessage>, AdminError> {
        let SearchResult {
            messages: mut sightings,
            gaps,
            ..
        } = self.sight(wanted).await?;
        let records = Records::read(
            self.store(),
            sightings.iter().map(|sighting| sighting.ids).collect(),
            None,
        )
        .await?;
        let consumers = self.latest_descriptions().await?;

        sightings.sort_by_key(|sighting| sighting.at);
        let mut by_id: HashMap<Uuid, Vec<&Sighting>> = HashMap::new();
        for sighting in &sightings {
            by_id.entry(sighting.ids.id).or_default().push(sighting);
        }
        let mut result = SearchResult::default();
        result.gaps = gaps;
        for first in &sightings {
            let all = by_id.remove(&first.ids.id);
            result
                .messages
                .extend(all.map(|all| describe(first, &all, &records, &consumers)));
        }
        Ok(result)
    }

    /// The places are searched in the order of a message's path, so that a message that moves on is not missed.
    async fn sight(&self, wanted: &MessageQuery) -> Result<SearchResult<Sighting>, AdminError> {
        let mut result = SearchResult::default();
        let unpublished = sql::trace::unpublished(self.store(), wanted).await?;
        result
            .messages
            .extend(unpublished.messages.into_iter().map(Sighting::in_outbox));
        result.gaps = unpublished.gaps;

        // An unavailable broker must not hide what the tables know.
        match self.find_in_streams(wanted).await {
            Ok(SearchResult { messages, gaps, .. }) => {
                let sighting = |message| Sighting::published(message, MessageState::Waiting);
                result.messages.extend(messages.into_iter().map(sighting));
                result.gaps.extend(gaps);
            }
            Err(error) => result
                .gaps
                .push(format!("the streams cannot be searched: {}", Chain(&error))),
        }
        let queued = sql::queued::find(self.store(), wanted).await?;
        result.messages.extend(
            queued
                .messages
                .into_iter()
                .map(|queued| Sighting::published(queued.message, queued.state)),
        );
        result.gaps.extend(queued.gaps);
        result.gaps.extend(self.source_gap().await?);

        for state in ["dead", "replaying", "discarded"] {
            let letters = read::search(self.store(), state, wanted).await?;
            result.gaps.extend(letters.gaps);
            for (_, letter) in letters.messages {
                let id_in_consumer = letter.message.id;
                if let Some(mut message) = FoundMessage::new(letter.message, letter.origin) {
                    message.id = id_in_consumer.unwrap_or(message.id);
                    // The records give the letter's state.
                    let sighting = wanted
                        .matches(&message)
                        .then(|| Sighting::published(message, MessageState::Published));
                    result.messages.extend(sighting);
                }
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

/// Describes the message of `first`, which is the earliest of `all` its sightings.
fn describe(
    first: &Sighting,
    all: &[&Sighting],
    records: &Records,
    consumers: &BTreeMap<String, ConsumerDescription>,
) -> LocatedMessage {
    let id = first.ids.id;
    let subject = Some(&*first.subject);
    let outside = all.iter().filter(|sighting| sighting.consumers.is_empty());
    let outside = outside
        .map(|sighting| sighting.state)
        .min()
        .unwrap_or(MessageState::Published);
    let state_in = |consumer: Option<&str>| {
        let own = all.iter().filter(|sighting| {
            sighting
                .consumers
                .iter()
                .any(|name| Some(&**name) == consumer)
        });
        let place = own.map(|sighting| sighting.state).min().unwrap_or(outside);
        records.state(
            MessageCopy {
                id,
                consumer,
                subject,
            },
            place,
        )
    };
    let mut names = records.consumers(id, subject);
    names.extend(
        all.iter()
            .flat_map(|sighting| &sighting.consumers)
            .map(String::as_str),
    );
    let states = PlacedState::list(
        state_in(None),
        names.into_iter().map(|name| (name, state_in(Some(name)))),
    );

    let tenant = tenant_of(
        consumers,
        None,
        &first.event_type,
        &first.subject,
        &first.headers,
    );
    LocatedMessage {
        id,
        event_type: one_line(&first.event_type, 200),
        subject: one_line(&first.subject, 200),
        tenant: tenant.map(|tenant| one_line(&tenant, 255)),
        state: states
            .first()
            .map(|placed| placed.state)
            .unwrap_or_default(),
        at: first.at,
        location: PlacedState::describe(&states),
        causality: first.causality.clone(),
    }
}
