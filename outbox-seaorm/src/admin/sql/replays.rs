//! Records and reads the progress of rate-limited replays. The progress follows from a replay's entry in the audit log,
//! and from the rows that still wait for their release.

use std::{
    collections::HashSet,
    time::{Duration, SystemTime},
};

use outbox_core::{broker::DeadLetterId, error::StoreError, serde_time};
use sea_orm::{DbErr, Statement};
use serde::Serialize;

use crate::{
    SeaOrm,
    admin::{
        AuditState,
        action::{Action, ReplayOptions},
        selection::{MessageFilter, MessageRef},
    },
    audit::{entry::AuditedMessage, log},
    db::{
        clock::Clock,
        dialect::{Fragment, padded, sql},
        id_pages::MAX_IDS,
        rows::SqlRow,
        system_transaction::SystemTransaction,
        tables::Table,
    },
    dead_letter::replay::schedule,
    outbox::held,
};

/// A replay that runs in the background. Its dead letters are the messages of its entry in the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Replay {
    /// The replay's id, which is also the id of its entry in the audit log.
    pub id: i64,
    /// The operator who started the replay.
    pub operator: String,
    /// The operator's reason.
    pub reason: String,
    /// A description of the replay's dead letters, such as `dead letters of shipping`.
    pub subject: String,
    /// The time at which the replay was started.
    #[serde(with = "serde_time")]
    pub started_at: SystemTime,
    /// The most dead letters that are replayed per second.
    pub per_second: u32,
    /// The number of dead letters in the replay's plan.
    pub planned: u64,
    /// The number of dead letters that were replayed, with any result.
    pub replayed: u64,
    /// The number of replayed letters that have no result yet.
    pub unfinished: u64,
    /// The number of replayed letters that have failed again, and that no later replay has handled.
    pub failed: u64,
    /// The number of planned letters that are dead now: they have failed again, or were not replayed.
    /// [`resume`](Self::resume) replays them.
    pub dead: u64,
    /// The number of planned dead letters that no longer existed when the replay started.
    pub skipped: u64,
    /// The state of the replay.
    pub state: ReplayState,
    /// The time since the replay last replayed a dead letter, or since its start.
    #[serde(with = "serde_time")]
    pub idle: Duration,
}

impl Replay {
    /// Returns the number of dead letters that have been replayed or skipped.
    #[must_use]
    pub const fn position(&self) -> u64 {
        self.replayed + self.skipped
    }

    /// Describes the counts, such as `23 of 23 replayed, 20 failed again`.
    #[must_use]
    pub fn describe(&self) -> String {
        let others = [
            (self.failed, "failed again"),
            (self.unfinished, "without a result yet"),
            (self.skipped, "not found"),
        ];
        let others = others
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, words)| format!(", {count} {words}"));
        format!(
            "{} of {} replayed{}",
            self.replayed,
            self.planned,
            String::from_iter(others)
        )
    }

    /// Returns the action that replays the letters that are still [`dead`](Self::dead), at the same rate.
    #[must_use]
    pub fn resume(&self) -> Action {
        let filter = MessageFilter {
            replay: Some(self.id),
            ..MessageFilter::default()
        };
        Action::StartReplay(
            filter.into(),
            ReplayOptions {
                per_second: self.per_second,
                ..ReplayOptions::default()
            },
        )
    }
}

/// The state of a replay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ReplayState {
    /// Some dead letters wait for their release, or for their result.
    Running,
    /// Each dead letter was replayed, and has a result. [`Replay::failed`] counts the failures.
    Done,
    /// The replay has stopped for this reason. The remaining dead letters are unchanged.
    Stopped(String),
}

const READ: &str = "read the replays";
const WRITE: &str = "record a replay";
/// The number of replays that [`list`] returns.
const LISTED: usize = 20;
/// The number of the latest entries of the audit log among which [`list`] looks for replays.
const SEARCHED: usize = 10_000;
/// A replay counts as interrupted if its audit entry is still `Started` after this time without progress. The
/// operator's process has then probably ended before it gave due times to all letters.
const ABANDONED: Duration = Duration::from_secs(60);

/// The position of the number in the id of a consumer's letter, as SQL counts.
const NUMBER_AT: usize = "consumer:".len() + 1;

/// Marks an audit entry as a replay, with the number of planned letters and the rate.
pub(crate) async fn start(
    store: &SeaOrm,
    entry: i64,
    planned: usize,
    per_second: u32,
) -> Result<(), StoreError> {
    let sql = sql!(
        "UPDATE {store.tables().audit_log} SET planned = ${planned as u64}, per_second = ${per_second}, scheduled = 0, \
         release_at = {store.dialect().now(&Clock::Database)} WHERE id = ${entry}"
    );
    store.execute(WRITE, store.statement(sql)).await.map(drop)
}

/// Returns the statement that adds `scheduled` to the replay's count of letters that have got a due time. The statement
/// changes no row if the replay was stopped.
pub(crate) fn count_scheduled(store: &SeaOrm, entry: i64, scheduled: usize) -> Statement {
    let sql = sql!(
        "UPDATE {store.tables().audit_log} SET scheduled = scheduled + ${scheduled as u64} \
         WHERE id = ${entry} AND state = 'started'"
    );
    store.statement(sql)
}

/// Returns the condition for the consumers' dead letters that wait for their release in the replay `entry`.
fn waiting_letters(entry: &Fragment) -> Fragment {
    sql!("paced_by = {entry}")
}

/// Returns the condition for the held events that wait for their release in the replay `entry`.
fn waiting_events(store: &SeaOrm, entry: &Fragment) -> Fragment {
    sql!(
        "{held::own(store)} AND reason = 'retrying' AND due_at > {store.statement_time()} AND entry = {entry}"
    )
}

/// Lists the latest replays, or only the replay with this number.
pub(crate) async fn list(store: &SeaOrm, id: Option<i64>) -> Result<Vec<Replay>, StoreError> {
    let tables = store.tables();
    let dialect = store.dialect();
    let letters = waiting_letters(&sql!("j.id"));
    let events = waiting_events(store, &sql!("j.id"));
    let is_own = store.service.owns("j.service");
    let is_wanted = match id {
        Some(id) => sql!("j.id = ${id}"),
        None => sql!("j.id > (SELECT MAX(id) FROM {tables.audit_log}) - {SEARCHED}"),
    };
    let columns = log::entry_columns(store, "j.at");
    let now = store.micros_or_zero(dialect.now(&Clock::Database));
    let release_at = store.micros("release_at");
    let sql = sql!(
        "SELECT {columns}, per_second, planned, scheduled, {now} - {release_at} AS idle, \
         (SELECT COUNT(*) FROM {tables.dead_letter} WHERE {letters}) + (SELECT COUNT(*) FROM {tables.held} \
         WHERE {events}) AS waiting \
         FROM {tables.audit_log} AS j WHERE planned IS NOT NULL AND {is_own} AND {is_wanted} ORDER BY j.id DESC LIMIT {LISTED}"
    );
    let statement = store.statement(sql);
    let mut replays = store.fetch(READ, statement, read_replay).await?;
    add_results(store, &mut replays).await?;
    Ok(replays)
}

/// Counts the letters of `replays` that still exist. A letter is deleted when its replay succeeds.
async fn add_results(store: &SeaOrm, replays: &mut [Replay]) -> Result<(), StoreError> {
    let tables = store.tables();
    for replay in replays {
        // Until here, `unfinished` counts the letters that wait for their release. These are replaying, too.
        let unreleased = std::mem::take(&mut replay.unfinished);
        let Some([first, last]) = ends(store, replay).await? else {
            continue;
        };
        let mut sources = Vec::new();
        if let DeadLetterId::Outbox(_) = first {
            sources.push(sql!(
                "(SELECT message_id, CASE WHEN reason = 'retrying' THEN 'replaying' ELSE reason END AS state, held_at AS dead_at \
                 FROM {tables.held} WHERE {held::own(store)} AND reason IN ('dead', 'retrying', 'discarded')) AS d \
                 JOIN {tables.audit_message} AS m ON m.message_id = d.message_id AND m.consumer IS NULL"
            ));
        }
        if let DeadLetterId::Consumer(last) = last
            && has_letters(store, first, last).await?
        {
            let number =
                sql!("CAST(SUBSTR(m.reference, {NUMBER_AT}) AS {store.dialect().bigint_type()})");
            sources.push(sql!(
                "{tables.audit_message} AS m JOIN {tables.dead_letter} AS d ON d.number = CASE WHEN m.consumer IS NOT NULL THEN {number} END"
            ));
        }
        let mut replaying = 0;
        for source in sources {
            // A letter that has died since can be in a later replay.
            let select = sql!(
                "SELECT COUNT(CASE WHEN d.state = 'dead' THEN 1 END) AS dead, \
                 COUNT(CASE WHEN m.state = 'changed' AND d.state IN ('dead', 'discarded') THEN 1 END) AS failed, \
                 COUNT(CASE WHEN m.state = 'changed' AND d.state = 'replaying' AND d.dead_at <= m.at THEN 1 END) AS replaying \
                 FROM {source} WHERE m.entry = ${replay.id}"
            );
            let counts = store.fetch_one(READ, store.statement(select), |row| {
                Ok([row.get("dead")?, row.get("failed")?, row.get("replaying")?])
            });
            let [dead, failed, open]: [u64; 3] = counts.await?.unwrap_or_default();
            replay.dead += dead;
            replay.failed += failed;
            replaying += open;
        }
        replay.unfinished = replaying.saturating_sub(unreleased);
        if replay.state == ReplayState::Done && replay.unfinished > 0 {
            replay.state = ReplayState::Running;
        }
    }
    Ok(())
}

/// Returns the first and the last letter of a replay. Its plan has the outbox's letters first, and is sorted by number.
async fn ends(store: &SeaOrm, replay: &Replay) -> Result<Option<[DeadLetterId; 2]>, StoreError> {
    let select = sql!(
        "SELECT reference FROM {store.tables().audit_message} WHERE entry = ${replay.id} AND ordinal IN (1, ${replay.planned}) ORDER BY ordinal"
    );
    let references = store
        .fetch(READ, store.statement(select), |row| {
            row.get::<String>("reference")
        })
        .await?;
    let [first, last] =
        [references.first(), references.last()].map(|reference| reference?.parse().ok());
    Ok(first.zip(last).map(Into::into))
}

/// Returns whether any letter from `first` to `last` is left. That spares the count for a large replay that has succeeded.
async fn has_letters(store: &SeaOrm, first: DeadLetterId, last: u64) -> Result<bool, StoreError> {
    let first = match first {
        DeadLetterId::Consumer(number) => number,
        DeadLetterId::Outbox(_) => 0,
    };
    let select = sql!(
        "SELECT number FROM {store.tables().dead_letter} WHERE number BETWEEN ${first} AND ${last} ORDER BY number LIMIT 1"
    );
    Ok(!store.query(READ, store.statement(select)).await?.is_empty())
}

/// Returns the letters that the replay `entry` has planned. An event of the outbox is named by its own id.
pub(crate) async fn planned(store: &SeaOrm, entry: i64) -> Result<HashSet<MessageRef>, StoreError> {
    let select = sql!(
        "SELECT {log::MESSAGE_COLUMNS} FROM {store.own_audited_messages()} WHERE m.entry = ${entry}"
    );
    let ids = store.fetch(READ, store.statement(select), |row| {
        let message = log::message(store, row)?;
        Ok(match message.consumer {
            Some(_) => message.reference.parse().ok(),
            None => message.message_id.map(MessageRef::from),
        })
    });
    Ok(ids.await?.into_iter().flatten().collect())
}

fn read_replay(row: SqlRow<'_>) -> Result<Replay, DbErr> {
    let entry = log::entry(row)?;
    let idle = row.get("idle")?;
    let planned: u64 = row.get("planned")?;
    let scheduled: u64 = row.get("scheduled")?;
    let waiting: u64 = row.get("waiting")?;
    Ok(Replay {
        id: entry.id,
        operator: entry.operator,
        reason: entry.reason,
        subject: entry.subject,
        started_at: entry.at,
        per_second: row.get("per_second")?,
        planned,
        replayed: scheduled.saturating_sub(waiting),
        unfinished: waiting,
        failed: 0,
        dead: 0,
        skipped: match entry.state {
            AuditState::Done => planned.saturating_sub(scheduled),
            _ => 0,
        },
        state: match entry.state {
            // The audit entry is already `Done` when all letters have due times. The replay still counts as running
            // while a letter waits for its release.
            _ if waiting > 0 => ReplayState::Running,
            AuditState::Done => ReplayState::Done,
            AuditState::Failed => ReplayState::Stopped(entry.result),
            AuditState::Started if idle < ABANDONED => ReplayState::Running,
            AuditState::Started => ReplayState::Stopped("it was interrupted".to_owned()),
        },
        idle,
    })
}

/// The rows of one table that wait for their release in a replay, and the way to make them dead letters again.
struct Withdrawal<'a> {
    table: &'a Table,
    /// The column that has the row's id.
    id: &'static str,
    condition: Fragment,
    /// The assignments that make a row a dead letter again.
    changes: &'static str,
    /// The start of a row's id in the audit log, such as `consumer` in `consumer:42`.
    prefix: &'static str,
}

/// Makes dead letters again of the rows that wait for their release in the replay `entry`.
pub(crate) async fn withdraw(store: &SeaOrm, entry: i64) -> Result<(), StoreError> {
    let tables = store.tables();
    let letters = Withdrawal {
        table: &tables.dead_letter,
        id: "number",
        condition: waiting_letters(&sql!("${entry}")),
        changes: schedule::WITHDRAW,
        prefix: "consumer",
    };
    let events = Withdrawal {
        table: &tables.held,
        id: "id",
        condition: waiting_events(store, &sql!("${entry}")),
        changes: "reason = 'dead'",
        prefix: "outbox",
    };
    withdraw_rows(store, entry, letters).await?;
    withdraw_rows(store, entry, events).await
}

/// Turns the rows of one table that wait for their release back into dead letters. Each transaction changes one page of
/// rows, and also records its rows as skipped in the audit log.
async fn withdraw_rows(
    store: &SeaOrm,
    entry: i64,
    withdrawal: Withdrawal<'_>,
) -> Result<(), StoreError> {
    let Withdrawal {
        table,
        id,
        condition,
        changes,
        prefix,
    } = withdrawal;
    let tables = store.tables();
    let select = sql!(
        "SELECT {id} FROM {table} WHERE {condition} LIMIT {MAX_IDS}{store.dialect().for_update()}"
    );
    loop {
        let tx = SystemTransaction::begin(store, WRITE).await?;
        let ids: Vec<i64> = tx
            .fetch(store.statement(select.clone()), |row| row.get(id))
            .await?;
        if ids.is_empty() {
            tx.rollback().await;
            return Ok(());
        }
        let list = Fragment::list(padded(&ids));
        let references = Fragment::list(padded(&ids).map(|id| format!("{prefix}:{id}")));
        let rows = sql!("UPDATE {table} SET {changes} WHERE {id} IN ({list})");
        let messages = sql!(
            "UPDATE {tables.audit_message} SET state = 'skipped' WHERE reference IN ({references}) AND entry = ${entry}"
        );
        let count = sql!(
            "UPDATE {tables.audit_log} SET scheduled = scheduled - ${ids.len() as u64} WHERE id = ${entry}"
        );
        let statements = vec![
            store.statement(rows),
            store.statement(messages),
            store.statement(count),
        ];
        tx.execute_all(statements).await?;
        tx.commit().await?;
    }
}

/// A dead letter to which a replay has given a due time.
pub(crate) struct ReplayRow {
    pub(crate) message: AuditedMessage,
    /// The error in the attempt log, if an attempt of the message has failed.
    pub(crate) last_error: Option<String>,
}

/// Lists up to `limit` dead letters to which the replay `entry` has given a due time. The list begins after the
/// position `after` in the replay's plan.
pub(crate) async fn messages(
    store: &SeaOrm,
    entry: i64,
    after: u64,
    limit: u32,
) -> Result<Vec<ReplayRow>, StoreError> {
    let sql = sql!(
        "SELECT {log::MESSAGE_COLUMNS}, a.last_error FROM {store.own_audited_messages()} \
         LEFT JOIN {store.tables().attempt} AS a ON a.message_id = m.attempt_id \
         AND a.consumer = m.consumer AND a.attempts > 0 \
         WHERE m.entry = ${entry} AND m.ordinal > ${after} AND m.state = 'changed' ORDER BY m.ordinal LIMIT ${limit}"
    );
    let statement = store.statement(sql);
    store
        .fetch(READ, statement, |row| {
            Ok(ReplayRow {
                message: log::message(store, row)?,
                last_error: row.get("last_error")?,
            })
        })
        .await
}

/// The state of a consumer's dead letter after its replay was scheduled.
pub(crate) enum LetterState {
    /// The letter was deleted, as it is when the handler succeeds.
    Deleted,
    Replaying,
    /// The letter is no longer replaying, and has this error.
    Failed(String),
}

pub(crate) async fn letter_state(store: &SeaOrm, number: u64) -> Result<LetterState, StoreError> {
    let sql = sql!(
        "SELECT state, error FROM {store.tables().dead_letter} WHERE number = ${number} AND state <> 'deleted'"
    );
    let state = store
        .fetch_one(READ, store.statement(sql), |row| {
            let is_replaying = row.get::<String>("state")? == "replaying";
            let error = row.get("error")?;
            Ok(if is_replaying {
                LetterState::Replaying
            } else {
                LetterState::Failed(error)
            })
        })
        .await?;
    Ok(state.unwrap_or(LetterState::Deleted))
}
