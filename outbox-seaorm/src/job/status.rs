//! Reads the status of one message from the timers, the attempt log, the dead letters, the inbox and `outbox_job`.

use std::{collections::BTreeMap, fmt, time::SystemTime};

use outbox_core::{broker::DeadReason, error::StoreError, store::in_source};
use sea_orm::DbErr;
use serde::{Serialize, de::DeserializeOwned};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, sql},
        index_scan::unindexed,
        rows::SqlRow,
        tenant::{and_fits, differs_in},
    },
    inbox::{checkpoint::CHECKPOINT, discard::can_yield, replaced::REPLACED},
    outbox::cancellation::{ALL_CONSUMERS, MARK, REPUBLISHED},
};

const READ: &str = "read the status of a message";

/// The state of a message in one consumer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum JobState {
    /// The event was published with a delay, which has not passed.
    Scheduled,
    /// outbox has no record of the message. The message waits, or runs in a handler with a transaction. Or the id is
    /// wrong, the consumer does not take the message, or the inbox has forgotten it.
    #[default]
    Pending,
    /// A handler without a transaction runs the message.
    Running,
    /// An attempt has failed, and another one follows.
    Retrying,
    /// The handler has succeeded.
    Done,
    /// A newer message of the key has [replaced](outbox_core::Consumer::latest_per_key) the message.
    Replaced,
    /// The message is a dead letter.
    Dead,
    /// The message was cancelled, or an operator has discarded it. It commits no further effect.
    Cancelled,
}

impl JobState {
    /// Reads the columns `is_done` and `is_replaced`, which a query has computed from a row of the inbox.
    pub(crate) fn of_inbox_row(row: SqlRow<'_>) -> Result<Self, DbErr> {
        Ok(if row.get("is_done")? {
            Self::Done
        } else if row.get("is_replaced")? {
            Self::Replaced
        } else {
            Self::Cancelled
        })
    }
}

/// What outbox knows about a message in one consumer.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// The message's state.
    pub state: JobState,
    /// The number of failures that count as attempts. It is 0 once the message is done or cancelled.
    pub attempts: u32,
    /// The last error of a running, retrying or dead message.
    pub last_error: Option<String>,
    /// The time at which a scheduled or retrying message is due, by the database's clock.
    pub due_at: Option<SystemTime>,
    /// Whether the message's cancellation was requested. A message that was done before stays done.
    pub is_cancellation_requested: bool,
    /// The JSON of the last committed checkpoint.
    checkpoint: Option<Vec<u8>>,
}

impl JobStatus {
    /// Returns the job's last committed [checkpoint](outbox_core::Context::save_checkpoint), which shows its progress.
    /// `None` before the first checkpoint, and after the job is done or cancelled.
    ///
    /// # Errors
    ///
    /// The checkpoint is no `T`. The error can quote a part of the checkpoint.
    pub fn checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, serde_json::Error> {
        self.checkpoint
            .as_deref()
            .map(serde_json::from_slice)
            .transpose()
    }
}

impl fmt::Debug for JobStatus {
    /// Omits the checkpoint, which is as confidential as a payload.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobStatus")
            .field("state", &self.state)
            .field("attempts", &self.attempts)
            .field("last_error", &self.last_error)
            .field("due_at", &self.due_at)
            .field("is_cancellation_requested", &self.is_cancellation_requested)
            .finish_non_exhaustive()
    }
}

/// The status of a message in each consumer of the service. Returned by [`Bus::status`](crate::Bus::status).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageStatus {
    /// The status in each consumer that has no record of the message.
    elsewhere: JobStatus,
    consumers: BTreeMap<String, JobStatus>,
}

impl MessageStatus {
    /// Returns the status in the consumer with this name. An unknown name has the status of a consumer that has not got
    /// the message yet.
    #[must_use]
    pub fn of(&self, consumer: &str) -> &JobStatus {
        self.consumers.get(consumer).unwrap_or(&self.elsewhere)
    }

    /// Returns the consumers that have a record of the message, sorted by name.
    pub fn consumers(&self) -> impl Iterator<Item = (&str, &JobStatus)> {
        self.consumers
            .iter()
            .map(|(name, status)| (name.as_str(), status))
    }

    /// Returns the status to change for a row with this column `consumer`. `None` for a consumer of another service.
    fn entry(&mut self, store: &SeaOrm, qualified: &str) -> Option<&mut JobStatus> {
        let name = store.service.unqualify(qualified)?;
        if name == ALL_CONSUMERS {
            return Some(&mut self.elsewhere);
        }
        let unrecorded = || JobStatus {
            is_cancellation_requested: self.elsewhere.is_cancellation_requested,
            ..JobStatus::default()
        };
        Some(
            self.consumers
                .entry(name.to_owned())
                .or_insert_with(unrecorded),
        )
    }
}

/// Reads the status of the message `id`. `source` is that of the service's own events. The rows of another tenant than `tenant` are
/// left out.
///
/// The tables are read in the order of a message's life, and each later one overrides the state. So a message that moves on
/// meanwhile is not missed.
pub(crate) async fn read(
    store: &SeaOrm,
    source: &str,
    id: Uuid,
    tenant: Option<Uuid>,
) -> Result<MessageStatus, StoreError> {
    let mut status = MessageStatus::default();
    let rows = job_rows(store, id, tenant).await?;
    let republished = rows.iter().filter(|row| row.kind == REPUBLISHED);
    let republished = republished.max_by_key(|row| row.attempt_id);
    // A message that follows a cancellation inherits nothing from the cancelled one.
    let followed = republished.map(|row| row.attempt_id);
    let own_attempt_id = republished.and_then(|row| row.owner);
    let mut attempt_ids = vec![own_attempt_id.unwrap_or_else(|| in_source(source, id))];
    for row in rows {
        let is_outdated = match row.kind.as_str() {
            CHECKPOINT => own_attempt_id.is_some_and(|own| own != row.attempt_id),
            _ => followed.is_some_and(|followed| row.attempt_id <= followed),
        };
        match status.entry(store, &row.consumer).filter(|_| !is_outdated) {
            Some(job) if row.kind == CHECKPOINT => {
                job.checkpoint = row.progress;
                attempt_ids.push(row.attempt_id);
            }
            Some(job) if row.kind == MARK => job.is_cancellation_requested = true,
            Some(job) => job.state = JobState::Cancelled,
            None => {}
        }
    }
    add_timer(store, id, tenant, &mut status).await?;
    add_attempts(store, id, tenant, &attempt_ids, &mut status).await?;
    let with_reused_id = add_letters(store, id, tenant, &mut status).await?;
    for row in inbox_rows(store, id, tenant).await? {
        let Some(job) = status.entry(store, &row.consumer) else {
            continue;
        };
        let has_yielded = row.can_yield && followed.is_some() && !job.is_cancellation_requested;
        // The row is that of an earlier message with this id.
        if !has_yielded && !with_reused_id.contains(&row.consumer) {
            *job = JobStatus {
                state: row.state,
                is_cancellation_requested: job.is_cancellation_requested,
                ..JobStatus::default()
            };
        }
    }
    Ok(status)
}

/// Returns the service's rows of `outbox_job` for the message `id`.
async fn job_rows(
    store: &SeaOrm,
    id: Uuid,
    tenant: Option<Uuid>,
) -> Result<Vec<JobRow>, StoreError> {
    let and_own = and_fits("job_tenant", tenant);
    let select = sql!(
        "SELECT consumer, kind, attempt_id, owner, progress FROM {store.tables().job} WHERE message_id = ${id}{and_own}"
    );
    let rows = store.fetch(READ, store.statement(select), |row| {
        Ok(JobRow {
            consumer: row.get("consumer")?,
            kind: row.get("kind")?,
            attempt_id: row.get("attempt_id")?,
            owner: row.get("owner")?,
            progress: row.get("progress")?,
        })
    });
    let mut rows = rows.await?;
    rows.retain(|row| store.service.unqualify(&row.consumer).is_some());
    // The rows for all consumers come first, because `*` precedes each letter of a name.
    rows.sort_by(|one, other| one.consumer.cmp(&other.consumer));
    Ok(rows)
}

struct JobRow {
    consumer: String,
    kind: String,
    attempt_id: Uuid,
    owner: Option<Uuid>,
    progress: Option<Vec<u8>>,
}

async fn add_timer(
    store: &SeaOrm,
    id: Uuid,
    tenant: Option<Uuid>,
    status: &mut MessageStatus,
) -> Result<(), StoreError> {
    let due_at = store.micros("due_at");
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT {due_at} AS due, headers FROM {store.tables().held} WHERE message_id = ${id} AND reason = 'scheduled' AND {is_own}"
    );
    let timers = store.fetch(READ, store.statement(select), |row| {
        let is_own = tenant.is_none() || !differs_in(&row.get::<String>("headers")?, tenant);
        is_own.then(|| row.get("due")).transpose()
    });
    if let Some(due_at) = timers.await?.into_iter().flatten().next() {
        status.elsewhere.state = JobState::Scheduled;
        status.elsewhere.due_at = Some(due_at);
    }
    Ok(())
}

/// The attempt log has a message's own id only after a failure. So a running message is found by `attempt_ids`.
async fn add_attempts(
    store: &SeaOrm,
    id: Uuid,
    tenant: Option<Uuid>,
    attempt_ids: &[Uuid],
    status: &mut MessageStatus,
) -> Result<(), StoreError> {
    let due_at = store.micros("next_attempt_at");
    let from_log = sql!(
        "SELECT consumer, attempts, last_error, {due_at} AS due, \
         CASE WHEN exclusive_until > {store.now()} THEN 1 ELSE 0 END AS is_running FROM {store.tables().attempt}"
    );
    let and_own = and_fits("attempt_tenant", tenant);
    let select = sql!(
        "{from_log} WHERE message_id IN ({Fragment::list(attempt_ids)}){and_own} UNION ALL {from_log} WHERE event_id = ${id}{and_own}"
    );
    let rows = store.fetch(READ, store.statement(select), |row| {
        let last_error: Option<String> = row.get("last_error")?;
        let state = match last_error {
            _ if row.get("is_running")? => JobState::Running,
            Some(_) => JobState::Retrying,
            None => JobState::Pending,
        };
        let found = JobStatus {
            state,
            attempts: row.get("attempts")?,
            last_error,
            due_at: row.get("due")?,
            ..JobStatus::default()
        };
        Ok((row.get("consumer")?, found))
    });
    override_with(store, status, rows.await?);
    Ok(())
}

/// Returns the consumers in which the letter has reused the id of a handled message.
async fn add_letters(
    store: &SeaOrm,
    id: Uuid,
    tenant: Option<Uuid>,
    status: &mut MessageStatus,
) -> Result<Vec<String>, StoreError> {
    let mut with_reused_id = Vec::new();
    // A replaying letter is pending, or has the state of its attempts.
    let is_dead = unindexed(&sql!("state = 'dead'"));
    let select = sql!(
        "SELECT consumer, reason, attempts, error, headers FROM {store.tables().dead_letter} \
         WHERE message_id BETWEEN ${id} AND ${id} AND {is_dead} ORDER BY message_id"
    );
    let rows = store.fetch(READ, store.statement(select), |row| {
        if tenant.is_some() && differs_in(&row.get::<String>("headers")?, tenant) {
            return Ok(None);
        }
        if row.get::<String>("reason")? == DeadReason::ReusedId.as_str() {
            with_reused_id.push(row.get("consumer")?);
        }
        let found = JobStatus {
            state: JobState::Dead,
            attempts: row.get("attempts")?,
            last_error: row.get("error")?,
            ..JobStatus::default()
        };
        Ok(Some((row.get("consumer")?, found)))
    });
    override_with(store, status, rows.await?.into_iter().flatten().collect());
    Ok(with_reused_id)
}

struct EndedMessage {
    consumer: String,
    state: JobState,
    /// The message has had no effect, so a later one with its id can take its row.
    can_yield: bool,
}

async fn inbox_rows(
    store: &SeaOrm,
    id: Uuid,
    tenant: Option<Uuid>,
) -> Result<Vec<EndedMessage>, StoreError> {
    let and_own = and_fits("inbox_tenant", tenant);
    let select = sql!(
        "SELECT consumer, CASE WHEN discarded = 0 THEN 1 ELSE 0 END AS is_done, \
         CASE WHEN discarded = {REPLACED} THEN 1 ELSE 0 END AS is_replaced, \
         CASE WHEN {can_yield()} THEN 1 ELSE 0 END AS can_yield \
         FROM {store.tables().inbox} WHERE message_id = ${id}{and_own} AND (unfinished = 0 OR discarded <> 0)"
    );
    let rows = store.fetch(READ, store.statement(select), |row| {
        Ok(EndedMessage {
            consumer: row.get("consumer")?,
            state: JobState::of_inbox_row(row)?,
            can_yield: row.get("can_yield")?,
        })
    });
    rows.await
}

/// Replaces the state, the attempts, the error and the due time in each consumer of `found`.
fn override_with(store: &SeaOrm, status: &mut MessageStatus, found: Vec<(String, JobStatus)>) {
    for (consumer, found) in found {
        if let Some(job) = status.entry(store, &consumer) {
            *job = JobStatus {
                is_cancellation_requested: job.is_cancellation_requested,
                checkpoint: job.checkpoint.take(),
                ..found
            };
        }
    }
}
