//! The prefix that separates the subjects, streams and durables of systems on one NATS account.

use std::sync::Arc;

use outbox_core::broker::{BrokerError, BrokerErrorKind};
use serde_json::Value;

use crate::api::{JsonSettings, metadata};

/// The key of the namespace in the metadata of streams and durables.
pub(crate) const KEY: &str = "outbox.namespace";
/// The header that has the namespace of a published message. A subject does not show whether its first token is one.
pub(crate) const HEADER: &str = "outbox-namespace";

/// A namespace, or none. Without a namespace, all methods return names and subjects unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Namespace(Option<Arc<str>>);

impl Namespace {
    pub(crate) fn new(name: Option<&str>) -> Result<Self, BrokerError> {
        let allowed = |name: &str| {
            name.len() <= 64
                && name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        };
        match name {
            Some(name) if !allowed(name) => Err(BrokerError::new(
                BrokerErrorKind::Configuration,
                format!(
                    "namespace {name:?} is not allowed: it must be 1 to 64 ASCII letters, digits, `-` and `_`, and begin \
                     with a letter or a digit"
                ),
            )),
            _ => Ok(Self(name.map(Arc::from))),
        }
    }

    pub(crate) fn get(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// The subject or filter on the server.
    pub(crate) fn subject(&self, subject: &str) -> String {
        self.join('.', subject)
    }

    /// The name of a stream or a durable on the server.
    pub(crate) fn name(&self, name: &str) -> String {
        self.join('_', name)
    }

    fn join(&self, separator: char, rest: &str) -> String {
        match self.get() {
            Some(namespace) => format!("{namespace}{separator}{rest}"),
            None => rest.to_owned(),
        }
    }

    /// The subject without the namespace; `None` if the subject is outside the namespace.
    pub(crate) fn strip<'a>(&self, subject: &'a str) -> Option<&'a str> {
        match self.get() {
            Some(namespace) => subject.strip_prefix(namespace)?.strip_prefix('.'),
            None => Some(subject),
        }
    }

    /// The subject as the application knows it.
    pub(crate) fn plain(&self, subject: &str) -> String {
        self.strip(subject).unwrap_or(subject).to_owned()
    }

    /// The namespace that a stream records, if it is another one.
    pub(crate) fn other<'a>(&self, settings: &'a JsonSettings) -> Option<&'a str> {
        metadata::get(settings, KEY).filter(|theirs| Some(*theirs) != self.get())
    }

    /// Puts the namespace in front of the stream names and subjects in a stream's settings.
    pub(crate) fn apply(&self, settings: &mut JsonSettings) {
        for (field, value) in settings {
            match field.as_str() {
                "mirror" => self.source(value),
                "sources" => each(value).for_each(|source| self.source(source)),
                "subject_transform" | "republish" => self.transform(value),
                _ => {}
            }
        }
    }

    fn source(&self, source: &mut Value) {
        self.prefix(source, "name", '_');
        self.prefix(source, "filter_subject", '.');
        if let Some(transforms) = source.get_mut("subject_transforms") {
            each(transforms).for_each(|transform| self.transform(transform));
        }
    }

    fn transform(&self, transform: &mut Value) {
        let (Some(fields), Some(_)) = (transform.as_object_mut(), self.get()) else {
            return;
        };
        // No source means all subjects. The destination's `>` must not repeat the namespace.
        let source = fields.get("src").and_then(Value::as_str);
        let source = self.subject(source.filter(|source| !source.is_empty()).unwrap_or(">"));
        fields.insert("src".to_owned(), source.into());
        self.prefix(transform, "dest", '.');
    }

    fn prefix(&self, object: &mut Value, field: &str, separator: char) {
        if let Some(Value::String(text)) = object.get_mut(field)
            && !text.is_empty()
        {
            *text = self.join(separator, text);
        }
    }
}

fn each(list: &mut Value) -> impl Iterator<Item = &mut Value> {
    list.as_array_mut().into_iter().flatten()
}
