//! Reads the messages that a durable has passed since its recorded position, for a comparison with the database.

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use outbox_core::{
    broker::{BrokerError, PassedMessage, PassedRange, ReadPosition, Resume},
    subject::matches,
};

use super::{
    added::AddedFilters,
    backfill_state::BackfillState,
    recorded::{settings_of, time_of},
    settings::{filters, subscribed},
    start::Start,
};
use crate::{
    api::{
        Api, ApiError, JsonSettings, Part, RangeReader, RawStreamMessage, SideConnection, origin,
    },
    namespace::{self, Namespace},
    wire,
};

/// What a durable's settings say about the messages that its consumer has got.
#[derive(Clone)]
struct DurableReach {
    subscribed: Vec<String>,
    pending: BackfillState,
    ended: Vec<BackfillState>,
}

impl DurableReach {
    fn of(settings: &JsonSettings) -> Self {
        Self {
            subscribed: subscribed(settings),
            pending: BackfillState::read(settings),
            ended: BackfillState::read_ended(settings),
        }
    }

    fn backfills(&self) -> impl Iterator<Item = &BackfillState> {
        self.ended.iter().chain([&self.pending])
    }

    /// Returns whether the consumer has got a message, if its durable has reached the sequence `reached`.
    fn has_got(&self, message: &RawStreamMessage, reached: u64) -> bool {
        let RawStreamMessage {
            subject, sequence, ..
        } = message;
        self.subscribed
            .iter()
            .any(|filter| matches(filter, subject))
            && (self
                .backfills()
                .any(|backfill| backfill.has_read(subject, *sequence))
                || *sequence <= reached && !self.pending.will_read(subject, *sequence))
    }
}

/// Chooses the messages of a [`PassedRange`].
#[derive(Clone)]
struct RangeFilter {
    stream: String,
    namespace: Namespace,
    recorded: DurableReach,
    present: DurableReach,
    added: AddedFilters,
    after: u64,
    floor: u64,
    until: u64,
}

impl RangeFilter {
    fn select(&self, stored: RawStreamMessage) -> Option<PassedMessage> {
        let has_moved = self
            .present
            .backfills()
            .any(|backfill| backfill.was_settled_elsewhere(&stored.subject, stored.sequence));
        if has_moved
            || self.recorded.has_got(&stored, self.after)
            || !self.present.has_got(&stored, self.until)
            || self.added.excludes(&stored.subject, stored.stored_at)
        {
            return None;
        }
        let is_foreign =
            namespace::is_matched_by_accident(&self.present.subscribed, &stored.subject)
                && stored.headers().get(namespace::HEADER).is_some();
        let is_settled = self.present.has_got(&stored, self.floor);
        let origin = origin(self.stream.clone(), stored.sequence, stored.stored_at);
        let message = wire::from_stored(stored, &self.namespace);
        (!is_foreign && message.headers.get(wire::MARKER).is_none()).then_some(PassedMessage {
            message,
            origin,
            is_settled,
        })
    }

    /// Returns the sequences that can have messages of `filter`. A backfill reads before and after the durable's position.
    fn sequences(&self, filter: &str) -> std::ops::RangeInclusive<u64> {
        let mut after = self.after;
        let mut until = self.until;
        for backfill in self.present.backfills() {
            if let Some(read) = backfill.read_since(filter, self.recorded.backfills()) {
                after = after.min(read.start);
                until = until.max(read.end);
            }
        }
        after + 1..=until
    }
}

pub(crate) async fn read(
    api: &Api,
    side: &SideConnection,
    namespace: &Namespace,
    range: &PassedRange,
) -> Result<Vec<BoxStream<'static, Result<PassedMessage, BrokerError>>>, BrokerError> {
    let PassedRange {
        recorded,
        present,
        until,
    } = range;
    let name = &present.window.stream;
    let settings = settings_of(present).unwrap_or_default();
    let selection = RangeFilter {
        stream: name.clone(),
        namespace: namespace.clone(),
        recorded: DurableReach::of(&settings_of(recorded).unwrap_or_else(|| settings.clone())),
        present: DurableReach::of(&settings),
        added: AddedFilters::read(&settings),
        after: start(api, recorded, present, &settings)
            .await
            .map_err(|error| failed(name, &error))?,
        floor: present.settled(),
        until: *until,
    };
    let of_filter = |filter: String| {
        let reader = RangeReader::new(
            api,
            side.clone(),
            (name, &filter),
            Part::Whole,
            selection.sequences(&filter),
        );
        let messages = stream::try_unfold(
            (reader, selection.clone()),
            async |(mut reader, selection)| {
                while let Some(stored) = reader
                    .next()
                    .await
                    .map_err(|error| failed(&selection.stream, &error))?
                {
                    if let Some(passed) = selection.select(stored) {
                        return Ok(Some((passed, (reader, selection))));
                    }
                }
                Ok(None)
            },
        );
        messages.boxed()
    };
    // The server's filters do not overlap.
    Ok(filters(&settings).into_iter().map(of_filter).collect())
}

/// Returns the sequence after which the durable has continued at its `recorded` position.
async fn start(
    api: &Api,
    recorded: &ReadPosition,
    present: &ReadPosition,
    settings: &JsonSettings,
) -> Result<u64, ApiError> {
    let start = match recorded.resume {
        Resume::After(sequence) => return Ok(sequence),
        Resume::Since(micros) => Start::Time(time_of(micros)),
        Resume::Origin => Start::of(settings, time_of(present.activity.created_at)),
    };
    let first = match start {
        Start::Sequence(first) => first,
        Start::Time(since) => {
            api.first_since(&present.window.stream, since, present.window.last_sequence)
                .await?
        }
        Start::All | Start::New => 1,
    };
    Ok(first.saturating_sub(1))
}

fn failed(stream: &str, error: &ApiError) -> BrokerError {
    error.while_doing(format_args!(
        "read stream `{stream}` for a comparison with the database"
    ))
}
