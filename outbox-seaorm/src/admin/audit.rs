//! Reads the audit log, and payloads. Each read of a payload is recorded.

use bytes::Bytes;

use super::{
    AuditEntry, AuditState,
    error::AdminError,
    handle::Admin,
    planning::ambiguous,
    selection::MessageRef,
    sql,
    summary::{DeadLetterSummary, MessageContent, Stored},
};
use crate::audit::entry::{AuditKey, AuditedMessage, ChangeState};

impl Admin {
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
            found.extend(self.load_discarded(copy.dead_letter.id).await?);
            summary = Some(copy.dead_letter);
        }
        let (Some(stored), Some(summary)) = (found.into_iter().next(), summary) else {
            return Ok(None);
        };
        self.record_opened(operator, summary).await?;
        Ok(Some(stored.content(self.bus.0.source())))
    }

    /// The payload that a dead letter had before the edit with this entry in the audit log. `None` if the entry is no edit, or
    /// if the message was erased, or after [seven days](super::RESTORABLE_FOR). The audit log records that `operator` has read it.
    pub async fn original(&self, entry: i64, operator: &str) -> Result<Option<Bytes>, AdminError> {
        for end in sql::discarded::ENDS {
            if let Some(old) = sql::discarded::page(self.store(), "superseded", end, Some(entry), 1)
                .await?
                .pop()
            {
                self.record_opened(operator, old.stored.summary()).await?;
                return Ok(Some(old.stored.payload().clone()));
            }
        }
        Ok(None)
    }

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
