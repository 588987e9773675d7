//! SQLite 3.42 or newer.

mod read;

use std::time::Duration;

use outbox_core::store::ReadQuery;
use sea_orm::{DatabaseTransaction, DbBackend, DbErr, Statement, Value};
use uuid::Uuid;

use super::{
    interface::{Dialect, Query, Task},
    parameters::{self, Column, Items, binds, insert_values, json, names, padded, tuples},
    statement::sqlite as statement,
    types::Types,
};
use crate::db::{
    clock::{Clock, duration_micros},
    tables::{Table, Tables},
};

#[derive(Debug)]
pub(crate) struct Sqlite;

/// The tables are strict, so that a row edited by hand keeps its columns' types.
const TYPES: Types = Types {
    // AUTOINCREMENT: without it the number of a deleted last row would be given again.
    serial: "INTEGER PRIMARY KEY AUTOINCREMENT",
    number: "INTEGER",
    count: "INTEGER",
    id: "BLOB",
    // Microseconds since 1970.
    time: "INTEGER",
    name: "TEXT",
    long_name: "TEXT",
    state: "TEXT",
    message_id: "BLOB NOT NULL CHECK (length(message_id) = 16)",
    event_type: "TEXT",
    subject: "TEXT",
    key: "TEXT",
    headers: "TEXT",
    payload: "BLOB NOT NULL",
    table: " STRICT",
    keyed_table: " STRICT, WITHOUT ROWID",
    queue: " STRICT",
};

impl Dialect for Sqlite {
    fn backend(&self) -> DbBackend {
        DbBackend::Sqlite
    }

    /// The clock itself shows milliseconds.
    fn now(&self, clock: &Clock) -> String {
        match clock {
            Clock::Database => "CAST(unixepoch('subsec') * 1000000 AS INTEGER)".to_owned(),
            Clock::Manual(clock) => clock.micros().to_string(),
        }
    }

    fn add_micros(&self, time: &str, micros: &str) -> String {
        format!("({time} + {micros})")
    }

    fn micros(&self, time: &str) -> String {
        format!("COALESCE({time}, 0)")
    }

    fn for_update(&self) -> &'static str {
        ""
    }

    fn skip_locked(&self) -> &'static str {
        ""
    }

    fn random_id(&self) -> &'static str {
        "randomblob(16)"
    }

    fn database_name(&self, _tables: &Tables) -> String {
        "(SELECT COALESCE(NULLIF(file, ''), 'memory') FROM pragma_database_list WHERE name = 'main')".to_owned()
    }

    /// Of a blob; `octet_length` came with SQLite 3.43.
    fn payload_size(&self) -> &'static str {
        "length(payload)"
    }

    fn parameter_rows(&self, columns: &[Items]) -> (String, Vec<Value>) {
        let column = |((place, items), name): ((usize, &Items), char)| {
            let value = format!("json_extract(value, '$[{place}]')");
            match items {
                Items::Ids(_) => format!("unhex({value}) AS {name}"),
                _ => format!("{value} AS {name}"),
            }
        };
        let columns_of_r = columns.iter().enumerate().zip(names()).map(column);
        let columns_of_r: Vec<_> = columns_of_r.collect();
        let table = format!(
            "(SELECT {} FROM json_each(?)) AS r",
            columns_of_r.join(", ")
        );
        (table, vec![json(columns).into()])
    }

    fn rows_first_join(&self) -> &'static str {
        "CROSS JOIN"
    }

    fn insert(&self, table: &Table, columns: &[Column], rows: usize) -> Statement {
        let (sql, values) = insert_values(table, columns, rows);
        statement(sql, values)
    }

    fn read_outbox(&self, table: &Table, query: &ReadQuery) -> Statement {
        read::read(table, query)
    }

    fn delete_outbox_rows(&self, table: &Table, rows: &[(i64, Uuid)]) -> Statement {
        let count = padded(rows).count();
        let sql = format!(
            "DELETE FROM {table} WHERE seq IN ({}) AND (seq, message_id) IN (VALUES {})",
            binds(count),
            tuples(count, 2)
        );
        let mut values: Vec<Value> = padded(rows).map(|(number, _)| (*number).into()).collect();
        values.extend(padded(rows).flat_map(|(number, id)| [(*number).into(), (*id).into()]));
        statement(sql, values)
    }

    fn prune(
        &self,
        table: &Table,
        column: &str,
        now: &str,
        age: Duration,
        found: &[(Uuid, String)],
    ) -> Statement {
        let rows = tuples(padded(found).count(), 2);
        let sql = format!(
            "DELETE FROM {table} WHERE (message_id, consumer) IN (VALUES {rows}) AND {column} < {now} - ?"
        );
        let mut values: Vec<Value> = padded(found)
            .flat_map(|(id, consumer)| [(*id).into(), consumer.as_str().into()])
            .collect();
        values.push(duration_micros(age).into());
        statement(sql, values)
    }

    fn insert_chunk_size(&self, rows: usize) -> usize {
        parameters::chunk(rows)
    }

    /// The mode stays with the file. In it readers and the writer do not wait for each other.
    fn migration_setup(&self) -> Option<&'static str> {
        Some("PRAGMA journal_mode = WAL")
    }

    fn types(&self) -> &'static Types {
        &TYPES
    }

    fn list_columns(&self, tables: &Tables) -> Statement {
        let sql = format!(
            "SELECT t.name AS table_name, c.name AS column_name, NULL AS other_schema \
             FROM sqlite_schema AS t CROSS JOIN pragma_table_info(t.name) AS c WHERE t.name COLLATE NOCASE IN ({})",
            tables.literals()
        );
        statement(sql, vec![])
    }

    /// The transaction is immediate and so the only one that writes.
    fn lock_migrations<'a>(
        &'a self,
        _connection: &'a DatabaseTransaction,
        _tables: &'a Tables,
    ) -> Task<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    fn check_requirements<'a>(
        &'a self,
        connection: &'a dyn Query,
        _tables: &'a Tables,
    ) -> Task<'a, Result<(), String>> {
        Box::pin(requirements(connection))
    }

    fn version_query(&self) -> &'static str {
        "SELECT 'SQLite ' || sqlite_version() AS value"
    }

    fn durability_checks(
        &self,
    ) -> &'static [(&'static str, &'static [&'static str], &'static str)] {
        &[(
            "SELECT synchronous AS value FROM pragma_synchronous",
            &["2", "3"],
            "SQLite has `synchronous` below FULL: a power failure can lose committed transactions whose events were published. \
             Set it to FULL",
        )]
    }

    /// A frozen writer stops all others in any case.
    fn transaction_settings(&self, _idle: Duration, _durable: bool) -> Option<String> {
        None
    }
}

async fn requirements(connection: &dyn Query) -> Result<Result<(), String>, DbErr> {
    let Some(row) = connection
        .row(statement("SELECT sqlite_version() AS version", vec![]))
        .await?
    else {
        return Ok(Ok(()));
    };
    let version: String = row.try_get("", "version")?;
    let mut numbers = version
        .split('.')
        .map(|number| number.parse().unwrap_or(0_u32));
    if (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < (3, 42) {
        return Ok(Err("SQLite 3.42 or newer is needed".to_owned()));
    }
    Ok(Ok(()))
}
