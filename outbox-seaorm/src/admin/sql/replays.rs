//! The progress of replays with a rate. It follows from their entries in the audit log, and from the rows that still wait.

use std::time::{Duration, SystemTime};

use outbox_core::{error::StoreError, serde_time};
use sea_orm::{Statement, Value};
use serde::Serialize;

use crate::{
    SeaOrm,
    admin::AuditState,
    audit::{entry::AuditedMessage, log},
    db::{
        clock::Clock,
        dialect::{binds, padded},
        rows::signed,
        system_transaction::SystemTransaction,
    },
    dead_letter::replay::schedule,
    outbox::held,
};

/// A replay that runs in the background. Its dead letters are the messages of its entry in the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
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
    /// The most dead letters that are replayed per second.
    pub per_second: u32,
    /// The number of dead letters in its plan.
    pub planned: u64,
    /// How many were replayed.
    pub replayed: u64,
    /// How many were gone when it started.
    pub skipped: u64,
    /// Whether it runs.
    pub state: ReplayState,
    /// How long ago it last replayed a dead letter, or was started.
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
#[non_exhaustive]
pub enum ReplayState {
    /// Its canary runs, or dead letters wait for their turn.
    Running,
    /// All dead letters have had their turn.
    Done,
    /// It has stopped for this reason. The other dead letters are unchanged.
    Stopped(String),
}

const READ: &str = "read the replays";
const WRITE: &str = "record a replay";
/// How many of the latest replays are listed.
const LISTED: usize = 20;
/// The caller of a replay has ended if it has not scheduled a letter for so long.
const ABANDONED: Duration = Duration::from_secs(60);

/// Makes an entry that of a replay.
pub(crate) async fn start(
    store: &SeaOrm,
    entry: i64,
    planned: usize,
    per_second: u32,
) -> Result<(), StoreError> {
    let sql = format!(
        "UPDATE {} SET planned = ?, per_second = ?, scheduled = 0, release_at = {} WHERE id = ?",
        store.tables().audit_log,
        store.dialect().now(&Clock::Database)
    );
    store
        .execute(
            WRITE,
            store.sql(
                &sql,
                vec![
                    signed(planned as u64),
                    signed(per_second.into()),
                    entry.into(),
                ],
            ),
        )
        .await
        .map(drop)
}

/// The statement that counts scheduled letters. It changes no row if the replay was stopped.
pub(crate) fn count(store: &SeaOrm, entry: i64, scheduled: usize) -> Statement {
    let sql = format!(
        "UPDATE {} SET scheduled = scheduled + ? WHERE id = ? AND state = 'started'",
        store.tables().audit_log
    );
    store.sql(&sql, vec![signed(scheduled as u64), entry.into()])
}

/// The conditions for the letters and for the events that wait for their turn in the replay `entry`.
fn waiting(store: &SeaOrm, entry: &str) -> [String; 2] {
    [
        format!("paced_by = {entry}"),
        format!(
            "{} AND reason = 'retrying' AND due_at > {} AND entry = {entry}",
            held::own(store),
            store.statement_time()
        ),
    ]
}

/// The latest replays, or the one with this number.
pub(crate) async fn list(store: &SeaOrm, id: Option<i64>) -> Result<Vec<Replay>, StoreError> {
    let (tables, dialect, [letters, events]) =
        (store.tables(), store.dialect(), waiting(store, "j.id"));
    let sql = format!(
        "SELECT {}, per_second, planned, scheduled, {} - {} AS idle, \
         (SELECT COUNT(*) FROM {} WHERE {letters}) + (SELECT COUNT(*) FROM {} WHERE {events}) AS waiting \
         FROM {} AS j WHERE planned IS NOT NULL AND {}{} ORDER BY j.id DESC LIMIT {LISTED}",
        log::entry_columns(store, "j.at"),
        dialect.micros(&dialect.now(&Clock::Database)),
        store.micros("release_at"),
        tables.dead_letter,
        tables.held,
        tables.audit_log,
        store.service.owns("j.service"),
        id.map_or("", |_| " AND j.id = ?")
    );
    store
        .fetch(
            READ,
            store.sql(&sql, Vec::from_iter(id.map(Value::from))),
            |row| {
                let (entry, idle) = (log::entry(row)?, row.get("idle")?);
                let [planned, scheduled, waiting]: [u64; 3] = [
                    row.get("planned")?,
                    row.get("scheduled")?,
                    row.get("waiting")?,
                ];
                Ok(Replay {
                    id: entry.id,
                    operator: entry.operator,
                    reason: entry.reason,
                    subject: entry.subject,
                    started_at: entry.at,
                    per_second: row.get("per_second")?,
                    planned,
                    replayed: scheduled.saturating_sub(waiting),
                    skipped: match entry.state {
                        AuditState::Done => planned.saturating_sub(scheduled),
                        _ => 0,
                    },
                    state: match entry.state {
                        _ if waiting > 0 => ReplayState::Running,
                        AuditState::Done => ReplayState::Done,
                        AuditState::Failed => ReplayState::Stopped(entry.result),
                        AuditState::Started if idle < ABANDONED => ReplayState::Running,
                        AuditState::Started => {
                            ReplayState::Stopped("it was interrupted: start it again".to_owned())
                        }
                    },
                    idle,
                })
            },
        )
        .await
}

/// Makes dead letters of the rows that wait for their turn.
pub(crate) async fn withdraw(store: &SeaOrm, entry: i64) -> Result<(), StoreError> {
    let (tables, [letters, events]) = (store.tables(), waiting(store, "?"));
    let kinds = [
        (
            &tables.dead_letter,
            "number",
            letters,
            schedule::WITHDRAW,
            "consumer",
        ),
        (&tables.held, "id", events, "reason = 'dead'", "outbox"),
    ];
    for (table, id, condition, changes, prefix) in kinds {
        let select = format!(
            "SELECT {id} FROM {table} WHERE {condition} LIMIT 512{}",
            store.dialect().for_update()
        );
        loop {
            let tx = SystemTransaction::begin(store, WRITE).await?;
            let ids: Vec<i64> = tx
                .fetch(store.sql(&select, vec![entry.into()]), |row| row.get(id))
                .await?;
            if ids.is_empty() {
                tx.rollback().await;
                break;
            }
            let list = binds(padded(&ids).count());
            let references = padded(&ids)
                .map(|id| format!("{prefix}:{id}").into())
                .chain([entry.into()])
                .collect();
            let rows = format!("UPDATE {table} SET {changes} WHERE {id} IN ({list})");
            let messages = format!(
                "UPDATE {} SET state = 'skipped' WHERE reference IN ({list}) AND entry = ?",
                tables.audit_message
            );
            let count = format!(
                "UPDATE {} SET scheduled = scheduled - ? WHERE id = ?",
                tables.audit_log
            );
            let statements = vec![
                store.sql(&rows, padded(&ids).map(|id| (*id).into()).collect()),
                store.sql(&messages, references),
                store.sql(&count, vec![signed(ids.len() as u64), entry.into()]),
            ];
            tx.execute_all(statements).await?;
            tx.commit().await?;
        }
    }
    Ok(())
}

/// The messages of a replay after a position, each with the error of its failed attempts.
pub(crate) async fn messages(
    store: &SeaOrm,
    entry: i64,
    after: u64,
    limit: u32,
) -> Result<Vec<(AuditedMessage, Option<String>)>, StoreError> {
    let sql = format!(
        "SELECT {}, a.last_error FROM {} LEFT JOIN {} AS a ON a.message_id = m.attempt_id AND a.consumer = m.consumer AND a.attempts > 0 \
         WHERE m.entry = ? AND m.ordinal > ? AND m.state = 'changed' ORDER BY m.ordinal LIMIT ?",
        log::MESSAGE_COLUMNS,
        store.own_audited_messages(),
        store.tables().attempt
    );
    let statement = store.sql(
        &sql,
        vec![entry.into(), signed(after), signed(limit.into())],
    );
    store
        .fetch(READ, statement, |row| {
            Ok((log::message(store, row)?, row.get("last_error")?))
        })
        .await
}

/// Whether a letter is replaying, and its last error. `None` if it was deleted.
pub(crate) async fn letter_state(
    store: &SeaOrm,
    number: u64,
) -> Result<Option<(bool, String)>, StoreError> {
    let sql = format!(
        "SELECT state, error FROM {} WHERE number = ? AND state <> 'deleted'",
        store.tables().dead_letter
    );
    store
        .fetch_one(READ, store.sql(&sql, vec![signed(number)]), |row| {
            Ok((
                row.get::<String>("state")? == "replaying",
                row.get("error")?,
            ))
        })
        .await
}
