//! The audit log, and the pauses.

use std::time::Duration;

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::Component,
};
use sea_orm::{DbErr, Statement, Value};
use uuid::Uuid;

use super::entry::{AuditEntry, AuditKey, AuditState, AuditedMessage, ChangeState};
use crate::{
    SeaOrm,
    db::{Upsert, clock::duration_micros, error::refused, rows::Row},
};

const WRITE: &str = "write to the audit log";
const READ: &str = "read the audit log";
const PAUSED: &str = "look for what is paused";
const PAUSE: &str = "record a pause";
const PRUNE: &str = "prune the audit log";
/// Rows that one statement prunes.
const PAGE: i64 = 1000;
const RETENTION: Duration = Duration::from_hours(366 * 24);

/// As long as a column allows. PostgreSQL has no NUL character in texts.
fn short(text: &str, most: usize) -> Value {
    let text = text.chars().filter(|c| *c != '\0');
    text.take(most).collect::<String>().into()
}

const fn name_of(state: ChangeState) -> &'static str {
    match state {
        ChangeState::Planned => "planned",
        ChangeState::Changed => "changed",
        ChangeState::Skipped => "skipped",
    }
}

impl SeaOrm {
    /// The messages of this service's entries, as `m` with their entries as `j`. Conditions can follow.
    pub(crate) fn own_audited_messages(&self) -> String {
        let tables = self.tables();
        format!(
            "{} AS m JOIN {} AS j ON j.id = m.entry AND {}",
            tables.audit_message,
            tables.audit_log,
            self.service.owns("j.service")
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
        let (table, request) = (&self.tables().audit_log, Uuid::now_v7());
        let sql = format!(
            "INSERT INTO {table} (request, service, at, operator, action, subject, reason, state, result) \
             VALUES (?, {}, {}, ?, ?, ?, ?, 'started', '')",
            self.service.literal(),
            self.now()
        );
        let values = vec![
            request.into(),
            short(operator, 255),
            short(action, 64),
            short(subject, 255),
            short(reason, 10_000),
        ];
        self.insert_new(WRITE, self.sql(&sql, values), "request")
            .await?;
        let select = self.sql(
            &format!("SELECT id FROM {table} WHERE request = ?"),
            vec![request.into()],
        );
        let id = self.fetch_one(WRITE, select, |row| row.get("id")).await?;
        id.ok_or_else(|| {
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
        let sql = format!(
            "UPDATE {} SET state = ?, result = ? WHERE id = ?",
            self.tables().audit_log
        );
        let values = vec![state.into(), short(result, 10_000), entry.into()];
        self.execute(WRITE, self.sql(&sql, values)).await.map(drop)
    }

    /// The entries below the number `before`, the latest first.
    pub(crate) async fn audit_log(
        &self,
        before: i64,
        limit: u32,
    ) -> Result<Vec<AuditEntry>, StoreError> {
        let sql = format!(
            "SELECT {} FROM {} AS j WHERE j.id < ? AND {} ORDER BY j.id DESC LIMIT ?",
            entry_columns(self, "j.at"),
            self.tables().audit_log,
            self.service.owns("j.service")
        );
        let values = vec![before.into(), i64::from(limit).into()];
        self.fetch(READ, self.sql(&sql, values), entry).await
    }

    /// Adds messages to their entries.
    pub(crate) async fn add_messages(
        &self,
        mut messages: &[AuditedMessage],
    ) -> Result<(), StoreError> {
        let row = format!("(?, ?, ?, ?, ?, ?, ?, {})", self.now());
        while let Some(size) = messages.len().checked_ilog2().map(|log| 1 << log.min(7)) {
            // Powers of two, because drivers keep a prepared statement for each text.
            let (chunk, rest) = messages.split_at(size);
            let sql = format!(
                "INSERT INTO {} (entry, ordinal, reference, message_id, attempt_id, consumer, state, at) VALUES {}",
                self.tables().audit_message,
                vec![row.as_str(); size].join(", ")
            );
            let values = chunk.iter().flat_map(|message| {
                let consumer = message
                    .consumer
                    .as_deref()
                    .map(|name| self.service.qualify(name));
                [
                    message.key.entry.into(),
                    message.key.position.into(),
                    short(&message.reference, 255),
                    message.message_id.into(),
                    message.attempt_id.into(),
                    consumer.into(),
                    name_of(message.state).into(),
                ]
            });
            self.insert_new(WRITE, self.sql(&sql, values.collect()), "entry, ordinal")
                .await?;
            messages = rest;
        }
        Ok(())
    }

    /// The id of the latest message that had this [reference](AuditedMessage::reference).
    pub(crate) async fn audited_message(
        &self,
        reference: &str,
    ) -> Result<Option<Uuid>, StoreError> {
        let sql = format!(
            "SELECT m.message_id FROM {} WHERE m.reference = ? ORDER BY m.entry DESC LIMIT 1",
            self.own_audited_messages()
        );
        let found = self.fetch_one(READ, self.sql(&sql, vec![reference.into()]), |row| {
            row.get("message_id")
        });
        Ok(found.await?.flatten())
    }

    /// Records whether a message was changed.
    pub(crate) async fn set_change_state(
        &self,
        key: AuditKey,
        state: ChangeState,
    ) -> Result<(), StoreError> {
        self.execute(WRITE, self.change_state(key, state))
            .await
            .map(drop)
    }

    /// The same as a statement.
    pub(crate) fn change_state(&self, key: AuditKey, state: ChangeState) -> Statement {
        let sql = format!(
            "UPDATE {} SET state = ?, at = {} WHERE entry = ? AND ordinal = ?",
            self.tables().audit_message,
            self.now()
        );
        self.sql(
            &sql,
            vec![name_of(state).into(), key.entry.into(), key.position.into()],
        )
    }

    /// Pauses a consumer or a relay because of this entry. `None` resumes it.
    pub(crate) async fn set_pause(
        &self,
        component: &Component,
        entry: Option<i64>,
    ) -> Result<(), StoreError> {
        let (component, service) = match component {
            Component::Consumer(name) => (
                Component::Consumer(self.service.qualify(name)),
                self.service.literal(),
            ),
            shared => (shared.clone(), "NULL".to_owned()),
        };
        let (table, component) = (&self.tables().pause, Value::from(component.to_string()));
        let Some(entry) = entry else {
            let sql = format!("DELETE FROM {table} WHERE component = ?");
            return self
                .execute(PAUSE, self.sql(&sql, vec![component]))
                .await
                .map(drop);
        };
        let statement = |sql: String| self.sql(&sql, vec![entry.into(), component.clone()]);
        let upsert = Upsert {
            key: "component",
            update: statement(format!("UPDATE {table} SET entry = ? WHERE component = ?")),
            insert: statement(format!(
                "INSERT INTO {table} (entry, component, service) VALUES (?, ?, {service})"
            )),
        };
        self.upsert(PAUSE, &upsert).await.map(drop)
    }

    /// The entries of the current pauses.
    pub(crate) async fn pause_entries(&self) -> Result<Vec<AuditEntry>, StoreError> {
        let sql = format!(
            "SELECT {} FROM {} AS j JOIN {} AS p ON p.entry = j.id WHERE {} ORDER BY 1",
            entry_columns(self, "j.at"),
            self.tables().audit_log,
            self.tables().pause,
            self.service.sees("p.service")
        );
        self.fetch(PAUSED, self.sql(&sql, vec![]), entry).await
    }

    /// Deletes a page of old entries, except those of current pauses.
    pub(crate) async fn prune_audit_log(&self) -> Result<(), StoreError> {
        let (log, messages) = (&self.tables().audit_log, &self.tables().audit_message);
        let sql = format!(
            "SELECT id FROM {log} WHERE at < {} AND {} AND id NOT IN (SELECT entry FROM {}) ORDER BY at LIMIT ?",
            self.dialect().add_micros(&self.statement_time(), "?"),
            self.service.owns("service"),
            self.tables().pause
        );
        let values = vec![(-duration_micros(RETENTION)).into(), PAGE.into()];
        let old: Vec<i64> = self
            .fetch(PRUNE, self.sql(&sql, values), |row| row.get("id"))
            .await?;
        for id in old {
            // A replay can have a million messages.
            let last = self.sql(
                &format!("SELECT MAX(ordinal) AS ordinal FROM {messages} WHERE entry = ?"),
                vec![id.into()],
            );
            let last = self
                .fetch_one(PRUNE, last, |row| row.get::<Option<i64>>("ordinal"))
                .await?;
            let sql = format!("DELETE FROM {messages} WHERE entry = ? AND ordinal > ?");
            for page in (0..=last.flatten().unwrap_or(0) / PAGE).rev() {
                self.execute(PRUNE, self.sql(&sql, vec![id.into(), (page * PAGE).into()]))
                    .await?;
            }
            let sql = format!("DELETE FROM {log} WHERE id = ?");
            self.execute(PRUNE, self.sql(&sql, vec![id.into()])).await?;
        }
        Ok(())
    }
}

/// The columns that [`entry`] reads from the audit log `j`, with `time` as the entry's time.
pub(crate) fn entry_columns(store: &SeaOrm, time: &str) -> String {
    format!(
        "j.id AS id, {} AS written, j.operator, j.action, j.subject, j.reason, j.state AS entry_state, j.result",
        store.micros(time)
    )
}

pub(crate) fn entry(row: Row<'_>) -> Result<AuditEntry, DbErr> {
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

pub(crate) fn message(store: &SeaOrm, row: Row<'_>) -> Result<AuditedMessage, DbErr> {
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
