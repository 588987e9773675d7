//! Replays of many dead letters. They are stored, so that another process can continue them.

use std::{
    future::Future,
    time::{Duration, SystemTime},
};

use serde::Serialize;
use uuid::Uuid;

use super::audit::{AuditKey, AuditStore, AuditedMessage};
use crate::{error::StoreError, serde_time};

/// A replay that runs in the background. Its dead letters are the messages of its entry in the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct Replay {
    /// Its number: that of its entry in the audit log.
    pub id: i64,
    /// The operator who started it.
    pub operator: String,
    /// The operator's reason.
    pub reason: String,
    /// Its dead letters, such as `dead letters of shipping`.
    pub subject: String,
    /// When it was started.
    #[serde(with = "serde_time")]
    pub started_at: SystemTime,
    /// The [kind](crate::broker::BrokerInfo::kind) of the broker that has numbered its dead letters.
    #[serde(skip)]
    pub broker: String,
    /// How many dead letters are replayed first, as a test. Zero after they have succeeded.
    pub canary: u32,
    /// The canary's dead letters come after this position.
    #[serde(skip)]
    pub canary_after: u64,
    /// The most dead letters that are replayed per second.
    pub per_second: u32,
    /// The number of dead letters in its plan.
    pub planned: u64,
    /// How many were replayed.
    pub replayed: u64,
    /// How many were gone when their turn came.
    pub skipped: u64,
    /// Whether it runs.
    pub state: ReplayState,
    /// How long ago it last replayed a dead letter, or changed its state.
    #[serde(with = "serde_time")]
    pub idle: Duration,
}

impl Replay {
    /// How many dead letters have had their turn.
    #[must_use]
    pub const fn position(&self) -> u64 {
        self.replayed + self.skipped
    }
}

/// Whether a replay runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplayState {
    /// It runs, or waits for a process that continues it.
    Running,
    /// All dead letters have had their turn.
    Done,
    /// It has stopped for this reason, and can be resumed. The other dead letters are unchanged.
    Stopped(String),
}

/// A replayed dead letter, with its rows in the inbox and the attempt log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct ReplayProgress {
    /// The dead letter.
    pub message: AuditedMessage,
    /// Whether the consumer has handled it.
    pub handled: bool,
    /// How often it has failed since.
    pub attempts: u32,
    /// The last error.
    pub last_error: Option<String>,
}

/// Keeps replays. All methods concern the store's service.
///
/// # Errors
///
/// Each method returns an error if the database is unavailable or refuses a statement.
#[allow(clippy::missing_errors_doc, reason = "the trait describes them")]
pub trait ReplayStore: AuditStore {
    /// Adds a running replay.
    fn start_replay(&self, replay: &Replay) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// The running replays and some of the latest other ones, the latest first.
    fn replays(&self) -> impl Future<Output = Result<Vec<Replay>, StoreError>> + Send;

    /// Reserves a running replay for one process, for as long as `length`. Returns `false` if another process has it.
    fn claim_replay(
        &self,
        id: i64,
        process: Uuid,
        length: Duration,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Stores the progress of a replay, unless another process has it now. A stopped replay stays stopped.
    fn save_replay(
        &self,
        replay: &Replay,
        process: Uuid,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Stops a running replay for this reason. Returns `false` if it does not run.
    fn stop_replay(
        &self,
        id: i64,
        reason: &str,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Continues a stopped replay. If its canary has not succeeded, the next dead letters are a new canary. Returns `false`
    /// if it is not stopped.
    fn resume_replay(&self, id: i64) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// The replayed dead letters after a position, in the order of their positions.
    fn replay_progress(
        &self,
        after: AuditKey,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<ReplayProgress>, StoreError>> + Send;
}
