//! Converts messages from other programs into the form that outbox reads. outbox itself sends CloudEvents in *binary
//! mode*, where the attributes are headers. Other programs may send CloudEvents in *structured mode*, where the
//! attributes are in a JSON body, or messages that are not CloudEvents.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    time::SystemTime,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_json::{Value, value::RawValue};
use uuid::Uuid;

use super::{
    envelope::Envelope,
    media_type::{essence, read_json},
    percent,
    route::Routes,
    wire::{self, CONTENT_TYPE, header},
    wire_message::{ORDERING_KEY, SPEC_VERSION, StreamPosition, WireMessage},
};

/// The attributes that each CloudEvent has.
const REQUIRED_ATTRIBUTES: [&str; 4] = ["specversion", "id", "source", "type"];

/// The members of a JSON object. The values stay raw, so that large numbers keep all their digits.
type JsonMembers<'a> = BTreeMap<String, &'a RawValue>;

/// Prepares a message of another program for [`wire::incoming`]. Call it when the message leaves its stream. A second call
/// changes nothing.
///
/// - A CloudEvent in [structured mode](https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/formats/json-format.md) is
///   converted to binary mode. It is recognised by its four required attributes, because some SDKs send no headers.
/// - A message that is not a CloudEvent gets an id: from its `Nats-Msg-Id`, or from its sequence and the time at which it was
///   stored. The time keeps the ids unique when a recreated stream repeats its sequences.
pub fn normalize(message: &mut WireMessage, origin: &StreamPosition) {
    let has_attributes = header(message, SPEC_VERSION).is_some();
    // A message in structured mode may repeat its attributes as headers.
    if (!has_attributes || wire::claims_structured_mode(message))
        && let Some(binary) = to_binary_mode(message)
    {
        *message = binary;
        return;
    }
    if has_attributes {
        return;
    }
    let nats_id = header(message, "nats-msg-id").filter(|id| !id.is_empty());
    let from_header = nats_id.map(|id| wire::message_id(&message.subject, id));
    message.id = Some(
        from_header
            .or(message.id)
            .unwrap_or_else(|| position_id(origin)),
    );
}

/// Returns the type of a CloudEvent in binary or structured mode, or `None` for another message.
#[must_use]
pub fn event_type(message: &WireMessage) -> Option<String> {
    let is_binary =
        header(message, SPEC_VERSION).is_some() && !wire::claims_structured_mode(message);
    if is_binary {
        return header(message, "ce-type").map(str::to_owned);
    }
    header(&to_binary_mode(message)?, "ce-type").map(str::to_owned)
}

/// Sets `message.id` from the header `ce-id`, for a CloudEvent from a [`Source`](crate::broker::Source) such as
/// RabbitMQ or Kafka. Operators search for the message by this id.
///
/// A message that is not a CloudEvent and has no id gets the header `outbox-no-id`. [`normalize`] derives an id from
/// the message's position, but a source's message gets a new position with each delivery. The header tells the consumer
/// that this id cannot identify copies. Call this function before `normalize`.
pub fn identify(message: &mut WireMessage) {
    if header(message, SPEC_VERSION).is_some() {
        message.id = header(message, "ce-id").and_then(|id| id.parse().ok());
    } else if message.id.is_none() {
        message.headers.append(wire::NO_ID, "true");
    }
}

/// The function that `#[handler(..)]` names as `id` or as `key`. The function returns `None` if the payload cannot be decoded.
pub type UserFunction = fn(&Envelope<Bytes>) -> Option<String>;

/// Calls a handler's `id` or `key` function. The error says what the function did wrong.
pub(crate) fn call(
    function: UserFunction,
    message: &Envelope<Bytes>,
) -> Result<Option<String>, &'static str> {
    match catch_unwind(AssertUnwindSafe(|| function(message))) {
        Err(_) => Err("panicked"),
        // With an empty id, the inbox would take all such messages for copies of the first one.
        Ok(Some(text)) if text.is_empty() => Err("returned an empty text"),
        Ok(text) => Ok(text),
    }
}

/// The functions from `#[handler(key = ..)]` of a consumer's handlers, which compute a message's ordering key. The
/// default value has no functions.
#[derive(Debug, Clone, Default)]
pub struct KeyFunctions(pub(crate) Routes<Option<UserFunction>>);

impl KeyFunctions {
    /// Replaces the ordering key of a [normalized](normalize) message, if its handler has a function.
    ///
    /// If the function fails, the message keeps its old key. The consumer later calls the function again, sees the
    /// failure, and makes the message a dead letter.
    pub fn apply(&self, message: &mut WireMessage, origin: &StreamPosition) {
        if !self.is_empty()
            && let Ok(envelope) = wire::incoming(message, origin.stored_at)
            && let Some(Some(function)) = self.0.find(&envelope.event_type, &message.subject)
            && let Ok(Some(key)) = call(*function, &envelope)
        {
            let others = message
                .headers
                .iter()
                .filter(|(name, _)| !name.eq_ignore_ascii_case(ORDERING_KEY));
            message.headers = others
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect();
            message
                .headers
                .append(ORDERING_KEY, percent::encode(&key).into_owned());
        }
    }

    /// Returns whether no handler has a function.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.values().all(Option::is_none)
    }
}

/// Derives a message's id from its sequence and the time at which its stream stored it.
///
/// The stream's name is left out, so that a renamed or mirrored stream gives the same ids. The time is cut to microseconds,
/// because databases store no finer times.
fn position_id(origin: &StreamPosition) -> Uuid {
    let stored = origin.stored_at.duration_since(SystemTime::UNIX_EPOCH);
    let micros = stored.unwrap_or_default().as_micros();
    let sequence = origin.sequence;
    Uuid::new_v5(
        &Uuid::NAMESPACE_OID,
        format!("{sequence}@{micros}").as_bytes(),
    )
}

fn string_member(members: &JsonMembers<'_>, name: &str) -> Option<String> {
    serde_json::from_str(members.get(name)?.get()).ok()
}

/// Converts a CloudEvent from structured mode to binary mode. Returns `None` if the message is no valid CloudEvent in
/// structured mode.
fn to_binary_mode(message: &WireMessage) -> Option<WireMessage> {
    let members: JsonMembers<'_> = read_json(&message.payload).ok()?;
    if REQUIRED_ATTRIBUTES
        .iter()
        .any(|name| string_member(&members, name).is_none())
    {
        return None;
    }
    let payload = data(&members)?;
    // The attributes in the body replace the headers that describe the body.
    let describes_body = |name: &str| {
        let name = name.to_ascii_lowercase();
        // The key of a Kafka record stays, unless the event has its own `partitionkey`.
        if name == ORDERING_KEY {
            return members.contains_key("partitionkey");
        }
        name == CONTENT_TYPE || name == wire::NO_ID || name.starts_with("ce-")
    };
    let others = message
        .headers
        .iter()
        .filter(|(name, _)| !describes_body(name));
    let mut binary = WireMessage {
        id: None,
        subject: message.subject.clone(),
        headers: others
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        payload,
    };
    let is_attribute =
        |name: &str| name != "data" && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
    for (name, raw) in members.iter().filter(|(name, _)| is_attribute(name)) {
        let value = match serde_json::from_str(raw.get()) {
            Ok(Value::String(text)) => text,
            Ok(Value::Number(_) | Value::Bool(_)) => raw.get().to_owned(),
            _ => continue,
        };
        binary
            .headers
            .append(format!("ce-{name}"), percent::encode(&value).into_owned());
    }
    (binary.headers.size() <= super::headers::MAX_BYTES).then_some(binary)
}

/// Returns the payload of a CloudEvent in structured mode, or `None` if its `data_base64` is invalid.
fn data(members: &JsonMembers<'_>) -> Option<Bytes> {
    if let Some(encoded) = string_member(members, "data_base64") {
        return STANDARD.decode(encoded).ok().map(Bytes::from);
    }
    let is_json = string_member(members, "datacontenttype").is_none_or(|media_type| {
        let essence = essence(&media_type);
        essence.ends_with("/json") || essence.ends_with("+json")
    });
    let raw = || members.get("data").map(|raw| raw.get().to_owned());
    let data = if is_json {
        raw()
    } else {
        string_member(members, "data").or_else(raw)
    };
    Some(data.unwrap_or_default().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cloud_event_of_a_source_is_stored_under_its_id() {
        let id = Uuid::now_v7();
        let mut message = WireMessage::default();
        message.headers.append(SPEC_VERSION, "1.0");
        message.headers.append("ce-id", id.to_string());
        identify(&mut message);
        assert_eq!(message.id, Some(id));
    }
}
