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
    summary::{DeadLetterSummary, Stored},
};

const PAGE: u32 = 32;

/// A discarded message that can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DiscardedMessage {
    /// The dead letter that it was.
    pub dead_letter: DeadLetterSummary,
    /// The operator who has discarded it.
    pub operator: String,
    /// The operator's reason.
    pub reason: String,
    /// When it was discarded.
    #[serde(with = "serde_time")]
    pub discarded_at: SystemTime,
    /// Until when it can be restored.
    #[serde(with = "serde_time")]
    pub expires_at: SystemTime,
}

impl Admin {
    /// Lists the discarded messages that can be restored, the latest dead letter first.
    pub async fn discarded(
        &self,
        filter: &MessageFilter,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        let matches = |it: &DiscardedMessage| it.dead_letter.matches(filter, it.discarded_at);
        self.find_discarded(filter.limit(), matches).await
    }

    pub(super) async fn find_discarded(
        &self,
        most: usize,
        is_wanted: impl Fn(&DiscardedMessage) -> bool,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        let mut found = Vec::new();
        for mut last in sql::discarded::ENDS {
            let most = most.saturating_add(found.len());
            while found.len() < most {
                let page =
                    sql::discarded::page(self.store(), "discarded", last, None, PAGE).await?;
                last = match page.last().map(|it| &it.stored) {
                    Some(Stored::Event(row)) => DeadLetterId::Outbox(row.id - 1),
                    Some(Stored::Letter(number, _)) => {
                        DeadLetterId::Consumer(number.saturating_sub(1))
                    }
                    None => break,
                };
                let messages = page.into_iter().map(|it| DiscardedMessage {
                    dead_letter: it.stored.summary(),
                    operator: it.operator,
                    reason: it.reason,
                    discarded_at: it.at,
                    expires_at: it.at + RESTORABLE_FOR,
                });
                found.extend(messages.filter(&is_wanted));
            }
        }
        found.sort_by_key(|it| std::cmp::Reverse(it.dead_letter.dead_at));
        found.truncate(most);
        Ok(found)
    }

    pub(super) async fn load_discarded(
        &self,
        id: DeadLetterId,
    ) -> Result<Option<Stored>, AdminError> {
        let found = sql::discarded::page(self.store(), "discarded", id, None, 1)
            .await?
            .pop();
        Ok(found.map(|it| it.stored).filter(|it| it.summary().id == id))
    }
}
