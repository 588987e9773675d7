//! Writes, reads and prunes the audit log. Also stores the pauses, because each pause refers to the entry that has
//! caused it.

use std::time::Duration;

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::Component,
    store::OperatorState,
};
use sea_orm::{DbErr, Statement};
use uuid::Uuid;

use super::entry::{AuditEntry, AuditKey, AuditState, AuditedMessage, ChangeState};
use crate::{
    SeaOrm,
    db::{
        Upsert,
        dialect::{Fragment, padded, sql},
        error::refused,
        rows::SqlRow,
    },
    state::job_usage::MARK,
};

const WRITE: &str = "write to the audit log";
const READ: &str = "read the audit log";
const PAUSED: &str = "look for what is paused";
const PAUSE: &str = "record a pause";
const PRUNE: &str = "prune the audit log";
/// The number of rows that one statement prunes.
const PAGE: i64 = 1000;
const RETENTION: Duration = Duration::from_hours(366 * 24);

/// Cuts `text` to the `most` characters that its column allows. Also removes NUL characters, which PostgreSQL refuses.
fn column_text(text: &str, most: usize) -> String {
    let text = text.chars().filter(|c| *c != '\0');
    text.take(most).collect()
}

const fn state_name(state: ChangeState) -> &'static str {
    match state {
        ChangeState::Planned => "planned",
        ChangeState::Changed => "changed",
        ChangeState::Skipped => "skipped",
    }
}

pub(crate) struct StartedEntry {
    pub(crate) entry: i64,
    /// This is `false` if an earlier call has added the entry.
    pub(crate) is_new: bool,
}

impl SeaOrm {
    /// Returns the tables for a `FROM` clause that reads the audited messages of this service. `outbox_audit_message`
    /// has the alias `m`, and is joined with `outbox_audit_log`, which has the alias `j`.
    pub(crate) fn own_audited_messages(&self) -> Fragment {
        let tables = self.tables();
        let is_own = self.service.owns("j.service");
        sql!(
            "{tables.audit_message} AS m JOIN {tables.audit_log} AS j ON j.id = m.entry AND {is_own}"
        )
    }

    /// Adds an entry in the state [`Started`](AuditState::Started), and returns its number.
    pub(crate) async fn start_entry(
        &self,
        operator: &str,
        action: &str,
        subject: &str,
        reason: &str,
    ) -> Result<i64, StoreError> {
        Ok(self
            .start_entry_once(Uuid::now_v7(), operator, action, subject, reason)
            .await?
            .entry)
    }

    /// Returns the number of any service's entry with this unique id.
    pub(crate) async fn entry_of(&self, request: Uuid) -> Result<Option<i64>, StoreError> {
        let select = sql!("SELECT id FROM {self.tables().audit_log} WHERE request = ${request}");
        self.fetch_one(READ, self.statement(select), |row| row.get("id"))
            .await
    }

    /// Adds an entry unless one has the unique id `request`.
    pub(crate) async fn start_entry_once(
        &self,
        request: Uuid,
        operator: &str,
        action: &str,
        subject: &str,
        reason: &str,
    ) -> Result<StartedEntry, StoreError> {
        let table = &self.tables().audit_log;
        let operator = column_text(operator, 255);
        let action = column_text(action, 64);
        let subject = column_text(subject, 255);
        let reason = column_text(reason, 10_000);
        let sql = sql!(
            "INSERT INTO {table} (request, service, at, operator, action, subject, reason, state, result) \
             VALUES (${request}, {self.service.literal()}, {self.now()}, ${operator}, ${action}, ${subject}, ${reason}, \
             'started', '')"
        );
        let is_new = self
            .insert_new(WRITE, self.statement(sql), "request")
            .await?;
        let started = self
            .entry_of(request)
            .await?
            .map(|entry| StartedEntry { entry, is_new });
        started.ok_or_else(|| {
            refused(
                StoreErrorKind::Busy,
                WRITE,
                "the entry was deleted meanwhile",
            )
        })
    }

    /// Records the result of an entry.
    pub(crate) async fn finish_entry(
        &self,
        entry: i64,
        state: AuditState,
        result: &str,
    ) -> Result<(), StoreError> {
        let state = match state {
            AuditState::Started => "started",
            AuditState::Done => "done",
            AuditState::Failed => "failed",
        };
        let sql = sql!(
            "UPDATE {self.tables().audit_log} SET state = ${state}, result = ${column_text(result, 10_000)} WHERE id = ${entry}"
        );
        self.execute(WRITE, self.statement(sql)).await.map(drop)
    }

    /// Lists the entries below the number `before`, the latest first.
    pub(crate) async fn audit_log(
        &self,
        before: i64,
        limit: u32,
    ) -> Result<Vec<AuditEntry>, StoreError> {
        let columns = entry_columns(self, "j.at");
        let is_own = self.service.owns("j.service");
        let sql = sql!(
            "SELECT {columns} FROM {self.tables().audit_log} AS j WHERE j.id < ${before} AND {is_own} \
             ORDER BY j.id DESC LIMIT ${limit}"
        );
        self.fetch(READ, self.statement(sql), entry).await
    }

    /// Inserts one row per message into `outbox_audit_message`. Each message's key names the action's entry.
    pub(crate) async fn add_messages(
        &self,
        mut messages: &[AuditedMessage],
    ) -> Result<(), StoreError> {
        let now = self.now();
        let row = |message: &AuditedMessage| {
            let AuditKey { entry, position } = message.key;
            let reference = column_text(&message.reference, 255);
            let consumer = message
                .consumer
                .as_deref()
                .map(|name| self.service.qualify(name));
            sql!(
                "(${entry}, ${position}, ${reference}, ${message.message_id}, ${message.attempt_id}, ${consumer}, \
                 ${state_name(message.state)}, {now})"
            )
        };
        while let Some(size) = messages.len().checked_ilog2().map(|log| 1 << log.min(7)) {
            // Each statement inserts a power of two of rows, up to 128. Each count of rows needs another SQL text, and
            // drivers keep a prepared statement per text. Powers of two need only eight texts.
            let (chunk, rest) = messages.split_at(size);
            let rows = Fragment::join(chunk.iter().map(row), ", ");
            let sql = sql!(
                "INSERT INTO {self.tables().audit_message} (entry, ordinal, reference, message_id, attempt_id, consumer, \
                 state, at) VALUES {rows}"
            );
            self.insert_new(WRITE, self.statement(sql), "entry, ordinal")
                .await?;
            messages = rest;
        }
        Ok(())
    }

    /// Returns the id of the latest message that had this [reference](AuditedMessage::reference). This finds a
    /// message's UUID after its dead letter, such as `consumer:42`, has been deleted.
    pub(crate) async fn audited_message(
        &self,
        reference: &str,
    ) -> Result<Option<Uuid>, StoreError> {
        let sql = sql!(
            "SELECT m.message_id FROM {self.own_audited_messages()} WHERE m.reference = ${reference} \
             ORDER BY m.entry DESC LIMIT 1"
        );
        let found = self.fetch_one(READ, self.statement(sql), |row| row.get("message_id"));
        Ok(found.await?.flatten())
    }

    /// Records whether the messages at these `positions` of an entry were changed.
    pub(crate) async fn set_change_states(
        &self,
        entry: i64,
        positions: &[i64],
        state: ChangeState,
    ) -> Result<(), StoreError> {
        let update = self.change_states_statement(entry, positions, state);
        self.execute(WRITE, update).await.map(drop)
    }

    /// Returns the statement of [`set_change_states`](Self::set_change_states), for use in the caller's transaction.
    pub(crate) fn change_states_statement(
        &self,
        entry: i64,
        positions: &[i64],
        state: ChangeState,
    ) -> Statement {
        self.statement(sql!(
            "UPDATE {self.tables().audit_message} SET state = ${state_name(state)}, at = {self.now()} \
             WHERE entry = ${entry} AND ordinal IN ({Fragment::list(padded(positions))})"
        ))
    }

    /// Pauses a consumer or a relay because of the action with this `entry`.
    pub(crate) async fn pause(&self, component: &Component, entry: i64) -> Result<(), StoreError> {
        let table = &self.tables().pause;
        let key = self.pause_key(component);
        // A relay publishes the events of all services in the database, so the row of its pause names no service.
        let service = match component {
            Component::Consumer(_) => self.service.literal(),
            _ => sql!("NULL"),
        };
        let update = sql!("UPDATE {table} SET entry = ${entry} WHERE component = ${key}");
        let insert = sql!(
            "INSERT INTO {table} (entry, component, service) VALUES (${entry}, ${key}, {service})"
        );
        let upsert = Upsert {
            key: "component",
            update: self.statement(update),
            insert: self.statement(insert),
        };
        self.upsert(PAUSE, &upsert).await.map(drop)
    }

    /// Ends the pause of a consumer or a relay.
    pub(crate) async fn resume(&self, component: &Component) -> Result<(), StoreError> {
        let sql = sql!(
            "DELETE FROM {self.tables().pause} WHERE component = ${self.pause_key(component)}"
        );
        let delete = self.statement(sql);
        self.execute(PAUSE, delete).await.map(drop)
    }

    /// Returns the key of a component's row in the table of pauses. The key of a consumer includes the service.
    fn pause_key(&self, component: &Component) -> String {
        match component {
            Component::Consumer(name) => {
                Component::Consumer(self.service.qualify(name)).to_string()
            }
            shared => shared.to_string(),
        }
    }

    /// Lists the entries that have caused the current pauses.
    pub(crate) async fn pause_entries(&self) -> Result<Vec<AuditEntry>, StoreError> {
        // With a join, the planner could read the whole audit log.
        let is_visible = self.service.sees("service");
        let pauses = sql!("SELECT entry FROM {self.tables().pause} WHERE {is_visible}");
        let ids: Vec<i64> = self
            .fetch(PAUSED, self.statement(pauses), |row| row.get("entry"))
            .await?;
        self.entries_of_pauses(&ids).await
    }

    /// Reads the pauses, and in the same statement whether the service has a row in `outbox_job`, and a cancellation among them.
    pub(crate) async fn read_operator_state(&self) -> Result<OperatorState, StoreError> {
        let is_visible = self.service.sees("service");
        let is_own = self.service.owns("service");
        let usage = &self.inner.job_usage;
        let service = self.service.name().unwrap_or_default();
        let watch = usage.current_watch();
        // The row without an entry stands for the jobs, and the row with 0 for the cancellations.
        let select = sql!(
            "SELECT entry FROM {self.tables().pause} WHERE {is_visible} UNION ALL \
             SELECT NULL FROM (SELECT kind FROM {self.tables().job} WHERE {is_own} ORDER BY kind LIMIT 1) AS job UNION ALL \
             SELECT 0 FROM (SELECT kind FROM {self.tables().job} WHERE {is_own} AND kind = '{MARK}' ORDER BY is_delivered LIMIT 1) AS mark"
        );
        let rows = self
            .fetch(PAUSED, self.statement(select), |row| {
                row.get::<Option<i64>>("entry")
            })
            .await?;
        match rows.contains(&Some(0)) {
            true => usage.announce(service),
            false => usage.observe_no_mark(service, watch),
        }
        let ids = Vec::from_iter(rows.iter().copied().flatten().filter(|entry| *entry != 0));
        let entries = self.entries_of_pauses(&ids).await?;
        Ok(OperatorState {
            pauses: entries
                .iter()
                .map(|entry| (entry.subject.clone(), entry.operator_and_reason()))
                .collect(),
            has_jobs: rows.contains(&None),
        })
    }

    async fn entries_of_pauses(&self, ids: &[i64]) -> Result<Vec<AuditEntry>, StoreError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let columns = entry_columns(self, "j.at");
        let entries = sql!(
            "SELECT {columns} FROM {self.tables().audit_log} AS j WHERE j.id IN ({Fragment::list(padded(ids))}) ORDER BY 1"
        );
        self.fetch(PAUSED, self.statement(entries), entry).await
    }

    /// Deletes a page of old entries with their messages. The entry of a current pause stays.
    pub(crate) async fn prune_audit_log(&self) -> Result<(), StoreError> {
        let log = &self.tables().audit_log;
        let messages = &self.tables().audit_message;
        let is_own = self.service.owns("service");
        let sql = sql!(
            "SELECT id FROM {log} WHERE at < {self.ago(RETENTION)} AND {is_own} AND id NOT IN (SELECT entry \
             FROM {self.tables().pause}) ORDER BY at LIMIT ${PAGE}"
        );
        let old: Vec<i64> = self
            .fetch(PRUNE, self.statement(sql), |row| row.get("id"))
            .await?;
        for id in old {
            // A replay can have a million messages, so each statement deletes only a page of them.
            let select_last = self.statement(sql!(
                "SELECT MAX(ordinal) AS ordinal FROM {messages} WHERE entry = ${id}"
            ));
            let last = self
                .fetch_one(PRUNE, select_last, |row| row.get::<Option<i64>>("ordinal"))
                .await?;
            for page in (0..=last.flatten().unwrap_or(0) / PAGE).rev() {
                let delete =
                    sql!("DELETE FROM {messages} WHERE entry = ${id} AND ordinal > ${page * PAGE}");
                self.execute(PRUNE, self.statement(delete)).await?;
            }
            let sql = sql!("DELETE FROM {log} WHERE id = ${id}");
            self.execute(PRUNE, self.statement(sql)).await?;
        }
        Ok(())
    }
}

/// Returns the `SELECT` list that [`entry`] reads. The query must give `outbox_audit_log` the alias `j`. `time` is the
/// column to use as the entry's time.
pub(crate) fn entry_columns(store: &SeaOrm, time: &'static str) -> Fragment {
    sql!(
        "j.id AS id, {store.micros(time)} AS written, j.operator, j.action, j.subject, j.reason, j.state AS entry_state, j.result"
    )
}

pub(crate) fn entry(row: SqlRow<'_>) -> Result<AuditEntry, DbErr> {
    Ok(AuditEntry {
        id: row.get("id")?,
        at: row.get("written")?,
        operator: row.get("operator")?,
        action: row.get("action")?,
        subject: row.get("subject")?,
        reason: row.get("reason")?,
        state: match row.get::<String>("entry_state")?.as_str() {
            "done" => AuditState::Done,
            "failed" => AuditState::Failed,
            _ => AuditState::Started,
        },
        result: row.get("result")?,
    })
}

/// The columns that [`message`] reads.
pub(crate) const MESSAGE_COLUMNS: &str =
    "m.entry, m.ordinal, m.reference, m.message_id, m.attempt_id, m.consumer, m.state";

pub(crate) fn message(store: &SeaOrm, row: SqlRow<'_>) -> Result<AuditedMessage, DbErr> {
    let consumer: Option<String> = row.get("consumer")?;
    Ok(AuditedMessage {
        key: AuditKey {
            entry: row.get("entry")?,
            position: row.get("ordinal")?,
        },
        reference: row.get("reference")?,
        message_id: row.get("message_id")?,
        attempt_id: row.get("attempt_id")?,
        consumer: consumer.and_then(|name| Some(store.service.unqualify(&name)?.to_owned())),
        state: match row.get::<String>("state")?.as_str() {
            "changed" => ChangeState::Changed,
            "skipped" => ChangeState::Skipped,
            _ => ChangeState::Planned,
        },
    })
}
