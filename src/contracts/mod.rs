//! The contract of a service: which events it publishes and handles, as an [AsyncAPI](https://www.asyncapi.com) 3 document.
//!
//! Derive [`schemars::JsonSchema`](https://docs.rs/schemars) for the events. An event whose codec is not JSON is described by its content
//! type, without a schema. The fields of a subject are the parameters of its channel.
//!
//! ```
//! use outbox::{IntegrationEvent, contracts::Contract};
//! use schemars::JsonSchema;
//! use serde::{Deserialize, Serialize};
//!
//! /// A customer has ordered something.
//! #[derive(Serialize, Deserialize, JsonSchema, IntegrationEvent)]
//! #[event(subject = "shop.orders.placed", key = order_id)]
//! struct OrderPlaced { order_id: u64 }
//!
//! let shop = Contract::new("shop", "1.0.0").publishes::<OrderPlaced>().document();
//! let mails = Contract::new("mails", "2.1.0").handles::<OrderPlaced>("confirmations").document();
//! assert_eq!(shop["channels"]["shop.orders.placed"]["address"], "shop.orders.placed");
//! assert!(outbox::contracts::misfits(&shop, &mails).is_empty());
//! ```

pub(crate) mod address;
mod alternatives;
mod compare;
mod samples;
mod schemas;

use std::collections::BTreeMap;

use outbox_core::{media_type, wire};
use schemars::{JsonSchema, generate::SchemaSettings};
use serde_json::{Map, Value, json};

use crate::{IntegrationEvent, Runtime};

pub use self::compare::{misfits, misfits_among};

/// The events that a service publishes and handles.
#[derive(Debug, Clone)]
#[must_use = "call `document()`"]
pub struct Contract {
    service: String,
    version: String,
    /// By their names. Each has its own messages: consumers can know different parts of an event.
    operations: BTreeMap<String, Operation>,
}

#[derive(Debug, Clone)]
struct Operation {
    action: &'static str,
    subject: &'static str,
    /// `None` for a handler of `Json` or `Bytes`.
    event_type: Option<&'static str>,
    /// The content type and the schema of each version.
    versions: BTreeMap<u16, (&'static str, Option<Value>)>,
}

impl Contract {
    /// A contract without events, with the service's version.
    pub fn new(service: impl Into<String>, version: impl Into<String>) -> Self {
        Self {
            service: service.into(),
            version: version.into(),
            operations: BTreeMap::new(),
        }
    }

    /// A contract with all handlers of a runtime. Add the [`schema`](Self::schema) of each event that they take: [`misfits`] reports a
    /// missing one. A runtime does not know which events its service [publishes](Self::publishes).
    pub fn of(runtime: &Runtime, version: impl Into<String>) -> Self {
        let (service, handlers) = runtime.handled_messages();
        let mut contract = Self::new(service, version);
        for it in handlers {
            contract.operation(
                "receive",
                it.consumer,
                it.event_type,
                it.subject,
                it.versions,
            );
        }
        contract
    }

    /// Describes the fields of one version of an event, for the handlers that are already in the contract and have no such schema yet.
    /// Also call it for each older version that they convert with `upcast_from`.
    pub fn schema<E: IntegrationEvent + JsonSchema>(mut self) -> Self {
        let operations = self.operations.values_mut();
        for operation in
            operations.filter(|it| it.action == "receive" && it.event_type == Some(E::TYPE))
        {
            if let Some((_, payload @ None)) = operation.versions.get_mut(&E::VERSION) {
                *payload = schema::<E>(SchemaSettings::draft07());
            }
            if operation.subject == E::SUBJECT {
                operation.subject = E::SUBJECT_TEMPLATE;
            }
        }
        self
    }

    /// The service publishes this event.
    pub fn publishes<E: IntegrationEvent + JsonSchema>(self) -> Self {
        self.sends::<E>(schema::<E>(SchemaSettings::draft07().for_serialize()))
    }

    /// A consumer of the service handles this event. Prefer [`of`](Self::of), which cannot forget a handler.
    pub fn handles<E: IntegrationEvent + JsonSchema>(self, consumer: &str) -> Self {
        self.receives::<E>(consumer, schema::<E>(SchemaSettings::draft07()))
    }

    /// The service publishes this event, which has no `JsonSchema`, such as one in Protobuf. [`misfits`] compares its subject,
    /// version and content type, and reports that it cannot tell about the fields.
    pub fn publishes_without_schema<E: IntegrationEvent>(self) -> Self {
        self.sends::<E>(None)
    }

    /// The same for an event that a consumer of the service handles.
    pub fn handles_without_schema<E: IntegrationEvent>(self, consumer: &str) -> Self {
        self.receives::<E>(consumer, None)
    }

    fn sends<E: IntegrationEvent>(mut self, schema: Option<Value>) -> Self {
        let operation = self.operation(
            "send",
            "publish",
            Some(E::TYPE),
            E::SUBJECT_TEMPLATE,
            Vec::new(),
        );
        operation
            .versions
            .insert(E::VERSION, (E::content_type(E::VERSION), schema));
        self
    }

    fn receives<E: IntegrationEvent>(mut self, consumer: &str, schema: Option<Value>) -> Self {
        let versions = wire::readable_versions::<E>();
        let operation = self.operation(
            "receive",
            consumer,
            Some(E::TYPE),
            E::SUBJECT_TEMPLATE,
            versions,
        );
        operation
            .versions
            .insert(E::VERSION, (E::content_type(E::VERSION), schema));
        self
    }

    /// Finds or adds an operation, and adds versions without schemas to it.
    fn operation(
        &mut self,
        action: &'static str,
        by: &str,
        event_type: Option<&'static str>,
        subject: &'static str,
        versions: Vec<(u16, &'static str)>,
    ) -> &mut Operation {
        let mut name = format!(
            "{}.{}",
            identifier(by),
            identifier(event_type.unwrap_or(subject))
        );
        // One consumer can have several handlers of a type, and different names can have one identifier.
        let is_other = |it: &Operation| {
            (it.action, it.event_type, it.subject) != (action, event_type, subject)
        };
        while self.operations.get(&name).is_some_and(is_other) {
            name.push('_');
        }
        let operation = self.operations.entry(name).or_insert_with(|| Operation {
            action,
            subject,
            event_type,
            versions: BTreeMap::new(),
        });
        for (version, content_type) in versions {
            operation
                .versions
                .entry(version)
                .or_insert((content_type, None));
        }
        operation
    }

    /// The contract as an AsyncAPI 3 document. An operation has one message per version.
    #[must_use]
    pub fn document(&self) -> Value {
        let (mut channels, mut messages, mut operations) = (Map::new(), Map::new(), Map::new());
        for (name, operation) in &self.operations {
            let mut id = identifier(operation.subject);
            while channels
                .get(&id)
                .is_some_and(|it: &Value| it["address"] != operation.subject)
            {
                id.push('_');
            }
            let channel = channels
                .entry(id.clone())
                .or_insert_with(|| json!({ "address": operation.subject, "messages": {} }));
            for parameter in address::parameters(operation.subject) {
                let description = format!("The event's `{parameter}`.");
                channel["parameters"][parameter] = json!({ "description": description });
            }
            let mut references = Vec::new();
            for (name, message) in operation.messages(name) {
                channel["messages"][name.as_str()] =
                    json!({ "$ref": format!("#/components/messages/{name}") });
                references.push(json!({ "$ref": format!("#/channels/{id}/messages/{name}") }));
                messages.insert(name, message);
            }
            let definition = json!({
                "action": operation.action,
                "channel": { "$ref": format!("#/channels/{id}") },
                "messages": references,
            });
            operations.insert(name.clone(), definition);
        }
        json!({
            "asyncapi": "3.0.0",
            "info": { "title": self.service, "version": self.version },
            "defaultContentType": "application/json",
            "channels": channels,
            "operations": operations,
            "components": { "messages": messages },
        })
    }
}

impl Operation {
    /// The messages with their names. The newest version has the name of the operation.
    fn messages(&self, name: &str) -> Vec<(String, Value)> {
        let Some(event_type) = self.event_type else {
            return vec![(name.to_owned(), json!({}))];
        };
        let versions = self.versions.iter().rev().enumerate();
        let named = versions.map(|(age, (version, (content_type, schema)))| {
            let mut message = message(event_type, *version, content_type);
            if let Some(schema) = schema {
                message["payload"] = schema.clone();
            }
            match age {
                0 => (name.to_owned(), message),
                _ => (format!("{name}.v{version}"), message),
            }
        });
        named.collect()
    }
}

/// AsyncAPI allows only some characters in names.
fn identifier(name: &str) -> String {
    name.replace(
        |c: char| !c.is_ascii_alphanumeric() && !".-_".contains(c),
        "_",
    )
}

/// `None` for another format than JSON, which the schema would not describe.
fn schema<E: IntegrationEvent + JsonSchema>(settings: SchemaSettings) -> Option<Value> {
    if !media_type::is_same(E::content_type(E::VERSION), media_type::JSON) {
        return None;
    }
    // Only a recursive type keeps references. They are relative to its schema.
    let generate = |settings: SchemaSettings| {
        let settings = settings.with(|settings| {
            settings.inline_subschemas = true;
            settings.meta_schema = None;
        });
        settings
            .into_generator()
            .into_root_schema_for::<E>()
            .to_value()
    };
    let mut schema = generate(settings);
    let refused = samples::refused::<E>(&generate(SchemaSettings::draft07()));
    if let Some(schema) = schema.as_object_mut().filter(|_| !refused.is_empty()) {
        schema.insert(samples::REFUSED.to_owned(), refused.into());
    }
    Some(schema)
}

fn message(event_type: &str, version: u16, content_type: &str) -> Value {
    let text = json!({ "type": "string" });
    json!({
        "name": event_type,
        "contentType": content_type,
        "headers": {
            "type": "object",
            "required": ["ce-specversion", "ce-id", "ce-source", "ce-type"],
            "properties": {
                "ce-specversion": { "const": "1.0" },
                "ce-id": { "type": "string", "format": "uuid" },
                "ce-source": text,
                "ce-type": { "const": event_type },
                "ce-time": { "type": "string", "format": "date-time" },
                "ce-eventversion": { "const": version.to_string() },
                "ce-partitionkey": text,
            },
        },
        "x-event-version": version,
    })
}
