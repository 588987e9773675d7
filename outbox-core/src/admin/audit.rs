//! Reads the audit log, and payloads. Each read of a payload is recorded.

use bytes::Bytes;

use super::{
    error::AdminError,
    handle::Admin,
    planning::ambiguous,
    selection::MessageRef,
    summary::{MessageContent, Stored},
};
use crate::{
    broker::Broker,
    store::{
        AdminStore, AuditEntry, AuditKey, AuditState, AuditedMessage, BackupKind, ChangeState,
        OrderedStore,
    },
};

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl<S: AdminStore + OrderedStore, B: Broker> Admin<S, B> {
    /// The actions of operators, the latest first. For the next page, pass the number of the last entry as `before`. Entries are
    /// kept for a year.
    pub async fn audit_log(
        &self,
        before: Option<i64>,
        limit: u32,
    ) -> Result<Vec<AuditEntry>, AdminError> {
        Ok(self
            .store()
            .audit_log(before.unwrap_or(i64::MAX), limit)
            .await?)
    }

    /// The headers and the payload of a dead letter, a held event or a discarded message. `None` if there is none with this
    /// id. The audit log records that `operator` has read them.
    pub async fn open(
        &self,
        id: &MessageRef,
        operator: &str,
    ) -> Result<Option<MessageContent>, AdminError> {
        let mut found: Vec<_> = self
            .find_held(id)
            .await?
            .into_iter()
            .map(Stored::Event)
            .collect();
        if found.is_empty() {
            for letter in self.dead_letters_of(id).await? {
                found.extend(self.load(letter.id).await?);
            }
        }
        let mut summary = found.first().map(Stored::summary);
        // An edit changes the payload for one consumer only.
        if found
            .iter()
            .any(|other| Some(other.payload()) != found.first().map(Stored::payload))
        {
            let ids: Vec<_> = found.iter().map(|it| it.summary().id.into()).collect();
            return Err(ambiguous(id, ids.iter()));
        }
        if found.is_empty()
            && let Some(copy) = self
                .find_discarded(1, |it| it.dead_letter.is_named(id))
                .await?
                .pop()
        {
            found.extend(self.load_discarded(copy.key).await?);
            summary = Some(copy.dead_letter);
        }
        let (Some(stored), Some(summary)) = (found.into_iter().next(), summary) else {
            return Ok(None);
        };
        let message = AuditedMessage {
            key: AuditKey {
                entry: 0,
                position: 1,
            },
            reference: summary.id.to_string(),
            message_id: summary.message_id,
            attempt_id: None,
            consumer: summary.consumer,
            state: ChangeState::Changed,
        };
        self.record_opened(operator, message).await?;
        Ok(Some(stored.content(self.bus.prepare().source())))
    }

    /// The payload that a dead letter had before the edit with this entry in the audit log. `None` if the entry is no edit, or
    /// if the message was erased, or after [seven days](super::RESTORABLE_FOR). The audit log records that `operator` has read it.
    pub async fn original(&self, entry: i64, operator: &str) -> Result<Option<Bytes>, AdminError> {
        let before_first = AuditKey { entry, position: 0 };
        let Some(message) = self.store().messages_after(before_first, 1).await?.pop() else {
            return Ok(None);
        };
        let backup = self.store().backup(message.key).await?;
        let Some(backup) = backup.filter(|backup| backup.kind == BackupKind::Original) else {
            return Ok(None);
        };
        self.record_opened(operator, message).await?;
        Ok(Some(backup.payload))
    }

    async fn record_opened(
        &self,
        operator: &str,
        mut message: AuditedMessage,
    ) -> Result<(), AdminError> {
        let store = self.store();
        let entry = store
            .start_entry(operator, "open", &message.reference, "")
            .await?;
        (message.key.entry, message.state) = (entry, ChangeState::Changed);
        store.add_messages(&[message]).await?;
        Ok(store
            .finish_entry(entry, AuditState::Done, "payload read")
            .await?)
    }
}
