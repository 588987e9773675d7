//! The executor's first step decodes the headers of a fetched message. The handler decodes the payload later.

use std::sync::Arc;

use bytes::Bytes;
use tracing::Span;

use super::{
    decide::Progress,
    in_flight::{Attempt, InFlightDelivery},
    running_consumer::RunningConsumer,
    settings::{ConsumerSettings, HandlerSettings},
};
use crate::{
    broker::{StreamPosition, WireMessage},
    error::DecodeError,
    handler::ReceivedMessage,
    message::{envelope::Envelope, foreign, subject, wire},
    position::{Identified, Identify},
    store::{AttemptLog, RuntimeStore},
};

/// Decodes the headers of a message, and finds the key under which the inbox knows the message.
pub(super) fn decode<'a>(
    settings: &ConsumerSettings,
    in_flight: &'a InFlightDelivery,
) -> Result<Attempt<'a>, DecodeError> {
    let delivered = &in_flight.delivered;
    let mut message = receive(settings, &delivered.message, &delivered.origin)?;
    message.deliveries = delivered.deliveries;
    message.ordered_on = delivered.handle.ordered_on();
    if let Some(replay) = delivered.replay {
        message.replayed_after = Some(replay.reason);
        message.key = message.key.as_original(replay.fingerprint).replayed();
    }
    Ok(Attempt {
        in_flight,
        message,
        log: AttemptLog::default(),
        rejoins_batch: false,
        has_inherited_log: false,
        is_read_again: delivered.handle.is_read_again(),
        progress: Progress::Unchanged,
        failed_in: Span::none(),
    })
}

impl<S: RuntimeStore> Identify for RunningConsumer<S> {
    fn has_inbox(&self) -> bool {
        self.settings.has_inbox()
    }

    fn key_scheme(&self) -> String {
        self.settings.describe().key_scheme()
    }

    fn identify(&self, message: &WireMessage, origin: &StreamPosition) -> Option<Identified> {
        let ReceivedMessage {
            key,
            inbox,
            envelope,
            ..
        } = receive(&self.settings, message, origin).ok()?;
        Some(Identified {
            key,
            inbox: self.settings.handler(&envelope).map(|_| inbox),
        })
    }
}

fn receive(
    settings: &ConsumerSettings,
    message: &WireMessage,
    origin: &StreamPosition,
) -> Result<ReceivedMessage, DecodeError> {
    let mut envelope = wire::incoming(message, origin.stored_at)?;
    let mut has_own_id = false;
    let handler = settings.handler(&envelope);
    // A broker can store the message under another subject, in which the positions mean something else.
    let token = handler.and_then(|handler| {
        let has_own_subject = |_: &usize| subject::matches(handler.info.subject, &envelope.subject);
        handler.tenant_token.filter(has_own_subject)
    });
    let tenant = wire::tenant(
        &envelope.subject,
        token,
        &envelope.headers,
        &settings.tenant_name,
    );
    let tenant = tenant.map(Arc::from);
    // Without the event's type, or under another subject, only the publisher knows the subject's fields.
    let knows_fields = handler.is_some_and(|handler| {
        handler.info.subject_template.is_some() && handler.tenant_token == token
    });
    envelope.tenant = tenant.or(envelope.tenant.take().filter(|_| !knows_fields));
    if let Some(handler) = handler {
        if envelope.event_type.is_empty()
            && handler.info.id.is_none()
            && wire::header(message, wire::NO_ID).is_some()
        {
            return Err(DecodeError::headers(format!(
                "the message has no id, so a copy could have a second effect: let its publisher set a message id, or \
                 give handler `{}` an `id` function and replay the message",
                handler.info.name
            )));
        }
        has_own_id = apply_id_and_key(handler, &mut envelope)?;
    }
    let inbox = Arc::clone(settings.inbox(&envelope));
    let mut message = ReceivedMessage::new(envelope, origin.clone(), inbox);
    if has_own_id {
        message.key = message.key.trusting_its_id();
    }
    Ok(message)
}

/// Gives a message the id and the ordering key that the handler's `id` and `key` functions return. Returns whether the
/// message has got an id.
///
/// If the payload cannot be decoded, the message keeps its id and key, and fails later in the handler.
fn apply_id_and_key(
    handler: &HandlerSettings,
    envelope: &mut Envelope<Bytes>,
) -> Result<bool, DecodeError> {
    let call = |option: &str, function: Option<_>| {
        let result = function.map_or(Ok(None), |function| foreign::call(function, envelope));
        result.map_err(|why| {
            DecodeError::headers(format!(
                "the `{option}` function of handler `{}` {why}",
                handler.info.name
            ))
        })
    };
    let id = call("id", handler.info.id)?;
    let key = call("key", handler.info.key)?;
    match &id {
        Some(id) if envelope.event_type.is_empty() => {
            envelope.id = wire::message_id(&envelope.source, id);
            envelope.correlation_id = envelope.id.to_string();
        }
        // The inbox identifies a message by its source and id. One source can publish CloudEvents on several subjects,
        // and the `id` function can return the same value for two of them. So the subject becomes a part of the id.
        Some(id) => {
            envelope.id = wire::message_id(&envelope.source, &format!("{} {id}", envelope.subject));
        }
        None => {}
    }
    if key.is_some() {
        envelope.key = key;
    }
    Ok(id.is_some())
}
