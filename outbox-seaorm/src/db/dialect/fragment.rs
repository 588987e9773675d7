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
//! | `{expression}` | SQL: another fragment with its values, a table, or a text or number of the program |
//!
//! Each value stands where the statement uses it, so no list of values can get out of step with the text.

use std::{
    fmt::{Display, Write},
    sync::Arc,
};

use bytes::Bytes;
use sea_orm::{Value, sea_query::Nullable};
use uuid::Uuid;

/// A statement or a part of one, with the values of its parameters.
#[derive(Clone, Default)]
pub(crate) struct Fragment {
    /// The SQL, with `?` for parameters.
    pub(crate) sql: String,
    pub(crate) values: Vec<Value>,
}

impl Fragment {
    /// Returns the SQL that `expression` builds around one parameter. The expression must use its argument once.
    pub(crate) fn around(
        value: &(impl Parameter + ?Sized),
        expression: impl FnOnce(&str) -> String,
    ) -> Self {
        Self {
            sql: expression("?"),
            values: vec![value.to_value()],
        }
    }

    /// Returns one parameter per value, separated by commas.
    pub(crate) fn list(values: impl IntoIterator<Item = impl Parameter>) -> Self {
        let values = Vec::from_iter(values.into_iter().map(|value| value.to_value()));
        let sql = vec!["?"; values.len()].join(", ");
        Self { sql, values }
    }

    pub(crate) fn join(parts: impl IntoIterator<Item = Self>, separator: &str) -> Self {
        let mut joined = Self::default();
        for (index, part) in parts.into_iter().enumerate() {
            if index > 0 {
                joined.sql.push_str(separator);
            }
            joined.sql.push_str(&part.sql);
            joined.values.extend(part.values);
        }
        joined
    }

    /// Returns the text of SQL without parameters, for a script or for several statements in one round trip.
    pub(crate) fn into_text(self) -> String {
        debug_assert!(self.values.is_empty(), "a text cannot carry values");
        self.sql
    }

    /// Wraps each parameter in a subquery, which hides its value from PostgreSQL's planner.
    pub(crate) fn with_hidden_values(mut self) -> Self {
        self.sql = self.sql.replace('?', "(SELECT ?)");
        self
    }

    /// Returns the SQL that `outer` builds around this fragment. `outer` must use its argument once.
    pub(crate) fn inside(self, outer: impl FnOnce(&str) -> String) -> Self {
        Self {
            sql: outer(&self.sql),
            values: self.values,
        }
    }

    /// This method and [`bind`](Self::bind) have thousands of callers. Inlining them would only slow the build down.
    #[inline(never)]
    pub(crate) fn push(&mut self, piece: &(impl SqlPiece + ?Sized)) {
        piece.append_to(self);
    }

    #[inline(never)]
    pub(crate) fn bind(&mut self, value: &(impl Parameter + ?Sized)) {
        self.sql.push('?');
        self.values.push(value.to_value());
    }
}

/// What `{..}` accepts in `sql!`.
pub(crate) trait SqlPiece {
    fn append_to(&self, fragment: &mut Fragment);
}

impl<T: Display + ?Sized> SqlPiece for T {
    fn append_to(&self, fragment: &mut Fragment) {
        // A write to a `String` cannot fail.
        let _ = write!(fragment.sql, "{self}");
    }
}

impl SqlPiece for Fragment {
    fn append_to(&self, fragment: &mut Fragment) {
        fragment.sql.push_str(&self.sql);
        fragment.values.extend_from_slice(&self.values);
    }
}

impl SqlPiece for &Fragment {
    fn append_to(&self, fragment: &mut Fragment) {
        Fragment::append_to(self, fragment);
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
    use outbox_macros::sql;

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
