//! Reads, locks and updates the row of a queue in `outbox_queue`.
//!
//! The row's numbers divide the queue's messages:
//!
//! ```text
//!     deleted    │  claimed or deleted  │    unread    │
//!             low_seq             delivered_seq     last_seq
//! ```

use std::collections::{BTreeMap, BTreeSet};

use outbox_core::{error::StoreError, subject};
use sea_orm::{DbErr, Statement};
use tokio::time::Instant;

use crate::db::{
    Db, SharedRow,
    dialect::{Fragment, padded, sql},
    rows::SqlRow,
    system_transaction::SystemTransaction,
};

/// The columns that [`QueueRow::read`] needs.
pub(crate) const COLUMNS: &str =
    "name, subjects, copied_seqs, state, last_seq, delivered_seq, low_seq";

/// The way on which a queue gets its messages. The module [`backfill`](super::stream::backfill) has the transitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueState {
    /// Each new message is added to the queue when it is stored in the stream.
    Live,
    /// Unread messages are removed, to be copied again together with those of an added subject.
    Rewinding,
    /// The consumer copies its messages from the stream, until it reaches the end.
    Backfilling,
}

impl QueueState {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Rewinding => "rewinding",
            Self::Backfilling => "backfilling",
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct QueueRow {
    pub(crate) name: String,
    pub(crate) subjects: Vec<String>,
    /// The stream's number up to which a backfill has copied each subject. The map is empty while the queue is live.
    pub(crate) copied_seqs: BTreeMap<String, i64>,
    pub(crate) state: QueueState,
    /// The number of the last message.
    pub(crate) last_seq: i64,
    /// The messages up to this number have a claim, or are settled.
    pub(crate) delivered_seq: i64,
    /// The low watermark: no message has a lower number.
    pub(crate) low_seq: i64,
}

impl QueueRow {
    pub(crate) fn read(row: SqlRow<'_>) -> Result<Self, DbErr> {
        let state_name: String = row.get("state")?;
        let state = [
            QueueState::Live,
            QueueState::Rewinding,
            QueueState::Backfilling,
        ]
        .into_iter()
        .find(|state| state.as_str() == state_name)
        .ok_or_else(|| DbErr::Type("`state` is unknown".to_owned()))?;
        let subjects = Vec::from_iter(row.get::<String>("subjects")?.lines().map(str::to_owned));
        let copied_lines: Option<String> = row.get("copied_seqs")?;
        let copied_seqs = match state {
            QueueState::Live => BTreeMap::new(),
            _ => parse_copied_seqs(&subjects, &copied_lines.unwrap_or_default()),
        };
        Ok(Self {
            name: row.get("name")?,
            copied_seqs,
            subjects,
            state,
            last_seq: row.get("last_seq")?,
            delivered_seq: row.get("delivered_seq")?,
            low_seq: row.get("low_seq")?,
        })
    }

    /// Returns the number of messages that no process has claimed yet.
    pub(crate) const fn unread(&self) -> i64 {
        self.last_seq - self.delivered_seq
    }

    /// Returns whether this row proves that the queue has no message, and no older ones to copy.
    pub(crate) fn is_drained(&self) -> bool {
        self.state == QueueState::Live
            && self.delivered_seq == self.last_seq
            && self.low_seq > self.last_seq
    }

    /// Returns the stream's number after which the queue's backfill continues, or `None` without a backfill.
    pub(crate) fn copied_seq(&self) -> Option<i64> {
        self.copied_seqs.values().copied().min()
    }

    pub(crate) fn wants(&self, subject: &str) -> bool {
        let mut filters = self.subjects.iter();
        filters.any(|filter| subject::matches(filter, subject))
    }

    pub(crate) fn has_subjects(&self, subjects: &[String]) -> bool {
        subjects
            .iter()
            .all(|subject| self.subjects.contains(subject))
    }

    /// Returns the statement that writes this row back, except its watermarks. The caller must have locked the row.
    pub(crate) fn update(&self, store: &Db) -> Statement {
        let copied = self
            .subjects
            .iter()
            .map(|subject| self.copied_seqs.get(subject).unwrap_or(&0).to_string());
        let copied_seqs =
            (self.state != QueueState::Live).then(|| Vec::from_iter(copied).join("\n"));
        let subjects = self.subjects.join("\n");
        let sql = sql!(
            "UPDATE {store.tables().queue} SET subjects = ${subjects}, copied_seqs = ${copied_seqs}, \
             state = ${self.state.as_str()}, last_seq = ${self.last_seq}, delivered_seq = ${self.delivered_seq} \
             WHERE name = ${self.name}"
        );
        store.statement(sql)
    }
}

/// Parses the column `copied_seqs`, which has one line per subject. A subject without a valid line is copied from the
/// beginning.
fn parse_copied_seqs(subjects: &[String], lines: &str) -> BTreeMap<String, i64> {
    let seqs = lines
        .lines()
        .map(|line| line.parse().unwrap_or(0))
        .chain(std::iter::repeat(0));
    subjects.iter().cloned().zip(seqs).collect()
}

fn select(store: &Db, name: &str, lock: &'static str) -> Statement {
    let sql = sql!("SELECT {COLUMNS} FROM {store.tables().queue} WHERE name = ${name}{lock}");
    store.statement(sql)
}

/// Reads a queue's row without a lock. Returns `None` if the queue does not exist.
pub(crate) async fn get(store: &Db, name: &str) -> Result<Option<QueueRow>, StoreError> {
    store
        .fetch_one("look for a queue", select(store, name, ""), QueueRow::read)
        .await
}

/// Reads [`COLUMNS`] and the database's time `read_at` for one queue, with a query that has begun after `after`.
///
/// All queues of the service [share](Db::fetch_shared) that query.
pub(crate) async fn read_shared<T>(
    store: &Db,
    name: &str,
    after: Instant,
    read: fn(SqlRow<'_>) -> Result<T, DbErr>,
) -> Result<SharedRow<T>, StoreError> {
    let is_visible = store.service.sees("service");
    let sql = sql!(
        "SELECT {COLUMNS}, {store.now_micros()} AS read_at FROM {store.tables().queue} WHERE {is_visible}"
    );
    store
        .fetch_shared("look into the queues", &sql, name, after, read)
        .await
}

/// Reads the queues of all services without a lock.
pub(crate) async fn all(store: &Db) -> Result<Vec<QueueRow>, StoreError> {
    let sql = sql!("SELECT {COLUMNS} FROM {store.tables().queue}");
    store
        .fetch("list the queues", store.statement(sql), QueueRow::read)
        .await
}

/// Locks a queue's row, and waits for the lock if necessary. Returns `None` if the queue does not exist.
pub(crate) async fn lock(
    tx: &SystemTransaction<'_>,
    name: &str,
) -> Result<Option<QueueRow>, StoreError> {
    let statement = select(tx.db, name, tx.db.dialect().for_update());
    Ok(tx.fetch(statement, QueueRow::read).await?.pop())
}

/// Locks a queue's row without waiting. Returns `None` if the queue does not exist, or if its row is already locked.
pub(crate) async fn try_lock(
    tx: &SystemTransaction<'_>,
    name: &str,
) -> Result<Option<QueueRow>, StoreError> {
    let statement = select(tx.db, name, tx.db.dialect().skip_locked());
    Ok(tx.fetch(statement, QueueRow::read).await?.pop())
}

/// Locks the live queues of all services that may want one of these subjects.
///
/// The caller has locked the stream, so no queue becomes live or changes its subjects meanwhile.
pub(crate) async fn lock_live(
    tx: &SystemTransaction<'_>,
    subjects: &BTreeSet<&str>,
) -> Result<Vec<QueueRow>, StoreError> {
    /// Up to this number of subjects, one statement finds and locks the queues, if the database can match subjects in
    /// SQL. Otherwise one statement reads all queues, and a second one locks those that match.
    const FEW: usize = 8;
    let store = tx.db;
    let dialect = store.dialect();
    let live = sql!(
        "SELECT {COLUMNS} FROM {store.tables().queue}{dialect.by_primary_key()} WHERE state = 'live' AND subjects <> ''"
    );
    let lock_where = |condition: Fragment| {
        let sql = sql!("{live} AND {condition} ORDER BY name{dialect.for_update()}");
        store.statement(sql)
    };
    if subjects.len() <= FEW
        && let Some(may_want) = dialect.may_want_subjects(subjects)
    {
        return tx.fetch(lock_where(may_want), QueueRow::read).await;
    }

    let mut queues = tx
        .fetch(store.statement(live.clone()), QueueRow::read)
        .await?;
    queues.retain(|queue| subjects.iter().any(|subject| queue.wants(subject)));
    // A database without row locks has locked all tables for this transaction, so the rows above are current.
    if queues.is_empty() || dialect.for_update().is_empty() {
        return Ok(queues);
    }
    let names = Fragment::list(padded(&queues).map(|queue| &queue.name));
    tx.fetch(lock_where(sql!("name IN ({names})")), QueueRow::read)
        .await
}

/// The new numbers of a queue after messages were added or claimed.
pub(crate) struct QueuePosition<'a> {
    pub(crate) name: &'a str,
    pub(crate) last_seq: i64,
    pub(crate) delivered_seq: i64,
}

/// Returns the statement that writes the positions of queues. The caller must have locked their rows.
pub(crate) fn set_positions(store: &Db, queues: &[QueuePosition<'_>]) -> Statement {
    let cases = |number: fn(&QueuePosition<'_>) -> i64| {
        let cases = queues
            .iter()
            .map(|queue| sql!("WHEN ${queue.name} THEN ${number(queue)}"));
        Fragment::join(cases, " ")
    };
    let names = Fragment::list(queues.iter().map(|queue| queue.name));
    let sql = sql!(
        "UPDATE {store.tables().queue} SET last_seq = CASE name {cases(|queue| queue.last_seq)} ELSE last_seq END, \
         delivered_seq = CASE name {cases(|queue| queue.delivered_seq)} ELSE delivered_seq END \
         WHERE name IN ({names})"
    );
    store.statement(sql)
}
