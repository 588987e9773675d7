//! Declares [`Dialect`], with the fragments and statements that several topics share.

use std::time::Duration;

use outbox_macros::sql;
use sea_orm::{DbBackend, Statement};

use super::{
    connections::ConnectionSql,
    diagnostics::DiagnosticSql,
    fragment::Fragment,
    inbox::InboxSql,
    outbox::OutboxSql,
    parameters::{Column, InboxKey, Items},
    query::{Query, Task},
    queues::QueueSql,
    schema::SchemaSql,
    transactions::TransactionSql,
};
use crate::db::{
    clock::Clock,
    tables::{Table, Tables},
};

/// The SQL and the capabilities of one database. Each supertrait has the methods of one topic.
pub(crate) trait Dialect:
    ConnectionSql + DiagnosticSql + InboxSql + OutboxSql + QueueSql + SchemaSql + TransactionSql + Sync
{
    fn backend(&self) -> DbBackend;

    /// Returns whether the database runs in a server. Without a server, outbox can neither cancel statements nor
    /// monitor outages.
    fn has_server(&self) -> bool {
        true
    }

    // ===== Fragments =====

    /// Returns the expression for the current time.
    fn now(&self, clock: &Clock) -> Fragment;

    /// Returns the expression for the time at which the statement began. Unlike [`now`](Self::now), this expression is
    /// constant within a statement on every database, so it can limit an index scan.
    fn statement_time(&self, clock: &Clock) -> Fragment {
        self.now(clock)
    }

    /// Returns the expression for `time` plus `micros` microseconds.
    fn add_micros(&self, time: &Fragment, micros: &Fragment) -> Fragment;

    /// Returns the expression for `time` in microseconds since 1970. Its value is a 64-bit integer, and 0 if `time` is
    /// NULL.
    fn micros(&self, time: &Fragment) -> Fragment;

    /// Returns the expression that converts `text` to the type of ordering keys, which are compared by bytes.
    fn ordering_key(&self, text: &Fragment) -> Fragment {
        text.clone()
    }

    /// Returns the expression for the size of a row's payload. The expression avoids reading the payload itself.
    fn payload_size(&self) -> &'static str {
        "octet_length(payload)"
    }

    /// Returns the `FROM` clause that a SELECT with a condition and without a table needs.
    fn dummy_table(&self) -> &'static str {
        ""
    }

    /// Returns the clause that locks the rows of a query. The clause is empty on a database without row locks.
    fn for_update(&self) -> &'static str {
        " FOR UPDATE"
    }

    /// Returns the clause that locks the rows of a query, and skips the rows that another transaction has locked.
    fn skip_locked(&self) -> &'static str {
        " FOR UPDATE SKIP LOCKED"
    }

    /// Returns an INSERT of the column `id` and of `columns`. If a row has that id, the statement locks the row without
    /// changing it.
    fn insert_or_lock(
        &self,
        table: &Table,
        columns: &[&'static str],
        values: &Fragment,
    ) -> Fragment {
        let first = columns.first().unwrap_or(&"id");
        let columns = Fragment::join(columns, ", ");
        sql!(
            "INSERT INTO {table} AS t (id, {columns}) VALUES ({values}) ON CONFLICT (id) DO UPDATE SET {first} = t.{first}"
        )
    }

    /// Returns a DELETE of the rows whose `id` is in `list`. It uses the primary key, because a scan would wait for
    /// other locked rows.
    ///
    /// `always` is a condition on a column other than `id` that is true for all these rows. Without such a condition,
    /// MySQL would scan a small table even if the index is forced.
    fn delete_by_ids(&self, table: &Table, list: &Fragment, _always: &Fragment) -> Fragment {
        sql!("DELETE FROM {table} WHERE id IN ({list})")
    }

    /// Returns the expression for the name of the database and schema that have the tables. On SQLite, that is the
    /// file's path.
    fn database_name(&self, tables: &Tables) -> Fragment;

    /// Returns the `LIMIT` clause for a query that must stop after `rows` rows of an index, and not sort all its matches.
    fn scan_limit(&self, rows: &Fragment) -> Fragment {
        sql!("LIMIT {rows}")
    }

    /// Returns the type of a 64-bit integer in a CAST.
    fn bigint_type(&self) -> &'static str {
        "BIGINT"
    }

    /// Returns an expression whose value is `number`. On MariaDB, which can end a transaction unnoticed, the expression
    /// fails outside a transaction.
    fn fail_outside_transaction(&self, number: &Fragment) -> Fragment {
        number.clone()
    }

    /// Returns a derived table `alias` for a `FROM` clause, whose rows are sent as bound parameters. Each item of `columns`
    /// has the name and the values of one column. No name may be a reserved word.
    ///
    /// The SQL is the same for any number of rows, because drivers keep one prepared statement per text.
    fn parameter_rows(&self, alias: &str, columns: &[(&str, Items)]) -> Fragment;

    /// Returns the hint that follows a table's name, and makes the database read the table by its primary key.
    fn by_primary_key(&self) -> &'static str {
        ""
    }

    /// Returns the hint that follows a table's name, and makes the database use the index whose name ends in `suffix`.
    fn by_index(&self, _table: &Table, _suffix: &'static str) -> Fragment {
        Fragment::default()
    }

    /// Returns the keyword that joins [parameter rows](Self::parameter_rows) with a table. The database reads the
    /// parameter rows first, and looks each one up in the table.
    fn rows_first_join(&self) -> &'static str;

    // ===== Whole statements =====

    /// Returns an INSERT of `rows` rows. If the table generates a key, such as `seq`, the keys ascend in the order of
    /// the rows.
    fn insert(&self, table: &Table, columns: &[Column], rows: usize) -> Statement;

    /// Returns a DELETE of old rows of `table`, which is the inbox or the attempt log. `found` has the keys of the rows
    /// that an earlier query has found to be old.
    ///
    /// The statement checks again that the time in `column` is older than `age`. After the earlier query, another
    /// process may have deleted a row, and a consumer may have written a new row with the same key.
    fn prune(
        &self,
        table: &Table,
        column: &'static str,
        now: &Fragment,
        age: Duration,
        found: &[InboxKey],
    ) -> Statement;

    // ===== Limits =====

    /// Returns the most rows that one statement may move or delete.
    fn max_rows_per_move(&self) -> usize {
        512
    }

    /// Returns how many rows the next INSERT writes, if `rows` rows remain to be written.
    fn insert_chunk_size(&self, rows: usize) -> usize;

    /// Asks the server how many bytes it accepts in one statement. `None` if the limit is far above outbox's statements.
    fn packet_limit<'a>(&'a self, _connection: &'a dyn Query) -> Task<'a, Option<usize>> {
        Box::pin(async { Ok(None) })
    }
}
