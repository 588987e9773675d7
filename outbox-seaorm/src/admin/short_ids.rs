//! Finds messages by what the pages show in place of their ids.

use outbox_core::broker::SearchResult;
use uuid::Uuid;

use super::{error::AdminError, handle::Admin, pending::PendingMessage, sql, waiting::DEPTHS};

/// The number of an id's last digits that the dashboard shows.
const SHOWN_DIGITS: usize = 8;

impl Admin {
    /// Returns the ids that end with the eight digits `text`, and those of the timers that have the name `text`.
    #[doc(hidden)]
    pub async fn ids_named(&self, text: &str) -> Result<SearchResult<Uuid>, AdminError> {
        let mut found = SearchResult::default();
        let digits = text.trim().trim_start_matches(['…', '.']);
        if let Ok(end) = u32::from_str_radix(digits, 16)
            && digits.len() == SHOWN_DIGITS
        {
            let is_wanted = |id: Uuid| id.as_bytes().ends_with(&end.to_be_bytes());
            found = sql::ids::matching(self.store(), is_wanted).await?;
            // The tables have no row for a message that only waits in JetStream.
            if found.messages.is_empty() {
                let visit = |message: PendingMessage, _| {
                    found
                        .messages
                        .extend(Some(message.message_id).filter(|id| is_wanted(*id)))
                };
                let gaps = self.visit_backlog(None, DEPTHS[0], visit).await?;
                found.gaps.extend(gaps);
            }
        }
        for name in [text, text.trim()] {
            found
                .messages
                .extend(sql::ids::of_timer(self.store(), name).await?);
        }
        found.messages.sort_unstable();
        found.messages.dedup();
        Ok(found)
    }
}
