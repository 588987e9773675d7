//! Writes values as SQL literals. Several statements can share a round trip only if they have no parameters.

use sea_orm::{DbBackend, Statement, Value};
use uuid::Uuid;

use super::fragment::Fragment;

/// Returns the literal for the name of a service, a target or a table. It is the same on all databases.
pub(crate) fn name(name: &str) -> Fragment {
    Fragment::trusted(format!("'{}'", safe_name(name)))
}

/// Returns the pattern of `LIKE` for the texts that contain `before`, followed by `name`.
#[cfg(feature = "sagas")]
pub(crate) fn containing_name(before: &'static str, name: &str) -> Fragment {
    Fragment::trusted(format!("'%{before}{}%'", safe_name(name)))
}

/// Replaces each character that is not valid in a name with `~`. The result needs no escapes.
pub(crate) fn safe_name(name: &str) -> String {
    name.replace(
        |c| !matches!(c, 'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '_'),
        "~",
    )
}

/// Returns the literal for a UUID.
pub(crate) fn id(backend: DbBackend, id: Uuid) -> Fragment {
    Fragment::trusted(match backend {
        DbBackend::Postgres => format!("'{id}'"),
        _ => format!("x'{}'", id.simple()),
    })
}

/// Returns the pattern of `LIKE` for the texts that contain `id`.
pub(crate) fn containing(id: Uuid) -> Fragment {
    Fragment::trusted(format!("'%{id}%'"))
}

/// Returns the literal for a text. PostgreSQL and SQLite refuse the statement if `text` has a NUL character.
pub(crate) fn text(backend: DbBackend, text: &str) -> Fragment {
    Fragment::trusted(match backend {
        // In an `E''` string, a backslash is always an escape character.
        DbBackend::Postgres => format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''")),
        DbBackend::MySql => {
            // The text is written in hexadecimal digits, because the meaning of a backslash depends on `sql_mode`.
            let digits: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
            format!("_utf8mb4 x'{digits}'")
        }
        _ => format!("'{}'", text.replace('\'', "''")),
    })
}

/// Returns the text of `statement` with a literal for each `?`. `None` if a value is not an id, a text or a number.
///
/// SeaORM's `to_string` escapes texts with backslashes, which is wrong under MySQL's `NO_BACKSLASH_ESCAPES`.
pub(crate) fn inline(statement: &Statement) -> Option<String> {
    let mut parts = statement.sql.split('?');
    let mut sql = parts.next()?.to_owned();
    for value in statement.values.as_ref()?.iter() {
        sql += &match value {
            Value::Uuid(Some(value)) => id(statement.db_backend, *value).sql,
            Value::String(Some(value)) => text(statement.db_backend, value).sql,
            Value::BigInt(Some(value)) => value.to_string(),
            _ => return None,
        };
        sql += parts.next()?;
    }
    parts.next().is_none().then_some(sql)
}
