//! The row of a queue: its subjects, its state and its numbers.

use std::collections::{BTreeMap, BTreeSet};

use outbox_core::{error::StoreError, subject};
use sea_orm::{DbErr, Statement, Value};
use tokio::time::Instant;

use crate::db::{
    Db,
    dialect::{binds, padded},
    rows::Row,
    system_transaction::SystemTransaction,
};

/// The columns of a [`QueueRow`].
pub(crate) const COLUMNS: &str =
    "name, subjects, copied_seqs, state, last_seq, delivered_seq, low_seq";

/// Where a queue gets its messages from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueState {
    /// The publisher adds each new message.
    Live,
    /// Undelivered messages are removed, to be copied again together with those of an added subject.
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
    /// During a backfill: the number of the stream up to which each subject is copied. Stored as one line per subject.
    pub(crate) copied: BTreeMap<String, i64>,
    pub(crate) state: QueueState,
    /// The number of the last message.
    pub(crate) last_seq: i64,
    /// The messages up to this number have a claim, or are settled.
    pub(crate) delivered_seq: i64,
    /// The low watermark: no message has a lower number.
    pub(crate) low_seq: i64,
}

impl QueueRow {
    pub(crate) fn read(row: Row<'_>) -> Result<Self, DbErr> {
        let state: String = row.get("state")?;
        let states = [
            QueueState::Live,
            QueueState::Rewinding,
            QueueState::Backfilling,
        ];
        let state = states.into_iter().find(|known| known.as_str() == state);
        let state = state.ok_or_else(|| DbErr::Type("`state` is unknown".to_owned()))?;
        let subjects = Vec::from_iter(row.get::<String>("subjects")?.lines().map(str::to_owned));
        let numbers = row
            .get::<Option<String>>("copied_seqs")?
            .unwrap_or_default();
        // A subject whose number was deleted begins again.
        let numbers = numbers
            .lines()
            .map(|line| line.parse().unwrap_or(0))
            .chain(std::iter::repeat(0));
        Ok(Self {
            name: row.get("name")?,
            copied: subjects
                .iter()
                .filter(|_| state != QueueState::Live)
                .cloned()
                .zip(numbers)
                .collect(),
            subjects,
            state,
            last_seq: row.get("last_seq")?,
            delivered_seq: row.get("delivered_seq")?,
            low_seq: row.get("low_seq")?,
        })
    }

    /// Whether this row proves that the queue has no message, and no older ones to copy.
    pub(crate) fn is_drained(&self) -> bool {
        self.state == QueueState::Live
            && self.delivered_seq == self.last_seq
            && self.low_seq > self.last_seq
    }

    /// A backfill still needs the stream's messages after this number.
    pub(crate) fn copied_seq(&self) -> Option<i64> {
        self.copied.values().copied().min()
    }

    pub(crate) fn wants(&self, subject: &str) -> bool {
        let mut filters = self.subjects.iter();
        filters.any(|filter| subject::matches(filter, subject))
    }

    pub(crate) fn has_all(&self, subjects: &[String]) -> bool {
        subjects
            .iter()
            .all(|subject| self.subjects.contains(subject))
    }

    /// Writes all columns except the watermark. The row is locked.
    pub(crate) fn update(&self, store: &Db) -> Statement {
        let sql = format!(
            "UPDATE {} SET subjects = ?, copied_seqs = ?, state = ?, last_seq = ?, delivered_seq = ? WHERE name = ?",
            store.tables().queue
        );
        let copied = self
            .subjects
            .iter()
            .map(|subject| self.copied.get(subject).unwrap_or(&0).to_string());
        let values = vec![
            self.subjects.join("\n").into(),
            (self.state != QueueState::Live)
                .then(|| Vec::from_iter(copied).join("\n"))
                .into(),
            self.state.as_str().into(),
            self.last_seq.into(),
            self.delivered_seq.into(),
            self.name.as_str().into(),
        ];
        store.sql(&sql, values)
    }
}

fn select(store: &Db, name: &str, lock: &str) -> Statement {
    let sql = format!(
        "SELECT {COLUMNS} FROM {} WHERE name = ?{lock}",
        store.tables().queue
    );
    store.sql(&sql, vec![name.into()])
}

/// Reads a queue without a lock. `None` if it does not exist.
pub(crate) async fn get(store: &Db, name: &str) -> Result<Option<QueueRow>, StoreError> {
    store
        .fetch_one("look for a queue", select(store, name, ""), QueueRow::read)
        .await
}

/// Reads [`COLUMNS`] and `read_at` of a queue, with a query that the service's queues [share](Db::fetch_shared).
pub(crate) async fn shared<T>(
    store: &Db,
    name: &str,
    after: Instant,
    read: fn(Row<'_>) -> Result<T, DbErr>,
) -> Result<(Option<T>, Instant), StoreError> {
    let sql = format!(
        "SELECT {COLUMNS}, {} AS read_at FROM {} WHERE {}",
        store.dialect().micros(&store.now()),
        store.tables().queue,
        store.service.sees("service")
    );
    let shared = store
        .fetch_shared("look into the queues", &sql, name, after, read)
        .await?;
    Ok((shared.row, shared.read_at))
}

/// Reads the queues of all services without a lock.
pub(crate) async fn all(store: &Db) -> Result<Vec<QueueRow>, StoreError> {
    let sql = format!("SELECT {COLUMNS} FROM {}", store.tables().queue);
    store
        .fetch("list the queues", store.sql(&sql, vec![]), QueueRow::read)
        .await
}

/// Locks a queue. `None` if it does not exist.
pub(crate) async fn lock(
    tx: &SystemTransaction<'_>,
    name: &str,
) -> Result<Option<QueueRow>, StoreError> {
    let statement = select(tx.db, name, tx.db.dialect().for_update());
    Ok(tx.fetch(statement, QueueRow::read).await?.pop())
}

/// Locks a queue. `None` if it does not exist, or if another transaction has locked it.
pub(crate) async fn try_lock(
    tx: &SystemTransaction<'_>,
    name: &str,
) -> Result<Option<QueueRow>, StoreError> {
    Ok(tx
        .fetch(
            select(tx.db, name, tx.db.dialect().skip_locked()),
            QueueRow::read,
        )
        .await?
        .pop())
}

/// Locks the live queues of all services that may want one of these subjects.
///
/// The caller has locked the stream, so no queue becomes live or changes its subjects meanwhile.
pub(crate) async fn lock_live(
    tx: &SystemTransaction<'_>,
    subjects: &BTreeSet<&str>,
) -> Result<Vec<QueueRow>, StoreError> {
    /// PostgreSQL compares up to so many subjects with each filter, which saves a round trip.
    const FEW: usize = 8;
    let (store, dialect) = (tx.db, tx.db.dialect());
    let live = format!(
        "SELECT {COLUMNS} FROM {}{} WHERE state = 'live' AND subjects <> ''",
        store.tables().queue,
        dialect.by_primary_key()
    );
    let (condition, values) = if let Some(condition) = dialect.may_want_subjects()
        && subjects.len() <= FEW
    {
        (
            condition.to_owned(),
            vec![Vec::from_iter(subjects.iter().copied()).join("\n").into()],
        )
    } else {
        let mut heads = tx.fetch(store.sql(&live, vec![]), QueueRow::read).await?;
        heads.retain(|head| subjects.iter().any(|subject| head.wants(subject)));
        if heads.is_empty() || dialect.for_update().is_empty() {
            return Ok(heads);
        }
        let names: Vec<Value> = padded(&heads)
            .map(|head| head.name.as_str().into())
            .collect();
        (format!("name IN ({})", binds(names.len())), names)
    };
    let sql = format!(
        "{live} AND {condition} ORDER BY name{}",
        dialect.for_update()
    );
    tx.fetch(store.sql(&sql, values), QueueRow::read).await
}

/// Records `last_seq` and `delivered_seq` of locked queues.
pub(crate) fn set_numbers(store: &Db, queues: &[(&str, i64, i64)]) -> Statement {
    let cases = vec!["WHEN ? THEN ?"; queues.len()].join(" ");
    let sql = format!(
        "UPDATE {} SET last_seq = CASE name {cases} ELSE last_seq END, delivered_seq = CASE name {cases} ELSE delivered_seq END \
         WHERE name IN ({})",
        store.tables().queue,
        binds(queues.len())
    );
    let last = queues.iter().map(|(name, last, _)| (*name, *last));
    let delivered = queues
        .iter()
        .map(|(name, _, delivered)| (*name, *delivered));
    let mut values: Vec<Value> = last
        .chain(delivered)
        .flat_map(|(name, number)| [name.into(), number.into()])
        .collect();
    values.extend(queues.iter().map(|(name, ..)| Value::from(*name)));
    store.sql(&sql, values)
}
