//! Implements the dialect of SQLite 3.42 or newer.

mod connections;
mod diagnostics;
mod inbox;
mod outbox;
mod queues;
mod read;
mod schema;
mod transactions;

use std::time::Duration;

use sea_orm::{DbBackend, Statement, Value};

use super::{
    fragment::Fragment,
    interface::Dialect,
    parameters::{self, Column, InboxKey, Items, insert_values, json, padded, tuples},
    statement::sqlite as statement,
};
use crate::db::{
    clock::{Clock, duration_micros},
    tables::{Table, Tables},
};

#[derive(Debug)]
pub(crate) struct Sqlite;

impl Dialect for Sqlite {
    fn backend(&self) -> DbBackend {
        DbBackend::Sqlite
    }

    fn has_server(&self) -> bool {
        false
    }

    /// Times are stored in microseconds, although SQLite's clock has only milliseconds.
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

    /// A binary key is bound as a blob, and SQLite sorts each blob after each text.
    fn ordering_key(&self, text: &str) -> String {
        format!("CAST({text} AS TEXT)")
    }

    fn for_update(&self) -> &'static str {
        ""
    }

    fn skip_locked(&self) -> &'static str {
        ""
    }

    fn database_name(&self, _tables: &Tables) -> String {
        "(SELECT COALESCE(NULLIF(file, ''), 'memory') FROM pragma_database_list WHERE name = 'main')".to_owned()
    }

    /// For a blob, `length` counts bytes. `octet_length` would need SQLite 3.43.
    fn payload_size(&self) -> &'static str {
        "length(payload)"
    }

    fn parameter_rows(&self, alias: &str, columns: &[(&str, Items)]) -> Fragment {
        let mut selected = Vec::new();
        for (index, (name, items)) in columns.iter().enumerate() {
            let value = format!("json_extract(value, '$[{index}]')");
            selected.push(match items {
                Items::Ids(_) => format!("unhex({value}) AS {name}"),
                _ => format!("{value} AS {name}"),
            });
        }
        let table = format!(
            "(SELECT {} FROM json_each(?)) AS {alias}",
            selected.join(", ")
        );
        Fragment {
            sql: table,
            values: vec![json(columns).into()],
        }
    }

    fn rows_first_join(&self) -> &'static str {
        "CROSS JOIN"
    }

    fn insert(&self, table: &Table, columns: &[Column], rows: usize) -> Statement {
        let insert = insert_values(table, columns, rows);
        statement(insert.sql, insert.values)
    }

    fn prune(
        &self,
        table: &Table,
        column: &str,
        now: &str,
        age: Duration,
        found: &[InboxKey],
    ) -> Statement {
        let rows = tuples(padded(found).count(), 2);
        let sql = format!(
            "DELETE FROM {table} WHERE (message_id, consumer) IN (VALUES {rows}) AND {column} < {now} - ?"
        );
        let mut values: Vec<Value> = padded(found)
            .flat_map(|key| [key.message_id.into(), key.consumer.as_str().into()])
            .collect();
        values.push(duration_micros(age).into());
        statement(sql, values)
    }

    fn insert_chunk_size(&self, rows: usize) -> usize {
        parameters::chunk(rows)
    }
}
