//! The journal of operators, and their pauses.

use std::time::Duration;

use bytes::Bytes;
use outbox_core::{
    DeadLetterId, Part,
    error::StoreError,
    store::{ChangedLetter, JournalEntry, JournalStore},
};
use sea_orm::{DbErr, Value};

use crate::{
    SeaOrm,
    db::{clock::duration_micros, rows::Row},
    store::Upsert,
};

const WRITE: &str = "write to the journal";
const READ: &str = "read the journal";
const PAUSED: &str = "look for what is paused";
const PAUSE: &str = "record a pause";
const PRUNE: &str = "prune the journal";

impl JournalStore for SeaOrm {
    async fn write_journal(
        &self,
        operator: &str,
        action: &str,
        subject: &str,
        reason: &str,
    ) -> Result<i64, StoreError> {
        let journal = &self.tables().journal;
        let sql = format!(
            "INSERT INTO {journal} (service, at, operator, action, subject, reason) VALUES ({}, {}, ?, ?, ?, ?)",
            self.service.literal(),
            self.now()
        );
        // As long as the columns.
        let short = |text: &str, most: usize| -> Value {
            text.chars().take(most).collect::<String>().into()
        };
        let (operator, action, subject) =
            (short(operator, 255), short(action, 64), short(subject, 255));
        let values = vec![
            operator.clone(),
            action.clone(),
            subject.clone(),
            short(reason, 10_000),
        ];
        self.execute(WRITE, self.sql(&sql, values)).await?;
        // If two processes write equal entries at the same time, both can use the later one.
        let sql = format!(
            "SELECT MAX(id) AS id FROM {journal} WHERE action = ? AND subject = ? AND operator = ? AND {}",
            self.service.owns("service")
        );
        let statement = self.sql(&sql, vec![action, subject, operator]);
        let id = self
            .fetch_one(WRITE, statement, |row| row.get("id"))
            .await?;
        Ok(id.unwrap_or_default())
    }

    async fn add_letter(&self, entry: i64, letter: &ChangedLetter) -> Result<bool, StoreError> {
        let sql = format!(
            "INSERT INTO {} (entry, letter, at, message_id, attempt_id, consumer, payload) VALUES (?, ?, {}, ?, ?, ?, ?)",
            self.tables().journal_letter,
            self.now()
        );
        let values = vec![
            entry.into(),
            letter.id.to_string().into(),
            letter.message_id.into(),
            letter.attempt_id.into(),
            letter
                .consumer
                .as_deref()
                .map(|name| self.service.qualify(name))
                .into(),
            letter.body.to_vec().into(),
        ];
        self.insert_new(WRITE, self.sql(&sql, values)).await
    }

    async fn remove_letter(&self, entry: i64, letter: DeadLetterId) -> Result<(), StoreError> {
        let sql = format!(
            "DELETE FROM {} WHERE entry = ? AND letter = ?",
            self.tables().journal_letter
        );
        let values = vec![entry.into(), letter.to_string().into()];
        self.execute(WRITE, self.sql(&sql, values)).await.map(drop)
    }

    async fn original(&self, entry: i64) -> Result<Option<Bytes>, StoreError> {
        let sql = format!(
            "SELECT l.payload FROM {} AS l JOIN {} AS j ON j.id = l.entry WHERE l.entry = ? AND {} LIMIT 1",
            self.tables().journal_letter,
            self.tables().journal,
            self.service.owns("j.service")
        );
        let statement = self.sql(&sql, vec![entry.into()]);
        let body = self.fetch_one(READ, statement, |row| row.get::<Bytes>("payload"));
        Ok(body.await?.filter(|body| !body.is_empty()))
    }

    async fn journal(&self, before: i64, limit: u32) -> Result<Vec<JournalEntry>, StoreError> {
        let sql = format!(
            "{} WHERE j.id < ? AND {} ORDER BY j.id DESC LIMIT ?",
            select(self),
            self.service.owns("j.service")
        );
        let values = vec![before.into(), i64::from(limit).into()];
        self.fetch(READ, self.sql(&sql, values), entry).await
    }

    async fn set_pause(&self, part: &Part, entry: Option<i64>) -> Result<(), StoreError> {
        let (part, service) = match part {
            Part::Consumer(name) => (
                Part::Consumer(self.service.qualify(name)),
                self.service.literal(),
            ),
            shared => (shared.clone(), "NULL".to_owned()),
        };
        let (table, part) = (&self.tables().pause, Value::from(part.to_string()));
        let Some(entry) = entry else {
            let sql = format!("DELETE FROM {table} WHERE part = ?");
            return self
                .execute(PAUSE, self.sql(&sql, vec![part]))
                .await
                .map(drop);
        };
        let statement = |sql: String| self.sql(&sql, vec![entry.into(), part.clone()]);
        let upsert = Upsert {
            update: statement(format!("UPDATE {table} SET entry = ? WHERE part = ?")),
            insert: statement(format!(
                "INSERT INTO {table} (entry, part, service) VALUES (?, ?, {service})"
            )),
        };
        self.upsert(PAUSE, &upsert).await.map(drop)
    }

    async fn in_effect(&self) -> Result<Vec<JournalEntry>, StoreError> {
        let sql = format!(
            "{select} JOIN {} AS p ON p.entry = j.id WHERE {} UNION ALL \
             {select} JOIN {} AS r ON r.entry = j.id WHERE r.state = 'running' AND {} ORDER BY 1",
            self.tables().pause,
            self.service.sees("p.service"),
            self.tables().replay,
            self.service.owns("j.service"),
            select = select(self),
        );
        self.fetch(PAUSED, self.sql(&sql, vec![]), entry).await
    }

    async fn prune_journal(&self, age: Duration, limit: u32) -> Result<u64, StoreError> {
        let (journal, letters) = (&self.tables().journal, &self.tables().journal_letter);
        let sql = format!(
            "SELECT id FROM {journal} WHERE at < {} AND {} AND id NOT IN (SELECT entry FROM {}) ORDER BY at LIMIT ?",
            self.dialect().later(&self.statement_time(), "?"),
            self.service.owns("service"),
            self.tables().pause
        );
        let values = vec![(-duration_micros(age)).into(), i64::from(limit).into()];
        let old: Vec<i64> = self
            .fetch(PRUNE, self.sql(&sql, values), |row| row.get("id"))
            .await?;
        for id in old.iter().copied() {
            // A replay can have a million.
            let page = format!(
                "SELECT letter FROM {letters} WHERE entry = ? ORDER BY letter LIMIT {limit}"
            );
            loop {
                let page = self.fetch(PRUNE, self.sql(&page, vec![id.into()]), |row| {
                    row.get::<String>("letter")
                });
                let Some(last) = page.await?.pop() else {
                    break;
                };
                let sql = format!("DELETE FROM {letters} WHERE entry = ? AND letter <= ?");
                let values = vec![id.into(), last.into()];
                self.execute(PRUNE, self.sql(&sql, values)).await?;
            }
            for (table, column) in [(&self.tables().replay, "entry"), (journal, "id")] {
                let sql = format!("DELETE FROM {table} WHERE {column} = ?");
                self.execute(PRUNE, self.sql(&sql, vec![id.into()])).await?;
            }
        }
        Ok(old.len() as u64)
    }
}

/// The beginning of a query for entries, which calls the journal `j`.
fn select(store: &SeaOrm) -> String {
    format!(
        "SELECT j.id AS id, {} AS written, j.operator, j.action, j.subject, j.reason FROM {} AS j",
        store.micros("j.at"),
        store.tables().journal
    )
}

pub(super) fn entry(row: Row<'_>) -> Result<JournalEntry, DbErr> {
    Ok(JournalEntry {
        id: row.get("id")?,
        at: row.get("written")?,
        operator: row.get("operator")?,
        action: row.get("action")?,
        subject: row.get("subject")?,
        reason: row.get("reason")?,
    })
}
