//! This module builds the event that announces a dead letter. The store commits the event with the letter's row.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};

use super::{
    in_flight::Attempt,
    running_consumer::RunningConsumer,
    settings::{AnnouncementSettings, DeadDetails},
};
use crate::{
    broker::{DeadLetter, DeadReason},
    bus::{Provenance, PublishOptions},
    error::{BoxError, PublishErrorKind},
    handler::HandlerInfo,
    message::{dead::DeadMessage, request::ReturnAddress},
    store::{Announcement, RuntimeStore},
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
        // A message without a handler or with an unreadable state is never announced, because a later build replays it.
        if letter.reason == DeadReason::UnreadableState {
            return None;
        }
        let handler = self.settings.handler(envelope)?;
        let built = self.build_announcement(attempt, letter, &handler.info, handler.announcement?);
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
        attempt: &Attempt<'_>,
        letter: &DeadLetter,
        handler: &HandlerInfo,
        settings: AnnouncementSettings,
    ) -> Result<Announcement, BoxError> {
        let envelope = &attempt.message.envelope;
        let has_payload = settings.details == Some(DeadDetails::ErrorAndPayload);
        let mut message = DeadMessage {
            reason: letter.reason.as_str().to_owned(),
            error: settings.details.map(|_| letter.error.clone()),
            payload_base64: has_payload.then(|| BASE64_STANDARD.encode(&envelope.payload)),
            ..DeadMessage::of(envelope, self.bus.service(), &letter.consumer)
        };
        // Other consumers of a request only observe it, so their dead letters are no answer.
        let is_outcome = handler.replies();
        let mut options = PublishOptions::new();
        if is_outcome {
            options = options.in_reply_to(&ReturnAddress::of_request(envelope));
        }
        let names = settings.event.names(&envelope.subject);
        let cause = Provenance::new(vec![Arc::clone(envelope)], None);
        let encoder = self.bus.encoder();
        let record = loop {
            match encoder.announcement(&message, &names, options.clone(), &cause) {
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
            is_outcome,
        })
    }
}
