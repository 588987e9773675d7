//! Publishes and deletes the copies of dead letters.

use outbox_core::broker::{BrokerError, BrokerErrorKind, DeadLetter, StreamPosition};

use super::{Dlq, letter, subjects::DlqKey};
use crate::{
    api::{ApiError, Part, code},
    connection::NatsRequestError,
    topology::Topology,
};

/// The error codes for a message or a header block that is too large.
const TOO_LARGE: [u32; 2] = [10_054, 10_097];

impl Dlq {
    /// Stores the copy of a dead letter, in two messages if it is too large for one. Returns the copy's sequence.
    pub(crate) async fn store(&self, letter: &DeadLetter) -> Result<u64, BrokerError> {
        let stored = match self.try_store(letter).await {
            // The stream may have been deleted. It is created again for one more attempt.
            Err(ApiError::Request {
                error: NatsRequestError::NoResponders,
                ..
            }) if self.topology != Topology::Verify => {
                self.ensure().await?;
                self.try_store(letter).await
            }
            other => other,
        };
        stored.map_err(|error| self.store_error(&letter.origin, error))
    }

    fn store_error(&self, origin: &StreamPosition, error: ApiError) -> BrokerError {
        let StreamPosition {
            stream, sequence, ..
        } = origin;
        let is_bad_request = matches!(&error, ApiError::Refused(refusal) if refusal.code < 500);
        let kind = if is_too_large(&error) || is_bad_request || error.is(code::STORE_FAILED) {
            BrokerErrorKind::Refused
        } else {
            error.kind()
        };
        let message = format!(
            "could not store the dead letter of message {sequence} of stream `{stream}` in stream `{}`",
            self.stream
        );
        BrokerError::new(kind, message).with_source(error)
    }

    async fn try_store(&self, letter: &DeadLetter) -> Result<u64, ApiError> {
        let key = DlqKey::new(&letter.consumer, &letter.origin);
        let subject = self.subjects.letter(&key);
        let originals = letter::originals(&letter.message.headers);
        let identity = letter::identity(&key, &letter.message);
        let mut history = letter::history(letter);
        let whole = letter::to_header_map([&originals, &identity, &history]);
        match self.put(&subject, &whole, &letter.message.payload).await {
            Err(error) if is_too_large(&error) => {}
            other => return other,
        }
        let content = letter::to_header_map([&originals]);
        let body = self
            .put(&self.subjects.body(&key), &content, &letter.message.payload)
            .await?;
        history.append(letter::BODY, body.to_string());
        let pointer = letter::to_header_map([&identity, &history]);
        self.put(&subject, &pointer, &bytes::Bytes::new()).await
    }

    /// Publishes one message unless the stream already has it, and returns its sequence.
    async fn put(
        &self,
        subject: &str,
        headers: &async_nats::HeaderMap,
        payload: &bytes::Bytes,
    ) -> Result<u64, ApiError> {
        let refused = match self.api.publish(subject, headers, payload).await {
            Err(error) if error.is(code::STORE_FAILED) => error,
            other => return other,
        };
        // The server returns `STORE_FAILED` both if the subject already has a message and if the stream is full. If the
        // subject has no message, the error has another cause, and is returned.
        let Some(stored) = self
            .api
            .last_message(&self.stream, subject, Part::Whole)
            .await?
        else {
            return Err(refused);
        };
        let dead_at = headers
            .get(letter::DEAD_AT)
            .map(async_nats::HeaderValue::as_str);
        if stored.payload == payload && stored.headers().get(letter::DEAD_AT) == dead_at {
            return Ok(stored.sequence);
        }
        // The stored copy is outdated: the letter was replayed and has failed again.
        self.api
            .delete_message(&self.stream, stored.sequence)
            .await?;
        self.api.publish(subject, headers, payload).await
    }

    /// Deletes the copy of a dead letter. The copy is looked up by its subject. A remembered sequence could point to
    /// another message, because a stream that was created again reuses the sequences.
    pub(crate) async fn delete(
        &self,
        consumer: &str,
        origin: &StreamPosition,
    ) -> Result<(), BrokerError> {
        let key = DlqKey::new(consumer, origin);
        let failed = |error| self.failed("delete the copy of a dead letter", &error);
        for subject in [self.subjects.letter(&key), self.subjects.body(&key)] {
            let found = match self
                .api
                .last_message(&self.stream, &subject, Part::Whole)
                .await
            {
                Err(error) if error.is(code::STREAM_NOT_FOUND) => None,
                found => found.map_err(failed)?,
            };
            if let Some(stored) = found {
                self.api
                    .delete_message(&self.stream, stored.sequence)
                    .await
                    .map_err(failed)?;
            }
        }
        Ok(())
    }
}

fn is_too_large(error: &ApiError) -> bool {
    match error {
        ApiError::Request {
            error: NatsRequestError::Invalid(_),
            ..
        } => true,
        ApiError::Refused(refusal) => TOO_LARGE.contains(&refusal.err_code),
        ApiError::Request { .. } | ApiError::Offline(_) | ApiError::Unreadable(_) => false,
    }
}
