//! Finds out whether a stream has lost messages since an earlier observation, because it was deleted, was created
//! again, or has lost its last messages.

use std::time::Duration;

use outbox_core::broker::{BrokerError, StreamChange, StreamWindow};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::api::{Api, ApiError, Part, StreamInfo};

/// The amount by which a restart of the server can move a stream's time of creation.
const MAX_DRIFT_MICROS: i64 = 100_000;
/// The wait before a second read of a stream whose last sequence is lower than before. A new leader can need a moment
/// to apply the last messages.
const CATCH_UP: Duration = Duration::from_secs(2);

/// Converts a time of the server to microseconds since 1970. Returns 0 if the time is missing.
pub(crate) fn micros(text: &str) -> i64 {
    OffsetDateTime::parse(text, &Rfc3339).map_or(0, unix_micros)
}

pub(crate) fn unix_micros(time: OffsetDateTime) -> i64 {
    i64::try_from(time.unix_timestamp_nanos() / 1000)
        .unwrap_or_default()
        .max(0)
}

/// Returns the time of a stream's creation, or of its first message if that is earlier. A stream that was restored from
/// a backup has a new time of creation, and must not count as a new stream.
pub(crate) fn created(stream: &StreamInfo) -> i64 {
    let first = Some(micros(&stream.state.first_ts))
        .filter(|first| stream.state.messages > 0 && *first > 0);
    micros(&stream.created).min(first.unwrap_or(i64::MAX))
}

fn lacks_leader(stream: &StreamInfo) -> bool {
    stream
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.get("leader").is_none())
}

/// Compares a stream with the earlier observation `earlier`, to find out whether it was created again or truncated.
pub(crate) async fn stream_change(
    api: &Api,
    earlier: &StreamWindow,
) -> Result<StreamChange, BrokerError> {
    let name = &earlier.stream;
    let failed = |error: ApiError| {
        error.while_doing(format_args!(
            "look whether stream `{name}` has lost messages"
        ))
    };
    let mut stream = api.stream(name).await;
    let is_recreated = |info: &StreamInfo| {
        created(info)
            > earlier
                .created
                .saturating_add(MAX_DRIFT_MICROS)
                .max(earlier.last_stored)
    };
    if stream
        .as_ref()
        .is_ok_and(|info| !is_recreated(info) && info.state.last_seq < earlier.last_sequence)
    {
        tokio::time::sleep(CATCH_UP).await;
        stream = api.stream(name).await;
    }
    match stream {
        Err(error) if error.is_missing() => Ok(StreamChange::Missing),
        Err(error) if error.is_denied() => Ok(StreamChange::Continued),
        Err(error) => Err(failed(error)),
        Ok(info) if lacks_leader(&info) => Err(BrokerError::unavailable(format!(
            "stream `{name}` has no leader"
        ))),
        Ok(info) if is_recreated(&info) => Ok(StreamChange::Recreated),
        Ok(info) if info.state.last_seq < earlier.last_sequence => Ok(StreamChange::Truncated),
        Ok(_) if earlier.last_sequence == 0 || earlier.last_stored == 0 => {
            Ok(StreamChange::Continued)
        }
        // The stream's last sequence is not lower than before. But new messages can have taken the sequences of lost
        // ones, so the time of the earlier last message is compared too.
        Ok(_) => match api
            .message_at(name, earlier.last_sequence, Part::Head)
            .await
        {
            Ok(Some(message)) if unix_micros(message.stored_at) > earlier.last_stored => {
                Ok(StreamChange::Truncated)
            }
            Err(error) if !error.is_denied() => Err(failed(error)),
            _ => Ok(StreamChange::Continued),
        },
    }
}
