//! Reads the audit log and the payloads of messages. The audit log records each read of a payload.

use bytes::Bytes;

use super::{
    AuditEntry, AuditState,
    error::AdminError,
    handle::Admin,
    planning::ambiguous,
    selection::MessageRef,
    sql,
    summary::{DeadLetterSummary, LoadedMessage, MessageContent},
};
use crate::audit::entry::{AuditKey, AuditedMessage, ChangeState};

impl Admin {
    /// Lists the actions of operators, the latest first. For the next page, pass the number of the last entry as
    /// `before`. Entries are kept for a year.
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

    /// Returns the headers and the payload of a dead letter, a held event or a discarded message, or `None` if no
    /// message has this id. The audit log records that `operator` has read them.
    pub async fn open(
        &self,
        id: &MessageRef,
        operator: &str,
    ) -> Result<Option<MessageContent>, AdminError> {
        let mut found: Vec<_> = self
            .find_held(id)
            .await?
            .into_iter()
            .map(LoadedMessage::Event)
            .collect();
        if found.is_empty() {
            for letter in self.dead_letters_of(id).await? {
                found.extend(self.load(letter.id).await?);
            }
        }
        let mut summary = found.first().map(LoadedMessage::summary);
        // A message's id can name the dead letters of several consumers. Their payloads differ if one was edited, and
        // the operator must then choose one.
        if found
            .iter()
            .any(|other| Some(other.payload()) != found.first().map(LoadedMessage::payload))
        {
            let ids: Vec<_> = found
                .iter()
                .map(|stored| stored.summary().id.into())
                .collect();
            return Err(ambiguous(id, ids.iter()));
        }
        if found.is_empty()
            && let Some(discarded) = self.discarded_of(id).await?.pop()
        {
            found.extend(self.load_discarded(discarded.dead_letter.id).await?);
            summary = Some(discarded.dead_letter);
        }
        let (Some(stored), Some(summary)) = (found.into_iter().next(), summary) else {
            return Ok(None);
        };
        self.record_opened(operator, summary).await?;
        Ok(Some(stored.content(self.bus.0.source())))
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
                self.record_opened(operator, old.stored.summary()).await?;
                return Ok(Some(old.stored.payload().clone()));
            }
        }
        Ok(None)
    }

    /// Records in the audit log that `operator` has read the payload of `letter`.
    async fn record_opened(
        &self,
        operator: &str,
        letter: DeadLetterSummary,
    ) -> Result<(), AdminError> {
        let store = self.store();
        let entry = store
            .start_entry(operator, "open", &letter.id.to_string(), "")
            .await?;
        let message = AuditedMessage {
            key: AuditKey { entry, position: 1 },
            reference: letter.id.to_string(),
            message_id: letter.message_id,
            attempt_id: None,
            consumer: letter.consumer,
            state: ChangeState::Changed,
        };
        store.add_messages(&[message]).await?;
        Ok(store
            .finish_entry(entry, AuditState::Done, "payload read")
            .await?)
    }
}
