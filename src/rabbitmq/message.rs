//! Converts messages to and from AMQP 0-9-1, with the header names of CloudEvents' AMQP binding.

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
/// Bytes of a frame that are left for the properties, and for the headers that the server adds.
const RESERVED: usize = 2048;
/// The most bytes that AMQP adds to the name and the value of a header.
const HEADER_OVERHEAD: usize = 11;
/// The most bytes that the repeated names of arrays and tables add to a message. One frame could otherwise exceed the database's column.
const MAX_REPEATED: usize = 1 << 20;

/// Returns the routing key and the properties, or why RabbitMQ cannot take the message.
pub(super) fn encode(
    message: &WireMessage,
    frame_max: usize,
) -> Result<(ShortString, BasicProperties), String> {
    subject::validate(&message.subject).map_err(|error| error.to_string())?;
    let routing_key = short_string("the subject", &message.subject)?;
    let mut properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
    if let Some(id) = message.id {
        properties = properties.with_message_id(id.to_string().into());
    }
    let (mut headers, mut size) = (BTreeMap::new(), 0);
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
    Ok((routing_key, properties.with_headers(headers.into())))
}

pub(super) fn decode(delivery: Delivery) -> WireMessage {
    let properties = &delivery.properties;
    let (mut headers, mut room) = (Vec::new(), MAX_REPEATED);
    if let Some(content_type) = properties.content_type() {
        headers.push((binding::CONTENT_TYPE.into(), content_type.as_str().into()));
    }
    for (name, value) in properties.headers().iter().flatten() {
        // These count the deliveries to the database, not the attempts of a handler.
        if !matches!(name.as_str(), "x-delivery-count" | "x-acquired-count") {
            flatten(name.as_str(), value, &mut headers, &mut room);
        }
    }
    let subject = delivery.routing_key.to_string();
    // Different ids can be equal after a repair, and the inbox would drop a message.
    let is_intact = |text: &str| !text.as_bytes().contains(&SUBSTITUTE);
    let id = properties.message_id().as_ref().map(ShortString::as_str);
    let id = id.filter(|id| !id.is_empty() && is_intact(id) && is_intact(&subject));
    WireMessage {
        id: id.map(|id| wire::message_id(&subject, id)),
        subject,
        headers: binding::import(headers),
        payload: delivery.data.into(),
    }
}

/// Adds a value as text. An array repeats its name, and the fields of a table are named `table.field`.
fn flatten(name: &str, value: &AMQPValue, headers: &mut Vec<(String, Vec<u8>)>, room: &mut usize) {
    let mut add_part = |name: &str, part| {
        if let Some(left) = room.checked_sub(name.len()) {
            *room = left;
            flatten(name, part, headers, room);
        }
    };
    let text = match value {
        AMQPValue::LongString(it) => return headers.push((name.into(), it.as_bytes().into())),
        AMQPValue::ByteArray(it) => return headers.push((name.into(), it.as_slice().into())),
        AMQPValue::FieldArray(values) => {
            return values.into_iter().for_each(|it| add_part(name, it));
        }
        AMQPValue::FieldTable(table) => {
            let add = |(field, it)| add_part(&format!("{name}.{field}"), it);
            return table.into_iter().for_each(add);
        }
        AMQPValue::Void => return,
        AMQPValue::ShortString(it) => it.to_string(),
        AMQPValue::Boolean(it) => it.to_string(),
        AMQPValue::ShortShortInt(it) => it.to_string(),
        AMQPValue::ShortShortUInt(it) => it.to_string(),
        AMQPValue::ShortInt(it) => it.to_string(),
        AMQPValue::ShortUInt(it) => it.to_string(),
        AMQPValue::LongInt(it) => it.to_string(),
        AMQPValue::LongUInt(it) => it.to_string(),
        AMQPValue::LongLongInt(it) => it.to_string(),
        AMQPValue::Float(it) => it.to_string(),
        AMQPValue::Double(it) => it.to_string(),
        // Signed, although lapin reads it without a sign.
        AMQPValue::DecimalValue(it) => {
            (f64::from(it.value.cast_signed()) / 10_f64.powi(it.scale.into())).to_string()
        }
        AMQPValue::Timestamp(seconds) => rfc_3339(*seconds).unwrap_or_else(|| seconds.to_string()),
    };
    headers.push((name.into(), text.into()));
}

fn rfc_3339(seconds: u64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(seconds.try_into().ok()?);
    time.ok()?.format(&Rfc3339).ok()
}
