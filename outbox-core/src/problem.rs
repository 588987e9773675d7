//! The problems that health reports and overviews name.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    broker::DeadLetterId,
    component::Component,
    serde_time,
    text::{counted, rough},
};

/// A message that is retried is a problem after so many failures.
pub const STUCK_FAILURES: u32 = 3;
/// A message that is retried is a problem if its failures and its next delay together take this long.
pub const STUCK_TIME: Duration = Duration::from_secs(45);

/// Something that is wrong. The variants are in the order of their urgency.
///
/// As text, a problem is its [summary](Self::summary) and its [error](Self::error). As JSON, it is its fields and its
/// [code](Self::code). `since` is `None` if the time is not known.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Problem {
    /// The runtime could not start because of `error`, or has stopped.
    NotRunning { error: Option<String> },
    /// The tables are missing, or have another version.
    Schema { error: String },
    /// The database does not answer, or refuses statements.
    Database { error: String },
    /// The database refuses writes, as a standby does.
    DatabaseReadOnly,
    /// The relay or a handler waits for a lock that `holder` has: another session of the database.
    ///
    /// If `in_application` is set, the waiting connection belongs to the application. A handler may be using that connection.
    DatabaseLocked {
        holder: String,
        in_application: bool,
        table: Option<String>,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// The broker does not answer, or refuses requests.
    Broker { error: String },
    /// The state of `what` cannot be read, so it can have any problem.
    Unknown { what: String, error: String },
    /// Services of one database have different brokers for a target.
    BrokerConflict { error: String },
    /// The stream will delete `count` messages that wait for a consumer, the first one `at` this time.
    MessagesExpiring {
        consumer: String,
        count: u64,
        #[serde(with = "serde_time")]
        at: SystemTime,
        paused: bool,
    },
    /// The stream has deleted at least `count` messages before the consumer handled them.
    MessagesExpired {
        consumer: String,
        count: u64,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// A consumer that runs on every instance has given up `count` messages in one process, the last one within five minutes.
    MessagesSkipped {
        consumer: String,
        count: u64,
        error: String,
    },
    /// A consumer fails on every message.
    ConsumerFailing {
        consumer: String,
        error: String,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// A consumer fails on every message in `count` of its `total` processes, such as `host`. The others handle messages.
    ProcessesFailing {
        consumer: String,
        count: u64,
        total: u64,
        host: String,
        error: String,
    },
    /// A message may have crashed a process. All other handlers of the runtime wait while it runs.
    MessageIsolated { consumer: String, message_id: Uuid },
    /// In the last ten minutes, `count` processes have ended without a graceful stop.
    ProcessesCrashing { count: u64 },
    /// A process has neither stopped nor sent its heartbeat, and no other process does its work. `error` is a reason that
    /// the database shows.
    ProcessSilent {
        host: String,
        error: Option<String>,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// A relay cannot use its database or its broker.
    RelayError { target: String, error: String },
    /// No process has the lease of a target's relay. In an overview, `error` names the latest process if it has stopped and no other one runs.
    NoRelay {
        target: String,
        error: Option<String>,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// A schedule has no timer for its next period, because its statements fail or because no process has set one.
    ScheduleStalled {
        schedule: String,
        error: String,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// The stream of a subject takes no events.
    SubjectUnavailable {
        target: String,
        subject: String,
        error: String,
    },
    /// A consumer cannot use its database or its broker.
    ConsumerError { consumer: String, error: String },
    /// Later messages of `count` ordering keys wait for dead letters, such as `dead_letter`. Without a `consumer`, they
    /// are events of the outbox.
    KeysBlocked {
        consumer: Option<String>,
        count: u64,
        dead_letter: Option<DeadLetterId>,
    },
    /// Messages wait for a consumer that no process runs. `count` is `None` if the broker does not answer. With
    /// `looks_removed`, a later deploy of the service runs without the consumer.
    ConsumerInactive {
        consumer: String,
        count: Option<u64>,
        looks_removed: bool,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// The broker refuses events, such as one for `subject`. The relay retries them.
    EventsRefused {
        target: String,
        subject: String,
        error: String,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// A handler has been running for half of its time-out or for a minute, or its consumer has handled nothing for ten seconds.
    HandlerSlow {
        consumer: String,
        message_id: Uuid,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// `count` messages fail repeatedly, or wait for 45 seconds or more. `error` is the latest one.
    MessagesRetrying {
        consumer: String,
        count: u64,
        error: String,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// An operator has paused a component. `by` has the name and the reason. `error` is the consumer's latest one.
    Paused {
        component: Component,
        by: String,
        error: Option<String>,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// `count` messages of consumers are dead letters. `error` is that of the latest one.
    DeadMessages { count: u64, error: Option<String> },
    /// `count` events of the outbox are dead letters. `error` is that of one of them.
    DeadEvents { count: u64, error: Option<String> },
    /// An event has been waiting for more than a minute.
    OutboxLag {
        target: String,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// A message has been waiting for more than a minute, or for 20 seconds in a backlog that does not shrink. `count`
    /// messages are not handled yet.
    ConsumerLag {
        consumer: String,
        count: u64,
        trend: Option<Trend>,
        #[serde(with = "serde_time")]
        since: Option<SystemTime>,
    },
    /// A setting can cause duplicates or outages.
    Settings { error: String },
}

/// How a backlog compares with its peak of this minute and the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trend {
    /// It is above the peak.
    Growing,
    /// It is at least a tenth below the peak.
    Shrinking,
}

/// How a [`Problem`] affects messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Messages are dead letters or lost, or will be.
    Dead,
    /// Messages wait until an operator acts.
    Stuck,
    /// Messages wait, and can continue without an operator.
    Late,
    /// An operator has stopped the messages.
    Paused,
    /// The effect is not known.
    Unknown,
}

impl Problem {
    /// The name for alerts and scripts: that of the variant, such as `no-relay`.
    #[must_use]
    pub fn code(&self) -> String {
        let json = serde_json::to_value(self).unwrap_or_default();
        json["code"].as_str().unwrap_or("unknown").to_owned()
    }

    /// One sentence without the error. Names are between backticks.
    #[must_use]
    pub fn summary(&self) -> String {
        match self {
            Self::NotRunning { error: Some(_) } => "the runtime could not start".to_owned(),
            Self::NotRunning { error: None } => "the runtime is not running".to_owned(),
            Self::Schema { .. } => "the tables are missing or have another version".to_owned(),
            Self::Database { .. } => "the database is unavailable".to_owned(),
            Self::DatabaseReadOnly => "the database is read-only".to_owned(),
            Self::DatabaseLocked {
                holder,
                in_application,
                table,
                ..
            } => {
                let waiter = if *in_application {
                    "a handler or other code of the application waits"
                } else {
                    "messages wait"
                };
                let table = table.as_ref().map(|table| format!(" on `{table}`"));
                format!(
                    "{waiter} for a lock{} that {holder} has",
                    table.unwrap_or_default()
                )
            }
            Self::ProcessSilent { host, .. } => {
                format!(
                    "`{host}` sends no heartbeat: it has died, is frozen, or cannot connect or write \
                     to the database"
                )
            }
            Self::Broker { .. } => "the broker is unavailable".to_owned(),
            Self::Unknown { what, .. } => format!("the state of {what} is unknown"),
            Self::BrokerConflict { .. } => "two services disagree about a broker".to_owned(),
            Self::ProcessesCrashing { count } => {
                format!("{count} processes have crashed or were killed in the last ten minutes")
            }
            Self::RelayError { target, .. } => {
                format!("the relay of target `{target}` cannot publish")
            }
            Self::NoRelay { target, .. } => {
                format!(
                    "no relay is the leader for target `{target}`, so its events are not published"
                )
            }
            Self::ScheduleStalled { schedule, .. } => {
                format!("schedule `{schedule}` does not continue")
            }
            Self::SubjectUnavailable { subject, .. } => {
                format!("`{subject}` is unavailable and its events wait")
            }
            Self::EventsRefused { subject, .. } => {
                format!("the broker refuses events, such as one for `{subject}`")
            }
            Self::Paused { component, by, .. } => format!("{component} is paused by {by}"),
            Self::DeadEvents { count, .. } => {
                format!("{} could not be published", counted(*count, "event"))
            }
            Self::OutboxLag { target, .. } => {
                format!("events wait longer than a minute to be published to target `{target}`")
            }
            Self::Settings { .. } => "a setting is wrong".to_owned(),
            Self::MessagesExpiring { .. }
            | Self::MessagesExpired { .. }
            | Self::MessagesSkipped { .. }
            | Self::ConsumerFailing { .. }
            | Self::ProcessesFailing { .. }
            | Self::MessageIsolated { .. }
            | Self::ConsumerError { .. }
            | Self::KeysBlocked { .. }
            | Self::ConsumerInactive { .. }
            | Self::HandlerSlow { .. }
            | Self::MessagesRetrying { .. }
            | Self::DeadMessages { .. }
            | Self::ConsumerLag { .. } => self.consumer_summary(),
        }
    }

    fn consumer_summary(&self) -> String {
        let messages = |count: &u64| counted(*count, "message");
        match self {
            Self::MessagesExpiring {
                consumer,
                count,
                at,
                ..
            } => format!(
                "{} for consumer `{consumer}` will expire unhandled, the first in {}",
                messages(count),
                rough(at.duration_since(SystemTime::now()).unwrap_or_default())
            ),
            Self::MessagesExpired {
                consumer, count, ..
            } => format!(
                "consumer `{consumer}` has lost at least {} that expired unhandled",
                messages(count)
            ),
            Self::MessagesSkipped {
                consumer, count, ..
            } => {
                format!("consumer `{consumer}` has skipped {}", messages(count))
            }
            Self::ConsumerFailing { consumer, .. } => {
                format!("consumer `{consumer}` fails on every message")
            }
            Self::ProcessesFailing {
                consumer,
                count,
                total,
                host,
                ..
            } => format!(
                "consumer `{consumer}` fails on every message in {count} of {total} processes, such as `{host}`"
            ),
            Self::MessageIsolated {
                consumer,
                message_id,
            } => format!(
                "message {message_id} may have crashed a process, so all other handlers wait while consumer `{consumer}` runs it"
            ),
            Self::ConsumerError { consumer, .. } => format!("consumer `{consumer}` cannot work"),
            Self::KeysBlocked {
                consumer,
                count,
                dead_letter,
            } => {
                let keys = counted(*count, "ordering key");
                let place = consumer
                    .as_ref()
                    .map_or("the outbox".to_owned(), |name| format!("consumer `{name}`"));
                match dead_letter {
                    Some(id) if *count == 1 => format!("dead letter {id} blocks {keys} of {place}"),
                    _ => format!("dead letters block {keys} of {place}"),
                }
            }
            Self::ConsumerInactive {
                consumer, count, ..
            } => format!(
                "no process runs consumer `{consumer}`, which has {} to handle",
                count
                    .as_ref()
                    .map_or("an unknown number of messages".to_owned(), messages)
            ),
            Self::HandlerSlow {
                consumer,
                message_id,
                ..
            } => {
                format!(
                    "a handler of consumer `{consumer}` hangs or is slow, with message {message_id}"
                )
            }
            Self::MessagesRetrying {
                consumer, count, ..
            } => {
                format!("consumer `{consumer}` retries {}", messages(count))
            }
            Self::DeadMessages { count, .. } => format!("{} could not be handled", messages(count)),
            Self::ConsumerLag {
                consumer,
                count,
                trend,
                ..
            } => {
                let trend = match trend {
                    Some(Trend::Growing) => ", and its backlog grows",
                    Some(Trend::Shrinking) => ", and is catching up",
                    None => "",
                };
                format!(
                    "consumer `{consumer}` is behind by {}{trend}",
                    messages(count)
                )
            }
            _ => self.code(),
        }
    }

    /// The error of the database, the broker or the handler.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Schema { error }
            | Self::Database { error }
            | Self::Broker { error }
            | Self::Unknown { error, .. }
            | Self::BrokerConflict { error }
            | Self::ConsumerFailing { error, .. }
            | Self::ProcessesFailing { error, .. }
            | Self::RelayError { error, .. }
            | Self::ScheduleStalled { error, .. }
            | Self::SubjectUnavailable { error, .. }
            | Self::ConsumerError { error, .. }
            | Self::EventsRefused { error, .. }
            | Self::MessagesRetrying { error, .. }
            | Self::MessagesSkipped { error, .. }
            | Self::Settings { error } => Some(error),
            Self::NotRunning { error }
            | Self::ProcessSilent { error, .. }
            | Self::NoRelay { error, .. }
            | Self::Paused { error, .. }
            | Self::DeadMessages { error, .. }
            | Self::DeadEvents { error, .. } => error.as_deref(),
            _ => None,
        }
    }

    /// When the problem began, if that is known.
    #[must_use]
    pub const fn since(&self) -> Option<SystemTime> {
        match self {
            Self::MessagesExpired { since, .. }
            | Self::DatabaseLocked { since, .. }
            | Self::ProcessSilent { since, .. }
            | Self::ConsumerFailing { since, .. }
            | Self::NoRelay { since, .. }
            | Self::ScheduleStalled { since, .. }
            | Self::ConsumerInactive { since, .. }
            | Self::EventsRefused { since, .. }
            | Self::HandlerSlow { since, .. }
            | Self::MessagesRetrying { since, .. }
            | Self::Paused { since, .. }
            | Self::OutboxLag { since, .. }
            | Self::ConsumerLag { since, .. } => *since,
            _ => None,
        }
    }

    /// The consumer or relay that has the problem.
    #[must_use]
    pub fn component(&self) -> Option<Component> {
        match self {
            Self::MessagesExpiring { consumer, .. }
            | Self::MessagesExpired { consumer, .. }
            | Self::MessagesSkipped { consumer, .. }
            | Self::ConsumerFailing { consumer, .. }
            | Self::ProcessesFailing { consumer, .. }
            | Self::MessageIsolated { consumer, .. }
            | Self::ConsumerError { consumer, .. }
            | Self::KeysBlocked {
                consumer: Some(consumer),
                ..
            }
            | Self::ConsumerInactive { consumer, .. }
            | Self::HandlerSlow { consumer, .. }
            | Self::MessagesRetrying { consumer, .. }
            | Self::ConsumerLag { consumer, .. } => Some(Component::Consumer(consumer.clone())),
            Self::RelayError { target, .. }
            | Self::NoRelay { target, .. }
            | Self::SubjectUnavailable { target, .. }
            | Self::EventsRefused { target, .. }
            | Self::OutboxLag { target, .. } => Some(Component::Relay(target.clone())),
            Self::Paused { component, .. } => Some(component.clone()),
            _ => None,
        }
    }

    /// How the problem affects messages.
    #[must_use]
    pub const fn severity(&self) -> Severity {
        match self {
            Self::Unknown { .. } => Severity::Unknown,
            Self::Paused { .. } => Severity::Paused,
            Self::MessagesExpiring { .. }
            | Self::MessagesExpired { .. }
            | Self::MessagesSkipped { .. }
            | Self::ConsumerFailing { .. }
            | Self::ProcessesFailing { .. }
            | Self::DeadMessages { .. }
            | Self::DeadEvents { .. } => Severity::Dead,
            Self::MessageIsolated { .. }
            | Self::EventsRefused { .. }
            | Self::HandlerSlow { .. }
            | Self::MessagesRetrying { .. }
            | Self::OutboxLag { .. }
            | Self::ConsumerLag { .. }
            | Self::Settings { .. } => Severity::Late,
            _ => Severity::Stuck,
        }
    }

    /// Equal for two reports of the same problem, whose counts and errors can differ.
    #[doc(hidden)]
    #[must_use]
    pub fn identity(&self) -> (String, Option<Component>, Option<&str>) {
        let detail = match self {
            Self::Unknown { what: detail, .. }
            | Self::SubjectUnavailable {
                subject: detail, ..
            }
            | Self::Settings { error: detail } => detail.split(|c: char| c.is_ascii_digit()).next(),
            Self::ScheduleStalled { schedule, .. } => Some(schedule.as_str()),
            _ => None,
        };
        (self.code(), self.component(), detail)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary())?;
        self.error().map_or(Ok(()), |error| write!(f, ": {error}"))
    }
}
