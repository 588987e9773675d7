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

use outbox_macros::sql;
use sea_orm::{DbBackend, Statement};

use super::{
    fragment::Fragment,
    interface::Dialect,
    parameters::{self, Column, InboxKey, Items, insert_values, json, padded},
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
    fn now(&self, clock: &Clock) -> Fragment {
        match clock {
            Clock::Database => sql!("CAST(unixepoch('subsec') * 1000000 AS INTEGER)"),
            Clock::Manual(clock) => sql!("{clock.micros()}"),
        }
    }

    fn add_micros(&self, time: &Fragment, micros: &Fragment) -> Fragment {
        sql!("({time} + {micros})")
    }

    fn micros(&self, time: &Fragment) -> Fragment {
        sql!("COALESCE({time}, 0)")
    }

    /// A binary key is bound as a blob, and SQLite sorts each blob after each text.
    fn ordering_key(&self, text: &Fragment) -> Fragment {
        sql!("CAST({text} AS TEXT)")
    }

    fn for_update(&self) -> &'static str {
        ""
    }

    fn skip_locked(&self) -> &'static str {
        ""
    }

    fn database_name(&self, _tables: &Tables) -> Fragment {
        sql!(
            "(SELECT COALESCE(NULLIF(file, ''), 'memory') FROM pragma_database_list WHERE name = 'main')"
        )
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
        column: &'static str,
        now: &Fragment,
        age: Duration,
        found: &[InboxKey],
    ) -> Statement {
        let rows = padded(found).map(|key| sql!("(${key.message_id}, ${key.consumer})"));
        let rows = Fragment::join(rows, ", ");
        let delete = sql!(
            "DELETE FROM {table} WHERE (message_id, consumer) IN (VALUES {rows}) AND {column} < {now} - ${duration_micros(age)}"
        );
        delete.into_statement(DbBackend::Sqlite)
    }

    fn insert_chunk_size(&self, rows: usize) -> usize {
        parameters::chunk(rows)
    }
}
