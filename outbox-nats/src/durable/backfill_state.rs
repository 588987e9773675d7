//! Stores the progress of a backfill in the durable's metadata, so that any process can continue the backfill.

use std::collections::BTreeMap;

use outbox_core::subject::{covers, matches, overlaps, union};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::api::{JsonSettings, metadata};

const KEY: &str = "outbox.backfill";
/// The last backfills that have ended. The database can lose their messages, so a comparison must know them.
const ENDED: &str = "outbox.backfilled";
const MOST_ENDED: usize = 4;

/// The state of a backfill: the added filters whose older messages the durable will not deliver, and how far these
/// messages have been read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackfillState {
    /// The id of this run of the backfill. The id changes when the backfill starts again from the first message, so
    /// that a page of the earlier run does not count as progress.
    pub(super) id: Uuid,
    /// The filters whose older messages are to be read. The list is empty if no backfill is pending.
    pub(super) filters: Vec<String>,
    /// The filters that the durable had before the new ones were added. The durable delivers their messages itself, so
    /// the backfill skips these messages even if an added filter matches them too.
    #[serde(default)]
    pub(super) delivered: Vec<String>,
    /// The stream sequence up to which the backfill is done. The next page begins after it.
    pub(super) after: u64,
    /// The last sequence to read. The first page sets it.
    pub(super) until: Option<u64>,
    /// For each filter that has come from another consumer, the sequence up to which that consumer has settled it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    moved_after: BTreeMap<String, u64>,
}

/// The treatment of the older messages of a filter that is added to a durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OlderMessages {
    Backfill,
    Skip,
}

impl BackfillState {
    pub(crate) fn read(settings: &JsonSettings) -> Self {
        let state = metadata::get(settings, KEY).and_then(|text| serde_json::from_str(text).ok());
        state.unwrap_or_default()
    }

    pub(crate) fn write(&self, settings: &mut JsonSettings) {
        let text = serde_json::to_string(self)
            .ok()
            .filter(|_| self.is_pending());
        metadata::set(settings, KEY, text.as_deref());
    }

    pub(super) fn read_ended(settings: &JsonSettings) -> Vec<Self> {
        metadata::get(settings, ENDED)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    /// Ends the pending backfill in `settings`.
    pub(super) fn end(settings: &mut JsonSettings) {
        let state = Self::read(settings);
        Self::default().write(settings);
        if state.until.is_some() {
            let mut ended = Self::read_ended(settings);
            ended.insert(0, state);
            ended.truncate(MOST_ENDED);
            metadata::set(
                settings,
                ENDED,
                serde_json::to_string(&ended).ok().as_deref(),
            );
        }
    }

    fn takes(&self, subject: &str) -> bool {
        let any_matches =
            |filters: &[String]| filters.iter().any(|filter| matches(filter, subject));
        any_matches(&self.filters) && !any_matches(&self.delivered)
    }

    /// Returns whether the backfill has copied a message.
    pub(super) fn has_read(&self, subject: &str, sequence: u64) -> bool {
        sequence <= self.after && self.takes(subject)
    }

    /// Returns whether a message can still wait for the backfill.
    pub(super) fn will_read(&self, subject: &str, sequence: u64) -> bool {
        self.until.is_none_or(|until| sequence <= until) && self.takes(subject)
    }

    /// Returns the sequences after and up to which the backfill has read `filter` since one of its `earlier` states.
    pub(super) fn read_since<'a>(
        &self,
        filter: &str,
        mut earlier: impl Iterator<Item = &'a Self>,
    ) -> Option<std::ops::Range<u64>> {
        let own = self.filters.iter().filter(|own| overlaps(own, filter));
        let start = own.map(|own| self.start_of(own)).min()?;
        let known = earlier
            .find(|earlier| earlier.id == self.id)
            .map_or(0, |earlier| earlier.after);
        Some(start.max(known)..self.after).filter(|read| !read.is_empty())
    }

    pub(crate) fn is_pending(&self) -> bool {
        !self.filters.is_empty()
    }

    /// Returns a new run of the backfill, which reads the same filters from the first message.
    pub(crate) fn restarted(self) -> Self {
        let starts = self.filters.iter().map(|filter| self.start_of(filter));
        Self {
            id: Uuid::new_v4(),
            after: starts.min().unwrap_or_default(),
            until: None,
            ..self
        }
    }

    /// Returns the sequence after which the backfill of `filter` begins.
    pub(super) fn start_of(&self, filter: &str) -> u64 {
        let moved = self
            .moved_after
            .iter()
            .filter(|(moved, _)| covers(moved, filter));
        moved.map(|(_, after)| *after).min().unwrap_or_default()
    }

    /// Returns whether the old consumer of a moved filter has settled this message.
    pub(super) fn was_settled_elsewhere(&self, subject: &str, sequence: u64) -> bool {
        self.moved_after
            .iter()
            .any(|(filter, after)| sequence <= *after && matches(filter, subject))
    }

    /// Returns the sequence up to which a pending backfill of `filter` is done.
    pub(super) fn done_up_to(&self, filter: &str) -> Option<u64> {
        let is_pending = self.filters.iter().any(|pending| overlaps(pending, filter));
        is_pending.then(|| self.after.max(self.start_of(filter)))
    }

    /// Returns the state after the durable's filters have changed from `old` to `new`. If an added filter needs a
    /// backfill, the backfill starts again from the first message.
    pub(crate) fn with_filters(
        mut self,
        old: &[String],
        new: &[String],
        older: OlderMessages,
        moved_after: &BTreeMap<String, u64>,
    ) -> Self {
        self.moved_after.extend(moved_after.clone());
        let mut filters = Vec::new();
        let mut added = false;
        for filter in new {
            let has_moved = moved_after.keys().any(|moved| covers(moved, filter));
            if (older == OlderMessages::Backfill || has_moved)
                && !old.iter().any(|other| covers(other, filter))
            {
                added = true;
                filters.push(filter.as_str());
            }
            let pending = self
                .filters
                .iter()
                .filter(|pending| overlaps(filter, pending));
            filters.extend(pending.map(|pending| {
                if covers(filter, pending) {
                    pending.as_str()
                } else {
                    filter
                }
            }));
        }
        let filters = union(filters);
        let complete = old
            .iter()
            .filter(|old| self.filters.iter().all(|pending| !overlaps(old, pending)));
        // A removed filter no longer counts as delivered, because it will have missed messages if it is added again.
        let still_subscribed = complete
            .chain(&self.delivered)
            .filter(|old| new.iter().any(|new| covers(new, old)));
        let delivered = union(still_subscribed.map(String::as_str));
        let state = Self {
            filters,
            delivered,
            ..self
        };
        if added { state.restarted() } else { state }
    }
}
