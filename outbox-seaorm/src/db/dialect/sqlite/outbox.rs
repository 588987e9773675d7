//! Writes, reads and deletes the rows of an outbox on SQLite.

use outbox_core::store::ReadQuery;
use sea_orm::{Statement, Value};

use super::{Sqlite, read};
use crate::db::{
    code::Code,
    dialect::{
        outbox::{EndDetection, OutboxKey, OutboxSql, ProbeFailure, TransactionProbe},
        parameters::{binds, padded, tuples},
        statement::sqlite as statement,
    },
    tables::Table,
};

impl OutboxSql for Sqlite {
    fn read_outbox(&self, table: &Table, query: &ReadQuery) -> Statement {
        read::read(table, query)
    }

    fn delete_outbox_rows(&self, table: &Table, rows: &[OutboxKey]) -> Statement {
        let count = padded(rows).count();
        let sql = format!(
            "DELETE FROM {table} WHERE seq IN ({}) AND (seq, message_id) IN (VALUES {})",
            binds(count),
            tuples(count, 2)
        );
        let mut values: Vec<Value> = padded(rows).map(|row| row.seq.into()).collect();
        values.extend(padded(rows).flat_map(|row| [row.seq.into(), row.message_id.into()]));
        statement(sql, values)
    }

    /// SQLite refuses this pragma inside a transaction. Outside one, it ignores the pragma for the schema `temp`.
    /// `BEGIN; ROLLBACK` would not do: a dropped future can stop after the `BEGIN`, and leave a transaction open in the pool.
    fn transaction_probe(&self) -> TransactionProbe {
        TransactionProbe {
            sql: "PRAGMA temp.synchronous = OFF",
            fails: ProbeFailure::InsideTransaction,
            error: Code::Sqlite(1),
        }
    }

    /// A check is needed, because a full disk ends the transaction, and each later statement would commit separately.
    fn end_detection(&self) -> EndDetection {
        EndDetection::Probe
    }

    fn savepoint_begins_transaction(&self) -> bool {
        true
    }
}
