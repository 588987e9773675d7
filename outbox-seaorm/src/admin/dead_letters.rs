//! Lists and finds dead letters.

use outbox_core::{
    broker::DeadLetterId,
    store::{HeldFilter, HeldReason, HeldRow},
};

use super::{
    error::AdminError,
    handle::Admin,
    matcher::{MatchedFields, Matcher},
    selection::{MessageFilter, MessageRef},
    sql,
    summary::{DeadLetterSummary, LoadedMessage, of_letter, of_row},
};
use crate::{dead_letter::read, outbox::held};

/// The most payload bytes that one statement reads.
const PAGE_BYTES: usize = 16 * 1024 * 1024;
const PAGE: usize = 1000;

impl Admin {
    /// Lists dead letters: first the outbox's, then the consumers', each from old to new. For the next page, set
    /// [`after`](MessageFilter::after) to the last id. An unknown consumer is an error.
    pub async fn dead_letters(
        &self,
        filter: &MessageFilter,
    ) -> Result<Vec<DeadLetterSummary>, AdminError> {
        let mut found = Vec::new();
        self.scan(filter, filter.limit(), |letter| found.push(letter))
            .await?;
        Ok(found)
    }

    /// Returns `true` if later messages with the same ordering key wait for this dead letter.
    pub async fn blocks_its_key(&self, id: DeadLetterId) -> Result<bool, AdminError> {
        match id {
            DeadLetterId::Outbox(id) => {
                let row = held::row(self.store(), id).await?;
                Ok(row.is_some_and(|row| {
                    row.reason == HeldReason::Dead && row.blocks_key && row.row.key.is_some()
                }))
            }
            DeadLetterId::Consumer(number) => {
                Ok(read::count_blocking(self.store(), &[number]).await? > 0)
            }
        }
    }

    /// Calls `visit` with the first `most` dead letters that match. Reads a page at a time and drops the payloads, so
    /// that the memory does not grow with the number of dead letters.
    pub(super) async fn scan(
        &self,
        filter: &MessageFilter,
        most: usize,
        mut visit: impl FnMut(DeadLetterSummary),
    ) -> Result<(), AdminError> {
        let consumer = filter.consumer.as_deref();
        if let Some(name) = consumer {
            self.check_consumer(name).await?;
        }
        let mut after = match (filter.after, consumer) {
            (Some(after @ DeadLetterId::Consumer(_)), _) | (Some(after), None) => after,
            (_, Some(_)) => DeadLetterId::Consumer(0),
            (None, None) => DeadLetterId::Outbox(0),
        };
        let matcher = self.matcher(filter).await?;
        let mut left = most;
        while left > 0 {
            // The filter is applied after the read, and can reject most rows. With a small `most`, pages of only that
            // size would take many statements.
            let size = left.clamp(32, PAGE);
            let page: Vec<_> = match after {
                DeadLetterId::Outbox(id) => {
                    let rows = self.held_page(HeldReason::Dead, id, size).await?;
                    rows.iter().map(of_row).collect()
                }
                DeadLetterId::Consumer(number) => {
                    let letters = read::list(self.store(), consumer, number, size).await?;
                    letters
                        .iter()
                        .map(|(number, letter)| of_letter(*number, letter))
                        .collect()
                }
            };
            after = match (page.last(), after) {
                (Some(last), _) => last.id,
                (None, DeadLetterId::Outbox(_)) => DeadLetterId::Consumer(0),
                (None, DeadLetterId::Consumer(_)) => break,
            };
            let matching = page
                .into_iter()
                .filter(|letter| letter.matches(&matcher, letter.dead_at));
            for letter in matching.take(left) {
                left -= 1;
                visit(letter);
            }
        }
        Ok(())
    }

    /// Reads up to `size` rows of `outbox_held` that are held for `reason`. The page begins after the row with the id
    /// `after`.
    pub(super) async fn held_page(
        &self,
        reason: HeldReason,
        after: i64,
        size: usize,
    ) -> Result<Vec<HeldRow>, AdminError> {
        let filter = HeldFilter {
            reasons: vec![reason],
            after_id: Some(after),
            limit: size.min(PAGE) as u32,
            max_bytes: PAGE_BYTES,
        };
        Ok(held::held(self.store(), &filter).await?)
    }

    /// Finds the rows of `outbox_held` that `id` names, in any state, such as retrying, scheduled or dead.
    pub(super) async fn find_held(&self, id: &MessageRef) -> Result<Vec<HeldRow>, AdminError> {
        Ok(match id {
            MessageRef::Stored(DeadLetterId::Outbox(id)) => {
                Vec::from_iter(held::row(self.store(), *id).await?)
            }
            MessageRef::Message { consumer: None, id } => {
                sql::trace::trace(self.store(), *id).await?.held
            }
            _ => Vec::new(),
        })
    }

    /// Finds the dead letters with this id. A message's own id can name several dead letters: one per consumer.
    pub async fn dead_letters_of(
        &self,
        id: &MessageRef,
    ) -> Result<Vec<DeadLetterSummary>, AdminError> {
        let held = self.find_held(id).await?;
        let dead = held.iter().filter(|row| row.reason == HeldReason::Dead);
        let mut found: Vec<_> = dead.map(of_row).collect();
        match id {
            MessageRef::Stored(DeadLetterId::Outbox(_)) => {}
            MessageRef::Stored(id) => {
                found.extend(self.load(*id).await?.map(|stored| stored.summary()))
            }
            MessageRef::Message { id: message, .. } => {
                let letters = read::heads_of_message(self.store(), "dead", *message).await?;
                for (number, _) in letters {
                    let stored = self.load(DeadLetterId::Consumer(number)).await?;
                    found.extend(stored.map(|stored| stored.summary()));
                }
                found.retain(|letter| letter.is_named(id));
            }
        }
        Ok(found)
    }

    /// Loads a consumer's dead letter, or an event of `outbox_held`. The event need not be dead: it can also be
    /// scheduled, for example.
    pub(super) async fn load(&self, id: DeadLetterId) -> Result<Option<LoadedMessage>, AdminError> {
        Ok(match id {
            DeadLetterId::Outbox(id) => {
                held::row(self.store(), id).await?.map(LoadedMessage::Event)
            }
            DeadLetterId::Consumer(number) => {
                let letter = read::get(self.store(), number).await?;
                letter.map(|letter| LoadedMessage::Letter(number, letter))
            }
        })
    }
}

impl DeadLetterSummary {
    /// Returns `true` if the dead letter meets all conditions of the filter. The filter's `since` and `until` are
    /// compared with `at`, the time at which the message became a dead letter or was discarded.
    pub(super) fn matches(&self, matcher: &Matcher<'_>, at: std::time::SystemTime) -> bool {
        self.matches_with_text(matcher, at, &self.error)
    }

    /// Works like [`matches`](Self::matches), and searches `text` in place of the error.
    pub(super) fn matches_with_text(
        &self,
        matcher: &Matcher<'_>,
        at: std::time::SystemTime,
        text: &str,
    ) -> bool {
        let candidate = MatchedFields {
            consumer: self.consumer.as_deref(),
            event_type: self.event_type.as_deref(),
            subject: Some(&self.subject),
            key: self.key.as_deref(),
            text: Some(text),
            head: self.head.as_deref(),
            at,
        };
        let MessageFilter { cause, state, .. } = matcher.filter;
        // An event that fails again gets another row.
        let own_id = self
            .message_id
            .filter(|_| self.consumer.is_none())
            .map_or(self.id.into(), MessageRef::from);
        state.is_none()
            && matcher
                .replayed
                .as_ref()
                .is_none_or(|ids| ids.contains(&own_id))
            && matcher.admits(&candidate)
            && cause.as_ref().is_none_or(|cause| self.cause() == *cause)
    }

    /// Returns `true` if `id` is the id of this dead letter or of its message.
    pub(super) fn is_named(&self, id: &MessageRef) -> bool {
        id.names(&self.id.into(), self.message_id, self.consumer.as_deref())
    }
}
