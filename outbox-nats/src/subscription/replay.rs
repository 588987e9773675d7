//! Dead letters that go to their consumer again.

use async_nats::Message;
use outbox_core::broker::{Delivered, WireMessage};

use super::{Delivery, JetStreamDelivery};
use crate::{
    api::{ApiError, origin},
    dead_letter::{DeadLetters, ReplayCopy, letter},
    wire,
};

impl DeadLetters {
    /// Makes a delivery of a replayed dead letter; `None` if it cannot be made now.
    pub(crate) async fn delivered(
        &self,
        message: &Message,
    ) -> Option<Delivered<JetStreamDelivery>> {
        let reply = message.reply.clone()?;
        let delivery = Delivery::parse(&reply)?;
        let headers = message
            .headers
            .as_ref()
            .map(wire::from_nats)
            .unwrap_or_default();
        let body = letter::body(&headers);
        let copy = ReplayCopy {
            stream: delivery.stream.clone(),
            sequence: delivery.sequence,
            body,
        };
        let handle = JetStreamDelivery::new(self.api.clone(), reply, Some(copy));
        let original = match body {
            None => letter::original(&headers, &headers, message.payload.clone()),
            Some(body) => match self.body(&headers, body).await {
                Ok(original) => original,
                Err(error) => {
                    tracing::warn!(
                        "the body of a replayed dead letter cannot be read yet: {error}"
                    );
                    return None;
                }
            },
        };
        let place = letter::place(&headers);
        if place.is_none() {
            tracing::warn!(
                "message {} of stream `{}` is not a replay of outbox",
                delivery.sequence,
                delivery.stream
            );
        }
        Some(Delivered {
            message: original,
            origin: place.map_or_else(
                || origin(delivery.stream, delivery.sequence, delivery.stored_at),
                |place| place.origin(),
            ),
            deliveries: delivery.deliveries,
            replay: Some(letter::number(&headers, letter::REPLAYS).max(1)),
            handle,
        })
    }

    /// The original message of a letter or replay whose content is apart.
    pub(crate) async fn body(
        &self,
        headers: &outbox_core::Headers,
        sequence: u64,
    ) -> Result<WireMessage, ApiError> {
        let Some(stored) = self.api.message_at(&self.stream, sequence).await? else {
            tracing::error!(
                "the body of a dead letter, message {sequence} of stream `{}`, is gone",
                self.stream
            );
            return Ok(letter::original(
                headers,
                &outbox_core::Headers::new(),
                bytes::Bytes::new(),
            ));
        };
        Ok(letter::original(headers, &stored.headers(), stored.payload))
    }
}
