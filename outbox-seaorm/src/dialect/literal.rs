//! SQL literals. Only statements without parameters can be sent together.

use sea_orm::DbBackend;
use uuid::Uuid;

pub(crate) fn id(backend: DbBackend, id: Uuid) -> String {
    match backend {
        DbBackend::Postgres => format!("'{id}'"),
        _ => format!("x'{}'", id.simple()),
    }
}

/// PostgreSQL and SQLite refuse the statement if `text` has a NUL character.
pub(crate) fn text(backend: DbBackend, text: &str) -> String {
    match backend {
        // In an `E''` string, a backslash is always an escape character.
        DbBackend::Postgres => format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''")),
        DbBackend::MySql => {
            // Hexadecimal digits, as the meaning of a backslash depends on `sql_mode`.
            let digits: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
            format!("_utf8mb4 x'{digits}'")
        }
        _ => format!("'{}'", text.replace('\'', "''")),
    }
}
