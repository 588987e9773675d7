//! This module defines the entries with which the runtimes of all services describe themselves in the database.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::process_status::ProcessStatus;
use crate::{
    broker::BrokerInfo,
    message::{headers::Headers, route::Route, subject, wire, wire_message::WireMessage},
    serde_time, tenant,
};

/// A runtime that runs, or that ran.
///
/// The entry of an ended runtime is deleted after an hour, unless it is the latest one of its service or of one of its
/// consumers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Process {
    /// The runtime's id, which is new for each start.
    pub id: Uuid,
    /// The name of the runtime's service.
    pub service: String,
    /// The runtime's host, version, brokers and consumers.
    pub description: ProcessDescription,
    /// The time at which the runtime started, by the database's clock.
    #[serde(with = "serde_time")]
    pub started_at: SystemTime,
    /// The age of the runtime's last heartbeat. A runtime sends a heartbeat every 20 seconds, and when it stops.
    #[serde(with = "serde_time")]
    pub heartbeat_age: Duration,
    /// Whether the runtime has stopped gracefully.
    pub stopped: bool,
    /// The latest problem that the runtime has reported with a heartbeat. The problem can be over.
    pub last_error: Option<String>,
    /// The runtime's state at its last heartbeat. The state is empty for the processes of other services.
    pub status: ProcessStatus,
}

impl Process {
    #[doc(hidden)]
    #[must_use]
    pub fn new(
        id: Uuid,
        service: String,
        description: ProcessDescription,
        started_at: SystemTime,
    ) -> Self {
        Self {
            id,
            service,
            description,
            started_at,
            heartbeat_age: Duration::ZERO,
            stopped: false,
            last_error: None,
            status: ProcessStatus::default(),
        }
    }

    /// Returns whether the runtime runs: it has not stopped, and its last heartbeat is less than 50 seconds old.
    #[must_use]
    pub fn is_live(&self) -> bool {
        !self.stopped && self.heartbeat_age < Duration::from_secs(50)
    }

    /// Returns the runtime's consumer with this name.
    #[must_use]
    pub fn consumer(&self, name: &str) -> Option<&ConsumerDescription> {
        let mut consumers = self.description.consumers.iter();
        consumers.find(|consumer| consumer.name == name)
    }
}

/// The settings of a runtime. They contain no credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProcessDescription {
    /// The runtime's host and process, such as `web-1, process 17`.
    pub host: String,
    /// The service's [version](../struct.BusBuilder.html#method.version).
    pub version: Option<String>,
    /// The service's [environment](../struct.BusBuilder.html#method.environment).
    pub environment: Option<String>,
    /// The version of outbox.
    pub outbox_version: String,
    /// The runtime's targets. The first target is that of the runtime's bus, and the consumers read from that target's
    /// broker.
    pub targets: Vec<TargetDescription>,
    /// The ordinary consumers. All runtimes with such a consumer divide its messages among them.
    pub consumers: Vec<ConsumerDescription>,
    /// The consumers that run [on every instance](crate::Consumer::on_every_instance). They end with the runtime.
    pub instance_consumers: Vec<ConsumerDescription>,
    /// The names of the runtime's schedules, each with a hash of the expression, the time zone and the event.
    pub schedules: BTreeMap<String, Uuid>,
    /// Whether the runtime records its consumers' subjects in `outbox_consumer`. Version 0.1 does not.
    #[doc(hidden)]
    pub records_subjects: bool,
    /// Whether the runtime writes the record of its service. Version 0.2 does not.
    #[doc(hidden)]
    pub has_record: bool,
}

impl ProcessDescription {
    /// Returns the targets whose broker the runtime publishes to, or reads from.
    #[doc(hidden)]
    pub fn used_targets(&self) -> impl Iterator<Item = &TargetDescription> {
        let reads = !self.consumers.is_empty() || !self.instance_consumers.is_empty();
        let targets = self.targets.iter().enumerate();
        targets
            .filter(move |(index, target)| target.relay || *index == 0 && reads)
            .map(|(_, target)| target)
    }
}

/// A target of a runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TargetDescription {
    /// The target's name.
    pub name: String,
    /// The broker that the target's events go to.
    pub broker: BrokerInfo,
    /// Whether the runtime has a relay for the target, as leader or standby.
    pub relay: bool,
    /// Whether the relay holds back the later events of an ordering key after one of its events has become a dead
    /// letter.
    pub dead_blocks_key: bool,
}

/// A consumer of a runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each flag is an option of `Consumer`, in JSON that older builds read"
)]
pub struct ConsumerDescription {
    /// The consumer's name.
    pub name: String,
    /// The subjects of the events that the consumer's handlers take.
    pub subjects: Vec<String>,
    /// The consumer's handlers.
    pub handlers: Vec<HandlerDescription>,
    /// Whether the consumer handles the messages of each ordering key one after the other.
    pub ordered: bool,
    /// Whether the consumer runs [without an inbox](crate::Consumer::without_inbox).
    pub without_inbox: bool,
    /// Whether single messages [fail in normal operation](crate::Consumer::tolerate_failures).
    pub tolerates_failures: bool,
    /// How many messages or batches the runtime handles at the same time.
    pub concurrency: usize,
    /// Whether the consumer runs only the newest of the waiting messages of a key and type.
    pub latest_per_key: bool,
    /// How many messages of one key all runtimes handle at the same time, if the consumer has such a limit.
    pub concurrency_per_key: Option<u32>,
    /// How many messages of one tenant all runtimes handle at the same time, if the consumer has such a limit.
    pub concurrency_per_tenant: Option<u32>,
    /// The header that names a message's tenant, if that is not `tenant`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant_header: Option<String>,
    /// How many messages all runtimes handle at the same time, if the consumer has such a limit.
    pub global_concurrency: Option<u32>,
    /// The least time between two calls of all runtimes, if the consumer has a rate limit.
    #[serde(with = "serde_time")]
    pub call_interval: Option<Duration>,
    /// How long the broker waits for an acknowledgement or a heartbeat.
    #[serde(with = "serde_time")]
    pub ack_wait: Duration,
    /// Whether the consumer has a `moved_from`.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub declares_move: bool,
}

impl ConsumerDescription {
    /// Returns a text that differs between two builds if one cannot find the other's messages in the inbox.
    pub(crate) fn key_scheme(&self) -> String {
        if self.without_inbox {
            return "no inbox".to_owned();
        }
        let with_ids = self.handlers.iter().filter(|handler| handler.computes_ids);
        let mut routes =
            Vec::from_iter(with_ids.filter_map(|handler| {
                handler.subject.as_deref().or(handler.event_type.as_deref())
            }));
        routes.sort_unstable();
        routes.join(" ")
    }

    /// Describes each limit that holds across the consumer's processes, such as `4 at once per tenant`.
    #[must_use]
    pub fn limits(&self) -> Vec<String> {
        let latest = self
            .latest_per_key
            .then(|| "only the latest per key".to_owned());
        let numbers = [
            (self.concurrency_per_key, "per key"),
            (self.concurrency_per_tenant, "per tenant"),
            (self.global_concurrency, "in all processes"),
        ];
        let numbers = numbers
            .into_iter()
            .filter_map(|(slots, scope)| Some(format!("{} at once {scope}", slots?)));
        latest.into_iter().chain(numbers).collect()
    }

    /// Returns whether a message can wait for other messages of its key or tenant.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_chains(&self) -> bool {
        self.ordered
            || self.latest_per_key
            || self.concurrency_per_key.is_some()
            || self.concurrency_per_tenant.is_some()
    }

    /// Returns whether one of the consumer's handlers takes a message with this type and subject.
    #[doc(hidden)]
    #[must_use]
    pub fn takes(&self, event_type: &str, subject: &str) -> bool {
        self.handler(event_type, subject).is_some()
    }

    /// Returns whether the consumer subscribes to a message with this type and subject, and has a handler for it.
    #[doc(hidden)]
    #[must_use]
    pub fn receives(&self, event_type: &str, subject: &str) -> bool {
        let mut filters = self.subjects.iter();
        self.takes(event_type, subject) && filters.any(|filter| subject::matches(filter, subject))
    }

    /// Returns the handler that gets a message with this type and subject. The most specific handler is listed first.
    #[doc(hidden)]
    #[must_use]
    pub fn handler(&self, event_type: &str, subject: &str) -> Option<&HandlerDescription> {
        let mut handlers = self.handlers.iter();
        handlers.find(|handler| handler.route().takes(event_type, subject))
    }

    /// Returns the tenant of a message, as the consumer reads it.
    #[doc(hidden)]
    #[must_use]
    pub fn tenant_of<'a>(&self, message: &'a WireMessage) -> Option<&'a str> {
        self.tenant_in(
            &wire::event_type(message),
            &message.subject,
            &message.headers,
        )
    }

    /// Works like [`tenant_of`](Self::tenant_of), with the parts of a message.
    #[doc(hidden)]
    #[must_use]
    pub fn tenant_in<'a>(
        &self,
        event_type: &str,
        subject: &'a str,
        headers: &'a Headers,
    ) -> Option<&'a str> {
        let token = self
            .handler(event_type, subject)
            .and_then(|handler| handler.tenant_token);
        wire::tenant(subject, token, headers, self.tenant_name())
    }

    /// Returns the name of the subject's field and of the header that have the tenant.
    #[doc(hidden)]
    #[must_use]
    pub fn tenant_name(&self) -> &str {
        self.tenant_header
            .as_deref()
            .unwrap_or(tenant::DEFAULT_NAME)
    }
}

/// A handler of a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent, in JSON that older builds read"
)]
pub struct HandlerDescription {
    /// The name of the handler's function.
    pub name: String,
    /// The type of the handler's events. `None` if the handler takes `Json` or `Bytes`.
    pub event_type: Option<String>,
    /// The `subject` in the handler's attribute.
    pub subject: Option<String>,
    /// The subject that the handler's event declares, with `*` for each field. `None` if the handler names its own
    /// `subject`, or an older version of outbox has described the handler.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_subject: Option<String>,
    /// After how many failed attempts a message becomes a dead letter.
    pub max_attempts: u32,
    /// The time-out of one attempt.
    #[serde(with = "serde_time")]
    pub timeout: Duration,
    /// The name of the saga that the handler takes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saga: Option<String>,
    /// Whether the handler takes a request, and does not reply.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_observes: bool,
    /// Whether the handler answers its message, at once or later.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replies: bool,
    /// Whether the handler has an `id` function. Its messages then have other ids in the consumer than in the broker.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub computes_ids: bool,
    /// The index of the subject's token that names the tenant, from 0. `None` if the subject has no tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant_token: Option<usize>,
}

impl HandlerDescription {
    /// Describes the messages that the handler takes: their type, their subject, or both.
    #[must_use]
    pub fn takes(&self) -> String {
        self.route().to_string()
    }

    /// Returns whether a build before release 0.1 has described the handler, and so has left out `saga` and `replies`.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_of_early_build(&self) -> bool {
        self.subject.is_none() && self.event_subject.is_none()
    }

    pub(crate) fn route(&self) -> Route<'_> {
        Route {
            event_type: self.event_type.as_deref(),
            filter: self.subject.as_deref(),
        }
    }
}

/// Returns this host and process, such as `web-1, process 17`. Containers have the host's name in `HOSTNAME`.
#[must_use]
pub fn this_host() -> &'static str {
    static HOST: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        let configured =
            std::env::var("HOSTNAME").or_else(|_| std::fs::read_to_string("/etc/hostname"));
        let name: String = configured
            .unwrap_or_default()
            .trim()
            .chars()
            .take(200)
            .collect();
        match name.as_str() {
            "" => format!("process {}", std::process::id()),
            name => format!("{name}, process {}", std::process::id()),
        }
    });
    &HOST
}
