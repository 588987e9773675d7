//! This module converts messages to and from AMQP 0-9-1, with the header names of CloudEvents' AMQP binding.

use std::collections::BTreeMap;

use lapin::{
    BasicProperties,
    message::Delivery,
    types::{AMQPValue, ShortString},
};
use outbox_core::{binding, broker::WireMessage, subject, wire};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{connection::short_string, repair::SUBSTITUTE};

/// The delivery mode of messages that are written to the disk.
const PERSISTENT: u8 = 2;
/// The number of bytes in a frame that are reserved for the properties, and for the headers that the server adds.
const RESERVED: usize = 2048;
/// The most bytes that AMQP adds to the name and the value of a header.
const HEADER_OVERHEAD: usize = 11;
/// The most bytes that [`flatten`] may add to a message by repeating the name of an array or a table for each of its
/// values. Without this limit, the headers from one frame could grow beyond the size of the database's column.
const MAX_REPEATED: usize = 1 << 20;

/// The parts of an AMQP message besides its payload.
pub(super) struct AmqpEnvelope {
    pub(super) routing_key: ShortString,
    pub(super) properties: BasicProperties,
}

/// Encodes a message's subject and headers. The error says why RabbitMQ cannot take the message.
pub(super) fn encode(message: &WireMessage, frame_max: usize) -> Result<AmqpEnvelope, String> {
    subject::validate(&message.subject).map_err(|error| error.to_string())?;
    let routing_key = short_string("the subject", &message.subject)?;
    let mut properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
    if let Some(id) = message.id {
        properties = properties.with_message_id(id.to_string().into());
    }
    let mut headers = BTreeMap::new();
    let mut size = 0;
    for (name, value) in binding::export(message, "cloudEvents_") {
        if name == binding::CONTENT_TYPE {
            properties = properties.with_content_type(short_string("the content type", &value)?);
            continue;
        }
        if name == "CC" || name == "BCC" {
            return Err(format!("RabbitMQ reserves the header `{name}` for routing"));
        }
        size += name.len() + value.len() + HEADER_OVERHEAD;
        let value = AMQPValue::LongString(value.as_bytes().into());
        let name = short_string("the name of a header", &name)?;
        // A table has each name once, so repeated headers become an array.
        match headers.entry(name).or_insert(AMQPValue::Void) {
            first @ AMQPValue::Void => *first = value,
            AMQPValue::FieldArray(values) => values.push(value),
            first => *first = AMQPValue::FieldArray(vec![first.clone(), value].into()),
        }
    }
    // All headers are in one frame. A larger frame would end the connection.
    let limit = frame_max.saturating_sub(RESERVED);
    if size > limit {
        return Err(format!(
            "the headers have {size} bytes, and RabbitMQ's `frame_max` allows {limit}"
        ));
    }
    Ok(AmqpEnvelope {
        routing_key,
        properties: properties.with_headers(headers.into()),
    })
}

pub(super) fn decode(delivery: Delivery) -> WireMessage {
    let properties = &delivery.properties;
    let mut headers = Vec::new();
    let mut room = MAX_REPEATED;
    if let Some(content_type) = properties.content_type() {
        headers.push((binding::CONTENT_TYPE.into(), content_type.as_str().into()));
    }
    for (name, value) in properties.headers().iter().flatten() {
        // These two headers are dropped. They count how often RabbitMQ has delivered the message to the process that
        // stores it in the database. A handler could mistake them for the count of its own attempts.
        if !matches!(name.as_str(), "x-delivery-count" | "x-acquired-count") {
            flatten(name.as_str(), value, &mut headers, &mut room);
        }
    }
    let subject = delivery.routing_key.to_string();
    // If `repair.rs` has replaced bytes that were not UTF-8 in the id or the subject, the message gets no id from them.
    // The replacement can make different texts equal, and the inbox would then drop a message as a copy.
    let is_intact = |text: &str| !text.as_bytes().contains(&SUBSTITUTE);
    let given_id = properties.message_id().as_ref().map(ShortString::as_str);
    let usable_id = given_id.filter(|id| !id.is_empty() && is_intact(id) && is_intact(&subject));
    WireMessage {
        id: usable_id.map(|id| wire::message_id(&subject, id)),
        subject,
        headers: binding::import(headers),
        payload: delivery.data.into(),
    }
}

/// Adds a value to `headers` as text. An array repeats its name, and the fields of a table are named `table.field`.
/// `room` is the number of bytes that repeated names may still add.
fn flatten(name: &str, value: &AMQPValue, headers: &mut Vec<(String, Vec<u8>)>, room: &mut usize) {
    let mut add_part = |name: &str, part| {
        if let Some(left) = room.checked_sub(name.len()) {
            *room = left;
            flatten(name, part, headers, room);
        }
    };
    let text = match value {
        AMQPValue::LongString(text) => return headers.push((name.into(), text.as_bytes().into())),
        AMQPValue::ByteArray(bytes) => return headers.push((name.into(), bytes.as_slice().into())),
        AMQPValue::FieldArray(values) => {
            return values.into_iter().for_each(|value| add_part(name, value));
        }
        AMQPValue::FieldTable(table) => {
            let add = |(field, value)| add_part(&format!("{name}.{field}"), value);
            return table.into_iter().for_each(add);
        }
        AMQPValue::Void => return,
        AMQPValue::ShortString(text) => text.to_string(),
        AMQPValue::Boolean(flag) => flag.to_string(),
        AMQPValue::ShortShortInt(number) => number.to_string(),
        AMQPValue::ShortShortUInt(number) => number.to_string(),
        AMQPValue::ShortInt(number) => number.to_string(),
        AMQPValue::ShortUInt(number) => number.to_string(),
        AMQPValue::LongInt(number) => number.to_string(),
        AMQPValue::LongUInt(number) => number.to_string(),
        AMQPValue::LongLongInt(number) => number.to_string(),
        AMQPValue::Float(number) => number.to_string(),
        AMQPValue::Double(number) => number.to_string(),
        // The decimal's value is signed, although lapin reads it without a sign.
        AMQPValue::DecimalValue(decimal) => {
            (f64::from(decimal.value.cast_signed()) / 10_f64.powi(decimal.scale.into())).to_string()
        }
        AMQPValue::Timestamp(seconds) => rfc_3339(*seconds).unwrap_or_else(|| seconds.to_string()),
    };
    headers.push((name.into(), text.into()));
}

fn rfc_3339(seconds: u64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(seconds.try_into().ok()?);
    time.ok()?.format(&Rfc3339).ok()
}
