//! Lists the discarded messages.

use std::time::SystemTime;

use outbox_core::{broker::DeadLetterId, serde_time};
use serde::Serialize;

use super::{
    RESTORABLE_FOR,
    error::AdminError,
    handle::Admin,
    selection::MessageFilter,
    sql,
    summary::{DeadLetterSummary, LoadedMessage},
};

const PAGE: u32 = 32;

/// A discarded message that can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DiscardedMessage {
    /// The dead letter that the message was before the discard.
    pub dead_letter: DeadLetterSummary,
    /// The operator who has discarded the message.
    pub operator: String,
    /// The operator's reason.
    pub reason: String,
    /// The time at which the message was discarded.
    #[serde(with = "serde_time")]
    pub discarded_at: SystemTime,
    /// The time until which the message can be restored.
    #[serde(with = "serde_time")]
    pub expires_at: SystemTime,
}

impl Admin {
    /// Lists the discarded messages that can be restored, the latest dead letter first.
    pub async fn discarded(
        &self,
        filter: &MessageFilter,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        let matches =
            |message: &DiscardedMessage| message.dead_letter.matches(filter, message.discarded_at);
        self.find_discarded(filter.limit(), matches).await
    }

    /// Finds up to `most` discarded messages for which `is_wanted` holds, the latest dead letter first.
    pub(super) async fn find_discarded(
        &self,
        most: usize,
        is_wanted: impl Fn(&DiscardedMessage) -> bool,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        let mut found = Vec::new();
        for mut last in sql::discarded::HIGHEST_IDS {
            // Discarded messages are in two tables: `outbox_held` and `outbox_dead_letter`. Either table can have the
            // latest ones, so up to `most` messages are read from each table.
            let limit = most.saturating_add(found.len());
            while found.len() < limit {
                let page =
                    sql::discarded::page(self.store(), "discarded", last, None, PAGE).await?;
                last = match page.last().map(|row| &row.stored) {
                    Some(LoadedMessage::Event(row)) => DeadLetterId::Outbox(row.id - 1),
                    Some(LoadedMessage::Letter(number, _)) => {
                        DeadLetterId::Consumer(number.saturating_sub(1))
                    }
                    None => break,
                };
                let messages = page.into_iter().map(|row| DiscardedMessage {
                    dead_letter: row.stored.summary(),
                    operator: row.operator,
                    reason: row.reason,
                    discarded_at: row.at,
                    expires_at: row.at + RESTORABLE_FOR,
                });
                found.extend(messages.filter(&is_wanted));
            }
        }
        found.sort_by_key(|message| std::cmp::Reverse(message.dead_letter.dead_at));
        found.truncate(most);
        Ok(found)
    }

    pub(super) async fn load_discarded(
        &self,
        id: DeadLetterId,
    ) -> Result<Option<LoadedMessage>, AdminError> {
        let found = sql::discarded::page(self.store(), "discarded", id, None, 1)
            .await?
            .pop();
        Ok(found
            .map(|row| row.stored)
            .filter(|stored| stored.summary().id == id))
    }
}
