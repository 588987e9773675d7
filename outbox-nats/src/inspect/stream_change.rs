//! Finds out whether a stream has come back empty or shorter.

use std::{sync::atomic::Ordering, time::Duration};

use outbox_core::broker::{BrokerError, StreamChange, StreamWindow};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{
    api::{Api, ApiError, StreamInfo},
    durable::position::DurablePositions,
};

/// A restart of the server can move the time of creation a little. In microseconds.
const DRIFT: i64 = 100_000;
/// A new leader of a stream can need a moment to apply the last messages.
const CATCH_UP: Duration = Duration::from_secs(2);

/// A time of the server in microseconds since 1970. 0 if it is missing.
pub(super) fn micros(text: &str) -> i64 {
    OffsetDateTime::parse(text, &Rfc3339).map_or(0, unix_micros)
}

fn unix_micros(time: OffsetDateTime) -> i64 {
    i64::try_from(time.unix_timestamp_nanos() / 1000)
        .unwrap_or_default()
        .max(0)
}

/// A stream that was restored from a backup has a new time of creation, and older messages.
pub(super) fn created(stream: &StreamInfo) -> i64 {
    let first = Some(micros(&stream.state.first_ts))
        .filter(|first| stream.state.messages > 0 && *first > 0);
    micros(&stream.created).min(first.unwrap_or(i64::MAX))
}

pub(crate) async fn stream_change(
    api: &Api,
    positions: &DurablePositions,
    then: &StreamWindow,
) -> Result<StreamChange, BrokerError> {
    let name = &then.stream;
    let failed = |error: ApiError| {
        error.while_doing(format_args!(
            "look whether stream `{name}` has lost messages"
        ))
    };
    let mut stream = api.stream(name).await;
    let is_recreated =
        |it: &StreamInfo| created(it) > then.created.saturating_add(DRIFT).max(then.last_stored);
    if stream
        .as_ref()
        .is_ok_and(|it| !is_recreated(it) && it.state.last_seq < then.last_sequence)
    {
        tokio::time::sleep(CATCH_UP).await;
        stream = api.stream(name).await;
    }
    match stream {
        Err(error) if error.is_missing() => Ok(StreamChange::Missing),
        Err(error) if error.is_denied() => Ok(StreamChange::Continued),
        Err(error) => Err(failed(error)),
        Ok(it)
            if it
                .cluster
                .as_ref()
                .is_some_and(|cluster| cluster.get("leader").is_none()) =>
        {
            Err(BrokerError::unavailable(format!(
                "stream `{name}` has no leader"
            )))
        }
        Ok(it) if is_recreated(&it) => Ok(StreamChange::Recreated),
        Ok(it) if it.state.last_seq < then.last_sequence => Ok(StreamChange::Truncated),
        Ok(_)
            if then.last_sequence == 0
                || then.last_stored == 0
                || positions.denied.load(Ordering::Relaxed) =>
        {
            Ok(StreamChange::Continued)
        }
        // New messages can have taken the numbers of the lost ones.
        Ok(_) => match api.message_at(name, then.last_sequence).await {
            Ok(Some(message)) if unix_micros(message.stored_at) > then.last_stored => {
                Ok(StreamChange::Truncated)
            }
            Err(error) if !error.is_denied() => Err(failed(error)),
            found => {
                positions.denied.fetch_or(found.is_err(), Ordering::Relaxed);
                Ok(StreamChange::Continued)
            }
        },
    }
}
