//! Converts an ordering key from its column to the relay's text, and back.
//!
//! On MySQL, MariaDB and SQLite, a row that was written with SQL can have a key that is not UTF-8. The text of such a
//! binary key is [`BINARY_PREFIX`], followed by one character per byte. The conversion must be reversible, because the
//! relay continues its scan of the held table behind the last key. With a changed key, the scan could repeat forever.

use bytes::Bytes;
use sea_orm::DbErr;

use crate::db::{
    dialect::{Fragment, sql},
    rows::SqlRow,
};

const COLUMN: &str = "ordering_key";

/// The first character of a binary key's text. The relay refuses a key with this control character, and PostgreSQL
/// cannot store it.
const BINARY_PREFIX: char = '\0';

/// Reads the column `ordering_key`.
pub(super) fn read(row: SqlRow<'_>) -> Result<Option<String>, DbErr> {
    let Some(text) = row.get::<Option<String>>(COLUMN)? else {
        return Ok(None);
    };
    // Reading a text replaces its invalid bytes. But a valid key can have the replacement character, too.
    if text.contains([char::REPLACEMENT_CHARACTER, BINARY_PREFIX])
        && let Ok(stored) = row.get::<Bytes>(COLUMN)
        && (stored != text || text.starts_with(BINARY_PREFIX))
    {
        let mut binary = String::from(BINARY_PREFIX);
        binary.extend(stored.into_iter().map(char::from));
        return Ok(Some(binary));
    }
    Ok(Some(text))
}

/// Converts a text of [`read`] to a parameter that has the stored bytes.
pub(super) fn parameter(text: &str) -> Fragment {
    let Some(binary) = text.strip_prefix(BINARY_PREFIX) else {
        return sql!("${text}");
    };
    let stored: Vec<u8> = binary.chars().flat_map(u8::try_from).collect();
    sql!("${stored}")
}
