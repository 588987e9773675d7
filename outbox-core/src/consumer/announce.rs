//! This module builds the event that announces a dead letter. The store commits the event with the letter's row.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;

use super::{
    in_flight::Attempt,
    running_consumer::RunningConsumer,
    settings::{AnnouncementSettings, DeadDetails},
};
use crate::{
    broker::DeadLetter,
    bus::{EncodedEvent, Provenance, PublishOptions},
    error::{BoxError, PublishError, PublishErrorKind},
    message::{dead::DeadMessage, envelope::Envelope, media_type, request::ReturnAddress},
    store::{Announcement, OutboxRecord, RuntimeStore},
    telemetry::Chain,
};

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Returns the announcement of a dead letter, or `None` if the letter is not announced.
    ///
    /// An announcement that cannot be built is logged, and does not prevent the letter.
    pub(super) fn announcement(
        &self,
        attempt: &Attempt<'_>,
        letter: &DeadLetter,
    ) -> Option<Announcement> {
        let envelope = &attempt.message.envelope;
        // A message without a handler is never announced, because a later build can still handle it.
        let settings = self.settings.handler(envelope)?.announcement?;
        let built = self.build_announcement(envelope, letter, settings);
        let logged = built.inspect_err(|error| {
            tracing::error!(
                consumer = %letter.consumer, message_id = %envelope.id, error = %Chain(error.as_ref()),
                "a dead letter cannot be announced; the letter is stored, and no other service learns of it"
            );
        });
        logged.ok()
    }

    fn build_announcement(
        &self,
        envelope: &Arc<Envelope<Bytes>>,
        letter: &DeadLetter,
        settings: AnnouncementSettings,
    ) -> Result<Announcement, BoxError> {
        let has_payload = settings.details == Some(DeadDetails::ErrorAndPayload);
        let mut message = DeadMessage {
            id: envelope.id,
            event_type: envelope.event_type.clone(),
            version: envelope.version,
            subject: envelope.subject.clone(),
            key: envelope.key.clone(),
            service: self.bus.service().to_owned(),
            consumer: letter.consumer.clone(),
            reason: letter.reason.as_str().to_owned(),
            error: settings.details.map(|_| letter.error.clone()),
            payload_base64: has_payload.then(|| BASE64_STANDARD.encode(&envelope.payload)),
        };
        let record = loop {
            match self.encode_announcement(envelope, &message, settings) {
                Err(error) if error.kind() == PublishErrorKind::TooLarge => {
                    // The details are left out one by one, the larger one first.
                    let removed = message.payload_base64.take();
                    removed.or_else(|| message.error.take()).ok_or(error)?;
                }
                encoded => break encoded?,
            }
        };
        let targets = self.bus.targets_of(&record.subject)?;
        Ok(Announcement {
            targets: targets.into_iter().map(str::to_owned).collect(),
            record,
        })
    }

    fn encode_announcement(
        &self,
        envelope: &Arc<Envelope<Bytes>>,
        message: &DeadMessage,
        settings: AnnouncementSettings,
    ) -> Result<OutboxRecord, PublishError> {
        let payload = serde_json::to_vec(message)
            .map_err(|error| PublishError::new(PublishErrorKind::Payload, error.to_string()))?;
        let event = EncodedEvent {
            event_type: &settings.event.event_type(),
            version: 1,
            subject: settings.event.subject(&envelope.subject),
            subject_filter: &settings.event.filter(),
            key: envelope.key.clone(),
            content_type: media_type::JSON,
            payload: payload.into(),
        };
        // Other consumers of a request only observe it, so their dead letters are no answer.
        let address = ReturnAddress::of_request(envelope).filter(|_| settings.is_reply);
        let options = PublishOptions::new().in_reply_to(address.as_ref());
        let cause = Provenance::new(vec![Arc::clone(envelope)], None);
        let record = self.bus.encoder().record_encoded(event, options, &cause)?;
        Ok(record.without_blocking_its_key())
    }
}
