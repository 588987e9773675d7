//! Searches for the messages with an ordering key.

use std::time::SystemTime;

use outbox_core::{
    broker::{BrokerError, FoundMessage, MessageQuery},
    internal::{Chain, one_line},
    store::HeldReason,
};
use serde::Serialize;
use uuid::Uuid;

use super::{error::AdminError, handle::Admin, sql};
use crate::queue::{broker_error, stream};

/// A message with a certain ordering key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KeyedMessage {
    /// The message's id, for [`Admin::history`].
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The time at which the event was written to the outbox, stored by the broker, or dead-lettered. `place` says
    /// which applies.
    #[serde(with = "outbox_core::serde_time")]
    pub at: SystemTime,
    /// A description of where the message is, such as "waits in the outbox".
    pub place: String,
}

impl Admin {
    /// Searches for messages with an ordering key: in the outbox, among the held events, among the latest messages of
    /// the broker, and among the dead letters. Returns the messages in the order of time.
    pub async fn with_key(&self, key: &str) -> Result<Vec<KeyedMessage>, AdminError> {
        self.check_broker().await?;
        let waiting = sql::trace::with_key(self.store(), key).await?;
        let mut found: Vec<_> = waiting
            .into_iter()
            .map(|message| KeyedMessage {
                id: message.id,
                event_type: one_line(&message.event_type, 200),
                at: message.since,
                place: match message.held {
                    None => "waits in the outbox".to_owned(),
                    Some(HeldReason::Dead) => {
                        "could not be published, and is a dead letter".to_owned()
                    }
                    Some(reason) => format!("is held in the outbox: {reason}"),
                },
            })
            .collect();
        let wanted = MessageQuery::Key(key.to_owned());
        let published = match self.find_published(&wanted).await {
            Ok(published) => published,
            Err(error) => {
                tracing::debug!(error = %Chain(&error), "the streams cannot be searched");
                Vec::new()
            }
        };
        for message in published {
            let place = match message.waits_for.as_slice() {
                [] => format!("was published to `{}`", message.origin.stream),
                consumers => format!("waits for {}", consumers.join(", ")),
            };
            found.push(KeyedMessage {
                id: message.id,
                event_type: one_line(&message.event_type, 200),
                at: message.origin.stored_at,
                place,
            });
        }
        for letter in self.letters_with(&wanted).await? {
            if let Some(id) = letter.message_id {
                found.push(KeyedMessage {
                    id,
                    event_type: letter.event_type.clone().unwrap_or_default(),
                    at: letter.dead_at,
                    place: format!("is dead letter {}", letter.id),
                });
            }
        }
        found.sort_by_key(|message| message.at);
        Ok(found)
    }

    /// Searches the broker's streams and the queues in the database.
    pub(super) async fn find_published(
        &self,
        wanted: &MessageQuery,
    ) -> Result<Vec<FoundMessage>, BrokerError> {
        let mut found = match self.direct().await? {
            Some(direct) => direct.find(wanted).await?,
            None => Vec::new(),
        };
        found.extend(
            stream::search::find(self.store(), wanted)
                .await
                .map_err(broker_error)?,
        );
        Ok(found)
    }
}
