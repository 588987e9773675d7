//! Implements the dialect of MySQL 8.0 or newer, and of MariaDB 10.6 or newer.

mod connections;
mod diagnostics;
mod inbox;
mod outbox;
mod queues;
mod read;
mod renumber;
mod schema;
mod server;
mod sessions;
mod transactions;

use std::time::Duration;

use outbox_macros::sql;
use sea_orm::{DbBackend, Statement};

use super::{
    fragment::Fragment,
    interface::Dialect,
    literal,
    parameters::{self, Column, InboxKey, Items, insert_values, json, padded},
    query::{Query, Task},
    statement::mysql as statement,
};
use crate::db::{
    clock::{Clock, duration_micros},
    tables::{Table, Tables},
};

#[derive(Debug)]
pub(crate) struct MySql;

impl Dialect for MySql {
    fn backend(&self) -> DbBackend {
        DbBackend::MySql
    }

    fn now(&self, clock: &Clock) -> Fragment {
        match clock {
            Clock::Database => sql!("UTC_TIMESTAMP(6)"),
            Clock::Manual(clock) => {
                sql!(
                    "(TIMESTAMP'1970-01-01 00:00:00.000000' + INTERVAL {clock.micros()} MICROSECOND)"
                )
            }
        }
    }

    fn add_micros(&self, time: &Fragment, micros: &Fragment) -> Fragment {
        sql!("({time} + INTERVAL {micros} MICROSECOND)")
    }

    fn micros(&self, time: &Fragment) -> Fragment {
        sql!("COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', {time}), 0)")
    }

    fn ordering_key(&self, text: &Fragment) -> Fragment {
        sql!("CAST({text} AS BINARY)")
    }

    fn payload_size(&self) -> &'static str {
        "payload_size"
    }

    fn dummy_table(&self) -> &'static str {
        " FROM DUAL"
    }

    fn insert_or_lock(
        &self,
        table: &Table,
        columns: &[&'static str],
        values: &Fragment,
    ) -> Fragment {
        let first = columns.first().unwrap_or(&"id");
        let columns = Fragment::join(columns, ", ");
        sql!(
            "INSERT INTO {table} (id, {columns}) VALUES ({values}) ON DUPLICATE KEY UPDATE {first} = {first}"
        )
    }

    fn delete_by_ids(&self, table: &Table, list: &Fragment, always: &Fragment) -> Fragment {
        sql!("DELETE t FROM {table} AS t FORCE INDEX (PRIMARY) WHERE id IN ({list}) AND {always}")
    }

    fn database_name(&self, tables: &Tables) -> Fragment {
        let schema = tables.schema.as_deref();
        schema.map_or_else(|| sql!("DATABASE()"), literal::name)
    }

    /// Without the hint, MySQL would scan a table that its statistics show as empty. Such a scan is slow, because it
    /// visits all deleted rows that InnoDB has not purged yet.
    fn by_primary_key(&self) -> &'static str {
        " FORCE INDEX (PRIMARY)"
    }

    /// Without the hint, MySQL can scan the table if its statistics show no rows, or few distinct values in the index.
    fn by_index(&self, table: &Table, suffix: &'static str) -> Fragment {
        Fragment::trusted(format!(" FORCE INDEX (`{}_{suffix}`)", table.name))
    }

    fn bigint_type(&self) -> &'static str {
        "SIGNED"
    }

    /// MariaDB rolls a transaction back at a deadlock, and then commits each later statement separately. A later INSERT
    /// would thus publish an event of a transaction that was rolled back. To prevent that, the expression computes
    /// `~0 + 1` outside a transaction. The overflow fails the statement with error 1690.
    ///
    /// Only MariaDB runs the text in `/*M! */`. MySQL, which lacks `@@in_transaction`, sees only `number`.
    fn fail_outside_transaction(&self, number: &Fragment) -> Fragment {
        sql!("/*M! IF(@@in_transaction, */ {number} /*M! , ~0 + 1) */")
    }

    fn parameter_rows(&self, alias: &str, columns: &[(&str, Items)]) -> Fragment {
        let mut selected = Vec::new();
        let mut defined = Vec::new();
        for (index, (name, items)) in columns.iter().enumerate() {
            let (expression, kind) = match items {
                Items::Numbers(_) => (format!("j.{name}"), "BIGINT"),
                Items::Ids(_) => (format!("UNHEX(j.{name}) AS {name}"), "CHAR(32)"),
                Items::Texts(_) | Items::Bytes(_) => (format!("j.{name}"), "LONGTEXT"),
            };
            selected.push(expression);
            defined.push(format!("{name} {kind} PATH '$[{index}]'"));
        }
        let table = format!(
            "(SELECT {} FROM JSON_TABLE(?, '$[*]' COLUMNS ({})) AS j) AS {alias}",
            selected.join(", "),
            defined.join(", ")
        );
        Fragment {
            sql: table,
            values: vec![json(columns).into()],
        }
    }

    fn rows_first_join(&self) -> &'static str {
        "STRAIGHT_JOIN"
    }

    /// The statement lists the rows with `VALUES`, instead of selecting them from a JSON parameter. The server then
    /// knows in advance how many rows there are, and gives them consecutive `AUTO_INCREMENT` keys in the order of the
    /// list. With `INSERT .. SELECT`, the keys could have gaps.
    fn insert(&self, table: &Table, columns: &[Column], rows: usize) -> Statement {
        let insert = insert_values(table, columns, rows);
        statement(insert.sql, insert.values)
    }

    /// The statement names each row's whole primary key, so that MySQL does not scan the table.
    fn prune(
        &self,
        table: &Table,
        column: &'static str,
        now: &Fragment,
        age: Duration,
        found: &[InboxKey],
    ) -> Statement {
        let rows = padded(found)
            .map(|key| sql!("(t.message_id = ${key.message_id} AND t.consumer = ${key.consumer})"));
        let is_found = Fragment::join(rows, " OR ");
        let delete = sql!(
            "DELETE t FROM {table} AS t FORCE INDEX (PRIMARY) WHERE ({is_found}) \
             AND t.{column} < {now} - INTERVAL ${duration_micros(age)} MICROSECOND"
        );
        delete.into_statement(DbBackend::MySql)
    }

    fn insert_chunk_size(&self, rows: usize) -> usize {
        parameters::chunk(rows)
    }

    fn packet_limit<'a>(&'a self, connection: &'a dyn Query) -> Task<'a, Option<usize>> {
        Box::pin(async {
            let sql = "SELECT CAST(@@max_allowed_packet AS SIGNED) AS bytes";
            let row = connection.row(statement(sql, vec![])).await?;
            let bytes: Option<i64> = row.map(|row| row.try_get("", "bytes")).transpose()?;
            Ok(bytes.and_then(|bytes| usize::try_from(bytes).ok()))
        })
    }
}
