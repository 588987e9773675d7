//! The interface of a dialect: fragments of SQL, and the statements that are written for each database.

use std::time::Duration;

use sea_orm::{DbBackend, Statement, Value};
use uuid::Uuid;

use super::{
    diagnostics::DiagnosticSql,
    outbox::OutboxSql,
    parameters::{Column, Items},
    query::{Query, Task},
    queues::QueueSql,
    schema::SchemaSql,
};
use crate::db::{
    clock::Clock,
    tables::{Table, Tables},
};

/// The SQL and the capabilities of one database. Each supertrait has the methods of one topic.
pub(crate) trait Dialect: DiagnosticSql + OutboxSql + QueueSql + SchemaSql + Sync {
    fn backend(&self) -> DbBackend;

    /// Returns whether the database runs in a server. Without a server, outbox can neither cancel statements nor monitor outages.
    fn has_server(&self) -> bool {
        true
    }

    // ===== Fragments =====

    /// The present.
    fn now(&self, clock: &Clock) -> String;

    /// The start of the statement. Unlike [`now`](Self::now), it can limit an index scan on every database.
    fn statement_time(&self, clock: &Clock) -> String {
        self.now(clock)
    }

    /// `time` and `micros` microseconds more.
    fn add_micros(&self, time: &str, micros: &str) -> String;

    /// `time` as microseconds since 1970, as a 64-bit integer and never NULL.
    fn micros(&self, time: &str) -> String;

    /// `text` as an ordering key, which is compared by bytes.
    fn ordering_key(&self, text: &str) -> String {
        text.to_owned()
    }

    /// The size of a row's payload, without reading the payload if that can be avoided.
    fn payload_size(&self) -> &'static str {
        "octet_length(payload)"
    }

    /// The clause after the columns of a SELECT that has a condition and no table.
    fn dummy_table(&self) -> &'static str {
        ""
    }

    /// The clause that locks the rows of a query, on databases that have such locks.
    fn for_update(&self) -> &'static str {
        " FOR UPDATE"
    }

    /// The same, but skips the rows that another transaction has locked.
    fn skip_locked(&self) -> &'static str {
        " FOR UPDATE SKIP LOCKED"
    }

    /// Inserts a row of `id` and `column`, or locks the existing row of this id without changing it.
    fn insert_or_lock(&self, table: &Table, column: &str, values: &str) -> String {
        format!(
            "INSERT INTO {table} AS t (id, {column}) VALUES ({values}) ON CONFLICT (id) DO UPDATE SET {column} = t.{column}"
        )
    }

    /// Deletes the rows whose `id` is in `list`, by the primary key. A scan would wait for other rows that are locked.
    ///
    /// `always` is a true condition on another column. Without one, MySQL scans a small table even if the index is forced.
    fn delete_by_ids(&self, table: &Table, list: &str, _always: &str) -> String {
        format!("DELETE FROM {table} WHERE id IN ({list})")
    }

    /// The name of the database and schema that have the tables. On SQLite, the path of the file.
    fn database_name(&self, tables: &Tables) -> String;

    /// The type of a 64-bit integer in a CAST.
    fn bigint_type(&self) -> &'static str {
        "BIGINT"
    }

    /// `number`, or an error outside a transaction, on databases that can end a transaction unnoticed.
    fn fail_outside_transaction(&self, number: &str) -> String {
        number.to_owned()
    }

    /// Rows of parameters as a table `r` with the columns `a`, `b`, `c` and so on. The text is the same for any number of
    /// rows, since drivers keep a prepared statement for each text.
    fn parameter_rows(&self, columns: &[Items]) -> (String, Vec<Value>);

    /// The hint after a table that is read by a range of its primary key.
    fn by_primary_key(&self) -> &'static str {
        ""
    }

    /// The hint after a table that is read by its index whose name ends in `suffix`.
    fn by_index(&self, _table: &Table, _suffix: &str) -> String {
        String::new()
    }

    /// Joins such rows with a table: first the rows, then the table by its primary key.
    fn rows_first_join(&self) -> &'static str;

    // ===== Whole statements =====

    /// Inserts `rows` rows in their order.
    fn insert(&self, table: &Table, columns: &[Column], rows: usize) -> Statement;

    /// Deletes the `found` rows of `table`, given by message id and consumer, if their `column` is still older than
    /// `age`: another process may have pruned one since, and it was written again.
    fn prune(
        &self,
        table: &Table,
        column: &str,
        now: &str,
        age: Duration,
        found: &[(Uuid, String)],
    ) -> Statement;

    // ===== Limits =====

    /// How many rows go into one statement that moves or deletes them.
    fn max_rows_per_move(&self) -> usize {
        512
    }

    /// How many of `rows` the next INSERT takes.
    fn insert_chunk_size(&self, rows: usize) -> usize;

    /// How many bytes the server accepts in one statement; `None` if that is far more than is ever written.
    fn packet_limit<'a>(&'a self, _connection: &'a dyn Query) -> Task<'a, Option<usize>> {
        Box::pin(async { Ok(None) })
    }

    // ===== Transactions =====

    /// The statement that guards a transaction, right after its beginning.
    fn guard(&self, own: bool) -> &'static str {
        let _ = own;
        "SAVEPOINT outbox_guard"
    }

    /// The settings of one of outbox's transactions, right after its beginning. The server ends it if its client sends nothing for
    /// as long as `idle`. If it is not `durable`, the commit may return before it is on the disk.
    ///
    /// On PostgreSQL, the statement sets nothing and returns no row unless the isolation level is READ COMMITTED.
    fn transaction_settings(&self, idle: Duration, durable: bool) -> Option<String>;

    /// The statement after which the server ends a handler's transaction if its client sends nothing for as long as `idle`.
    /// A shorter limit of the session stays. The statement is cheaper if the caller knows that limit.
    fn limit_idle(&self, _idle: Duration, _session_limit: Option<Duration>) -> Option<String> {
        None
    }

    /// Undoes those settings and that limit, if they outlast the transaction.
    fn reset_settings(&self) -> Option<&'static str> {
        None
    }
}
