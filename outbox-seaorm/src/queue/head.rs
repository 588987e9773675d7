//! The row of a queue: its subjects, its state and its numbers.

use outbox_core::{error::StoreError, subject};
use sea_orm::{DbErr, Statement, Value};

use crate::{
    SeaOrm,
    db::{dialect::binds, rows::Row, system_transaction::SystemTransaction},
};

/// The columns of a [`Head`].
pub(super) const COLUMNS: &str = "name, subjects, state, last_seq, delivered_seq";

/// Where a queue gets its messages from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// The publisher adds each new message.
    Live,
    /// Undelivered messages are removed, to be copied again together with those of an added subject.
    Rewinding,
    /// The consumer copies its messages from the stream, until it reaches the end.
    Backfilling,
}

impl State {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Rewinding => "rewinding",
            Self::Backfilling => "backfilling",
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Head {
    pub(super) name: String,
    pub(super) subjects: Vec<String>,
    pub(super) state: State,
    /// The number of the last message.
    pub(super) last_seq: i64,
    /// The messages up to this number have a claim, or are settled.
    pub(super) delivered_seq: i64,
}

impl Head {
    pub(super) fn read(row: Row<'_>) -> Result<Self, DbErr> {
        let state: String = row.get("state")?;
        let states = [State::Live, State::Rewinding, State::Backfilling];
        let state = states.into_iter().find(|known| known.as_str() == state);
        Ok(Self {
            name: row.get("name")?,
            subjects: row
                .get::<String>("subjects")?
                .lines()
                .map(str::to_owned)
                .collect(),
            state: state.ok_or_else(|| DbErr::Type("`state` is unknown".to_owned()))?,
            last_seq: row.get("last_seq")?,
            delivered_seq: row.get("delivered_seq")?,
        })
    }

    pub(super) fn wants(&self, subject: &str) -> bool {
        let mut filters = self.subjects.iter();
        filters.any(|filter| subject::matches(filter, subject))
    }

    pub(super) fn has_all(&self, subjects: &[String]) -> bool {
        subjects
            .iter()
            .all(|subject| self.subjects.contains(subject))
    }

    /// Writes all columns. The row is locked.
    pub(super) fn update(&self, store: &SeaOrm) -> Statement {
        let sql = format!(
            "UPDATE {} SET subjects = ?, state = ?, last_seq = ?, delivered_seq = ? WHERE name = ?",
            store.tables().queue
        );
        let values = vec![
            self.subjects.join("\n").into(),
            self.state.as_str().into(),
            self.last_seq.into(),
            self.delivered_seq.into(),
            self.name.as_str().into(),
        ];
        store.sql(&sql, values)
    }
}

fn select(store: &SeaOrm, name: &str, lock: &str) -> Statement {
    let sql = format!(
        "SELECT {COLUMNS} FROM {} WHERE name = ?{lock}",
        store.tables().queue
    );
    store.sql(&sql, vec![name.into()])
}

/// Reads a queue without a lock. `None` if it does not exist.
pub(super) async fn get(store: &SeaOrm, name: &str) -> Result<Option<Head>, StoreError> {
    store
        .fetch_one("look for a queue", select(store, name, ""), Head::read)
        .await
}

/// Reads the queues of all services without a lock.
pub(super) async fn all(store: &SeaOrm) -> Result<Vec<Head>, StoreError> {
    let sql = format!("SELECT {COLUMNS} FROM {}", store.tables().queue);
    store
        .fetch("list the queues", store.sql(&sql, vec![]), Head::read)
        .await
}

/// Locks a queue. `None` if it does not exist.
pub(super) async fn lock(
    tx: &SystemTransaction<'_>,
    name: &str,
) -> Result<Option<Head>, StoreError> {
    let statement = select(tx.store, name, tx.store.dialect().for_update());
    Ok(tx.fetch(statement, Head::read).await?.pop())
}

/// Locks the queues of all services to which the publisher adds messages.
pub(super) async fn lock_live(tx: &SystemTransaction<'_>) -> Result<Vec<Head>, StoreError> {
    let sql = format!(
        "SELECT {COLUMNS} FROM {} WHERE state = 'live' AND subjects <> '' ORDER BY name{}",
        tx.store.tables().queue,
        tx.store.dialect().for_update()
    );
    tx.fetch(tx.store.sql(&sql, vec![]), Head::read).await
}

/// Records `last_seq` and `delivered_seq` of locked queues.
pub(super) fn set_numbers(store: &SeaOrm, queues: &[(&str, i64, i64)]) -> Statement {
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

/// The name of the queue from which a consumer gets its replayed dead letters. No consumer can have this name.
pub(super) fn replays_of(queue: &str) -> String {
    format!("{queue}/replays")
}
