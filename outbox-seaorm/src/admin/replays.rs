//! Replays of many dead letters.

use std::time::Duration;

use outbox_core::{
    error::StoreError,
    store::{AuditKey, Replay, ReplayProgress, ReplayState, ReplayStore},
};
use sea_orm::{DbErr, Value};
use uuid::Uuid;

use super::audit::{MESSAGE_COLUMNS, message};
use crate::{
    SeaOrm,
    db::{clock::duration_micros, rows::Row},
};

const START: &str = "start a replay";
const READ: &str = "read the replays";
const CLAIM: &str = "claim a replay";
const SAVE: &str = "save a replay";
/// How many of the latest replays are listed, beside the running ones.
const LISTED: usize = 20;

impl SeaOrm {
    /// Changes a replay of this service that has the state `from`.
    async fn change_replay(
        &self,
        id: i64,
        from: &str,
        changes: &str,
        mut values: Vec<Value>,
    ) -> Result<bool, StoreError> {
        let tables = self.tables();
        let sql = format!(
            "UPDATE {} SET {changes}, changed_at = {} WHERE entry = (SELECT id FROM {} WHERE id = ? AND {}) AND state = '{from}'",
            tables.replay,
            self.now(),
            tables.audit_log,
            self.service.owns("service")
        );
        values.push(id.into());
        Ok(self
            .execute(SAVE, self.sql(&sql, values))
            .await?
            .rows_affected()
            > 0)
    }
}

impl ReplayStore for SeaOrm {
    async fn start_replay(&self, replay: &Replay) -> Result<(), StoreError> {
        let (table, now) = (&self.tables().replay, self.now());
        let sql = format!(
            "INSERT INTO {table} (entry, broker, canary, per_second, planned, canary_after, replayed, skipped, state, \
             claimed_until, changed_at) VALUES (?, ?, ?, ?, ?, 0, 0, 0, 'running', {now}, {now})"
        );
        let values = vec![
            replay.id.into(),
            replay.broker.as_str().into(),
            i64::from(replay.canary).into(),
            i64::from(replay.per_second).into(),
            signed(replay.planned),
        ];
        self.insert_new(START, self.sql(&sql, values))
            .await
            .map(drop)
    }

    async fn replays(&self) -> Result<Vec<Replay>, StoreError> {
        let tables = self.tables();
        let sql = format!(
            "SELECT * FROM (\
               SELECT r.entry, j.operator, j.reason, j.subject, {} AS started_at, r.broker, r.canary, r.canary_after, r.per_second, \
               r.planned, r.replayed, r.skipped, r.state, r.stop_reason, {} AS idle, ROW_NUMBER() OVER (ORDER BY r.entry DESC) AS place \
               FROM {} AS r JOIN {} AS j ON j.id = r.entry WHERE {}\
             ) AS r WHERE place <= {LISTED} OR state = 'running' ORDER BY entry DESC",
            self.micros("j.at"),
            self.age("r.changed_at"),
            tables.replay,
            tables.audit_log,
            self.service.owns("j.service")
        );
        self.fetch(READ, self.sql(&sql, vec![]), read).await
    }

    async fn claim_replay(
        &self,
        id: i64,
        process: Uuid,
        length: Duration,
    ) -> Result<bool, StoreError> {
        let now = self.now();
        // MySQL assigns from left to right. The time before a takeover does not count as time in which nothing happened.
        let sql = format!(
            "UPDATE {} SET changed_at = CASE WHEN process = ? THEN changed_at ELSE {now} END, process = ?, claimed_until = {} \
             WHERE entry = ? AND state = 'running' AND (process IS NULL OR process = ? OR claimed_until < {now})",
            self.tables().replay,
            self.later()
        );
        let values = vec![
            process.into(),
            process.into(),
            duration_micros(length).into(),
            id.into(),
            process.into(),
        ];
        let done = self.execute(CLAIM, self.sql(&sql, values)).await?;
        Ok(done.rows_affected() > 0)
    }

    async fn save_replay(&self, replay: &Replay, process: Uuid) -> Result<(), StoreError> {
        let (state, stop_reason) = match &replay.state {
            ReplayState::Running => ("running", None),
            ReplayState::Done => ("done", None),
            ReplayState::Stopped(reason) => ("stopped", Some(reason.as_str())),
        };
        // While nothing is replayed, the time of the last change stays. MySQL assigns from left to right.
        let sql = format!(
            "UPDATE {} SET changed_at = CASE WHEN replayed + skipped = ? AND state = '{state}' THEN changed_at ELSE {} END, \
             canary = ?, replayed = ?, skipped = ?, stop_reason = CASE WHEN state = 'running' THEN ? ELSE stop_reason END, \
             state = CASE WHEN state = 'running' THEN '{state}' ELSE state END WHERE entry = ? AND process = ?",
            self.tables().replay,
            self.now()
        );
        let values = vec![
            signed(replay.position()),
            i64::from(replay.canary).into(),
            signed(replay.replayed),
            signed(replay.skipped),
            stop_reason.into(),
            replay.id.into(),
            process.into(),
        ];
        self.execute(SAVE, self.sql(&sql, values)).await.map(drop)
    }

    async fn stop_replay(&self, id: i64, reason: &str) -> Result<bool, StoreError> {
        self.change_replay(
            id,
            "running",
            "state = 'stopped', stop_reason = ?",
            vec![reason.into()],
        )
        .await
    }

    async fn resume_replay(&self, id: i64) -> Result<bool, StoreError> {
        let changes = "state = 'running', stop_reason = NULL, process = NULL, canary_after = replayed + skipped";
        self.change_replay(id, "stopped", changes, vec![]).await
    }

    async fn replay_progress(
        &self,
        after: AuditKey,
        limit: u32,
    ) -> Result<Vec<ReplayProgress>, StoreError> {
        let sql = format!(
            "SELECT {MESSAGE_COLUMNS}, CASE WHEN i.discarded = 0 THEN 1 ELSE 0 END AS handled, \
             COALESCE(a.attempts, 0) AS attempts, a.last_error FROM {} \
             LEFT JOIN {} AS i ON i.message_id = m.message_id AND i.consumer = m.consumer \
             LEFT JOIN {} AS a ON a.message_id = m.attempt_id AND a.consumer = m.consumer \
             WHERE m.entry = ? AND m.ordinal > ? AND m.state = 'changed' ORDER BY m.ordinal LIMIT ?",
            self.own_audited_messages(),
            self.tables().inbox,
            self.tables().attempt,
        );
        let values = vec![
            after.entry.into(),
            after.position.into(),
            i64::from(limit).into(),
        ];
        self.fetch(READ, self.sql(&sql, values), |row| {
            Ok(ReplayProgress {
                message: message(self, row)?,
                handled: row.get("handled")?,
                attempts: row.get("attempts")?,
                last_error: row.get("last_error")?,
            })
        })
        .await
    }
}

pub(super) fn signed(count: u64) -> Value {
    i64::try_from(count).unwrap_or(i64::MAX).into()
}

fn read(row: Row<'_>) -> Result<Replay, DbErr> {
    Ok(Replay {
        id: row.get("entry")?,
        operator: row.get("operator")?,
        reason: row.get("reason")?,
        subject: row.get("subject")?,
        started_at: row.get("started_at")?,
        broker: row.get("broker")?,
        canary: row.get("canary")?,
        canary_after: row.get("canary_after")?,
        per_second: row.get("per_second")?,
        planned: row.get("planned")?,
        replayed: row.get("replayed")?,
        skipped: row.get("skipped")?,
        state: match row.get::<String>("state")?.as_str() {
            "running" => ReplayState::Running,
            "done" => ReplayState::Done,
            _ => ReplayState::Stopped(row.get("stop_reason")?),
        },
        idle: row.get("idle")?,
    })
}
