//! Adds and removes the namespace: a prefix that separates the subjects, streams and durables of systems on one NATS
//! account.

use std::sync::Arc;

use outbox_core::broker::{BrokerError, BrokerErrorKind};
use serde_json::Value;

use crate::api::{JsonSettings, metadata};

/// The key of the namespace in the metadata of streams and durables.
pub(crate) const KEY: &str = "outbox.namespace";
/// The header with the namespace of a published message. It is needed because a subject does not show whether its first
/// token is a namespace.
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

    /// Returns a subject or a filter as the server knows it, with the namespace.
    pub(crate) fn subject(&self, subject: &str) -> String {
        self.join('.', subject)
    }

    /// Returns the name that a stream or a durable has on the server.
    pub(crate) fn name(&self, name: &str) -> String {
        self.join('_', name)
    }

    fn join(&self, separator: char, rest: &str) -> String {
        match self.get() {
            Some(namespace) => format!("{namespace}{separator}{rest}"),
            None => rest.to_owned(),
        }
    }

    /// Returns the subject without the namespace, or `None` if the subject is outside the namespace.
    pub(crate) fn strip<'a>(&self, subject: &'a str) -> Option<&'a str> {
        match self.get() {
            Some(namespace) => subject.strip_prefix(namespace)?.strip_prefix('.'),
            None => Some(subject),
        }
    }

    /// Returns the subject without the namespace. A subject outside the namespace is returned unchanged.
    pub(crate) fn plain(&self, subject: &str) -> String {
        self.strip(subject).unwrap_or(subject).to_owned()
    }

    /// Returns the namespace that a stream's settings record, if it differs from this namespace.
    pub(crate) fn other<'a>(&self, settings: &'a JsonSettings) -> Option<&'a str> {
        metadata::get(settings, KEY).filter(|recorded| Some(*recorded) != self.get())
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
        if self.get().is_none() {
            return;
        }
        let Some(fields) = transform.as_object_mut() else {
            return;
        };
        // A missing `src` means `>`, all subjects. It becomes `<namespace>.>`. Otherwise the wildcard would capture the
        // namespace too, and the destination, which gets the prefix below, would contain the namespace twice.
        let given = fields.get("src").and_then(Value::as_str);
        let source = self.subject(given.filter(|source| !source.is_empty()).unwrap_or(">"));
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

/// Returns whether `subject` matches only `filters` that begin with a wildcard. Such a filter also matches the subjects of other
/// namespaces.
pub(crate) fn is_matched_by_accident(filters: &[String], subject: &str) -> bool {
    let mut matching = filters
        .iter()
        .filter(|filter| outbox_core::subject::matches(filter, subject))
        .peekable();
    matching.peek().is_some() && matching.all(|filter| filter.starts_with(['*', '>']))
}
