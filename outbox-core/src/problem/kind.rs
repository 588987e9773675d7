//! The kinds and severities of problems.

use serde::{Deserialize, Serialize};

/// What a [`Problem`](super::Problem) has observed. The variants are in the order of their urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// The broker no longer has messages that a consumer may not have handled. It lasts until an operator acknowledges it.
    MessagesLost,
    /// There are dead letters, or later messages of their ordering keys wait for them.
    DeadLetters,
    /// The stream will soon delete messages that wait for a consumer.
    MessagesExpiring,
    /// An overview finds no tables, or tables of another version.
    Schema,
    /// An overview cannot read the database.
    Database,
    /// An overview cannot read the broker.
    Broker,
    /// The database says that statements wait, for example for a lock or a standby.
    DatabaseWait,
    /// An operation of outbox fails: a call of the application, the relay, a consumer, a schedule, or maintenance.
    OperationFailing,
    /// Most attempts of a consumer fail in a process.
    HandlersFailing,
    /// Work waits and no process does it, or a process sends no heartbeat.
    NoProcess,
    /// Work waits and has a process, but does not move.
    Stalled,
    /// A setting can cause duplicates or outages.
    Settings,
    /// An operator has paused a consumer or a relay.
    Paused,
    /// Messages wait for another attempt.
    Retrying,
    /// Work has been waiting for more than a minute, and moves.
    Behind,
    /// A part of the state cannot be read, or a newer version of outbox reports another kind.
    #[serde(other)]
    Unknown,
}

impl ProblemKind {
    pub(crate) fn code(self) -> String {
        let json = serde_json::to_value(self).unwrap_or_default();
        json.as_str().unwrap_or("unknown").to_owned()
    }

    pub(super) const fn severity(self, is_notice: bool) -> Severity {
        match self {
            _ if is_notice => Severity::Notice,
            Self::MessagesLost | Self::DeadLetters | Self::MessagesExpiring => Severity::Critical,
            _ => Severity::Error,
        }
    }
}

/// How urgent a [`Problem`](super::Problem) is. The most urgent one is the first.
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
