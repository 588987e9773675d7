//! Describes the contract of a service: the events that the service publishes and handles. The format is an
//! [AsyncAPI](https://www.asyncapi.com) 3 document.
//!
//! Derive [`schemars::JsonSchema`](https://docs.rs/schemars) for the events. An event whose codec is not JSON is
//! described by its content type, without a schema. If a subject contains fields of the event, as
//! `shop.{tenant}.orders` does, they become the parameters of the AsyncAPI channel.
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

mod address;
mod alternatives;
mod compare;
mod references;
mod samples;
mod schemas;

use std::collections::BTreeMap;

use outbox_core::{internal::ServiceNeeds, media_type, wire};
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
    /// The operations by name. Each operation has its own messages, because two consumers can know different fields
    /// of one event.
    operations: BTreeMap<String, Operation>,
    binding: Binding,

    needs: ServiceNeeds,
    nats: Option<Value>,
}

/// The extension of the document with the service's consumers and subjects.
pub(crate) const NEEDS: &str = "x-outbox-needs";
pub(crate) use self::address::NATS;

/// The protocol binding of CloudEvents, which decides the names of the headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Binding {
    /// `ce-type`, for NATS and for the broker in the database.
    Nats,
    /// `ce_type`, for Kafka.
    Kafka,
    /// `cloudEvents_type`, for RabbitMQ.
    Amqp,
}

impl Binding {
    fn header(self, attribute: &str) -> String {
        let prefix = match self {
            Self::Nats => "ce-",
            Self::Kafka => "ce_",
            Self::Amqp => "cloudEvents_",
        };
        format!("{prefix}{attribute}")
    }
}

/// An AsyncAPI operation: the service publishes one type of event, or one of its consumers handles one type.
#[derive(Debug, Clone)]
struct Operation {
    direction: OperationDirection,
    subject: &'static str,
    /// The type of the event. `None` if the handler takes `Json` or `Bytes`.
    event_type: Option<&'static str>,
    versions: BTreeMap<u16, VersionFormat>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OperationDirection {
    Send,
    Receive,
}

impl OperationDirection {
    /// Returns the value of the operation's `action` in an AsyncAPI document.
    const fn action(self) -> &'static str {
        match self {
            Self::Send => "send",
            Self::Receive => "receive",
        }
    }
}

/// The format of the payload in one version of an event.
#[derive(Debug, Clone)]
struct VersionFormat {
    content_type: &'static str,
    schema: Option<Value>,
}

impl Contract {
    /// Creates a contract without events. `version` is the version of the service.
    pub fn new(service: impl Into<String>, version: impl Into<String>) -> Self {
        Self {
            service: service.into(),
            version: version.into(),
            operations: BTreeMap::new(),
            binding: Binding::Nats,
            needs: ServiceNeeds::default(),
            nats: None,
        }
    }

    /// Creates a contract with all handlers of a runtime.
    ///
    /// Add the [`schema`](Self::schema) of each event that the handlers take. [`misfits`] reports a missing schema.
    /// A runtime does not know which events its service [publishes](Self::publishes), so add those events too.
    pub fn of(runtime: &Runtime, version: impl Into<String>) -> Self {
        let (service, handlers) = runtime.handled_messages();
        let (needs, broker) = runtime.needs();
        let binding = match broker.kind.as_str() {
            "Kafka" => Binding::Kafka,
            "RabbitMQ" => Binding::Amqp,
            _ => Binding::Nats,
        };
        let mut contract = Self {
            binding,
            needs,
            ..Self::new(service, version)
        };
        for handler in handlers {
            let operation = contract.operation(
                OperationDirection::Receive,
                handler.consumer,
                handler.event_type,
                handler.subject,
            );
            operation.add_versions(handler.versions);
        }
        contract
    }

    /// Names the headers as this binding does. The default is that of the runtime's broker, or else that of NATS.
    pub const fn binding(mut self, binding: Binding) -> Self {
        self.binding = binding;
        self
    }

    /// Adds the streams, the namespace, the domain and the prefixes of the service's builder, for `outbox provision` and
    /// `outbox permissions`. The contract gets no address and no credentials.
    #[cfg(feature = "nats")]
    #[cfg_attr(docsrs, doc(cfg(feature = "nats")))]
    pub fn nats(mut self, builder: &crate::nats::JetStreamBuilder) -> Self {
        self.nats = Some(builder.to_layout());
        self
    }

    /// Adds the schema of one version of an event to the handlers that are already in the contract. A handler that has
    /// a schema for this version keeps its schema.
    ///
    /// Also call this method for each older version that a handler converts with `upcast_from`.
    pub fn schema<E: IntegrationEvent + JsonSchema>(mut self) -> Self {
        let handlers = self.operations.values_mut().filter(|operation| {
            operation.direction == OperationDirection::Receive
                && operation.event_type == Some(E::TYPE)
        });
        for operation in handlers {
            if let Some(format) = operation.versions.get_mut(&E::VERSION)
                && format.schema.is_none()
            {
                format.schema = schema::<E>(SchemaSettings::draft07());
            }
            // The runtime knows only the subject with wildcards, such as `shop.*.orders`. The event's template also has
            // the names of the parameters, as in `shop.{tenant}.orders`.
            if operation.subject == E::SUBJECT {
                operation.subject = E::SUBJECT_TEMPLATE;
            }
        }
        self
    }

    /// Declares that the service publishes the event `E`.
    pub fn publishes<E: IntegrationEvent + JsonSchema>(self) -> Self {
        self.sends::<E>(schema::<E>(SchemaSettings::draft07().for_serialize()))
    }

    /// Leaves out the handlers of an event that only this service publishes and handles, such as a deadline, the event of a
    /// schedule, or a job. The event needs no `JsonSchema`.
    pub fn private<E: IntegrationEvent>(mut self) -> Self {
        self.operations
            .retain(|_, operation| operation.event_type != Some(E::TYPE));
        self.needs.publishes.push(E::SUBJECT.to_owned());
        self
    }

    /// Declares that `consumer` handles the event `E`. Prefer [`of`](Self::of), which takes all handlers from a
    /// runtime, so that none is forgotten.
    pub fn handles<E: IntegrationEvent + JsonSchema>(self, consumer: &str) -> Self {
        self.receives::<E>(consumer, schema::<E>(SchemaSettings::draft07()))
    }

    /// Declares that the service publishes an event that has no `JsonSchema`, such as an event in Protobuf.
    ///
    /// [`misfits`] compares the subject, the version and the content type, and reports that it cannot check the fields.
    pub fn publishes_without_schema<E: IntegrationEvent>(self) -> Self {
        self.sends::<E>(None)
    }

    /// Declares that `consumer` handles an event that has no `JsonSchema`, such as an event in Protobuf.
    ///
    /// [`misfits`] compares the subject, the version and the content type, and reports that it cannot check the fields.
    pub fn handles_without_schema<E: IntegrationEvent>(self, consumer: &str) -> Self {
        self.receives::<E>(consumer, None)
    }

    fn sends<E: IntegrationEvent>(mut self, schema: Option<Value>) -> Self {
        self.needs.publishes.push(E::SUBJECT.to_owned());
        let operation = self.operation(
            OperationDirection::Send,
            "publish",
            Some(E::TYPE),
            E::SUBJECT_TEMPLATE,
        );
        operation.set_version::<E>(schema);
        self
    }

    fn receives<E: IntegrationEvent>(mut self, consumer: &str, schema: Option<Value>) -> Self {
        self.needs.add_handler::<E>(consumer);
        let operation = self.operation(
            OperationDirection::Receive,
            consumer,
            Some(E::TYPE),
            E::SUBJECT_TEMPLATE,
        );
        operation.add_versions(wire::readable_versions::<E>());
        operation.set_version::<E>(schema);
        self
    }

    /// Finds or adds an operation. The operation's name begins with `prefix`, which is a consumer's name or `publish`.
    fn operation(
        &mut self,
        direction: OperationDirection,
        prefix: &str,
        event_type: Option<&'static str>,
        subject: &'static str,
    ) -> &mut Operation {
        let event = event_type.unwrap_or(subject);
        let mut name = format!("{}.{}", identifier(prefix), identifier(event));
        // Two operations can get one name: a consumer can have several handlers of a type, and `identifier` can map
        // different names to one. The later operation gets a suffix, so that the two are not merged.
        let is_other = |existing: &Operation| {
            existing.direction != direction
                || existing.event_type != event_type
                || existing.subject != subject
        };
        while self.operations.get(&name).is_some_and(is_other) {
            name.push('_');
        }
        self.operations.entry(name).or_insert_with(|| Operation {
            direction,
            subject,
            event_type,
            versions: BTreeMap::new(),
        })
    }

    /// Returns the contract as an AsyncAPI 3 document. An operation has one message per version of its event.
    #[must_use]
    pub fn document(&self) -> Value {
        let mut channels = Map::new();
        let mut messages = Map::new();
        let mut operations = Map::new();
        for (name, operation) in &self.operations {
            let address = format!(
                "{}{}",
                address::prefix(self.nats.as_ref()),
                operation.subject
            );
            let id = channel_id(&channels, operation.subject, &address);
            let channel = channels
                .entry(id.clone())
                .or_insert_with(|| json!({ "address": address, "messages": {} }));
            for parameter in address::parameters(operation.subject) {
                let description = format!("The event's `{parameter}`.");
                channel["parameters"][parameter] = json!({ "description": description });
            }
            let mut references = Vec::new();
            for (name, message) in operation.messages(name, self.binding) {
                channel["messages"][name.as_str()] =
                    json!({ "$ref": format!("#/components/messages/{name}") });
                references.push(json!({ "$ref": format!("#/channels/{id}/messages/{name}") }));
                messages.insert(name, message);
            }
            let definition = json!({
                "action": operation.direction.action(),
                "channel": { "$ref": format!("#/channels/{id}") },
                "messages": references,
            });
            operations.insert(name.clone(), definition);
        }
        let mut document = json!({
            "asyncapi": "3.0.0",
            "info": { "title": self.service, "version": self.version },
            "defaultContentType": "application/json",
            "channels": channels,
            "operations": operations,
            "components": { "messages": messages },
            NEEDS: self.needs,
        });
        if let Some(nats) = &self.nats {
            document[NATS] = nats.clone();
        }
        document
    }
}

impl Operation {
    /// Adds versions without a schema, each with its content type. A version that the operation already has stays
    /// unchanged.
    fn add_versions(&mut self, versions: Vec<(u16, &'static str)>) {
        for (version, content_type) in versions {
            let format = VersionFormat {
                content_type,
                schema: None,
            };
            self.versions.entry(version).or_insert(format);
        }
    }

    /// Adds or replaces the version `E::VERSION`.
    fn set_version<E: IntegrationEvent>(&mut self, schema: Option<Value>) {
        let content_type = E::content_type(E::VERSION);
        self.versions.insert(
            E::VERSION,
            VersionFormat {
                content_type,
                schema,
            },
        );
    }

    /// Returns the entries of the document's `messages` for this operation, one per version. The newest version has
    /// the operation's `name`, and older versions have a suffix such as `.v1`.
    fn messages(&self, name: &str, binding: Binding) -> Vec<(String, Value)> {
        let Some(event_type) = self.event_type else {
            return vec![(name.to_owned(), json!({}))];
        };
        let newest_first = self.versions.iter().rev().enumerate();
        let entries = newest_first.map(|(age, (version, format))| {
            let name = match age {
                0 => name.to_owned(),
                _ => format!("{name}.v{version}"),
            };
            let mut message = message(event_type, *version, format.content_type, binding);
            if let Some(schema) = &format.schema {
                message["payload"] = schema.clone();
                references::make_absolute(&mut message["payload"], &name);
            }
            (name, message)
        });
        entries.collect()
    }
}

/// Returns the key of the channel of `subject`. The key gets a suffix if another subject has the same [`identifier`].
fn channel_id(channels: &Map<String, Value>, subject: &str, address: &str) -> String {
    let mut id = identifier(subject);
    while channels
        .get(&id)
        .is_some_and(|channel| channel["address"] != address)
    {
        id.push('_');
    }
    id
}

/// Replaces each character that AsyncAPI does not allow in a name with an underscore.
fn identifier(name: &str) -> String {
    name.replace(
        |c: char| !c.is_ascii_alphanumeric() && !".-_".contains(c),
        "_",
    )
}

/// Generates the JSON Schema of an event, and lists in it the sample values that the schema allows but the Rust type
/// `E` cannot decode.
///
/// Returns `None` if the event's content type is not JSON, because the schema would not describe the payload.
fn schema<E: IntegrationEvent + JsonSchema>(settings: SchemaSettings) -> Option<Value> {
    if !media_type::is_same(E::content_type(E::VERSION), media_type::JSON) {
        return None;
    }
    // Subschemas are inlined, so only a recursive type keeps references.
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
    if !refused.is_empty()
        && let Some(schema) = schema.as_object_mut()
    {
        schema.insert(samples::REFUSED.to_owned(), refused.into());
    }
    Some(schema)
}

/// Describes one version of an event and its CloudEvents headers as an AsyncAPI message, without the payload.
fn message(event_type: &str, version: u16, content_type: &str, binding: Binding) -> Value {
    let text = json!({ "type": "string" });
    let attributes = [
        ("specversion", true, json!({ "const": "1.0" })),
        ("id", true, json!({ "type": "string", "format": "uuid" })),
        ("source", true, text.clone()),
        ("type", true, json!({ "const": event_type })),
        (
            "time",
            false,
            json!({ "type": "string", "format": "date-time" }),
        ),
        // A message without this header has version 1.
        (
            "eventversion",
            version != 1,
            json!({ "const": version.to_string() }),
        ),
        ("partitionkey", false, text),
    ];
    let required = attributes.iter().filter(|(_, is_required, _)| *is_required);
    let required = Vec::from_iter(required.map(|(name, ..)| binding.header(name)));
    let mut properties =
        Map::from_iter(attributes.map(|(name, _, schema)| (binding.header(name), schema)));
    // The other bindings have the protocol's own place for the content type.
    if binding == Binding::Nats {
        properties.insert(
            binding.header("datacontenttype"),
            json!({ "const": content_type }),
        );
    }
    json!({
        "name": event_type,
        "contentType": content_type,
        "headers": { "type": "object", "required": required, "properties": properties },
        "x-event-version": version,
    })
}
