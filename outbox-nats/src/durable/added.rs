//! Records when a consumer with `StartAt::Now` has got a filter. The consumer does not take the filter's earlier messages, although
//! its position can lie before them.

use outbox_core::subject::{covers, matches, overlaps};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::{
    api::{JsonSettings, metadata},
    stream::change::unix_micros,
};

const KEY: &str = "outbox.added";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct AddedFilters(Vec<AddedFilter>);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct AddedFilter {
    filter: String,
    /// Microseconds since 1970 by the server's clock. A sequence would be wrong after the stream has lost messages.
    at: i64,
    /// The narrower filters that the consumer has had before.
    except: Vec<String>,
}

impl AddedFilters {
    pub(crate) fn read(settings: &JsonSettings) -> Self {
        metadata::get(settings, KEY)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    pub(super) fn write(&self, settings: &mut JsonSettings) {
        let text = serde_json::to_string(self)
            .ok()
            .filter(|_| !self.0.is_empty());
        metadata::set(settings, KEY, text.as_deref());
    }

    /// Notes that the durable's filters change from `old` to `new`. `skips` says which new ones get no older messages.
    pub(super) fn change(
        &mut self,
        old: &[String],
        new: &[String],
        now: Option<OffsetDateTime>,
        skips: impl Fn(&str) -> bool,
    ) {
        self.0
            .retain(|added| new.iter().any(|filter| overlaps(filter, &added.filter)));
        for filter in new
            .iter()
            .filter(|filter| !old.iter().any(|old| covers(old, filter)))
        {
            if !skips(filter) {
                self.0.retain(|added| !overlaps(filter, &added.filter));
            } else if let Some(now) =
                now.filter(|_| self.0.iter().all(|added| added.filter != *filter))
            {
                let except = old
                    .iter()
                    .filter(|old| overlaps(old, filter))
                    .cloned()
                    .collect();
                self.0.push(AddedFilter {
                    filter: filter.clone(),
                    at: unix_micros(now),
                    except,
                });
            }
        }
    }

    /// Returns whether a message was stored before the consumer has got its subject.
    pub(crate) fn excludes(&self, subject: &str, stored_at: OffsetDateTime) -> bool {
        self.0.iter().any(|added| {
            unix_micros(stored_at) < added.at
                && matches(&added.filter, subject)
                && !added.except.iter().any(|old| matches(old, subject))
        })
    }

    /// Returns the time before which the consumer has taken no message of `filter`.
    pub(super) fn start_of(&self, filter: &str) -> Option<i64> {
        let whole = self.0.iter().filter(|added| {
            covers(&added.filter, filter) && !added.except.iter().any(|old| overlaps(old, filter))
        });
        whole.map(|added| added.at).max()
    }
}
