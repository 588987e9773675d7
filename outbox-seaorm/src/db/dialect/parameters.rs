//! Builds the parameters of statements that have several rows.
//!
//! Drivers keep one prepared statement per text and connection. So these functions keep the number of different texts
//! small.

use std::iter;

#[cfg(any(feature = "mysql", feature = "sqlite"))]
use outbox_core::store::SeqRuns;
use outbox_macros::sql;
use sea_orm::Value;
use uuid::Uuid;

use crate::db::{
    dialect::fragment::{Fragment, SqlPiece},
    tables::Table,
};

/// Returns a list of `count` placeholders, such as `?, ?, ?`.
pub(super) fn binds(count: usize) -> String {
    iter::repeat_n("?", count).collect::<Vec<_>>().join(", ")
}

/// Returns `count` tuples of `width` placeholders, such as `(?, ?), (?, ?)`.
pub(super) fn tuples(count: usize, width: usize) -> String {
    let tuple = format!("({})", binds(width));
    iter::repeat_n(tuple.as_str(), count)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns `items`, and repeats the last one until their number is a power of two. Lists then have few different
/// lengths, and need few prepared statements.
///
/// Use this function only where a repetition does no harm, as in an `IN` list.
pub(crate) fn padded<T>(items: &[T]) -> impl Iterator<Item = &T> + Clone {
    let length = if items.is_empty() {
        0
    } else {
        items.len().next_power_of_two()
    };
    items
        .iter()
        .chain(iter::repeat_n(items.last(), length - items.len()).flatten())
}

/// Returns how many rows the next INSERT with `VALUES` writes, if `rows` rows remain: all of them if they are at most
/// eight, and otherwise a power of two up to 256.
///
/// The sizes are few, because each size needs another prepared statement on the application's connection.
#[cfg(any(feature = "mysql", feature = "sqlite"))]
pub(crate) fn chunk(rows: usize) -> usize {
    match rows {
        0..=8 => rows,
        9..=511 => 1 << rows.ilog2(),
        _ => 256,
    }
}

/// The ranges of `seq` that a read of the outbox must cover.
#[cfg(any(feature = "mysql", feature = "sqlite"))]
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Gaps {
    /// The gaps between the excluded ranges of `seq`, as a JSON array of pairs of exclusive bounds. `None` if there is
    /// no gap.
    pub(crate) json: Option<String>,
    /// The `seq` above which no row is excluded.
    pub(crate) last_excluded: i64,
}

/// Returns the ranges of `seq` above `low_watermark` that lie outside `runs`, the ranges that the read excludes.
#[cfg(any(feature = "mysql", feature = "sqlite"))]
pub(crate) fn gaps(low_watermark: i64, runs: &SeqRuns) -> Gaps {
    let mut low = low_watermark;
    let mut gaps = Vec::new();
    for (first, last) in runs.as_slice() {
        if *first > low.saturating_add(1) {
            gaps.push(format!("[{low},{first}]"));
        }
        low = low.max(*last);
    }
    let json = (!gaps.is_empty()).then(|| format!("[{}]", gaps.join(",")));
    Gaps {
        json,
        last_excluded: low,
    }
}

/// The primary key of a row in the inbox or in the attempt log.
pub(crate) struct InboxKey {
    pub(crate) message_id: Uuid,
    pub(crate) consumer: String,
}

/// The values of a column, one for each row.
pub(crate) enum Items {
    Numbers(Vec<i64>),
    Ids(Vec<Uuid>),
    Texts(Vec<String>),
    Bytes(Vec<Vec<u8>>),
}

impl Items {
    /// Returns the value of one row, or NULL if there is no such row.
    pub(crate) fn value(&self, row: usize) -> Value {
        match self {
            Self::Numbers(items) => items.get(row).copied().into(),
            Self::Ids(items) => items.get(row).copied().into(),
            Self::Texts(items) => items.get(row).cloned().into(),
            Self::Bytes(items) => items.get(row).cloned().into(),
        }
    }

    #[cfg(any(feature = "mysql", feature = "sqlite"))]
    fn json(&self, row: usize) -> Option<String> {
        match self {
            Self::Numbers(items) => items.get(row).map(ToString::to_string),
            Self::Ids(items) => items.get(row).map(|id| format!("\"{}\"", id.simple())),
            Self::Texts(items) => items.get(row).map(|text| json_string(text)),
            Self::Bytes(_) => None,
        }
    }
}

/// Returns the rows of `columns` as a JSON array of arrays.
#[cfg(any(feature = "mysql", feature = "sqlite"))]
pub(crate) fn json(columns: &[(&str, Items)]) -> String {
    let row = |row| {
        let items: Option<Vec<_>> = columns.iter().map(|(_, items)| items.json(row)).collect();
        Some(format!("[{}]", items?.join(",")))
    };
    let rows: Vec<_> = (0..).map_while(row).collect();
    format!("[{}]", rows.join(","))
}

/// A column of an INSERT.
pub(crate) struct Column {
    pub(crate) name: &'static str,
    /// The column's expression, in which `?` stands for the value of each row.
    pub(super) sql: String,
    /// The value of each row. `None` if the expression has no parameter.
    pub(crate) items: Option<Items>,
}

impl Column {
    /// Creates a column that is set to each row's value.
    pub(crate) fn new(name: &'static str, items: Items) -> Self {
        Self::with(name, "?", items)
    }

    /// Creates a column that is set to the expression `sql` over each row's value.
    pub(super) fn with(name: &'static str, sql: impl Into<String>, items: Items) -> Self {
        Self {
            name,
            sql: sql.into(),
            items: Some(items),
        }
    }

    /// Creates a column that is set to the SQL that `expression` builds around each row's value. That SQL has no other
    /// parameter.
    pub(crate) fn around(
        name: &'static str,
        items: Items,
        expression: impl FnOnce(&Fragment) -> Fragment,
    ) -> Self {
        let value = Fragment::trusted("?".to_owned());
        Self::with(name, expression(&value).into_text(), items)
    }

    /// Creates a column that is set to the expression `sql` in all rows. The expression has no parameter.
    pub(crate) fn constant(name: &'static str, sql: impl SqlPiece) -> Self {
        Self {
            name,
            sql: sql!("{sql}").into_text(),
            items: None,
        }
    }
}

/// Returns the names of the columns, as an INSERT lists them.
pub(crate) fn listed(columns: &[Column]) -> String {
    let names: Vec<_> = columns.iter().map(|column| column.name).collect();
    names.join(", ")
}

/// Returns an INSERT with `VALUES` for `rows` rows.
pub(crate) fn insert_values(table: &Table, columns: &[Column], rows: usize) -> Fragment {
    let places: Vec<_> = columns.iter().map(|column| column.sql.as_str()).collect();
    let row = format!("({})", places.join(", "));
    let sql = format!(
        "INSERT INTO {table} ({}) VALUES {}",
        listed(columns),
        vec![row; rows].join(", ")
    );
    let values = (0..rows).flat_map(|row| {
        let items = columns.iter().filter_map(|column| column.items.as_ref());
        items.map(move |items| items.value(row))
    });
    Fragment {
        sql,
        values: values.collect(),
    }
}

#[cfg(any(feature = "mysql", feature = "sqlite"))]
fn json_string(text: &str) -> String {
    let mut json = String::with_capacity(text.len() + 2);
    json.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => json.extend(['\\', c]),
            c if c.is_control() => json.extend(format!("\\u{:04x}", u32::from(c)).chars()),
            c => json.push(c),
        }
    }
    json.push('"');
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists() {
        assert_eq!(tuples(2, 2), "(?, ?), (?, ?)");
        assert_eq!(
            padded(&[1, 2, 3]).copied().collect::<Vec<_>>(),
            [1, 2, 3, 3]
        );
        assert_eq!(padded::<i32>(&[]).count(), 0);
        assert_eq!(padded(&[1, 2]).count(), 2);
    }

    #[cfg(any(feature = "mysql", feature = "sqlite"))]
    #[test]
    fn rows_as_json() {
        let columns = [
            ("seq", Items::Numbers(vec![1, -3])),
            ("id", Items::Ids(vec![Uuid::from_u128(7); 2])),
            (
                "text",
                Items::Texts(vec!["a\"\\\n🦀".to_owned(), String::new()]),
            ),
        ];
        assert_eq!(
            json(&columns),
            r#"[[1,"00000000000000000000000000000007","a\"\\\u000a🦀"],[-3,"00000000000000000000000000000007",""]]"#
        );
        assert_eq!(json(&[("seq", Items::Numbers(vec![]))]), "[]");
    }

    #[cfg(any(feature = "mysql", feature = "sqlite"))]
    #[test]
    fn gaps_lie_between_runs() {
        let gaps = |low_watermark, runs: &SeqRuns| {
            let Gaps {
                json,
                last_excluded,
            } = gaps(low_watermark, runs);
            (json, last_excluded)
        };
        let runs = SeqRuns::of([1, 2, 5, 6, 9]);
        assert_eq!(gaps(0, &runs), (Some("[[2,5],[6,9]]".to_owned()), 9));
        assert_eq!(gaps(3, &runs), (Some("[[3,5],[6,9]]".to_owned()), 9));
        assert_eq!(gaps(5, &runs), (Some("[[6,9]]".to_owned()), 9));
        assert_eq!(gaps(20, &runs), (None, 20));
        assert_eq!(gaps(-9, &SeqRuns::default()), (None, -9));
    }

    #[cfg(any(feature = "mysql", feature = "sqlite"))]
    #[test]
    fn chunks_add_up() {
        for mut rows in 1..1_500 {
            while rows > 0 {
                let chunk = chunk(rows);
                assert!(chunk > 0 && chunk <= rows && chunk <= 256);
                rows -= chunk;
            }
        }
    }
}
