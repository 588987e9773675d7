//! Translates the positions that the database has recorded into the start of a durable.

use std::collections::BTreeMap;

use outbox_core::{
    broker::{BrokerError, ReadPosition, RecordedStart, Resume, StreamChange},
    periods::Periods,
    subject::{covers, overlaps},
};
use serde_json::json;
use time::OffsetDateTime;
use uuid::Uuid;

use super::{
    added::AddedFilters, backfill_state::BackfillState, settings::subscribed, start::Start,
    transform::stored_filter,
};
use crate::{
    api::{Api, JsonSettings, StreamInfo, metadata},
    namespace::Namespace,
    stream::change::stream_change,
};

/// The metadata with the id of the rewind after which the durable was created.
const REWIND: &str = "outbox.rewind";
/// The metadata with the sequence up to which an earlier durable can have delivered the messages.
const READ_BEFORE: &str = "outbox.read_before";

pub(crate) fn rewind_of(settings: &JsonSettings) -> Option<Uuid> {
    metadata::get(settings, REWIND)?.parse().ok()
}

pub(crate) fn read_before(settings: &JsonSettings) -> u64 {
    let sequence = metadata::get(settings, READ_BEFORE).and_then(|text| text.parse().ok());
    sequence.unwrap_or_default()
}

pub(super) fn stamp(settings: &mut JsonSettings, rewind: Option<Uuid>, read_before: u64) {
    metadata::set(settings, REWIND, rewind.map(|id| id.to_string()).as_deref());
    metadata::set(
        settings,
        READ_BEFORE,
        (read_before > 0)
            .then(|| read_before.to_string())
            .as_deref(),
    );
}

/// What the database has recorded for one durable.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecordedDurable {
    pub(super) position: Option<ReadPosition>,
    pub(super) rewind: Option<Uuid>,
    /// The filters that have come from another consumer, each with that consumer's position.
    moved: Vec<(String, ReadPosition)>,
}

impl RecordedDurable {
    pub(crate) fn new(
        recorded: &RecordedStart,
        stream: &str,
        settings: &JsonSettings,
        namespace: &Namespace,
    ) -> Self {
        let in_stream = |all: &[ReadPosition]| {
            all.iter()
                .find(|position| position.window.stream == stream)
                .cloned()
        };
        let moved = recorded.moved.iter().filter_map(|moved| {
            let filter = stored_filter(settings, &namespace.subject(&moved.subject)).ok()?;
            Some((filter, in_stream(&moved.positions)?))
        });
        Self {
            position: in_stream(&recorded.positions),
            rewind: recorded.rewind,
            moved: moved.collect(),
        }
    }

    pub(super) fn is_reset(&self) -> bool {
        self.position
            .as_ref()
            .is_some_and(|position| matches!(position.resume, Resume::Since(_)))
    }

    pub(super) const fn has_moves(&self) -> bool {
        !self.moved.is_empty()
    }

    pub(super) fn is_moved(&self, filter: &str) -> bool {
        self.moved.iter().any(|(moved, _)| covers(moved, filter))
    }

    /// Returns the settings that the durable had at its recorded position.
    pub(crate) fn settings(&self) -> Option<JsonSettings> {
        settings_of(self.position.as_ref()?)
    }

    /// Returns the start at the recorded position. Returns `None` if the record only says that the durable starts as it
    /// once has.
    pub(super) async fn start(
        &self,
        api: &Api,
        stream: Option<&StreamInfo>,
    ) -> Result<Option<Start>, BrokerError> {
        let Some(position) = &self.position else {
            return Ok(None);
        };
        Ok(settled(api, stream, position)
            .await?
            .map(|settled| Start::Sequence(settled + 1)))
    }

    /// Returns for each moved filter the sequence up to which its old consumer has settled its messages. Leaves out the
    /// filters that a durable with the settings `known` already reads.
    pub(super) async fn moved_after(
        &self,
        api: &Api,
        stream: Option<&StreamInfo>,
        known: Option<&JsonSettings>,
    ) -> Result<BTreeMap<String, u64>, BrokerError> {
        let known = known.map(subscribed).unwrap_or_default();
        let mut sequences = BTreeMap::new();
        for (filter, position) in &self.moved {
            let old = settings_of(position).unwrap_or_default();
            if known.iter().any(|known| covers(known, filter))
                || !subscribed(&old).iter().any(|old| overlaps(old, filter))
            {
                continue;
            }
            let mut settled = settled(api, stream, position).await?.unwrap_or_default();
            if let Some(added) = AddedFilters::read(&old).start_of(filter) {
                settled = settled
                    .max(last_before(api, stream, &position.window.stream, time_of(added)).await?);
            }
            let backfilled = BackfillState::read(&old).done_up_to(filter);
            sequences.insert(filter.clone(), backfilled.unwrap_or(settled));
        }
        Ok(sequences)
    }
}

pub(super) fn settings_of(position: &ReadPosition) -> Option<JsonSettings> {
    // Version 0.1 has recorded only the filters, after the durable's time of creation.
    let of_old_release = || {
        let filters = Vec::from_iter(position.window.generation.split(' ').skip(1));
        (!filters.is_empty())
            .then(|| JsonSettings::from_iter([("filter_subjects".to_owned(), json!(filters))]))
    };
    serde_json::from_str(&position.settings)
        .ok()
        .or_else(of_old_release)
}

/// Returns the sequence up to which the stream's present messages are settled at `position`.
async fn settled(
    api: &Api,
    stream: Option<&StreamInfo>,
    position: &ReadPosition,
) -> Result<Option<u64>, BrokerError> {
    let name = &position.window.stream;
    let since = match position.resume {
        Resume::Origin => return Ok(None),
        Resume::Since(micros) => time_of(micros),
        Resume::After(sequence) => match stream_change(api, &position.window).await? {
            StreamChange::Continued | StreamChange::Missing => return Ok(Some(sequence)),
            // The server's clock can be behind after a power failure.
            StreamChange::Recreated | StreamChange::Truncated => {
                time_of(position.settled_before()) - Periods::current().start_margin
            }
        },
    };
    last_before(api, stream, name, since).await.map(Some)
}

/// Returns the sequence after which the messages since `since` begin.
async fn last_before(
    api: &Api,
    stream: Option<&StreamInfo>,
    name: &str,
    since: OffsetDateTime,
) -> Result<u64, BrokerError> {
    let last = stream.map_or(0, |stream| stream.state.last_seq);
    let first = api.first_since(name, since, last).await;
    let first = first.map_err(|error| {
        error.while_doing(format_args!(
            "find the messages since {since} in stream `{name}`"
        ))
    })?;
    Ok(first - 1)
}

pub(crate) fn time_of(micros: i64) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(micros) * 1000)
        .unwrap_or(OffsetDateTime::UNIX_EPOCH)
}
