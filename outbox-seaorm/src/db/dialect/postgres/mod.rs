//! PostgreSQL 14 or newer.
//!
//! Rows of parameters are arrays, which keep a statement's text the same for any number of rows.

mod array;
mod diagnostics;
mod outbox;
mod queues;
mod read;
mod schema;
mod server;

use std::time::Duration;

use sea_orm::{DbBackend, Statement, Value};
use uuid::Uuid;

use self::array::array_of;
use super::{
    interface::Dialect,
    parameters::{Column, Items, listed, names},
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

    fn now(&self, clock: &Clock) -> String {
        match clock {
            Clock::Database => "clock_timestamp()".to_owned(),
            Clock::Manual(clock) => {
                format!(
                    "(TIMESTAMPTZ 'epoch' + INTERVAL '{} microseconds')",
                    clock.micros()
                )
            }
        }
    }

    fn statement_time(&self, clock: &Clock) -> String {
        match clock {
            Clock::Database => "statement_timestamp()".to_owned(),
            Clock::Manual(_) => self.now(clock),
        }
    }

    fn add_micros(&self, time: &str, micros: &str) -> String {
        format!("({time} + {micros} * INTERVAL '1 microsecond')")
    }

    fn micros(&self, time: &str) -> String {
        // A row edited by hand can hold 'infinity', which no integer can express.
        format!(
            "CASE WHEN isfinite({time}) THEN (extract(epoch FROM {time}) * 1000000)::bigint ELSE 0 END"
        )
    }

    fn database_name(&self, tables: &Tables) -> String {
        match &tables.schema {
            Some(schema) => format!("current_database() || '.{schema}'"),
            None => "current_database() || '.' || current_schema()".to_owned(),
        }
    }

    fn parameter_rows(&self, columns: &[Items]) -> (String, Vec<Value>) {
        let (arrays, values): (Vec<_>, Vec<_>) = columns.iter().map(array_of).unzip();
        let names: Vec<_> = names().take(columns.len()).map(String::from).collect();
        let table = format!("unnest({}) AS r({})", arrays.join(", "), names.join(", "));
        (table, values)
    }

    fn rows_first_join(&self) -> &'static str {
        "JOIN"
    }

    /// `pg_current_xact_id()` runs before the first number is taken from the sequence. So each transaction that has a number
    /// also has an id, on which the proof of a low watermark rests.
    fn insert(&self, table: &Table, columns: &[Column], rows: usize) -> Statement {
        let names_of_all = listed(columns);
        let mut letters = names();
        let (mut places, mut arrays, mut values) = (Vec::new(), Vec::new(), Vec::new());
        for column in columns {
            let Some(items) = &column.items else {
                places.push(column.sql.clone());
                continue;
            };
            if rows == 1 {
                places.push(column.sql.clone());
                values.push(items.value(0));
                continue;
            }
            let (array, value) = array_of(items);
            let letter = letters.next().unwrap_or_default();
            places.push(column.sql.replace('?', &format!("r.{letter}")));
            arrays.push((array, letter.to_string()));
            values.push(value);
        }
        let places = places.join(", ");
        let mut sql = format!(
            "INSERT INTO {table} ({names_of_all}) SELECT {places} FROM pg_current_xact_id()"
        );
        if rows != 1 {
            let (arrays, letters): (Vec<_>, Vec<_>) = arrays.into_iter().unzip();
            sql.push_str(&format!(
                ", unnest({}) WITH ORDINALITY AS r({}, position) ORDER BY r.position",
                arrays.join(", "),
                letters.join(", ")
            ));
        }
        portable(DbBackend::Postgres, &sql, values)
    }

    /// Several processes prune side by side, so rows that another one has locked are skipped.
    fn prune(
        &self,
        table: &Table,
        column: &str,
        now: &str,
        age: Duration,
        found: &[(Uuid, String)],
    ) -> Statement {
        let (ids, consumers): (Vec<Uuid>, Vec<String>) = found.iter().cloned().unzip();
        let (rows, mut values) = self.parameter_rows(&[Items::Ids(ids), Items::Texts(consumers)]);
        let sql = format!(
            "DELETE FROM {table} WHERE ctid = ANY(ARRAY(\
               SELECT t.ctid FROM {table} AS t JOIN {rows} ON t.message_id = r.a AND t.consumer = r.b \
               WHERE t.{column} < {now} - ? * INTERVAL '1 microsecond' FOR UPDATE OF t SKIP LOCKED))"
        );
        values.push(duration_micros(age).into());
        portable(DbBackend::Postgres, &sql, values)
    }

    /// Arrays have no limit that matters.
    fn max_rows_per_move(&self) -> usize {
        5000
    }

    fn insert_chunk_size(&self, rows: usize) -> usize {
        rows.min(5000)
    }

    fn limit_idle(&self, idle: Duration, session_limit: Option<Duration>) -> Option<String> {
        let millis = idle.as_millis().min(i32::MAX as u128);
        if let Some(session_limit) = session_limit {
            let millis = millis.min(session_limit.as_millis());
            return Some(format!(
                "SET LOCAL idle_in_transaction_session_timeout = {millis}"
            ));
        }
        // The statement returns no row, because the rows of its text show whether the inbox row is new.
        Some(format!(
            "SELECT 1 WHERE CASE WHEN current_setting('idle_in_transaction_session_timeout')::interval NOT BETWEEN '1 ms' AND '{millis} ms' \
             THEN set_config('idle_in_transaction_session_timeout', '{millis}', true) END = ''"
        ))
    }

    fn transaction_settings(&self, idle: Duration, durable: bool) -> Option<String> {
        let flush = if durable {
            ""
        } else {
            ", set_config('synchronous_commit', 'off', true)"
        };
        // A plan that was made while a table was nearly empty would read the whole table later.
        Some(format!(
            "SELECT set_config('enable_seqscan', 'off', true), set_config('idle_in_transaction_session_timeout', '{}', true){flush} \
             WHERE current_setting('transaction_isolation') = 'read committed'",
            idle.as_millis()
        ))
    }
}
