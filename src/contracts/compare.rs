//! Whether a consumer can read what a service publishes.

use outbox_core::{media_type, subject};
use serde_json::{Map, Value};

use super::{
    address,
    schemas::{self, cannot_tell},
};

/// One version of an event in one operation.
struct Message<'a> {
    /// `None` if a handler takes any message of its subject.
    name: Option<&'a str>,
    address: &'a str,
    version: u64,
    content_type: &'a str,
    payload: Option<&'a Value>,
}

/// Compares the [documents](super::Contract::document) of two services. Returns a sentence for each reason why the consumer could not
/// read an event of the publisher.
///
/// **The check fails closed.** If it cannot prove that an event is readable, it returns a sentence that begins with `cannot tell`. The
/// causes are a missing schema, an unknown keyword, a field that seems renamed, and a handled event that neither service publishes.
/// Use [`misfits_among`] if the consumer has several publishers.
#[must_use]
pub fn misfits(publisher: &Value, consumer: &Value) -> Vec<String> {
    misfits_among([publisher], consumer)
}

/// The same as [`misfits`], for all services that publish the consumer's events.
#[must_use]
pub fn misfits_among<'a>(
    publishers: impl IntoIterator<Item = &'a Value>,
    consumer: &'a Value,
) -> Vec<String> {
    let documents = publishers.into_iter().chain([consumer]);
    let published: Vec<_> = documents
        .flat_map(|it| operations(it, "send"))
        .flatten()
        .collect();
    let handlers = operations(consumer, "receive");
    let mut found = Vec::new();
    if handlers.is_empty() {
        found.push(cannot_tell("the consumer's document has no handler; name the publishers first, and the consumer last"));
    }
    for versions in &handlers {
        let name = versions.first().and_then(|it| it.name);
        let (Some(name), true) = (name, versions.iter().all(|it| it.name == name)) else {
            let address = versions.first().map_or("", |it| it.address);
            found.push(cannot_tell(format!(
                "a handler of `{address}` does not take exactly one type of event"
            )));
            continue;
        };
        let mut sent = published
            .iter()
            .filter(|it| it.name == Some(name))
            .peekable();
        if sent.peek().is_none() {
            found.push(cannot_tell(format!(
                "none of the services publishes `{name}`. Add the document of its publisher, or check whether the event was renamed"
            )));
        }
        sent.for_each(|sent| found.extend(compare(name, sent, versions)));
    }
    let mut distinct = Vec::new();
    for sentence in found {
        if !distinct.contains(&sentence) {
            distinct.push(sentence);
        }
    }
    distinct
}

/// `versions` are those that one handler reads.
fn compare(name: &str, sent: &Message<'_>, versions: &[Message<'_>]) -> Vec<String> {
    let (mut found, version) = (Vec::new(), sent.version);
    let filter = |message: &Message<'_>| address::fill(message.address, "*");
    // A consumer can read the events of only one tenant.
    let is_apart = |wanted: &&Message<'_>| {
        sent.address.is_empty() || !subject::overlaps(&filter(sent), &filter(wanted))
    };
    if let Some(wanted) = versions.first().filter(is_apart) {
        found.push(format!(
            "`{name}` is published to `{}`, and the consumer reads `{}`",
            sent.address, wanted.address
        ));
    }
    let newest = versions.iter().map(|it| it.version).max().unwrap_or(0);
    match versions.iter().find(|it| it.version == version) {
        None if version > newest => found.push(format!(
            "`{name}` is published in version {version}, and the consumer knows versions up to {newest}: deploy the consumer first"
        )),
        None => found.push(format!(
            "`{name}` is published in version {version}, which the consumer cannot convert: add `upcast_from` to its event"
        )),
        Some(wanted) if !media_type::is_same(sent.content_type, wanted.content_type) => found.push(format!(
            "`{name}` is published as `{}`, and the consumer reads `{}`",
            sent.content_type, wanted.content_type
        )),
        Some(wanted) => match (sent.payload, wanted.payload) {
            (Some(sent), Some(wanted)) => found.extend(schemas::compare(name, sent, wanted)),
            (None, _) => found.push(cannot_tell(format!("the publisher has no schema of `{name}` in version {version}"))),
            (_, None) => found.push(cannot_tell(format!(
                "the consumer has no schema of `{name}` in version {version}; add it with `Contract::schema`"
            ))),
        },
    }
    found
}

/// The messages of each operation with this action.
fn operations<'a>(document: &'a Value, action: &str) -> Vec<Vec<Message<'a>>> {
    let operations = document["operations"]
        .as_object()
        .into_iter()
        .flat_map(Map::values);
    let operations = operations.map(|it| resolve(document, it));
    let messages = |operation: &'a Value| {
        let channel = resolve(document, &operation["channel"]);
        // Without a list, an operation has all messages of its channel.
        let listed: Vec<_> = match operation["messages"].as_array() {
            Some(listed) => listed.iter().collect(),
            None => channel["messages"]
                .as_object()
                .into_iter()
                .flat_map(Map::values)
                .collect(),
        };
        let describe = |message| {
            let message = resolve(document, resolve(document, message));
            let content_type = message["contentType"]
                .as_str()
                .or_else(|| document["defaultContentType"].as_str());
            Message {
                name: message["name"].as_str(),
                address: channel["address"].as_str().unwrap_or_default(),
                version: message["x-event-version"].as_u64().unwrap_or(1),
                content_type: content_type.unwrap_or(media_type::JSON),
                payload: message.get("payload").map(|it| resolve(document, it)),
            }
        };
        listed.into_iter().map(describe).collect()
    };
    operations
        .filter(|it| it["action"] == action)
        .map(messages)
        .collect()
}

/// Follows a reference within the document.
fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    let target = value["$ref"]
        .as_str()
        .and_then(|path| path.strip_prefix('#'));
    target
        .and_then(|path| document.pointer(path))
        .unwrap_or(value)
}
