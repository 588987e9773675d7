//! The part of a dialect that writes, reads and deletes the rows of an outbox.

use outbox_core::store::ReadQuery;
use outbox_macros::sql;
use sea_orm::Statement;
use uuid::Uuid;

use super::fragment::Fragment;
use crate::db::{code::Code, tables::Table};

/// The columns of a message without `seq` and the time, in the order in which statements write and read them.
pub(crate) const MESSAGE: &str =
    "message_id, event_type, event_version, subject, ordering_key, headers, payload";

/// Returns the columns of [`MESSAGE`] for the table with this `alias`.
pub(crate) fn message_of(alias: &'static str) -> Fragment {
    let columns = MESSAGE.split(", ").map(|column| sql!("{alias}.{column}"));
    Fragment::join(columns, ", ")
}

/// The SQL of publishers and of the relay.
pub(crate) trait OutboxSql {
    /// Returns the relay's query for the next rows of the outbox `table`.
    fn read_outbox(&self, table: &Table, query: &ReadQuery) -> Statement;

    /// Returns the statement that deletes `rows` from the outbox `table`. A row must match in `seq` and in `message_id`.
    fn delete_outbox_rows(&self, table: &Table, rows: &[OutboxKey]) -> Statement;

    /// Returns whether a statement can insert the rows that it deletes, with `WITH .. (DELETE .. RETURNING ..) INSERT`.
    fn inserts_deleted_rows(&self) -> bool {
        false
    }

    /// Returns the expression after `RETURNING` for the `seq` of a single inserted row.
    ///
    /// The expression is NULL if the role may not read the sequence.
    fn inserted_seq(&self, _table: &Table) -> Option<String> {
        None
    }

    /// Returns how a transaction [renumbers](crate::db::keyed_events) its events. `None` if the database has a single
    /// writer, whose numbers already have the order of the commits.
    fn renumbering(&self) -> Option<Renumbering> {
        None
    }

    /// Returns a statement that fails outside a transaction, and otherwise changes nothing for an INSERT into `table`.
    fn require_transaction(&self, _table: &Table) -> Option<String> {
        None
    }

    /// Returns whether the result of an INSERT contains the generated id.
    fn reports_inserted_id(&self) -> bool {
        true
    }

    /// Returns the clause that an INSERT needs to set `seq` instead of generating it.
    fn explicit_seq_clause(&self) -> &'static str {
        ""
    }

    /// Returns the statement that shows whether a connection is inside a transaction.
    fn transaction_probe(&self) -> TransactionProbe;

    /// Returns how a publisher finds out that the database has ended its transaction.
    fn end_detection(&self) -> EndDetection;

    /// Returns whether a savepoint outside a transaction begins a new transaction.
    fn savepoint_begins_transaction(&self) -> bool {
        false
    }

    /// Returns whether the default isolation level keeps one snapshot for a whole transaction. A query in the
    /// application's transaction then misses rows that others have committed since that snapshot.
    fn reads_old_snapshot(&self) -> bool {
        false
    }

    /// Returns the queries that prove a *low watermark*: a `seq` at or below which no new row can be committed, so that
    /// the relay's reads can start above it. `None` if the database does not show its running transactions.
    fn watermark_queries(&self) -> Option<&'static WatermarkQueries> {
        None
    }

    /// Returns an SQL comment for the end of a statement on a table that has about `rows` rows. The comment changes as
    /// the table grows. The database then sees a new statement, and makes a new plan that fits the table's size.
    fn replan_comment(&self, _rows: u64) -> Fragment {
        Fragment::default()
    }

    /// Returns whether the relay can receive new rows by logical replication.
    #[cfg(feature = "replication")]
    fn has_logical_replication(&self) -> bool {
        false
    }
}

/// The SQL that gives the events of a transaction new numbers, in their order.
#[derive(Clone, Copy)]
pub(crate) struct Renumbering {
    /// The expression for a number that no other open transaction has.
    pub(crate) owner: &'static str,
    /// Returns the statements for the INSERTs into one table. The statements return no row, and skip a row that a savepoint
    /// has rolled back.
    pub(crate) statements: fn(&[KeyedInsert]) -> Vec<String>,
    /// This is `None` if `statements` also renumbers the later events of triggers and other SQL.
    pub(crate) unseen: Option<&'static UnseenEvents>,
}

/// The SQL that finds the events of triggers and other SQL, which must stay behind the published events of their keys. It takes no lock.
pub(crate) struct UnseenEvents {
    /// Takes the INSERTs into one table, the earliest first. Returns the query for the `id`, which is the `seq`, of the later rows
    /// with their keys. These include the rows of transactions that have committed. The query ends with its condition.
    pub(crate) visible: fn(&[KeyedInsert]) -> String,
    /// Returns a statement without rows, which fails with `failure` if that query has a row.
    pub(crate) fail_if_any: fn(&str) -> String,
    pub(crate) failure: Code,
}

/// An INSERT into an outbox that has written events with a key.
#[derive(Debug, Clone)]
#[allow(dead_code, reason = "depends on the features")]
pub(crate) struct KeyedInsert {
    pub(crate) table: Table,
    /// The `seq` of the INSERT's first row, if the database [reports it](OutboxSql::reports_inserted_id).
    pub(crate) first_seq: u64,
    pub(crate) rows: Vec<KeyedRow>,
    /// The value of [`Renumbering::owner`] at the INSERT. `None` if the INSERT is known to belong to the transaction.
    pub(crate) owner: Option<i64>,
}

/// A row of a [`KeyedInsert`].
#[derive(Debug, Clone, Copy)]
#[allow(dead_code, reason = "depends on the features")]
pub(crate) struct KeyedRow {
    pub(crate) id: Uuid,
    /// The number of rows before this one in the INSERT.
    pub(crate) offset: usize,
}

/// The identity of a row in an outbox. The `seq` alone is not enough, because a reset sequence generates it again.
#[derive(Clone, Copy)]
pub(crate) struct OutboxKey {
    pub(crate) seq: i64,
    pub(crate) message_id: Uuid,
}

/// A statement that changes nothing, and fails either inside a transaction or outside one.
pub(crate) struct TransactionProbe {
    pub(crate) sql: &'static str,
    pub(crate) fails: ProbeFailure,
    /// The code of that failure. Any other error says nothing about the transaction.
    pub(crate) error: Code,
}

/// Where a [`TransactionProbe`] fails.
pub(crate) enum ProbeFailure {
    InsideTransaction,
    OutsideTransaction,
}

/// The way to find out that the database has ended a transaction.
pub(crate) enum EndDetection {
    /// No check is needed, because a write fails in a transaction that has ended.
    WriteFails,
    /// The [`TransactionProbe`] runs before each write.
    Probe,
    /// As `Probe`. But MariaDB needs no probe, because `Dialect::fail_outside_transaction` makes the write fail there.
    ProbeUnlessMariaDb {
        /// A query that returns a row only on MariaDB.
        detect: &'static str,
    },
}

/// The queries with which `outbox::low_watermark` proves that no row with a low `seq` can still be committed.
pub(crate) struct WatermarkQueries {
    /// The query for the last `seq` that was generated for a table.
    pub(crate) last_seq: fn(&Table) -> Fragment,
    /// The query that makes the server assign a new transaction id, and returns it as the column `marker`.
    pub(crate) new_transaction_id: &'static str,
    /// The query for the id of the `oldest` running transaction.
    pub(crate) oldest_transaction_id: &'static str,
}
