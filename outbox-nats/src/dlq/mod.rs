//! Maintains the DLQ: one stream per service, with a copy of each dead letter for other NATS clients. The dead letter
//! itself is a row in the database, and the copy only follows that row.
//!
//! In the subjects, `<prefix>` contains the namespace and the service.
//!
//! | subject | holds |
//! |---|---|
//! | `<prefix>.letter.<key>` | the original's headers and body, and `outbox-` headers that describe the failure |
//! | `<prefix>.letter.<key>.body` | the original's headers and body, if the letter is too large for one message |
//!
//! The `<key>` is `<consumer>.<stream>.<sequence>.<stored at>`.
//!
//! The stream keeps one message per subject, and refuses a second. So a publish that is repeated after a crash or a
//! lost response creates no duplicate.

mod letter;
mod owner;
mod store;
mod subjects;

use outbox_core::broker::BrokerError;
use serde::{Deserialize, Serialize};
use serde_json::json;

use self::subjects::DlqSubjects;
use crate::{
    api::{Api, ApiError},
    scope::NatsScope,
    stream::spec::StreamSpec,
    topology::Topology,
};

/// The builder's settings for dead-letter streams.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DeadLetterOptions {
    pub(crate) stream: String,
    pub(crate) prefix: String,
    pub(crate) replicas: Option<u8>,
    pub(crate) max_bytes: Option<u64>,
}

/// The dead-letter stream of one service.
#[derive(Debug, Clone)]
pub(crate) struct Dlq {
    pub(crate) api: Api,
    scope: NatsScope,
    pub(crate) stream: String,
    subjects: DlqSubjects,
    spec: StreamSpec,
    topology: Topology,
}

impl Dlq {
    pub(crate) fn new(
        api: Api,
        scope: &NatsScope,
        options: &DeadLetterOptions,
        topology: Topology,
    ) -> Self {
        let mut stream = options.stream.clone();
        let mut prefix = options.prefix.clone();
        if let Some(service) = scope.service() {
            stream = format!("{stream}_{service}");
            prefix = format!("{prefix}.{service}");
        }
        let subjects = DlqSubjects(scope.namespace.subject(&prefix));
        let mut spec = StreamSpec::new(stream, [DlqSubjects(prefix).all()])
            .setting("max_msgs_per_subject", json!(1))
            .setting("discard", json!("new"))
            .setting("discard_new_per_subject", json!(true))
            .within(scope);
        if let Some(replicas) = options.replicas {
            spec = spec.replicas(replicas);
        }
        if let Some(bytes) = options.max_bytes {
            spec = spec.max_bytes(bytes);
        }
        Self {
            api,
            scope: scope.clone(),
            stream: spec.name.clone(),
            subjects,
            spec,
            topology,
        }
    }

    /// Returns the filter of a consumer's dead letters.
    pub(crate) fn subjects_of(&self, consumer: &str) -> String {
        format!("{}.letter.{consumer}.>", self.subjects.0)
    }

    fn failed(&self, what: &str, error: &ApiError) -> BrokerError {
        error.while_doing(format_args!("{what} in stream `{}`", self.stream))
    }
}
