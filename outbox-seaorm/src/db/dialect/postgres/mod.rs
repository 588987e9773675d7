//! PostgreSQL 14 or newer.
//!
//! Rows of parameters are arrays, which keep a statement's text the same for any number of rows.

mod array;
mod read;
mod server;

use std::time::Duration;

use outbox_core::store::ReadQuery;
use sea_orm::{DatabaseTransaction, DbBackend, Statement, Value};
use uuid::Uuid;

use self::array::array_of;
use super::{
    interface::{Dialect, Query, Task},
    parameters::{Column, Items, listed, names},
    statement::portable,
    types::Types,
};
use crate::db::{
    clock::{Clock, duration_micros},
    tables::{Table, Tables},
};

#[derive(Debug)]
pub(crate) struct Postgres;

const TYPES: Types = Types {
    serial: "BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY",
    number: "BIGINT",
    count: "INTEGER",
    id: "UUID",
    time: "TIMESTAMPTZ(6)",
    name: r#"TEXT COLLATE "C""#,
    long_name: r#"TEXT COLLATE "C""#,
    state: r#"TEXT COLLATE "C""#,
    message_id: "UUID NOT NULL",
    event_type: "TEXT",
    subject: "TEXT",
    key: r#"TEXT COLLATE "C""#,
    headers: "TEXT",
    payload: "BYTEA NOT NULL",
    table: "",
    keyed_table: "",
    // Deleted rows slow reads down, so vacuum removes them after 10,000, at full speed.
    queue: " WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 10000,
    toast.autovacuum_vacuum_cost_delay = 0
)",
};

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

    fn random_id(&self) -> &'static str {
        "gen_random_uuid()"
    }

    fn database_name(&self, tables: &Tables) -> String {
        match &tables.schema {
            Some(schema) => format!("current_database() || '.{schema}'"),
            None => "current_database() || '.' || current_schema()".to_owned(),
        }
    }

    /// `RETURNING seq` would fail for a role that may only insert. Applications with row-level security switch to such roles.
    fn inserted_seq(&self, table: &Table) -> Option<String> {
        let table = super::literal::text(DbBackend::Postgres, &table.to_string());
        Some(format!(
            "(SELECT currval(name) FROM pg_get_serial_sequence({table}, 'seq') AS name WHERE has_sequence_privilege(name, 'SELECT, USAGE'))"
        ))
    }

    fn explicit_seq_clause(&self) -> &'static str {
        "OVERRIDING SYSTEM VALUE"
    }

    fn parameter_rows(&self, columns: &[Items]) -> (String, Vec<Value>) {
        let (arrays, values): (Vec<_>, Vec<_>) = columns.iter().map(array_of).unzip();
        let names: Vec<_> = names().take(columns.len()).map(String::from).collect();
        let table = format!("unnest({}) AS r({})", arrays.join(", "), names.join(", "));
        (table, values)
    }

    /// A queue without a backlog has no claims. When the statistics say so, all indexes seem equally cheap, and the planner
    /// can choose one that matches only `queue`. The statement then reads all deleted claims. With this expression, each
    /// statement can use either this index or the primary key, and never both.
    fn due_claims_index(&self) -> &'static str {
        "(queue || ' ' || state), due_at"
    }

    fn claims_in(&self, state: &str) -> String {
        format!("queue || ' ' || state = ? || ' {state}'")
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

    fn read_outbox(&self, table: &Table, query: &ReadQuery) -> Statement {
        read::read(table, query, &self.micros("occurred_at"))
    }

    fn delete_outbox_rows(&self, table: &Table, rows: &[(i64, Uuid)]) -> Statement {
        let (numbers, ids): (Vec<i64>, Vec<Uuid>) = rows.iter().copied().unzip();
        // Without the range, PostgreSQL reads all deleted rows if its statistics say that the table is empty.
        let range =
            [numbers.iter().min(), numbers.iter().max()].map(|seq| Value::from(seq.copied()));
        let (rows, mut values) = self.parameter_rows(&[Items::Numbers(numbers), Items::Ids(ids)]);
        values.extend(range);
        let sql = format!(
            "DELETE FROM {table} AS t USING {rows} WHERE t.seq = r.a AND t.message_id = r.b AND t.seq BETWEEN ? AND ?"
        );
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

    fn types(&self) -> &'static Types {
        &TYPES
    }

    fn list_columns(&self, tables: &Tables) -> Statement {
        let names = tables.all().map(|(table, _)| table.to_string());
        let (names, values) = self.parameter_rows(&[Items::Texts(names.collect())]);
        let sql = format!(
            "SELECT c.relname::text AS table_name, a.attname::text AS column_name, \
             NULLIF(n.nspname, current_schema())::text AS other_schema FROM {names} \
             JOIN pg_class AS c ON c.oid = to_regclass(r.a) JOIN pg_namespace AS n ON n.oid = c.relnamespace \
             JOIN pg_attribute AS a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped"
        );
        portable(DbBackend::Postgres, &sql, values)
    }

    fn lock_migrations<'a>(
        &'a self,
        connection: &'a DatabaseTransaction,
        tables: &'a Tables,
    ) -> Task<'a, ()> {
        Box::pin(server::lock(connection, tables))
    }

    fn check_requirements<'a>(
        &'a self,
        connection: &'a dyn Query,
        tables: &'a Tables,
    ) -> Task<'a, Result<(), String>> {
        Box::pin(server::requirements(connection, tables))
    }

    fn version_query(&self) -> &'static str {
        "SELECT 'PostgreSQL ' || current_setting('server_version') AS value"
    }

    fn durability_checks(
        &self,
    ) -> &'static [(&'static str, &'static [&'static str], &'static str)] {
        &[
            (
                "SELECT current_setting('fsync') AS value",
                &["on"],
                "PostgreSQL has `fsync = off`: a crash of its host can destroy the database. Set it to `on`",
            ),
            (
                "SELECT reset_val AS value FROM pg_settings WHERE name = 'synchronous_commit'",
                &["on", "remote_apply", "remote_write", "local"],
                "PostgreSQL has `synchronous_commit = off`: a crash can lose committed transactions whose events were published. \
                 Set it to `on`",
            ),
        ]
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
