//! Finds out whether a stream has lost a message that it had confirmed.
//!
//! Messages are requested with `STREAM.MSG.GET`, which the stream's leader answers. A replica that is behind would seem to
//! have lost messages.

use outbox_core::broker::{BrokerError, Confirmed};

use crate::api::{Api, ApiError, code, parse_headers};

pub(super) async fn has_lost(api: &Api, message: &Confirmed) -> Result<bool, BrokerError> {
    let Confirmed {
        id,
        stream,
        sequence,
    } = message;
    let failed = |error: &ApiError| {
        error.while_doing(format_args!(
            "look whether stream `{stream}` still has message {sequence}"
        ))
    };
    match api.message_at(stream, *sequence).await {
        // After a loss, the stream gives the sequences of the lost messages to others.
        Ok(Some(stored)) => {
            let headers = parse_headers(&stored.raw_headers).unwrap_or_default();
            let stored = headers.get("ce-id").and_then(|text| text.parse().ok());
            return Ok(stored != Some(*id));
        }
        Ok(None) => {}
        Err(error) if error.is(code::STREAM_NOT_FOUND) => return Ok(true),
        Err(error) => return Err(failed(&error)),
    }
    // A stream that removes a message by its own rules still knows that it had the sequence.
    match api.stream(stream).await {
        Ok(info) => Ok(*sequence > info.state.last_seq),
        Err(error) if error.is(code::STREAM_NOT_FOUND) => Ok(true),
        Err(error) => Err(failed(&error)),
    }
}
