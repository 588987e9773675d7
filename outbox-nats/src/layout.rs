//! The names and streams that a service has in NATS, as a contract stores them.

use outbox_core::broker::BrokerInfo;
use serde::{Deserialize, Serialize};

use crate::{api::JsonSettings, dlq::DeadLetterOptions, stream::spec::StreamSpec};

/// The settings of a builder that a contract stores. They have no address and no secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) domain: Option<String>,
    pub(crate) namespace: Option<String>,
    pub(crate) inbox_prefix: Option<String>,
    pub(crate) streams: Vec<LaidOutStream>,
    pub(crate) dead_letters: DeadLetterOptions,
    /// Whether the service has `Topology::Verify`, if a contract says so.
    pub(crate) verifies: Option<bool>,
    /// Whether a contract says that the service requires TLS.
    #[serde(default)]
    pub(crate) requires_tls: bool,
}

/// A [`StreamSpec`] before it gets its namespace.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LaidOutStream {
    name: String,
    subjects: Vec<String>,
    settings: JsonSettings,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            domain: None,
            namespace: None,
            inbox_prefix: None,
            streams: Vec::new(),
            verifies: None,
            requires_tls: false,
            dead_letters: DeadLetterOptions {
                stream: "OUTBOX_DLQ".to_owned(),
                prefix: "outbox.dlq".to_owned(),
                replicas: None,
                max_bytes: None,
            },
        }
    }
}

impl Layout {
    /// Returns the names with which the commands find the service's consumers and dead letters.
    pub(crate) fn describe(&self) -> BrokerInfo {
        let mut info = BrokerInfo::new("NATS JetStream");
        info.namespace.clone_from(&self.namespace);
        let options = [
            ("domain", self.domain.as_ref()),
            ("dead_letter_stream", Some(&self.dead_letters.stream)),
            ("dead_letter_prefix", Some(&self.dead_letters.prefix)),
            ("inbox_prefix", self.inbox_prefix.as_ref()),
        ];
        let given =
            |(name, value): (&str, Option<&String>)| Some((name.to_owned(), value?.clone()));
        info.settings = options.into_iter().filter_map(given).collect();
        info
    }
}

impl From<StreamSpec> for LaidOutStream {
    fn from(spec: StreamSpec) -> Self {
        Self {
            name: spec.name,
            subjects: spec.subjects,
            settings: spec.settings,
        }
    }
}

impl LaidOutStream {
    pub(crate) fn into_spec(self) -> StreamSpec {
        let mut spec = StreamSpec::new(self.name, self.subjects);
        spec.settings = self.settings;
        spec
    }
}
