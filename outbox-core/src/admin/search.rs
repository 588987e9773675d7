//! Messages with an ordering key.

use std::time::SystemTime;

use serde::Serialize;
use uuid::Uuid;

use super::{error::AdminError, handle::Admin};
use crate::{
    broker::{Broker, MessageQuery, SubscribingBroker},
    store::{AdminStore, HeldReason, OrderedStore},
    telemetry::{Chain, one_line},
};

/// A message with a certain ordering key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KeyedMessage {
    /// Its id, for [`Admin::history`].
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// When it was written to this place.
    #[serde(with = "crate::serde_time")]
    pub at: SystemTime,
    /// The place, such as "waits in the outbox".
    pub place: String,
}

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl<S: AdminStore + OrderedStore, B: Broker> Admin<S, B> {
    /// Looks for messages with an ordering key: in the outbox, among the held events, among the latest messages of the broker, and
    /// among the dead letters. Returns them in the order of time.
    pub async fn with_key(&self, key: &str) -> Result<Vec<KeyedMessage>, AdminError> {
        self.check_broker().await?;
        let waiting = self.store().waiting_with_key(key).await?;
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
        let published = match self.broker.find(&wanted).await {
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
}
