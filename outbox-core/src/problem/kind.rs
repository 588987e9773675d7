//! This module defines the kinds and severities of problems.

use serde::{Deserialize, Serialize};

/// What a [`Problem`](super::Problem) has observed. The variants are in the order of their urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// The broker no longer has messages that a consumer may not have handled. The problem lasts until an operator
    /// acknowledges the loss.
    MessagesLost,
    /// The operators' overview finds none of outbox's tables, or tables of another version.
    Schema,
    /// The operators' overview cannot read the database.
    Database,
    /// The operators' overview cannot read the broker.
    Broker,
    /// The database says that statements wait, for example for a lock or for a standby database server.
    DatabaseWait,
    /// An operation of outbox fails: a call of the application, the relay, a consumer, a schedule, or maintenance.
    OperationFailing,
    /// Most attempts of a consumer fail in a process.
    HandlersFailing,
    /// Events or messages wait and no process runs their relay or consumer, or a process sends no heartbeat.
    NoProcess,
    /// Events or messages wait, and their relay or consumer runs but makes no progress.
    Stalled,
    /// The stream will soon delete messages that wait for a consumer.
    MessagesExpiring,
    /// There are dead letters, or later messages of their ordering keys wait for them.
    DeadLetters,
    /// A setting can cause duplicates or outages.
    Settings,
    /// An operator has paused a consumer or a relay.
    Paused,
    /// Messages wait for another attempt.
    Retrying,
    /// Events or messages have been waiting for more than a minute, although their relay or consumer makes progress.
    Behind,
    /// A consumer has read messages again, a relay has published lost events again, or a new consumer has started on a
    /// stream whose beginning is gone. The problem is always a notice, and ends after an hour.
    StreamHistory,
    /// A part of the state cannot be read, or a newer version of outbox reports another kind.
    #[serde(other)]
    Unknown,
}

impl ProblemKind {
    pub(crate) fn code(self) -> String {
        let json = serde_json::to_value(self).unwrap_or_default();
        json.as_str().unwrap_or("unknown").to_owned()
    }

    /// Returns the severity that a problem of this kind has, unless it is only a notice.
    pub(super) const fn severity(self) -> Severity {
        match self {
            Self::MessagesLost | Self::DeadLetters | Self::MessagesExpiring => Severity::Critical,
            Self::StreamHistory => Severity::Notice,
            _ => Severity::Error,
        }
    }
}

/// How urgent a [`Problem`](super::Problem) is. The variants are ordered from the most urgent to the least urgent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Severity {
    /// Messages are lost or dead, or will be lost.
    Critical,
    /// A person must act.
    Error,
    /// No action is needed yet.
    Notice,
}
