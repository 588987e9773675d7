//! Compares the AsyncAPI documents of services, to find the published events that a consumer cannot read.
//!
//! This module compares subjects, versions and content types. The module `schemas` compares the payloads.

use outbox_core::{media_type, subject};
use serde_json::{Map, Value};

use super::{
    address,
    schemas::{self, cannot_tell},
};

/// One version of an event that a service publishes or handles, as its AsyncAPI document describes it.
struct DocumentedMessage<'a> {
    /// The type of the event. `None` if a handler takes any message of its subject.
    name: Option<&'a str>,
    address: &'a str,
    version: u64,
    content_type: &'a str,
    payload: Option<&'a Value>,
}

/// Compares the [documents](super::Contract::document) of two services. Returns a sentence for each reason why the
/// consumer could not read an event of the publisher.
///
/// **The check fails closed.** If the check cannot prove that an event is readable, it returns a sentence that begins
/// with `cannot tell`. The causes are a missing schema, an unknown keyword, a field that seems renamed, and a handled
/// event that neither service publishes.
///
/// Use [`misfits_among`] if the consumer has several publishers.
#[must_use]
pub fn misfits(publisher: &Value, consumer: &Value) -> Vec<String> {
    misfits_among([publisher], consumer)
}

/// Compares the document of a consumer with the documents of all services that publish its events. Returns a sentence
/// for each reason why the consumer could not read an event. Like [`misfits`], it also returns a sentence if it cannot
/// prove that an event is readable.
#[must_use]
pub fn misfits_among<'a>(
    publishers: impl IntoIterator<Item = &'a Value>,
    consumer: &'a Value,
) -> Vec<String> {
    // The consumer's document counts as a publisher too, because a service can handle its own events.
    let documents = publishers.into_iter().chain([consumer]);
    let published: Vec<_> = documents
        .flat_map(|document| operations(document, "send"))
        .flatten()
        .collect();
    let handlers = operations(consumer, "receive");
    let mut found = Vec::new();
    if handlers.is_empty() {
        found.push(cannot_tell(
            "the consumer's document has no handler; name the publishers first, and the consumer last",
        ));
    }
    for readable in &handlers {
        found.extend(check_handler(readable, &published));
    }
    without_duplicates(found)
}

/// Compares the versions that one handler can read with each published message of the handler's event type.
fn check_handler(
    readable: &[DocumentedMessage<'_>],
    published: &[DocumentedMessage<'_>],
) -> Vec<String> {
    let Some(name) = single_event_type(readable) else {
        let address = readable.first().map_or("", |message| message.address);
        return vec![cannot_tell(format!(
            "a handler of `{address}` does not take exactly one type of event"
        ))];
    };
    let sent: Vec<_> = published
        .iter()
        .filter(|message| message.name == Some(name))
        .collect();
    if sent.is_empty() {
        return vec![cannot_tell(format!(
            "none of the services publishes `{name}`. Add the document of its publisher, or check whether the \
             event was renamed. If only this service uses the event, name it with `Contract::private`"
        ))];
    }
    let mut found = Vec::new();
    for message in sent {
        found.extend(check_subject(name, message, readable));
        found.extend(check_payload(name, message, readable));
    }
    found
}

/// Returns the event type of `messages`, if all of them have the same type.
fn single_event_type<'a>(messages: &[DocumentedMessage<'a>]) -> Option<&'a str> {
    let name = messages.first()?.name?;
    messages
        .iter()
        .all(|message| message.name == Some(name))
        .then_some(name)
}

/// Returns a sentence if the handler's subject matches none of the subjects to which the event is published.
fn check_subject(
    name: &str,
    sent: &DocumentedMessage<'_>,
    readable: &[DocumentedMessage<'_>],
) -> Option<String> {
    let wanted = readable.first()?;
    let filter = |message: &DocumentedMessage<'_>| address::fill(message.address, "*");
    // The two subjects need only overlap, and need not be equal. A consumer may read only a part of the events, such as
    // those of one tenant.
    if !sent.address.is_empty() && subject::overlaps(&filter(sent), &filter(wanted)) {
        return None;
    }
    Some(format!(
        "`{name}` is published to `{}`, and the consumer reads `{}`",
        sent.address, wanted.address
    ))
}

/// Checks that the handler can read the version, the content type and the schema of the message `sent`.
fn check_payload(
    name: &str,
    sent: &DocumentedMessage<'_>,
    readable: &[DocumentedMessage<'_>],
) -> Vec<String> {
    let version = sent.version;
    let Some(wanted) = readable.iter().find(|message| message.version == version) else {
        return vec![unknown_version(name, version, readable)];
    };
    if !media_type::is_same(sent.content_type, wanted.content_type) {
        return vec![format!(
            "`{name}` is published as `{}`, and the consumer reads `{}`",
            sent.content_type, wanted.content_type
        )];
    }
    match (sent.payload, wanted.payload) {
        (Some(sent), Some(wanted)) => schemas::compare(name, sent, wanted),
        (None, _) => vec![cannot_tell(format!(
            "the publisher has no schema of `{name}` in version {version}"
        ))],
        (_, None) => vec![cannot_tell(format!(
            "the consumer has no schema of `{name}` in version {version}; add it with `Contract::schema`"
        ))],
    }
}

/// Returns the sentence for a published version that the handler cannot read.
fn unknown_version(name: &str, version: u64, readable: &[DocumentedMessage<'_>]) -> String {
    let newest = readable
        .iter()
        .map(|message| message.version)
        .max()
        .unwrap_or(0);
    if version > newest {
        format!(
            "`{name}` is published in version {version}, and the consumer knows versions up to {newest}: deploy \
             the consumer first"
        )
    } else {
        format!(
            "`{name}` is published in version {version}, which the consumer cannot convert: add `upcast_from` to \
             its event"
        )
    }
}

fn without_duplicates(sentences: Vec<String>) -> Vec<String> {
    let mut distinct = Vec::new();
    for sentence in sentences {
        if !distinct.contains(&sentence) {
            distinct.push(sentence);
        }
    }
    distinct
}

/// Returns the messages of each operation that has the AsyncAPI `action`, which is `send` or `receive`.
fn operations<'a>(document: &'a Value, action: &str) -> Vec<Vec<DocumentedMessage<'a>>> {
    members(&document["operations"])
        .map(|operation| resolve(document, operation))
        .filter(|operation| operation["action"] == action)
        .map(|operation| messages_of(document, operation))
        .collect()
}

fn messages_of<'a>(document: &'a Value, operation: &'a Value) -> Vec<DocumentedMessage<'a>> {
    let channel = resolve(document, &operation["channel"]);
    // In AsyncAPI, an operation that lists no messages has all messages of its channel.
    let references: Vec<_> = match operation["messages"].as_array() {
        Some(listed) => listed.iter().collect(),
        None => members(&channel["messages"]).collect(),
    };
    // A namespace belongs to a deployment, and only some documents name it.
    let address = channel["address"].as_str().unwrap_or_default();
    let address = address
        .strip_prefix(&address::prefix(document.get(address::NATS)))
        .unwrap_or(address);
    let describe = |reference| {
        // The operation refers to an entry of the channel, and that entry refers to the document's components.
        let message = resolve(document, resolve(document, reference));
        let content_type = message["contentType"]
            .as_str()
            .or_else(|| document["defaultContentType"].as_str());
        DocumentedMessage {
            name: message["name"].as_str(),
            address,
            version: message["x-event-version"].as_u64().unwrap_or(1),
            content_type: content_type.unwrap_or(media_type::JSON),
            payload: message
                .get("payload")
                .map(|payload| resolve(document, payload)),
        }
    };
    references.into_iter().map(describe).collect()
}

/// Returns the values in a JSON object. Any other JSON value has none.
fn members(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(Map::values)
}

/// Follows a `$ref` within the document. Returns `value` itself if it has no `$ref`, or if the target does not exist.
fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    let target = value["$ref"]
        .as_str()
        .and_then(|path| path.strip_prefix('#'));
    target
        .and_then(|path| document.pointer(path))
        .unwrap_or(value)
}
