//! The DLQ: one stream per service, with a copy of each dead letter for other NATS clients. The row in the database is the truth.
//!
//! `<prefix>` has the namespace and the service.
//!
//! | subject | holds |
//! |---|---|
//! | `<prefix>.letter.<consumer>.<stream>.<sequence>.<stored at>` | a dead letter: the original's headers and body, and `outbox-` headers that say what happened |
//! | the same with `.body` after it | headers and body of a letter that is too large for one message |
//!
//! The stream keeps one message a subject and refuses a second, so a step that is repeated after a
//! crash or a lost answer is recognised.

mod letter;
mod owner;
mod store;
mod subjects;

use outbox_core::broker::BrokerError;
use serde_json::json;

use self::subjects::{DlqKey, DlqSubjects};
use crate::{
    api::{Api, ApiError},
    scope::ServiceScope,
    stream::spec::StreamSpec,
    topology::Topology,
};

/// The builder's settings for dead-letter streams.
#[derive(Debug, Clone)]
pub(crate) struct DeadLetterOptions {
    pub(crate) stream: String,
    pub(crate) prefix: String,
    pub(crate) replicas: Option<u8>,
    pub(crate) max_bytes: Option<u64>,
}

/// The dead-letter queue.
#[derive(Debug, Clone)]
pub(crate) struct Dlq {
    pub(crate) api: Api,
    scope: ServiceScope,
    pub(crate) stream: String,
    subjects: DlqSubjects,
    spec: StreamSpec,
    topology: Topology,
}

impl Dlq {
    pub(crate) fn new(
        api: Api,
        scope: &ServiceScope,
        options: &DeadLetterOptions,
        topology: Topology,
    ) -> Self {
        let DeadLetterOptions { stream, prefix, .. } = options;
        let (stream, prefix) = match scope.service() {
            Some(service) => (format!("{stream}_{service}"), format!("{prefix}.{service}")),
            None => (stream.clone(), prefix.clone()),
        };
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

    /// A subject to which the consumer must have the permission to publish, if it reads this stream. No letter has it.
    pub(crate) fn example(&self, consumer: &str, stream: &str) -> String {
        let (consumer, stream) = (consumer.to_owned(), stream.to_owned());
        let stored_at = time::OffsetDateTime::UNIX_EPOCH;
        let key = DlqKey {
            consumer,
            stream,
            sequence: 0,
            stored_at,
        };
        self.subjects.letter(&key)
    }

    fn failed(&self, what: &str, error: &ApiError) -> BrokerError {
        error.while_doing(format_args!("{what} in stream `{}`", self.stream))
    }
}
