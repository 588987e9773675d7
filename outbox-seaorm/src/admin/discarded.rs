//! Lists the discarded messages.

use std::time::SystemTime;

use outbox_core::{broker::DeadLetterId, internal::one_line, serde_time};
use serde::Serialize;

use super::{
    RESTORABLE_FOR,
    error::AdminError,
    handle::Admin,
    selection::{MessageFilter, MessageRef},
    sql::{self, discarded::RetainedRow},
    summary::{DeadLetterSummary, LoadedMessage},
};
use crate::{dead_letter::read, job::MessageState};

const PAGE: u32 = 128;

/// A discarded or cancelled message that can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DiscardedMessage {
    /// The dead letter that the message was before the discard.
    pub dead_letter: DeadLetterSummary,
    /// The message's state: `Discarded` or `Cancelled`.
    pub state: MessageState,
    /// The name of a cancelled timer.
    pub name: Option<String>,
    /// The time at which a cancelled timer was due.
    #[serde(with = "serde_time")]
    pub due_at: Option<SystemTime>,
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

impl DiscardedMessage {
    fn of(row: RetainedRow) -> Self {
        let (is_cancelled, name) = match &row.stored {
            LoadedMessage::Event(held) => (row.action == "cancel", held.name.as_deref()),
            // The removal of a subject discards its letters, and cancels its waiting messages.
            LoadedMessage::Letter(_, letter) => {
                (row.action != "discard" && letter.deliveries == 0, None)
            }
        };
        Self {
            state: if is_cancelled {
                MessageState::Cancelled
            } else {
                MessageState::Discarded
            },
            name: name.map(|name| one_line(name, 255)),
            due_at: row.scheduled_for,
            dead_letter: row.stored.summary(),
            operator: row.operator,
            reason: row.reason,
            discarded_at: row.at,
            expires_at: row.at + RESTORABLE_FOR,
        }
    }
}

impl Admin {
    /// Lists the discarded and cancelled messages that can be restored, the latest dead letter first.
    pub async fn discarded(
        &self,
        filter: &MessageFilter,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        let matcher = self.matcher(filter).await?;
        let matches = |message: &DiscardedMessage| {
            let DiscardedMessage {
                dead_letter,
                discarded_at,
                ..
            } = message;
            dead_letter.matches(&matcher, *discarded_at)
                || message.name.as_ref().is_some_and(|name| {
                    dead_letter.matches_with_text(&matcher, *discarded_at, name)
                })
        };
        self.find_discarded(filter.limit(), matches).await
    }

    /// Finds up to `most` discarded messages for which `is_wanted` holds, the latest dead letter first.
    pub(super) async fn find_discarded(
        &self,
        most: usize,
        is_wanted: impl Fn(&DiscardedMessage) -> bool,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        // Discarded messages are in two tables: `outbox_held` and `outbox_dead_letter`. Either table can have the latest
        // ones, so up to `most` messages are read from each table.
        let mut found = Vec::new();
        for highest in sql::discarded::HIGHEST_IDS {
            found.extend(self.scan_discarded(highest, most, &is_wanted).await?);
        }
        found.sort_by_key(|message| std::cmp::Reverse(message.dead_letter.dead_at));
        found.truncate(most);
        Ok(found)
    }

    /// Reads one table from the id `last` downwards, until it has found at least `enough` wanted messages.
    async fn scan_discarded(
        &self,
        mut last: DeadLetterId,
        enough: usize,
        is_wanted: impl Fn(&DiscardedMessage) -> bool,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        let mut found = Vec::new();
        while found.len() < enough {
            let page = sql::discarded::page(self.store(), "discarded", last, None, PAGE).await?;
            last = match page.last().map(|row| &row.stored) {
                Some(LoadedMessage::Event(row)) => DeadLetterId::Outbox(row.id - 1),
                Some(LoadedMessage::Letter(number, _)) => {
                    DeadLetterId::Consumer(number.saturating_sub(1))
                }
                None => break,
            };
            found.extend(
                page.into_iter()
                    .map(DiscardedMessage::of)
                    .filter(&is_wanted),
            );
        }
        Ok(found)
    }

    /// Finds the discarded messages that `id` names. One cancellation can discard 100,000 messages of consumers, so these
    /// are found by an index.
    pub(super) async fn discarded_of(
        &self,
        id: &MessageRef,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        let is_named = |message: &DiscardedMessage| message.dead_letter.is_named(id);
        let mut found = Vec::new();
        let stored_ids = match id {
            MessageRef::Stored(id) => vec![*id],
            MessageRef::Message { id, .. } => {
                let events = DeadLetterId::Outbox(i64::MAX);
                found = self.scan_discarded(events, usize::MAX, is_named).await?;
                let letters = read::heads_of_message(self.store(), "discarded", *id).await?;
                Vec::from_iter(
                    letters
                        .iter()
                        .map(|(number, _)| DeadLetterId::Consumer(*number)),
                )
            }
        };
        for stored in stored_ids {
            let row = self.discarded_row(stored).await?;
            found.extend(row.map(DiscardedMessage::of).filter(is_named));
        }
        Ok(found)
    }

    pub(super) async fn load_discarded(
        &self,
        id: DeadLetterId,
    ) -> Result<Option<LoadedMessage>, AdminError> {
        Ok(self.discarded_row(id).await?.map(|row| row.stored))
    }

    async fn discarded_row(&self, id: DeadLetterId) -> Result<Option<RetainedRow>, AdminError> {
        let mut page = sql::discarded::page(self.store(), "discarded", id, None, 1).await?;
        Ok(page.pop().filter(|row| row.stored.summary().id == id))
    }
}
