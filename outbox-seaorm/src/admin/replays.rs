//! Replays of many dead letters.

use std::time::Duration;

use outbox_core::{
    DeadLetterId,
    error::StoreError,
    store::{Replay, ReplayState, ReplayStore, ReplayedLetter},
};
use sea_orm::{DbErr, Value};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        clock::{duration_micros, time_micros},
        rows::Row,
    },
    store::Upsert,
};

const START: &str = "start a replay";
const READ: &str = "read the replays";
const CLAIM: &str = "claim a replay";
const SAVE: &str = "save a replay";

impl ReplayStore for SeaOrm {
    async fn start_replay(&self, target: &str, replay: &Replay) -> Result<bool, StoreError> {
        let (table, now, until) = (&self.tables().replay, self.now(), self.time_parameter());
        let selection = [
            self.service.name(),
            Some(target),
            replay.consumer.as_deref(),
            replay.cause.as_deref(),
        ];
        let selection = selection.map(Option::unwrap_or_default).join("\0");
        let values: Vec<Value> = vec![
            replay.id.into(),
            target.into(),
            replay.consumer.clone().into(),
            replay.cause.clone().into(),
            replay.until.map(time_micros).into(),
            i64::from(replay.trial).into(),
            i64::from(replay.per_second).into(),
            replay.after_outbox.into(),
            signed(replay.after_consumer),
            Uuid::new_v5(&Uuid::NAMESPACE_OID, selection.as_bytes()).into(),
        ];
        let update = format!(
            "UPDATE {table} SET entry = ?, target = ?, consumer = ?, cause = ?, dead_until = {until}, trial = ?, per_second = ?, \
             after_outbox = ?, after_consumer = ?, found = 0, replayed = 0, state = 'running', stop_reason = NULL, process = NULL, \
             claimed_until = {now}, changed_at = {now} WHERE selection = ? AND state <> 'running'"
        );
        let insert = format!(
            "INSERT INTO {table} (entry, target, consumer, cause, dead_until, trial, per_second, after_outbox, after_consumer, \
             selection, found, replayed, state, claimed_until, changed_at) \
             VALUES (?, ?, ?, ?, {until}, ?, ?, ?, ?, ?, 0, 0, 'running', {now}, {now})"
        );
        let upsert = Upsert {
            update: self.sql(&update, values.clone()),
            insert: self.sql(&insert, values),
        };
        self.upsert(START, &upsert).await
    }

    async fn replays(&self, target: &str) -> Result<Vec<Replay>, StoreError> {
        let tables = self.tables();
        let sql = format!(
            "SELECT r.entry, j.operator, j.reason, {} AS started_at, r.consumer, r.cause, {} AS dead_until, r.trial, r.per_second, \
             r.found, r.state, r.stop_reason, {} AS idle, r.after_outbox, r.after_consumer, \
             CASE WHEN r.state = 'running' THEN (SELECT COUNT(*) FROM {} AS l WHERE l.entry = r.entry) ELSE r.replayed END AS replayed \
             FROM {} AS r JOIN {} AS j ON j.id = r.entry WHERE r.target = ? AND {} ORDER BY r.entry DESC",
            self.micros("j.at"),
            self.micros("r.dead_until"),
            self.age("r.changed_at"),
            tables.journal_letter,
            tables.replay,
            tables.journal,
            self.service.owns("j.service")
        );
        self.fetch(READ, self.sql(&sql, vec![target.into()]), read)
            .await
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
            ReplayState::Stopped(why) => ("stopped", Some(why.as_str())),
        };
        // While nothing is replayed, the time of the last change stays. MySQL assigns from left to right.
        let sql = format!(
            "UPDATE {} SET changed_at = CASE WHEN after_outbox = ? AND after_consumer = ? AND state = '{state}' THEN changed_at ELSE {} END, \
             after_outbox = ?, after_consumer = ?, dead_until = {}, trial = ?, found = ?, replayed = ?, \
             stop_reason = CASE WHEN state = 'running' THEN ? ELSE stop_reason END, \
             state = CASE WHEN state = 'running' THEN '{state}' ELSE state END WHERE entry = ? AND process = ?",
            self.tables().replay,
            self.now(),
            self.time_parameter()
        );
        let values = vec![
            replay.after_outbox.into(),
            signed(replay.after_consumer),
            replay.after_outbox.into(),
            signed(replay.after_consumer),
            replay.until.map(time_micros).into(),
            i64::from(replay.trial).into(),
            signed(replay.found),
            signed(replay.replayed),
            stop_reason.into(),
            replay.id.into(),
            process.into(),
        ];
        self.execute(SAVE, self.sql(&sql, values)).await.map(drop)
    }

    async fn stop_replay(&self, id: i64, reason: &str) -> Result<bool, StoreError> {
        let tables = self.tables();
        let sql = format!(
            "UPDATE {} SET state = 'stopped', stop_reason = ?, changed_at = {}, replayed = (SELECT COUNT(*) FROM {} WHERE entry = ?) \
             WHERE entry = (SELECT id FROM {} WHERE id = ? AND {}) AND state = 'running'",
            tables.replay,
            self.now(),
            tables.journal_letter,
            tables.journal,
            self.service.owns("service")
        );
        let values = vec![reason.into(), id.into(), id.into()];
        let done = self.execute(SAVE, self.sql(&sql, values)).await?;
        Ok(done.rows_affected() > 0)
    }

    async fn replayed_letters(
        &self,
        id: i64,
        after: Option<DeadLetterId>,
        limit: u32,
    ) -> Result<Vec<ReplayedLetter>, StoreError> {
        let tables = self.tables();
        let sql = format!(
            "SELECT l.letter, l.message_id, l.consumer, CASE WHEN i.discarded = 0 THEN 1 ELSE 0 END AS handled, \
             COALESCE(a.attempts, 0) AS attempts, a.last_error FROM {} AS l JOIN {} AS j ON j.id = l.entry \
             LEFT JOIN {} AS i ON i.message_id = l.message_id AND i.consumer = l.consumer \
             LEFT JOIN {} AS a ON a.message_id = l.attempt_id AND a.consumer = l.consumer \
             WHERE l.entry = ? AND l.letter > ? AND {} ORDER BY l.letter LIMIT ?",
            tables.journal_letter,
            tables.journal,
            tables.inbox,
            tables.attempt,
            self.service.owns("j.service")
        );
        let after = after.map(|id| id.to_string()).unwrap_or_default();
        let values = vec![id.into(), after.into(), i64::from(limit).into()];
        let letters = self.fetch(READ, self.sql(&sql, values), |row| {
            let id = row.get::<String>("letter")?.parse();
            let consumer: Option<String> = row.get("consumer")?;
            Ok(ReplayedLetter {
                id: id.map_err(|_| DbErr::Type("`letter` is no id".to_owned()))?,
                message_id: row.get("message_id")?,
                consumer: consumer.and_then(|name| Some(self.service.unqualify(&name)?.to_owned())),
                handled: row.get("handled")?,
                attempts: row.get("attempts")?,
                last_error: row.get("last_error")?,
            })
        });
        letters.await
    }
}

fn signed(count: u64) -> Value {
    i64::try_from(count).unwrap_or(i64::MAX).into()
}

fn read(row: Row<'_>) -> Result<Replay, DbErr> {
    Ok(Replay {
        id: row.get("entry")?,
        operator: row.get("operator")?,
        reason: row.get("reason")?,
        started_at: row.get("started_at")?,
        consumer: row.get("consumer")?,
        cause: row.get("cause")?,
        until: row.get("dead_until")?,
        trial: row.get("trial")?,
        per_second: row.get("per_second")?,
        found: row.get("found")?,
        replayed: row.get("replayed")?,
        state: match row.get::<String>("state")?.as_str() {
            "running" => ReplayState::Running,
            "done" => ReplayState::Done,
            _ => ReplayState::Stopped(row.get("stop_reason")?),
        },
        idle: row.get("idle")?,
        after_outbox: row.get("after_outbox")?,
        after_consumer: row.get("after_consumer")?,
    })
}
