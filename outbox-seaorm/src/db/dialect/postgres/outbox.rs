//! Writes, reads and deletes the rows of an outbox on PostgreSQL.

use outbox_core::store::ReadQuery;
use outbox_macros::sql;
use sea_orm::{DbBackend, Statement};

use super::{Postgres, read, renumber};
use crate::db::{
    code::Code,
    dialect::{
        fragment::Fragment,
        interface::Dialect,
        literal,
        outbox::{
            EndDetection, OutboxKey, OutboxSql, ProbeFailure, Renumbering, TransactionProbe,
            WatermarkQueries,
        },
        parameters::Items,
    },
    tables::Table,
};

const WATERMARK_QUERIES: WatermarkQueries = WatermarkQueries {
    last_seq: |table| {
        sql!(
            "SELECT COALESCE(pg_sequence_last_value(to_regclass(pg_get_serial_sequence(${table.to_string()}, 'seq'))), 0) AS seq"
        )
    },
    new_transaction_id: "SELECT pg_current_xact_id()::text::bigint AS marker",
    oldest_transaction_id: "SELECT pg_snapshot_xmin(pg_current_snapshot())::text::bigint AS oldest",
};

impl OutboxSql for Postgres {
    /// The expression reads the sequence instead of the row. A plain `RETURNING seq` needs the privilege `SELECT`, and
    /// would fail for a role that may only insert. Applications with row-level security switch to such roles.
    fn inserted_seq(&self, table: &Table) -> Option<String> {
        let table = literal::text(DbBackend::Postgres, &table.to_string()).into_text();
        Some(format!(
            "(SELECT currval(name) FROM pg_get_serial_sequence({table}, 'seq') AS name \
             WHERE has_sequence_privilege(name, 'SELECT, USAGE'))"
        ))
    }

    fn renumbering(&self) -> Option<Renumbering> {
        Some(renumber::RENUMBERING)
    }

    /// The INSERT takes the same lock, and needs the same right.
    fn require_transaction(&self, table: &Table) -> Option<String> {
        Some(format!("LOCK TABLE {table} IN ROW EXCLUSIVE MODE"))
    }

    fn explicit_seq_clause(&self) -> &'static str {
        "OVERRIDING SYSTEM VALUE"
    }

    fn read_outbox(&self, table: &Table, query: &ReadQuery) -> Statement {
        read::read(table, query, &self.micros(&sql!("occurred_at")).into_text())
    }

    fn delete_outbox_rows(&self, table: &Table, rows: &[OutboxKey]) -> Statement {
        let numbers: Vec<i64> = rows.iter().map(|row| row.seq).collect();
        let ids = rows.iter().map(|row| row.message_id).collect();
        // The range of `seq` lets PostgreSQL use the index. Without the range, it would scan a table that its
        // statistics show as empty, and visit all deleted rows that vacuum has not removed yet.
        let first = numbers.iter().min().copied();
        let last = numbers.iter().max().copied();
        let rows = self.parameter_rows(
            "sent",
            &[("seq", Items::Numbers(numbers)), ("id", Items::Ids(ids))],
        );
        let sql = sql!(
            "DELETE FROM {table} AS t USING {rows} WHERE t.seq = sent.seq AND t.message_id = sent.id \
             AND t.seq BETWEEN ${first} AND ${last}"
        );
        sql.into_statement(DbBackend::Postgres)
    }

    fn inserts_deleted_rows(&self) -> bool {
        true
    }

    fn reports_inserted_id(&self) -> bool {
        false
    }

    /// PostgreSQL allows a savepoint only after a `BEGIN`.
    fn transaction_probe(&self) -> TransactionProbe {
        TransactionProbe {
            sql: "SAVEPOINT outbox_open; RELEASE SAVEPOINT outbox_open",
            fails: ProbeFailure::OutsideTransaction,
            error: Code::Postgres("25P01".to_owned()),
        }
    }

    /// After an error, PostgreSQL refuses each statement until the transaction is rolled back.
    fn end_detection(&self) -> EndDetection {
        EndDetection::WriteFails
    }

    fn watermark_queries(&self) -> Option<&'static WatermarkQueries> {
        Some(&WATERMARK_QUERIES)
    }

    /// PostgreSQL keeps one plan per statement text. A plan that was made for an almost empty table would still scan
    /// the whole table after it has grown. So the comment changes the text each time that the table grows eightfold.
    fn replan_comment(&self, rows: u64) -> Fragment {
        sql!(" /* {rows.checked_ilog(8).unwrap_or_default()} */")
    }

    #[cfg(feature = "replication")]
    fn has_logical_replication(&self) -> bool {
        true
    }
}
