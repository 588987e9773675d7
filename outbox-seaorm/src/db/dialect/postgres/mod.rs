//! Implements the dialect of PostgreSQL 14 or newer.
//!
//! A statement for several rows gets one array parameter per column. Its text is then the same for any number of rows.

mod array;
mod connections;
mod diagnostics;
mod inbox;
mod keeper;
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

use self::array::{array_of, array_placeholder};
use super::{
    fragment::Fragment,
    interface::Dialect,
    parameters::{Column, InboxKey, Items, listed},
    statement::portable,
};
use crate::db::{
    clock::{Clock, duration_micros},
    tables::{Table, Tables},
};

#[derive(Debug)]
pub(crate) struct Postgres;

impl Dialect for Postgres {
    fn backend(&self) -> DbBackend {
        DbBackend::Postgres
    }

    fn now(&self, clock: &Clock) -> Fragment {
        match clock {
            Clock::Database => sql!("clock_timestamp()"),
            Clock::Manual(clock) => {
                sql!("(TIMESTAMPTZ 'epoch' + INTERVAL '{clock.micros()} microseconds')")
            }
        }
    }

    fn statement_time(&self, clock: &Clock) -> Fragment {
        match clock {
            Clock::Database => sql!("statement_timestamp()"),
            Clock::Manual(_) => self.now(clock),
        }
    }

    fn add_micros(&self, time: &Fragment, micros: &Fragment) -> Fragment {
        sql!("({time} + {micros} * INTERVAL '1 microsecond')")
    }

    fn micros(&self, time: &Fragment) -> Fragment {
        // A row edited by hand can hold 'infinity', which no integer can express.
        sql!(
            "CASE WHEN isfinite({time}) THEN (extract(epoch FROM {time}) * 1000000)::bigint ELSE 0 END"
        )
    }

    /// If old statistics show fewer matches than the limit, the planner reads and sorts all matches. It cannot see the
    /// value of a subquery, and then plans for a tenth of the matches.
    fn scan_limit(&self, rows: &Fragment) -> Fragment {
        sql!("LIMIT (SELECT {rows})")
    }

    fn database_name(&self, tables: &Tables) -> Fragment {
        match &tables.schema {
            Some(schema) => Fragment::trusted(format!("current_database() || '.{schema}'")),
            None => sql!("current_database() || '.' || current_schema()"),
        }
    }

    fn parameter_rows(&self, alias: &str, columns: &[(&str, Items)]) -> Fragment {
        let arrays: Vec<_> = columns
            .iter()
            .map(|(_, items)| array_placeholder(items))
            .collect();
        let values = columns.iter().map(|(_, items)| array_of(items)).collect();
        let names: Vec<_> = columns.iter().map(|(name, _)| *name).collect();
        let table = format!(
            "unnest({}) AS {alias}({})",
            arrays.join(", "),
            names.join(", ")
        );
        Fragment { sql: table, values }
    }

    fn rows_first_join(&self) -> &'static str {
        "JOIN"
    }

    /// The statement calls `pg_current_xact_id()`, which gives the transaction an id, before it generates the first
    /// `seq`. So a transaction that has taken a `seq` always has an id. `outbox::low_watermark` relies on this: it uses
    /// the ids to tell when all transactions that could still commit a low `seq` have ended.
    fn insert(&self, table: &Table, columns: &[Column], rows: usize) -> Statement {
        let mut unused_letters = 'a'..='z';
        let mut expressions = Vec::new();
        let mut arrays = Vec::new();
        let mut letters = Vec::new();
        let mut values = Vec::new();
        for column in columns {
            match &column.items {
                None => expressions.push(column.sql.clone()),
                // A single row needs no arrays.
                Some(items) if rows == 1 => {
                    expressions.push(column.sql.clone());
                    values.push(items.value(0));
                }
                Some(items) => {
                    let letter = unused_letters.next().unwrap_or_default();
                    expressions.push(column.sql.replace('?', &format!("r.{letter}")));
                    arrays.push(array_placeholder(items));
                    letters.push(letter.to_string());
                    values.push(array_of(items));
                }
            }
        }
        let mut sql = format!(
            "INSERT INTO {table} ({}) SELECT {} FROM pg_current_xact_id()",
            listed(columns),
            expressions.join(", ")
        );
        if rows != 1 {
            sql.push_str(&format!(
                ", unnest({}) WITH ORDINALITY AS r({}, position) ORDER BY r.position",
                arrays.join(", "),
                letters.join(", ")
            ));
        }
        portable(DbBackend::Postgres, &sql, values)
    }

    /// Several processes can prune at the same time, so the statement skips rows that another transaction has locked.
    fn prune(
        &self,
        table: &Table,
        column: &'static str,
        now: &Fragment,
        age: Duration,
        found: &[InboxKey],
    ) -> Statement {
        let ids = found.iter().map(|key| key.message_id).collect();
        let consumers = found.iter().map(|key| key.consumer.clone()).collect();
        let rows = self.parameter_rows(
            "expired",
            &[
                ("message_id", Items::Ids(ids)),
                ("consumer", Items::Texts(consumers)),
            ],
        );
        let sql = sql!(
            "DELETE FROM {table} WHERE ctid = ANY(ARRAY(\
               SELECT t.ctid FROM {table} AS t JOIN {rows} ON t.message_id = expired.message_id AND t.consumer = expired.consumer \
               WHERE t.{column} < {now} - ${duration_micros(age)} * INTERVAL '1 microsecond' FOR UPDATE OF t SKIP LOCKED))"
        );
        sql.into_statement(DbBackend::Postgres)
    }

    /// The rows are passed in arrays, so the limit on the number of parameters does not apply.
    fn max_rows_per_move(&self) -> usize {
        5000
    }

    fn insert_chunk_size(&self, rows: usize) -> usize {
        rows.min(5000)
    }
}
