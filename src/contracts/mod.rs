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
mod compare;

use std::collections::BTreeMap;

use outbox_core::media_type;
use schemars::{JsonSchema, generate::SchemaSettings};
use serde_json::{Map, Value, json};

pub use self::compare::misfits;
use crate::IntegrationEvent;

/// The events that a service publishes and handles.
#[derive(Debug, Clone)]
#[must_use = "call `document()`"]
pub struct Contract {
    service: String,
    version: String,
    /// By the names of the operations. Each has its own message: consumers can know different parts of an event.
    operations: BTreeMap<String, Operation>,
}

#[derive(Debug, Clone)]
struct Operation {
    action: &'static str,
    subject: &'static str,
    message: Value,
}

impl Contract {
    /// A contract of a service, with the service's version.
    pub fn new(service: impl Into<String>, version: impl Into<String>) -> Self {
        Self {
            service: service.into(),
            version: version.into(),
            operations: BTreeMap::new(),
        }
    }

    /// The service publishes this event.
    pub fn publishes<E: IntegrationEvent + JsonSchema>(self) -> Self {
        let payload = schema::<E>(SchemaSettings::draft07().for_serialize());
        self.with::<E>("send", "publish", &payload)
    }

    /// A consumer of the service handles this event.
    pub fn handles<E: IntegrationEvent + JsonSchema>(self, consumer: &str) -> Self {
        self.with::<E>("receive", consumer, &schema::<E>(SchemaSettings::draft07()))
    }

    /// The service publishes this event, which has no `JsonSchema`, such as one in Protobuf. [`misfits`] compares its subject,
    /// version and content type, but not its fields.
    pub fn publishes_without_schema<E: IntegrationEvent>(self) -> Self {
        self.with::<E>("send", "publish", &json!({}))
    }

    /// The same for an event that a consumer of the service handles.
    pub fn handles_without_schema<E: IntegrationEvent>(self, consumer: &str) -> Self {
        self.with::<E>("receive", consumer, &json!({}))
    }

    fn with<E: IntegrationEvent>(
        mut self,
        action: &'static str,
        by: &str,
        payload: &Value,
    ) -> Self {
        let name = format!("{}.{}", identifier(by), identifier(E::TYPE));
        let operation = Operation {
            action,
            subject: E::SUBJECT_TEMPLATE,
            message: message::<E>(payload),
        };
        self.operations.insert(name, operation);
        self
    }

    /// The contract as an AsyncAPI 3 document.
    #[must_use]
    pub fn document(&self) -> Value {
        let mut channels = Map::new();
        let mut messages = Map::new();
        let mut operations = Map::new();
        for (name, operation) in &self.operations {
            let id = identifier(operation.subject);
            let channel = channels
                .entry(id.clone())
                .or_insert_with(|| json!({ "address": operation.subject, "messages": {} }));
            for parameter in address::parameters(operation.subject) {
                let description = format!("The event's `{parameter}`.");
                channel["parameters"][parameter] = json!({ "description": description });
            }
            channel["messages"][name.as_str()] =
                json!({ "$ref": format!("#/components/messages/{name}") });
            messages.insert(name.clone(), operation.message.clone());
            let definition = json!({
                "action": operation.action,
                "channel": { "$ref": format!("#/channels/{id}") },
                "messages": [{ "$ref": format!("#/channels/{id}/messages/{name}") }],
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

/// AsyncAPI allows only some characters in names.
fn identifier(name: &str) -> String {
    name.replace(
        |c: char| !c.is_ascii_alphanumeric() && !".-_".contains(c),
        "_",
    )
}

/// Empty for another format than JSON, which the schema would not describe.
fn schema<E: IntegrationEvent + JsonSchema>(settings: SchemaSettings) -> Value {
    if !media_type::is_same(E::content_type(E::VERSION), media_type::JSON) {
        return json!({});
    }
    // References would not be found inside the document.
    let settings = settings.with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    settings
        .into_generator()
        .into_root_schema_for::<E>()
        .to_value()
}

fn message<E: IntegrationEvent>(payload: &Value) -> Value {
    let text = json!({ "type": "string" });
    json!({
        "name": E::TYPE,
        "contentType": E::content_type(E::VERSION),
        "headers": {
            "type": "object",
            "required": ["ce-specversion", "ce-id", "ce-source", "ce-type"],
            "properties": {
                "ce-specversion": { "const": "1.0" },
                "ce-id": { "type": "string", "format": "uuid" },
                "ce-source": text,
                "ce-type": { "const": E::TYPE },
                "ce-time": { "type": "string", "format": "date-time" },
                "ce-eventversion": { "const": E::VERSION.to_string() },
                "ce-partitionkey": text,
            },
        },
        "payload": payload,
        "x-event-version": E::VERSION,
    })
}
