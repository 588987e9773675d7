//! Defines a statement that the application runs with its own database library.

use std::fmt;

/// An SQL statement with the values of its parameters, for a library such as Diesel or tokio-postgres.
///
/// Bind the values in their order, and run the statement in your transaction. The text has the placeholders of the
/// bus's database: `$1` on PostgreSQL, and `?` on the others. Its form can change between releases of outbox.
#[derive(Clone, PartialEq, Eq)]
#[must_use = "a statement does nothing until you run it in your transaction"]
pub struct SqlStatement {
    /// The text of the statement. It contains no data of the event.
    pub sql: String,
    /// The values of the parameters. None of them is NULL.
    pub values: Vec<SqlValue>,
}

/// The value of a parameter of an [`SqlStatement`]. Each database library can bind these three types.
#[derive(Clone, PartialEq, Eq)]
pub enum SqlValue {
    /// A value of the SQL type `BIGINT`.
    BigInt(i64),
    /// A value of the SQL type `TEXT`.
    Text(String),
    /// A value of the SQL type `BYTEA` or `BLOB`.
    Bytes(Vec<u8>),
}

impl fmt::Debug for SqlStatement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlStatement")
            .field("sql", &self.sql)
            .finish_non_exhaustive()
    }
}

/// Shows only the type, because a value can be a payload.
impl fmt::Debug for SqlValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BigInt(_) => "BigInt(..)",
            Self::Text(_) => "Text(..)",
            Self::Bytes(_) => "Bytes(..)",
        })
    }
}
