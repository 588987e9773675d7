//! Builds statements that the application runs with another database library.
//!
//! Their values have only the types that each library can bind, so an id is a text or bytes. On PostgreSQL, each
//! parameter has a cast, because some libraries let the server infer the types.

use outbox_core::{SqlStatement, SqlValue};
use outbox_macros::sql;
use sea_orm::{DbBackend, Statement, Value};
use uuid::Uuid;

use super::{Column, Fragment, Items};

/// Returns `column` with values that [`statement`] can export.
pub(crate) fn column(backend: DbBackend, column: Column) -> Column {
    let Some(items) = column.items else {
        return column;
    };
    let is_postgres = backend == DbBackend::Postgres;
    let (cast, items) = match items {
        Items::Ids(ids) if is_postgres => (
            "text::uuid",
            Items::Texts(ids.iter().map(ToString::to_string).collect()),
        ),
        Items::Ids(ids) => (
            "bytea",
            Items::Bytes(ids.iter().map(|id| id.as_bytes().to_vec()).collect()),
        ),
        Items::Numbers(_) => ("bigint", items),
        Items::Texts(_) => ("text", items),
        Items::Bytes(_) => ("bytea", items),
    };
    if is_postgres {
        Column::with(
            column.name,
            column.sql.replace('?', &format!("?::{cast}")),
            items,
        )
    } else {
        Column::with(column.name, column.sql, items)
    }
}

/// Converts a statement whose values all come from [`column()`], and are no arrays.
pub(crate) fn statement(statement: Statement) -> SqlStatement {
    let values = statement.values.into_iter().flat_map(|values| values.0);
    let values = values.filter_map(|value| match value {
        Value::BigInt(Some(number)) => Some(SqlValue::BigInt(number)),
        Value::String(Some(text)) => Some(SqlValue::Text(text)),
        Value::Bytes(Some(bytes)) => Some(SqlValue::Bytes(bytes)),
        _ => None,
    });
    SqlStatement {
        sql: statement.sql,
        values: values.collect(),
    }
}

/// Appends the header `name` to the column `headers` of the only row, if a query finds an id as its value. `query` builds
/// that query from the expression to select, and from a parameter. Returns the position of that parameter, which
/// [`bind_id`] must fill.
pub(crate) fn append_header(
    backend: DbBackend,
    columns: &mut [Column],
    (name, id_column): (&'static str, &'static str),
    query: impl FnOnce(&Fragment, &Fragment) -> Fragment,
) -> Option<usize> {
    let mut with_values = columns
        .iter_mut()
        .filter(|column| column.items.is_some())
        .enumerate();
    let (index, headers) = with_values.find(|(_, column)| column.name == "headers")?;
    let (line, id) = match backend {
        DbBackend::Postgres => (
            sql!("'{name}: ' || {id_column} || chr(10)"),
            "?::text::uuid",
        ),
        DbBackend::MySql => (
            sql!("CONCAT('{name}: ', HEX({id_column}), CHAR(10 USING ascii))"),
            "?",
        ),
        _ => (sql!("'{name}: ' || hex({id_column}) || char(10)"), "?"),
    };
    let found = query(&line, &Fragment::trusted(id.to_owned()));
    let line = sql!("COALESCE(({found}), '')").into_text();
    headers.sql = match backend {
        DbBackend::MySql => format!("CONCAT({}, CAST({line} AS CHAR))", headers.sql),
        _ => format!("{} || {line}", headers.sql),
    };
    Some(index + 1)
}

/// Inserts `id` as the value of the parameter at `position`.
pub(crate) fn bind_id(backend: DbBackend, statement: &mut SqlStatement, position: usize, id: Uuid) {
    let value = match backend {
        DbBackend::Postgres => SqlValue::Text(id.to_string()),
        _ => SqlValue::Bytes(id.as_bytes().to_vec()),
    };
    statement.values.insert(position, value);
}
