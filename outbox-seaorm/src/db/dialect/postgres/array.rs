//! Columns of values as array parameters.

use sea_orm::{Value, sea_query::ArrayType};

use super::super::parameters::Items;

/// A column as an array parameter: its place, and its value.
pub(super) fn array_of(items: &Items) -> (&'static str, Value) {
    match items {
        Items::Numbers(items) => (
            "CAST(? AS bigint[])",
            array(ArrayType::BigInt, items.iter().copied()),
        ),
        Items::Ids(items) => (
            "CAST(? AS uuid[])",
            array(ArrayType::Uuid, items.iter().copied()),
        ),
        Items::Texts(items) => (
            "CAST(? AS text[])",
            array(ArrayType::String, items.iter().cloned()),
        ),
        Items::Bytes(items) => (
            "CAST(? AS bytea[])",
            array(ArrayType::Bytes, items.iter().cloned()),
        ),
    }
}

/// An array parameter. None of its elements may be NULL, which SeaORM cannot bind.
pub(super) fn array<T: Into<Value>>(kind: ArrayType, items: impl IntoIterator<Item = T>) -> Value {
    Value::Array(
        kind,
        Some(Box::new(items.into_iter().map(Into::into).collect())),
    )
}
