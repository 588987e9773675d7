//! Defines [`StreamSpec`], with which an application describes a stream that it needs.

use std::time::Duration;

use outbox_core::subject::covers;
use serde_json::{Value, json};

use crate::{
    api::{JsonSettings, metadata},
    namespace::Namespace,
    scope::NatsScope,
};

/// A stream that the application needs.
///
/// A new stream has file storage, no limits, `discard: new` and a duplicate window of two minutes, unless you change these
/// settings. It has three replicas if the cluster has room for them, and otherwise one. With `discard: new`, a full stream refuses new events, and they wait in the outbox. If
/// the stream exists already, only the settings that you change here are compared.
///
/// ```
/// use std::time::Duration;
/// # extern crate outbox_nats as outbox;
/// use outbox::StreamSpec;
///
/// // Five days are less than the default retention of the inbox.
/// let stream = StreamSpec::new("SHOP", ["shop.>"]).max_age(Duration::from_hours(5 * 24));
/// # let _ = stream;
/// ```
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub struct StreamSpec {
    pub(crate) name: String,
    pub(crate) subjects: Vec<String>,
    pub(crate) settings: JsonSettings,
    pub(super) namespace: Namespace,
    /// The metadata that outbox writes into a new stream, such as its namespace and its owner. Unlike `settings`, this
    /// metadata is not compared with an existing stream.
    stamp: JsonSettings,
}

impl StreamSpec {
    /// Creates the settings of a stream that carries `subjects`. Wildcards are allowed.
    ///
    /// If the stream copies other streams, with the [setting](Self::setting) `mirror` or `sources`, list the subjects
    /// that it copies. Consumers of these subjects then read the copy, not the original stream.
    pub fn new<S: Into<String>>(
        name: impl Into<String>,
        subjects: impl IntoIterator<Item = S>,
    ) -> Self {
        Self {
            name: name.into(),
            subjects: subjects.into_iter().map(Into::into).collect(),
            settings: JsonSettings::new(),
            namespace: Namespace::default(),
            stamp: JsonSettings::new(),
        }
    }

    /// The number of servers that store the stream. With this setting, a cluster without room for them is an error.
    pub fn replicas(self, replicas: u8) -> Self {
        self.set("num_replicas", json!(replicas))
    }

    /// The maximum age of messages. Older ones are deleted, even if no consumer has handled them.
    pub fn max_age(self, age: Duration) -> Self {
        self.set("max_age", nanos(age))
    }

    /// The maximum size of the stream in bytes. When it is full, new events wait in the outbox. Zero means no limit.
    pub fn max_bytes(self, bytes: u64) -> Self {
        self.set("max_bytes", limit(bytes))
    }

    /// How long the server remembers message ids, to drop a message that is published twice. At most
    /// [`max_age`](Self::max_age). The server needs about 230 bytes of memory per message.
    pub fn duplicate_window(self, window: Duration) -> Self {
        self.set("duplicate_window", nanos(window))
    }

    /// Sets any other field of the server's stream configuration by its JSON name.
    ///
    /// outbox refuses a stream that can lose unhandled events, unless this method asks for that: `storage: memory`,
    /// `retention: interest`, `discard: old` with a limit, and `max_msgs_per_subject`.
    pub fn setting(self, name: &str, value: Value) -> Self {
        self.set(name, value)
    }

    fn set(mut self, name: &str, value: Value) -> Self {
        self.settings.insert(name.to_owned(), value);
        self
    }

    pub(crate) fn asks_for(&self, field: &str, value: &Value) -> bool {
        self.settings.get(field) == Some(value)
    }

    /// Returns the stream as the server has it: in the scope's namespace, and with the scope's owner.
    pub(crate) fn within(mut self, scope: &NatsScope) -> Self {
        let namespace = &scope.namespace;
        self.name = namespace.name(&self.name);
        for subject in &mut self.subjects {
            *subject = namespace.subject(subject);
        }
        namespace.apply(&mut self.settings);
        scope.stamp(&mut self.stamp, None);
        self.namespace = namespace.clone();
        self
    }

    /// Returns the maximum age of messages, if the application has set one.
    pub(crate) fn age(&self) -> Option<Duration> {
        let age = self.settings.get("max_age").and_then(Value::as_u64);
        age.filter(|age| *age > 0).map(Duration::from_nanos)
    }

    /// Returns whether the stream copies other streams, as a mirror or with sources.
    pub(crate) fn copies(&self) -> bool {
        ["mirror", "sources"]
            .iter()
            .any(|field| self.settings.contains_key(*field))
    }

    /// Returns whether the stream carries every subject that `filter` matches.
    pub(crate) fn carries(&self, filter: &str) -> bool {
        self.subjects.iter().any(|subject| covers(subject, filter))
    }

    pub(super) fn for_creation(&self) -> JsonSettings {
        let mut settings = JsonSettings::new();
        settings.insert("name".to_owned(), json!(self.name));
        if !self.copies() {
            settings.insert("subjects".to_owned(), json!(self.subjects));
        }
        settings.insert("storage".to_owned(), json!("file"));
        settings.insert("retention".to_owned(), json!("limits"));
        settings.insert("discard".to_owned(), json!("new"));
        // The server refuses replicas for such a stream (`checkStreamCfg` in its `stream.go`).
        let is_async = self
            .settings
            .get("persist_mode")
            .is_some_and(|mode| mode == "async");
        settings.insert(
            "num_replicas".to_owned(),
            json!(if is_async { 1 } else { 3 }),
        );
        for limit in [
            "max_consumers",
            "max_msgs",
            "max_bytes",
            "max_msgs_per_subject",
            "max_msg_size",
        ] {
            settings.insert(limit.to_owned(), json!(-1));
        }
        settings.extend(self.settings.clone());
        metadata::copy(&self.stamp, &mut settings);
        settings
    }
}

/// Converts a limit to the server's form, in which -1 means no limit.
fn limit(most: u64) -> Value {
    json!(match i64::try_from(most) {
        Ok(0) => -1,
        Ok(most) => most,
        Err(_) => i64::MAX,
    })
}

pub(crate) fn nanos(duration: Duration) -> Value {
    json!(u64::try_from(duration.as_nanos()).unwrap_or(i64::MAX as u64))
}

/// Returns the age at which a stream with these settings deletes a message.
pub(crate) fn max_age(settings: &JsonSettings) -> Option<Duration> {
    settings
        .get("max_age")?
        .as_u64()
        .filter(|age| *age > 0)
        .map(Duration::from_nanos)
}
