//! Reads the payloads of messages. The audit log records each read.

use bytes::Bytes;
use outbox_core::broker::{FoundMessage, MessageQuery, WireMessage};
use uuid::Uuid;

use super::{
    AuditState,
    error::AdminError,
    handle::Admin,
    planning::ambiguous,
    selection::MessageRef,
    sql,
    summary::{DeadLetterSummary, LoadedMessage, MessageContent},
};
use crate::{
    audit::entry::{AuditKey, AuditedMessage, ChangeState},
    job::progress,
    queue::stream,
};

/// A message whose payload an operator reads, as the audit log names it.
struct OpenedMessage {
    reference: MessageRef,
    message_id: Option<Uuid>,
    consumer: Option<String>,
}

impl From<DeadLetterSummary> for OpenedMessage {
    fn from(letter: DeadLetterSummary) -> Self {
        Self {
            reference: letter.id.into(),
            message_id: letter.message_id,
            consumer: letter.consumer,
        }
    }
}

impl Admin {
    /// Returns the headers, the payload and the checkpoints of a message. The audit log records that `operator` has read them.
    ///
    /// The message can be dead, discarded, held, waiting or handled. The result is `None` if no copy of the message is
    /// found, as [`history`](Self::history) searches. RabbitMQ and Kafka cannot be searched, so with them a handled message
    /// has no copy. The result is also `None` for an erased message, and for a message that this service neither has
    /// published nor takes.
    pub async fn open(
        &self,
        id: &MessageRef,
        operator: &str,
    ) -> Result<Option<MessageContent>, AdminError> {
        let (opened, mut content) = if let Some(stored) = self.load_stored(id).await? {
            (stored.summary().into(), stored.content(self.bus.0.source()))
        } else if let MessageRef::Message {
            consumer,
            id: message_id,
        } = id
            && let Some(content) = self.load_on_its_way(*message_id).await?
        {
            let opened = OpenedMessage {
                reference: id.clone(),
                message_id: Some(*message_id),
                consumer: consumer.clone(),
            };
            (opened, content)
        } else {
            return Ok(None);
        };
        if let Some(message_id) = opened.message_id {
            content.checkpoints = progress::values(self.store(), message_id).await?;
        }
        self.record_opened(operator, opened).await?;
        Ok(Some(content))
    }

    /// Loads the held event, the dead letter or the discarded message that `id` names.
    async fn load_stored(&self, id: &MessageRef) -> Result<Option<LoadedMessage>, AdminError> {
        let held = self.find_held(id).await?;
        let mut found = Vec::from_iter(held.into_iter().map(LoadedMessage::Event));
        if found.is_empty() {
            for letter in self.dead_letters_of(id).await? {
                found.extend(self.load(letter.id).await?);
            }
        }
        // A message's id can name the dead letters of several consumers. Their payloads differ if one was edited, and
        // the operator must then choose one.
        let first_payload = found.first().map(LoadedMessage::payload);
        if found
            .iter()
            .any(|other| Some(other.payload()) != first_payload)
        {
            let ids = Vec::from_iter(found.iter().map(|stored| stored.summary().id.into()));
            return Err(ambiguous(id, ids.iter()));
        }
        if found.is_empty()
            && let Some(discarded) = self.discarded_of(id).await?.pop()
        {
            return self.load_discarded(discarded.dead_letter.id).await;
        }
        Ok(found.into_iter().next())
    }

    /// Loads a message from the outbox, from a queue or from a stream, in the order of its path.
    async fn load_on_its_way(&self, id: Uuid) -> Result<Option<MessageContent>, AdminError> {
        let store = self.store();
        // An erasure cannot always delete the message from its stream, and operators expect that its payload is gone.
        let actions = sql::trace::operator_actions(store, id).await?;
        if actions.iter().any(|entry| entry.action == "erase") {
            return Ok(None);
        }
        if let Some(row) = sql::unpublished::load(store, id).await? {
            return Ok(Some(MessageContent::of_event(row, self.bus.0.source())));
        }
        let content = |message: WireMessage| MessageContent::new(message.headers, message.payload);
        let wanted = MessageQuery::Id(id);
        for queued in sql::queued::find(store, &wanted).await?.messages {
            let consumer = queued.message.waits_for.concat();
            if let Some(stored) = sql::queued::load(store, &consumer, &[queued.seq])
                .await?
                .remove(&queued.seq)
            {
                return Ok(Some(content(stored.message)));
            }
        }
        for found in self.find_in_streams(&wanted).await?.messages {
            if self.concerns_service(&found).await?
                && let Some(message) = self.load_from_stream(&found).await?
            {
                return Ok(Some(content(message)));
            }
        }
        Ok(None)
    }

    /// A stream also has the messages that other services send to each other.
    async fn concerns_service(&self, message: &FoundMessage) -> Result<bool, AdminError> {
        let consumers = self.latest_descriptions().await?;
        let is_received = consumers
            .values()
            .any(|consumer| consumer.receives(&message.event_type, &message.head.subject));
        Ok(is_received || message.source == self.bus.0.source())
    }

    async fn load_from_stream(
        &self,
        found: &FoundMessage,
    ) -> Result<Option<WireMessage>, AdminError> {
        if let Some(message) = stream::search::load(self.store(), &found.origin).await? {
            return Ok(Some(message));
        }
        Ok(match self.direct().await? {
            Some(direct) => direct.read(&found.origin).await?,
            None => None,
        })
    }

    /// Returns the payload that a dead letter had before the edit with this entry in the audit log. Returns `None` if
    /// the entry is no edit, if the message was erased, or after [seven days](super::RESTORABLE_FOR). The audit log
    /// records that `operator` has read the payload.
    pub async fn original(&self, entry: i64, operator: &str) -> Result<Option<Bytes>, AdminError> {
        for highest_id in sql::discarded::HIGHEST_IDS {
            let mut page =
                sql::discarded::page(self.store(), "superseded", highest_id, Some(entry), 1)
                    .await?;
            if let Some(old) = page.pop() {
                self.record_opened(operator, old.stored.summary().into())
                    .await?;
                return Ok(Some(old.stored.payload().clone()));
            }
        }
        Ok(None)
    }

    async fn record_opened(&self, operator: &str, opened: OpenedMessage) -> Result<(), AdminError> {
        let store = self.store();
        let reference = opened.reference.to_string();
        let entry = store.start_entry(operator, "open", &reference, "").await?;
        let message = AuditedMessage {
            key: AuditKey { entry, position: 1 },
            reference,
            message_id: opened.message_id,
            attempt_id: None,
            consumer: opened.consumer,
            state: ChangeState::Changed,
        };
        store.add_messages(&[message]).await?;
        Ok(store
            .finish_entry(entry, AuditState::Done, "payload read")
            .await?)
    }
}
