//! Finds out whether a stream has lost a message that it had confirmed.
//!
//! Messages are read with `STREAM.MSG.GET`, which only the stream's leader answers. A direct get is not used, because a
//! replica could answer it. A replica that is behind would seem to have lost messages. Of a large message, only the headers
//! are read.

use outbox_core::broker::{BrokerError, Confirmed};

use crate::api::{Api, ApiError, Part, Selector, code, parse_headers};

/// The size in bytes from which a temporary consumer costs less than the payload.
const LARGE: usize = 64 << 10;

pub(super) async fn has_lost(
    api: &Api,
    stream: &str,
    message: &Confirmed,
) -> Result<bool, BrokerError> {
    let Confirmed {
        id, sequence, size, ..
    } = message;
    let failed = |error: &ApiError| {
        error.while_doing(format_args!(
            "look whether stream `{stream}` still has message {sequence}"
        ))
    };
    let stored = match size {
        Some(..LARGE) => api.message_at(stream, *sequence, Part::Head).await,
        _ => {
            api.peek_one(stream, Part::Head, Selector::At(*sequence))
                .await
        }
    };
    match stored {
        // After a loss, new messages get the sequences of the lost ones. So the id has to match, too.
        Ok(Some(stored)) => {
            let headers = parse_headers(&stored.raw_headers).unwrap_or_default();
            let stored_id = headers.get("ce-id").and_then(|text| text.parse().ok());
            return Ok(stored_id != Some(*id));
        }
        Ok(None) => {}
        Err(error) if error.is(code::STREAM_NOT_FOUND) => return Ok(true),
        Err(error) => return Err(failed(&error)),
    }
    // A message that the stream's retention has removed is not lost. In that case `last_seq` still includes its
    // sequence.
    match api.stream(stream).await {
        Ok(info) => Ok(*sequence > info.state.last_seq),
        Err(error) if error.is(code::STREAM_NOT_FOUND) => Ok(true),
        Err(error) => Err(failed(&error)),
    }
}
