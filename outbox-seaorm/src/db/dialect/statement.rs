//! Builds statements with their parameters, and combines statements to save round trips.

use sea_orm::{DbBackend, Statement, Value};

/// Builds a statement from SQL with `?` for parameters. For PostgreSQL, each `?` becomes `$1`, `$2` and so on.
pub(super) fn portable(backend: DbBackend, sql: &str, values: Vec<Value>) -> Statement {
    if backend != DbBackend::Postgres {
        return Statement::from_sql_and_values(backend, sql, values);
    }
    let mut numbered = String::with_capacity(sql.len() + 2 * values.len());
    let mut number = 0;
    for part in sql.split_inclusive('?') {
        match part.strip_suffix('?') {
            Some(text) => {
                number += 1;
                numbered.push_str(text);
                numbered.push('$');
                numbered.push_str(&number.to_string());
            }
            None => numbered.push_str(part),
        }
    }
    Statement::from_sql_and_values(backend, numbered, values)
}

/// Combines `statements` into one `WITH` statement on PostgreSQL. On other databases, returns them unchanged.
///
/// The statements must not depend on each other, because each part of a `WITH` sees the tables as they were before it
/// began.
pub(crate) fn together(mut statements: Vec<Statement>) -> Vec<Statement> {
    let can_combine = |statement: &Statement| statement.db_backend == DbBackend::Postgres;
    if statements.len() < 2 || !statements.iter().all(can_combine) {
        return statements;
    }
    let last = statements.len() - 1;
    let mut sql = String::from("WITH ");
    let mut values = Vec::new();
    for (index, statement) in statements.drain(..).enumerate() {
        let text = shift_parameters(&statement.sql, values.len());
        values.extend(statement.values.into_iter().flat_map(|values| values.0));
        sql.push_str(&match index {
            0 => format!("s0 AS ({text})"),
            _ if index < last => format!(", s{index} AS ({text})"),
            _ => format!(" {text}"),
        });
    }
    vec![Statement::from_sql_and_values(
        DbBackend::Postgres,
        sql,
        values,
    )]
}

/// Adds `by` to the number of each parameter.
fn shift_parameters(sql: &str, by: usize) -> String {
    let mut parts = sql.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits = part
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(part.len());
        let (old_number, rest) = part.split_at(digits);
        let number = old_number.parse().map_or(0, |number: usize| number + by);
        text.push_str(&format!("${number}{rest}"));
    }
    text
}

#[cfg(feature = "mysql")]
pub(super) fn mysql(sql: impl Into<String>, values: Vec<Value>) -> Statement {
    Statement::from_sql_and_values(DbBackend::MySql, sql, values)
}

#[cfg(feature = "postgres")]
pub(super) fn postgres(sql: impl Into<String>, values: Vec<Value>) -> Statement {
    Statement::from_sql_and_values(DbBackend::Postgres, sql, values)
}

#[cfg(feature = "sqlite")]
pub(super) fn sqlite(sql: impl Into<String>, values: Vec<Value>) -> Statement {
    Statement::from_sql_and_values(DbBackend::Sqlite, sql, values)
}
