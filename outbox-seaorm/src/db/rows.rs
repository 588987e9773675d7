//! Reads the columns of a row by their names. A missing column or a wrong type is an error.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use outbox_core::broker::StreamPosition;
use sea_orm::{DbErr, QueryResult};
use uuid::Uuid;

use super::clock::{moment, to_duration};

/// A row of a query.
#[derive(Clone, Copy)]
pub(crate) struct SqlRow<'a>(pub(crate) &'a QueryResult);

impl SqlRow<'_> {
    /// Reads a column. NULL is an error, unless `T` is an `Option`.
    pub(crate) fn get<T: FromColumn>(self, column: &str) -> Result<T, DbErr> {
        T::decode(self.0, column)?.ok_or_else(|| DbErr::Type(format!("`{column}` is NULL")))
    }

    /// Reads the place in its stream from which a queued or dead message has come.
    pub(crate) fn origin(self) -> Result<StreamPosition, DbErr> {
        Ok(StreamPosition::new(
            self.get("origin_stream")?,
            self.get("origin_seq")?,
            self.get("stored_micros")?,
        ))
    }
}

/// A function that converts a row.
pub(crate) type ReadRow<'a, T> = dyn FnMut(SqlRow<'_>) -> Result<T, DbErr> + Send + 'a;

/// Converts each row with `read`.
pub(crate) fn read_all<T>(
    rows: &[QueryResult],
    mut read: impl FnMut(SqlRow<'_>) -> Result<T, DbErr>,
) -> Result<Vec<T>, DbErr> {
    // `collect` would compile a dozen functions per row type.
    let mut values = Vec::with_capacity(rows.len());
    for row in rows {
        values.push(read(SqlRow(row))?);
    }
    Ok(values)
}

/// A type that can be read from a column, although the column's SQL type differs by database.
pub(crate) trait FromColumn: Sized {
    /// Reads `column`. Returns `None` if the value is NULL.
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr>;
}

/// Reads a column that can be NULL. SeaORM's own decoding of an `Option` would also return `None` for a missing column.
fn nullable<T: sea_orm::TryGetable>(row: &QueryResult, column: &str) -> Result<Option<T>, DbErr> {
    match T::try_get_by(row, column) {
        Ok(value) => Ok(Some(value)),
        Err(sea_orm::TryGetError::Null(_)) => Ok(None),
        Err(sea_orm::TryGetError::DbErr(error)) => Err(error),
    }
}

impl<T: FromColumn> FromColumn for Option<T> {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        T::decode(row, column).map(Some)
    }
}

impl FromColumn for i64 {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        nullable(row, column).or_else(|_| Ok(nullable::<i32>(row, column)?.map(Self::from)))
    }
}

/// Reads a count, clamped to the range of `u32`. The column is first read as `i32`, which most counts are, because a
/// read with the wrong type spends time on creating an error.
impl FromColumn for u32 {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        let narrow = nullable::<i32>(row, column).map(|count| count.map(i64::from));
        let count = narrow.or_else(|_| nullable::<i64>(row, column))?;
        Ok(count.map(|count| count.max(0).try_into().unwrap_or(Self::MAX)))
    }
}

impl FromColumn for u64 {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        Ok(i64::decode(row, column)?.map(|count| count.max(0).cast_unsigned()))
    }
}

/// Reads a flag that is stored as 0 or 1.
impl FromColumn for bool {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        Ok(u32::decode(row, column)?.map(|flag| flag > 0))
    }
}

/// Reads a text. The column can also be binary, as MySQL's keys are, or hold invalid UTF-8, which SQLite allows.
impl FromColumn for String {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        nullable(row, column).or_else(|_| {
            let bytes = nullable::<Vec<u8>>(row, column)?;
            Ok(bytes.map(Self::from_utf8_lossy_owned))
        })
    }
}

impl FromColumn for Vec<u8> {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        nullable(row, column)
    }
}

impl FromColumn for Bytes {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        Ok(nullable::<Vec<u8>>(row, column)?.map(Self::from))
    }
}

impl FromColumn for Uuid {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        nullable(row, column)
    }
}

/// Reads a time that the query has converted to microseconds since 1970.
impl FromColumn for SystemTime {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        Ok(i64::decode(row, column)?.map(moment))
    }
}

/// Reads a number of microseconds. A negative number becomes zero.
impl FromColumn for Duration {
    fn decode(row: &QueryResult, column: &str) -> Result<Option<Self>, DbErr> {
        Ok(i64::decode(row, column)?.map(to_duration))
    }
}
