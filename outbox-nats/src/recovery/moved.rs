//! Subjects that have moved from one stream to another.
//!
//! A consumer reads one stream, and its durable stays where it is. So the durable in the old stream is read to its
//! end first; then one in the new stream takes its place.

use outbox_core::{broker::BrokerError, subject::overlaps};
use time::OffsetDateTime;

use super::{backfill_state::BackfillState, position::floor, transform::stored_filter};
use crate::{
    api::{Api, ApiError, ConsumerInfo, StreamInfo},
    scope::Scope,
    topology::{consumer_settings::filters, ensure::subjects},
};

/// The stream that carried a consumer's subjects before.
#[derive(Debug)]
pub(crate) struct Former {
    pub(crate) stream: String,
    /// Whether it holds messages of these subjects that are not settled.
    pub(crate) left: bool,
    /// Whether the consumer's durable there has settled everything, of other subjects too.
    pub(crate) settled: bool,
    /// Since when the new stream may hold messages of these subjects that are not handled yet.
    pub(crate) until: OffsetDateTime,
}

/// Looks for a stream that carried `wanted` before `present` did, if the consumer has no durable in `present` yet.
pub(crate) async fn former(
    api: &Api,
    scope: &Scope,
    consumer: &str,
    wanted: &[String],
    present: &str,
) -> Result<Option<Former>, BrokerError> {
    let name = &scope.durable(consumer);
    match api.consumer(present, name).await {
        Err(error) if error.is_missing() => {}
        // An error is reported when the durable is opened.
        _ => return Ok(None),
    }
    let streams = match scope.streams(api).await {
        Ok(streams) => streams,
        Err(error) if error.is_denied() => return Ok(None),
        Err(error) => return Err(error.while_doing("list the streams")),
    };
    for stream in streams.iter().filter(|stream| *stream != present) {
        let info = match api.consumer(stream, name).await {
            Ok(info) if scope.consumer(name, &info.config).is_some() => info,
            // The durable has another owner, or the framework has not created it.
            Ok(_) => continue,
            Err(error) if error.is_missing() => continue,
            Err(error) if error.is_denied() => return Ok(None),
            Err(error) => {
                return Err(error.while_doing(format_args!(
                    "look for consumer `{name}` in stream `{stream}`"
                )));
            }
        };
        let failed = |error: &ApiError| {
            error.while_doing(format_args!("read the last message of stream `{stream}`"))
        };
        let on = api.stream(stream).await.map_err(|error| failed(&error))?;
        let Some(filters) = left_behind(&on, &info, wanted) else {
            continue;
        };
        // Subjects can move one after the other, and the first one counts. Without a message there is no telling when
        // a subject moved.
        let mut until = OffsetDateTime::now_utc();
        for filter in &filters {
            let last = api.last_message(stream, filter).await;
            let last = last.map_err(|error| failed(&error))?;
            until = until.min(last.map_or(OffsetDateTime::UNIX_EPOCH, |message| message.stored_at));
        }
        return Ok(Some(Former {
            stream: stream.clone(),
            left: is_left(api, stream, &info, &filters)
                .await
                .map_err(|error| failed(&error))?,
            settled: info.num_pending + info.num_ack_pending == 0,
            until,
        }));
    }
    Ok(None)
}

/// Whether a stream holds messages for these `filters` that a durable has not settled. Its own count includes subjects
/// that this consumer no longer handles.
pub(crate) async fn is_left(
    api: &Api,
    stream: &str,
    info: &ConsumerInfo,
    filters: &[String],
) -> Result<bool, ApiError> {
    if BackfillState::read(&info.config).is_pending() {
        return Ok(true);
    }
    if info.num_pending + info.num_ack_pending == 0 {
        return Ok(false);
    }
    for filter in filters {
        match api.next_message(stream, filter, floor(info) + 1).await {
            Ok(None) => {}
            Ok(Some(_)) => return Ok(true),
            // Without the permission to look, the durable's count decides.
            Err(error) if error.is_denied() => return Ok(true),
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// The filters of the consumer's old durable, if the stream no longer gets these subjects.
/// Streams that copy others are left out: a consumer of the same name there can be another one.
fn left_behind(on: &StreamInfo, info: &ConsumerInfo, wanted: &[String]) -> Option<Vec<String>> {
    let copies = ["mirror", "sources"]
        .iter()
        .any(|field| on.config.get(*field).is_some_and(|value| !value.is_null()));
    let carried = subjects(&on.config);
    let carries = |wanted: &String| carried.iter().any(|subject| overlaps(subject, wanted));
    if copies || wanted.iter().any(carries) {
        return None;
    }
    let theirs = filters(&info.config);
    let stored: Vec<String> = wanted
        .iter()
        .filter_map(|subject| stored_filter(&on.config, subject).ok())
        .filter(|subject| theirs.iter().any(|filter| overlaps(filter, subject)))
        .collect();
    (!stored.is_empty()).then_some(stored)
}

/// Which streams carry a consumer's subjects, compared with the `stream` that it reads.
pub(crate) async fn whereabouts(
    api: &Api,
    subjects: &[String],
    stream: &str,
) -> Result<Whereabouts, ApiError> {
    let mut elsewhere = Vec::new();
    for subject in subjects {
        let streams = api.streams_of(subject).await?;
        if !streams.iter().any(|other| other == stream) {
            elsewhere.push((subject.clone(), streams));
        }
    }
    Ok(match elsewhere.len() {
        0 => Whereabouts::Here,
        moved
            if moved == subjects.len()
                && elsewhere.iter().all(|(_, streams)| !streams.is_empty()) =>
        {
            Whereabouts::Moved(elsewhere)
        }
        _ => Whereabouts::Apart(elsewhere),
    })
}

/// Subjects, and the streams that carry them.
type Carried = Vec<(String, Vec<String>)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Whereabouts {
    /// This stream carries them all.
    Here,
    /// Other streams carry them all.
    Moved(Carried),
    /// Other streams carry some of them, or no stream does.
    Apart(Carried),
}

/// Subjects and their streams, as text for a message.
pub(crate) fn list(carried: &Carried) -> String {
    let one = |(subject, streams): &(String, Vec<String>)| match streams.as_slice() {
        [] => format!("no stream carries `{subject}`"),
        streams => format!("stream `{}` carries `{subject}`", streams.join("`, `")),
    };
    carried.iter().map(one).collect::<Vec<_>>().join(", ")
}
