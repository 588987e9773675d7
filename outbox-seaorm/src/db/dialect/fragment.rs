//! Defines a piece of SQL that carries the values of its parameters. The macro `sql!` builds such pieces:
//!
//! ```text
//! let is_older = sql!("queue = ${queue.name} AND seq < ${newest}");
//! let query = sql!("SELECT seq FROM {tables.queue_claim} WHERE {is_older} LIMIT {PAGE}");
//! ```
//!
//! | in the text | becomes |
//! |---|---|
//! | `${expression}` | a parameter with that value. Use it for all data |
//! | `{expression}` | SQL that the library has written: an [`SqlPiece`] |
//!
//! Each value stands where the statement uses it, so no list of values can get out of step with the text.
//!
//! A `String`, a borrowed `&str` or an id is no [`SqlPiece`], so a forgotten `$` does not compile. Only the dialects can
//! make a fragment from such a text. A value that must be part of the text needs a [literal](super::literal).

use std::{fmt::Write, sync::Arc};

use bytes::Bytes;
use outbox_core::{broker::DeadReason, store::HeldReason};
use outbox_macros::sql;
use sea_orm::{DbBackend, Statement, Value, sea_query::Nullable};
use uuid::Uuid;

use super::statement::portable;
use crate::db::tables::Table;

/// A statement or a part of one, with the values of its parameters.
#[derive(Clone, Default)]
pub(crate) struct Fragment {
    /// The SQL, with `?` for parameters.
    pub(super) sql: String,
    pub(super) values: Vec<Value>,
}

impl Fragment {
    /// Wraps a text that a dialect has built from constants, checked names and escaped values.
    pub(super) const fn trusted(sql: String) -> Self {
        Self {
            sql,
            values: Vec::new(),
        }
    }

    /// Returns one parameter per value, separated by commas.
    pub(crate) fn list(values: impl IntoIterator<Item = impl Parameter>) -> Self {
        let values = Vec::from_iter(values.into_iter().map(|value| value.to_value()));
        let sql = vec!["?"; values.len()].join(", ");
        Self { sql, values }
    }

    pub(crate) fn join(
        parts: impl IntoIterator<Item = impl SqlPiece>,
        separator: &'static str,
    ) -> Self {
        let mut joined = Self::default();
        for (index, part) in parts.into_iter().enumerate() {
            if index > 0 {
                joined.sql.push_str(separator);
            }
            joined.push(&part);
        }
        joined
    }

    pub(in crate::db) fn into_statement(self, backend: DbBackend) -> Statement {
        portable(backend, &self.sql, self.values)
    }

    /// Returns the text of SQL without parameters, for a script or for several statements in one round trip.
    pub(crate) fn into_text(self) -> String {
        debug_assert!(self.values.is_empty(), "a text cannot carry values");
        self.sql
    }

    /// Replaces each `old` in the text with `new`. Neither has a parameter.
    pub(crate) fn replace(mut self, old: &'static str, new: impl SqlPiece) -> Self {
        self.sql = self.sql.replace(old, &sql!("{new}").into_text());
        self
    }

    /// Wraps each parameter in a subquery, which hides its value from PostgreSQL's planner.
    pub(crate) fn with_hidden_values(mut self) -> Self {
        self.sql = self.sql.replace('?', "(SELECT ?)");
        self
    }

    /// This method and [`bind`](Self::bind) have thousands of callers. Inlining them would only slow the build down.
    #[inline(never)]
    pub(crate) fn push(&mut self, piece: &impl SqlPiece) {
        piece.append_to(self);
    }

    #[inline(never)]
    pub(crate) fn bind(&mut self, value: &(impl Parameter + ?Sized)) {
        self.sql.push('?');
        self.values.push(value.to_value());
    }
}

/// What `{..}` accepts in `sql!`. No implementation may write a text that comes from a user or a message.
pub(crate) trait SqlPiece {
    fn append_to(&self, fragment: &mut Fragment);
}

/// The lifetime admits only the texts of the program.
impl SqlPiece for &'static str {
    fn append_to(&self, fragment: &mut Fragment) {
        fragment.sql.push_str(self);
    }
}

macro_rules! displayed_pieces {
    ($($piece:ty),+) => {$(
        impl SqlPiece for $piece {
            fn append_to(&self, fragment: &mut Fragment) {
                // A write to a `String` cannot fail.
                let _ = write!(fragment.sql, "{self}");
            }
        }
    )+};
}

// A table's name is checked and quoted, and each reason is a fixed word.
displayed_pieces!(Table, DeadReason, HeldReason);
// A number needs no escapes. Some numbers must be in the text, because the planner does not see a parameter's value.
displayed_pieces!(u8, i32, u32, i64, u64, usize);

impl SqlPiece for Fragment {
    fn append_to(&self, fragment: &mut Fragment) {
        fragment.sql.push_str(&self.sql);
        fragment.values.extend_from_slice(&self.values);
    }
}

impl<T: SqlPiece> SqlPiece for &T {
    fn append_to(&self, fragment: &mut Fragment) {
        T::append_to(self, fragment);
    }
}

/// What `${..}` accepts in `sql!`.
pub(crate) trait Parameter {
    /// The type in which the driver gets the value. PostgreSQL also needs the type of a NULL.
    type Bound: Into<Value>;

    fn to_bound(&self) -> Self::Bound;

    fn to_value(&self) -> Value {
        self.to_bound().into()
    }
}

macro_rules! parameters {
    ($($given:ty => $bound:ty),+ $(,)?) => {$(
        impl Parameter for $given {
            type Bound = $bound;

            fn to_bound(&self) -> $bound {
                self.to_owned().into()
            }
        }
    )+};
}

parameters!(
    bool => bool,
    i32 => i32,
    i64 => i64,
    u32 => i64,
    Uuid => Uuid,
    str => String,
    String => String,
    [u8] => Vec<u8>,
    Vec<u8> => Vec<u8>,
    Bytes => Vec<u8>,
);

/// The columns are signed, so a larger number becomes the largest that they can hold.
impl Parameter for u64 {
    type Bound = i64;

    fn to_bound(&self) -> i64 {
        i64::try_from(*self).unwrap_or(i64::MAX)
    }
}

impl Parameter for Arc<str> {
    type Bound = String;

    fn to_bound(&self) -> String {
        str::to_owned(self)
    }
}

impl<T: Parameter + ?Sized> Parameter for &T {
    type Bound = T::Bound;

    fn to_bound(&self) -> T::Bound {
        T::to_bound(self)
    }
}

impl<T: Parameter<Bound: Nullable>> Parameter for Option<T> {
    type Bound = Option<T::Bound>;

    fn to_bound(&self) -> Self::Bound {
        self.as_ref().map(T::to_bound)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_values_follow_the_text() {
        let name = "it's";
        let missing = None::<i64>;
        let fragment = sql!("seq IN ({Fragment::list([1_i64, 2])})");
        let whole = sql!("${name} AND {fragment} OR ${missing} AND {fragment} LIMIT {2 + 3}");
        assert_eq!(
            whole.sql,
            "? AND seq IN (?, ?) OR ? AND seq IN (?, ?) LIMIT 5"
        );
        let numbers = [Some(1), Some(2), None, Some(1), Some(2)].map(Value::BigInt);
        assert_eq!(whole.values[0], name.into());
        assert_eq!(whole.values[1..], numbers);
    }
}
