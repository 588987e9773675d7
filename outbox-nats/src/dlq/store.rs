//! Publishes and deletes the copies of dead letters.

use outbox_core::broker::{BrokerError, BrokerErrorKind, DeadLetter, StreamPosition};

use super::{Dlq, letter, subjects::DlqKey};
use crate::{
    api::{ApiError, code},
    connection::NatsRequestError,
    topology::Topology,
};

/// Refusals for the size of a message or its headers.
const TOO_LARGE: [u32; 2] = [10_054, 10_097];

impl Dlq {
    /// Stores a letter, in two messages if it is too large for one. Returns its sequence.
    pub(crate) async fn store(&self, letter: &DeadLetter) -> Result<u64, BrokerError> {
        match self.try_store(letter).await {
            // The stream has gone: put it back and try once more.
            Err(ApiError::Request { error: NatsRequestError::NoResponders, .. }) if self.topology != Topology::Verify => {
                self.ensure().await?;
                self.try_store(letter).await
            }
            other => other,
        }
        .map_err(|error| {
            let StreamPosition { stream, sequence, .. } = &letter.origin;
            let refused = is_too_large(&error) || matches!(&error, ApiError::Refused(refusal) if refusal.code < 500) || error.is(code::STORE_FAILED);
            let kind = if refused { BrokerErrorKind::Refused } else { error.kind() };
            BrokerError::new(
                kind,
                format!(
                    "could not store the dead letter of message {sequence} of stream `{stream}` in stream `{}`",
                    self.stream
                ),
            )
            .with_source(error)
        })
    }

    async fn try_store(&self, letter: &DeadLetter) -> Result<u64, ApiError> {
        let key = DlqKey::new(&letter.consumer, &letter.origin);
        let subject = self.subjects.letter(&key);
        let originals = letter::originals(&letter.message.headers);
        let identity = letter::identity(&key, &letter.message);
        let mut history = letter::history(letter);
        let whole = letter::map([&originals, &identity, &history]);
        match self.put(&subject, &whole, &letter.message.payload).await {
            Err(error) if is_too_large(&error) => {}
            other => return other,
        }
        let content = letter::map([&originals]);
        let body = self
            .put(&self.subjects.body(&key), &content, &letter.message.payload)
            .await?;
        history.append(letter::BODY, body.to_string());
        let pointer = letter::map([&identity, &history]);
        self.put(&subject, &pointer, &bytes::Bytes::new()).await
    }

    /// Publishes one message, unless it is there already; returns its sequence.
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
        // Either the subject is taken or the stream is full: the code is the same.
        let Some(stored) = self.api.last_message(&self.stream, subject).await? else {
            return Err(refused);
        };
        let dead_at = headers
            .get(letter::DEAD_AT)
            .map(async_nats::HeaderValue::as_str);
        if stored.payload == payload && stored.headers().get(letter::DEAD_AT) == dead_at {
            return Ok(stored.sequence);
        }
        // The copy is from before a replay that has failed.
        self.api
            .delete_message(&self.stream, stored.sequence)
            .await?;
        self.api.publish(subject, headers, payload).await
    }

    /// Deletes a copy. Its subject identifies it, because a stream that was created again reuses the sequences.
    pub(crate) async fn delete(
        &self,
        consumer: &str,
        origin: &StreamPosition,
    ) -> Result<(), BrokerError> {
        let key = DlqKey::new(consumer, origin);
        let failed = |error| self.failed("delete the copy of a dead letter", &error);
        for subject in [self.subjects.letter(&key), self.subjects.body(&key)] {
            let found = match self.api.last_message(&self.stream, &subject).await {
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
        ApiError::Request { .. } | ApiError::Unreadable(_) => false,
    }
}
