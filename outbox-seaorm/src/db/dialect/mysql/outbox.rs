//! Writes, reads and deletes the rows of an outbox on MySQL and MariaDB.

use outbox_core::store::ReadQuery;
use outbox_macros::sql;
use sea_orm::{Statement, Value};

use super::{MySql, read, renumber};
use crate::db::{
    code::Code,
    dialect::{
        interface::Dialect,
        outbox::{EndDetection, OutboxKey, OutboxSql, ProbeFailure, Renumbering, TransactionProbe},
        parameters::{binds, padded, tuples},
        statement::mysql as statement,
    },
    tables::Table,
};

impl OutboxSql for MySql {
    fn read_outbox(&self, table: &Table, query: &ReadQuery) -> Statement {
        read::read(
            table,
            query,
            &self.micros(&sql!("o.occurred_at")).into_text(),
        )
    }

    /// The statement looks each row up by the primary key, because a scan would wait for rows that publishers are
    /// inserting. Only the form `DELETE t FROM` allows `FORCE INDEX`.
    fn delete_outbox_rows(&self, table: &Table, rows: &[OutboxKey]) -> Statement {
        let count = padded(rows).count();
        let sql = format!(
            "DELETE t FROM {table} AS t FORCE INDEX (PRIMARY) WHERE t.seq IN ({}) AND (t.seq, t.message_id) IN ({})",
            binds(count),
            tuples(count, 2)
        );
        let mut values: Vec<Value> = padded(rows).map(|row| row.seq.into()).collect();
        values.extend(padded(rows).flat_map(|row| [row.seq.into(), row.message_id.into()]));
        statement(sql, values)
    }

    fn renumbering(&self) -> Option<Renumbering> {
        Some(renumber::RENUMBERING)
    }

    /// Outside a transaction, a savepoint ends with its statement, so the `RELEASE` does not find it.
    fn transaction_probe(&self) -> TransactionProbe {
        TransactionProbe {
            sql: "SAVEPOINT outbox_open; RELEASE SAVEPOINT outbox_open",
            fails: ProbeFailure::OutsideTransaction,
            error: Code::MySql(1305),
        }
    }

    /// A check is needed, because a deadlock ends the transaction, and each later statement would commit separately.
    fn end_detection(&self) -> EndDetection {
        EndDetection::ProbeUnlessMariaDb {
            // Only MariaDB runs the text in a `/*M! */` comment. `fail_outside_transaction` relies on such a comment, too.
            detect: "SELECT 1 FROM DUAL WHERE FALSE /*M! OR TRUE */",
        }
    }

    /// The default isolation level is REPEATABLE READ.
    fn reads_old_snapshot(&self) -> bool {
        true
    }
}
