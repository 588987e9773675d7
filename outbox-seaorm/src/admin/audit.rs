//! The audit log, and the pauses.

use std::time::Duration;

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{
        AuditEntry, AuditKey, AuditState, AuditStore, AuditedMessage, Backup, BackupKind,
        ChangeState, Component, DiscardedBackup,
    },
};
use sea_orm::{DbErr, Value};
use uuid::Uuid;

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
const NO_BACKUP: &str = "backup_kind = NULL, content = NULL, payload = ?";

/// As long as a column allows. PostgreSQL has no NUL character in texts.
fn short(text: &str, most: usize) -> Value {
    let text = text.chars().filter(|c| *c != '\0');
    text.take(most).collect::<String>().into()
}

fn no_payload() -> Value {
    Vec::<u8>::new().into()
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
    pub(super) fn own_audited_messages(&self) -> String {
        let tables = self.tables();
        format!(
            "{} AS m JOIN {} AS j ON j.id = m.entry AND {}",
            tables.audit_message,
            tables.audit_log,
            self.service.owns("j.service")
        )
    }

    async fn update_audited(
        &self,
        key: AuditKey,
        changes: &str,
        mut values: Vec<Value>,
    ) -> Result<(), StoreError> {
        let table = &self.tables().audit_message;
        let sql = format!("UPDATE {table} SET {changes} WHERE entry = ? AND ordinal = ?");
        values.extend([key.entry.into(), key.position.into()]);
        self.execute(WRITE, self.sql(&sql, values)).await.map(drop)
    }
}

impl AuditStore for SeaOrm {
    async fn start_entry(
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
        self.insert_new(WRITE, self.sql(&sql, values)).await?;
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

    async fn finish_entry(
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

    async fn audit_log(&self, before: i64, limit: u32) -> Result<Vec<AuditEntry>, StoreError> {
        let sql = format!(
            "SELECT {} FROM {} AS j WHERE j.id < ? AND {} ORDER BY j.id DESC LIMIT ?",
            entry_columns(self, "j.at"),
            self.tables().audit_log,
            self.service.owns("j.service")
        );
        let values = vec![before.into(), i64::from(limit).into()];
        self.fetch(READ, self.sql(&sql, values), entry).await
    }

    async fn add_messages(&self, mut messages: &[AuditedMessage]) -> Result<(), StoreError> {
        let row = format!("(?, ?, ?, ?, ?, ?, ?, ?, {})", self.now());
        while let Some(size) = messages.len().checked_ilog2().map(|log| 1 << log.min(7)) {
            // Powers of two, because drivers keep a prepared statement for each text.
            let (chunk, rest) = messages.split_at(size);
            let sql = format!(
                "INSERT INTO {} (entry, ordinal, reference, message_id, attempt_id, consumer, state, payload, at) VALUES {}",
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
                    no_payload(),
                ]
            });
            self.insert_new(WRITE, self.sql(&sql, values.collect()))
                .await?;
            messages = rest;
        }
        Ok(())
    }

    async fn messages_after(
        &self,
        after: AuditKey,
        limit: u32,
    ) -> Result<Vec<AuditedMessage>, StoreError> {
        let sql = format!(
            "SELECT {MESSAGE_COLUMNS} FROM {} WHERE m.entry = ? AND m.ordinal > ? ORDER BY m.ordinal LIMIT ?",
            self.own_audited_messages()
        );
        let values = vec![
            after.entry.into(),
            after.position.into(),
            i64::from(limit).into(),
        ];
        self.fetch(READ, self.sql(&sql, values), |row| message(self, row))
            .await
    }

    async fn audited_message(&self, reference: &str) -> Result<Option<Uuid>, StoreError> {
        let sql = format!(
            "SELECT m.message_id FROM {} WHERE m.reference = ? ORDER BY m.entry DESC LIMIT 1",
            self.own_audited_messages()
        );
        let found = self.fetch_one(READ, self.sql(&sql, vec![reference.into()]), |row| {
            row.get("message_id")
        });
        Ok(found.await?.flatten())
    }

    async fn set_change_state(&self, key: AuditKey, state: ChangeState) -> Result<(), StoreError> {
        let changes = format!("state = ?, at = {}", self.now());
        self.update_audited(key, &changes, vec![name_of(state).into()])
            .await
    }

    async fn set_backup(&self, key: AuditKey, backup: Option<&Backup>) -> Result<(), StoreError> {
        let Some(Backup {
            kind,
            content,
            payload,
        }) = backup
        else {
            return self
                .update_audited(key, NO_BACKUP, vec![no_payload()])
                .await;
        };
        let kind = match kind {
            BackupKind::Original => "original",
            BackupKind::Discarded => "discarded",
        };
        let values = vec![
            kind.into(),
            content.as_str().into(),
            payload.to_vec().into(),
        ];
        self.update_audited(key, "backup_kind = ?, content = ?, payload = ?", values)
            .await
    }

    async fn backup(&self, key: AuditKey) -> Result<Option<Backup>, StoreError> {
        let sql = format!(
            "SELECT m.backup_kind, m.content, m.payload FROM {} WHERE m.entry = ? AND m.ordinal = ? AND m.backup_kind IS NOT NULL",
            self.own_audited_messages()
        );
        let statement = self.sql(&sql, vec![key.entry.into(), key.position.into()]);
        self.fetch_one(READ, statement, |row| {
            Ok(Backup {
                kind: match row.get::<String>("backup_kind")?.as_str() {
                    "discarded" => BackupKind::Discarded,
                    _ => BackupKind::Original,
                },
                content: row.get("content")?,
                payload: row.get("payload")?,
            })
        })
        .await
    }

    async fn discarded(
        &self,
        before: Option<AuditKey>,
        limit: u32,
    ) -> Result<Vec<DiscardedBackup>, StoreError> {
        let (last, position) = before.map_or((i64::MAX, 0), |key| (key.entry, key.position));
        let sql = format!(
            "SELECT {}, m.ordinal, m.content, {} AS age FROM {} WHERE m.backup_kind = 'discarded' AND m.entry <= ? \
             AND (m.entry < ? OR m.ordinal < ?) ORDER BY m.entry DESC, m.ordinal DESC LIMIT ?",
            entry_columns(self, "m.at"),
            self.age("m.at"),
            self.own_audited_messages()
        );
        let values = vec![
            last.into(),
            last.into(),
            position.into(),
            i64::from(limit).into(),
        ];
        self.fetch(READ, self.sql(&sql, values), |row| {
            Ok(DiscardedBackup {
                key: AuditKey {
                    entry: row.get("id")?,
                    position: row.get("ordinal")?,
                },
                content: row.get("content")?,
                by: entry(row)?,
                age: row.get("age")?,
            })
        })
        .await
    }

    async fn erase_backups(
        &self,
        message_id: Uuid,
        consumer: Option<&str>,
    ) -> Result<(), StoreError> {
        let sql = format!(
            "SELECT {MESSAGE_COLUMNS} FROM {} WHERE m.message_id = ? AND m.backup_kind = 'original'",
            self.own_audited_messages()
        );
        let copies = self.fetch(READ, self.sql(&sql, vec![message_id.into()]), |row| {
            message(self, row)
        });
        for copy in copies
            .await?
            .iter()
            .filter(|copy| copy.consumer.as_deref() == consumer)
        {
            self.set_backup(copy.key, None).await?;
        }
        Ok(())
    }

    async fn prune_backups(&self, age: Duration) -> Result<(), StoreError> {
        let expired = format!(
            "backup_kind = ? AND at < {}",
            self.dialect().later(&self.statement_time(), "?")
        );
        let first = format!(
            "SELECT m.entry, m.ordinal FROM {} WHERE {} ORDER BY m.entry, m.ordinal LIMIT 1",
            self.own_audited_messages(),
            expired.replacen(" at <", " m.at <", 1)
        );
        let update = format!(
            "UPDATE {} SET {NO_BACKUP} WHERE entry = ? AND ordinal >= ? AND ordinal < ? AND {expired}",
            self.tables().audit_message
        );
        let age = Value::from(-duration_micros(age));
        let read = |row: Row<'_>| Ok((row.get::<i64>("entry")?, row.get::<i64>("ordinal")?));
        // One kind at a time, so that the index gives the order.
        for kind in ["discarded", "original"] {
            let expired = [Value::from(kind), age.clone()];
            while let Some((entry, from)) = self
                .fetch_one(PRUNE, self.sql(&first, expired.to_vec()), read)
                .await?
            {
                let mut values = vec![
                    no_payload(),
                    entry.into(),
                    from.into(),
                    (from + PAGE).into(),
                ];
                values.extend(expired.clone());
                self.execute(PRUNE, self.sql(&update, values)).await?;
            }
        }
        Ok(())
    }

    async fn set_pause(&self, component: &Component, entry: Option<i64>) -> Result<(), StoreError> {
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
            update: statement(format!("UPDATE {table} SET entry = ? WHERE component = ?")),
            insert: statement(format!(
                "INSERT INTO {table} (entry, component, service) VALUES (?, ?, {service})"
            )),
        };
        self.upsert(PAUSE, &upsert).await.map(drop)
    }

    async fn in_effect(&self) -> Result<Vec<AuditEntry>, StoreError> {
        let tables = self.tables();
        let sql = format!(
            "{select} JOIN {} AS p ON p.entry = j.id WHERE {} UNION ALL \
             {select} JOIN {} AS r ON r.entry = j.id WHERE r.state = 'running' AND {} ORDER BY 1",
            tables.pause,
            self.service.sees("p.service"),
            tables.replay,
            self.service.owns("j.service"),
            select = format!(
                "SELECT {} FROM {} AS j",
                entry_columns(self, "j.at"),
                tables.audit_log
            ),
        );
        self.fetch(PAUSED, self.sql(&sql, vec![]), entry).await
    }

    async fn prune_audit_log(&self, age: Duration, limit: u32) -> Result<u64, StoreError> {
        let (log, messages) = (&self.tables().audit_log, &self.tables().audit_message);
        let sql = format!(
            "SELECT id FROM {log} WHERE at < {} AND {} AND id NOT IN (SELECT entry FROM {}) ORDER BY at LIMIT ?",
            self.dialect().later(&self.statement_time(), "?"),
            self.service.owns("service"),
            self.tables().pause
        );
        let values = vec![(-duration_micros(age)).into(), i64::from(limit).into()];
        let old: Vec<i64> = self
            .fetch(PRUNE, self.sql(&sql, values), |row| row.get("id"))
            .await?;
        for id in old.iter().copied() {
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
            for (table, column) in [(&self.tables().replay, "entry"), (log, "id")] {
                let sql = format!("DELETE FROM {table} WHERE {column} = ?");
                self.execute(PRUNE, self.sql(&sql, vec![id.into()])).await?;
            }
        }
        Ok(old.len() as u64)
    }
}

/// The columns that [`entry`] reads from the audit log `j`, with `time` as the entry's time.
pub(super) fn entry_columns(store: &SeaOrm, time: &str) -> String {
    format!(
        "j.id AS id, {} AS written, j.operator, j.action, j.subject, j.reason, j.state AS entry_state, j.result",
        store.micros(time)
    )
}

pub(super) fn entry(row: Row<'_>) -> Result<AuditEntry, DbErr> {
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
pub(super) const MESSAGE_COLUMNS: &str =
    "m.entry, m.ordinal, m.reference, m.message_id, m.attempt_id, m.consumer, m.state";

pub(super) fn message(store: &SeaOrm, row: Row<'_>) -> Result<AuditedMessage, DbErr> {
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
