//! A pending backfill, as the durable's metadata records it.

use outbox_core::subject::{covers, overlaps, union};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::api::{JsonSettings, metadata};

const KEY: &str = "outbox.backfill";

/// The filters whose older messages the durable has passed, and how far these messages have been read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackfillState {
    /// Changes when the backfill starts again, so that a page of the earlier one confirms nothing.
    pub(super) id: Uuid,
    /// Empty if no backfill is pending.
    pub(super) filters: Vec<String>,
    /// The filters that the durable had before. Their messages were delivered, even if a wider filter matches them now.
    #[serde(default)]
    pub(super) delivered: Vec<String>,
    /// The last sequence that is confirmed.
    pub(super) after: u64,
    /// The last sequence to read. The first page sets it.
    pub(super) until: Option<u64>,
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

    pub(crate) fn is_pending(&self) -> bool {
        !self.filters.is_empty()
    }

    /// The same filters, from the first message.
    pub(crate) fn restarted(self) -> Self {
        Self {
            id: Uuid::new_v4(),
            filters: self.filters,
            delivered: self.delivered,
            after: 0,
            until: None,
        }
    }

    /// The state after the durable's filters have changed from `old` to `new`. Added filters count if `backfills` is set.
    pub(crate) fn with_filters(self, old: &[String], new: &[String], backfills: bool) -> Self {
        let mut filters = Vec::new();
        let mut added = false;
        for filter in new {
            if backfills && !old.iter().any(|other| covers(other, filter)) {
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
        // A filter that is removed can come back with a gap.
        let delivered = complete
            .chain(&self.delivered)
            .filter(|old| new.iter().any(|new| covers(new, old)));
        let delivered = union(delivered.map(String::as_str));
        let state = Self {
            filters,
            delivered,
            ..self
        };
        if added { state.restarted() } else { state }
    }
}
