//! Passes the values of a column to PostgreSQL as one array parameter.

use sea_orm::{Value, sea_query::ArrayType};

use super::super::parameters::Items;

/// Returns the placeholder for the array of `items`, with its cast.
pub(super) const fn array_placeholder(items: &Items) -> &'static str {
    match items {
        Items::Numbers(_) => "CAST(? AS bigint[])",
        Items::Ids(_) => "CAST(? AS uuid[])",
        Items::Texts(_) => "CAST(? AS text[])",
        Items::Bytes(_) => "CAST(? AS bytea[])",
    }
}

/// Returns `items` as an array parameter.
pub(super) fn array_of(items: &Items) -> Value {
    match items {
        Items::Numbers(items) => array(ArrayType::BigInt, items.iter().copied()),
        Items::Ids(items) => array(ArrayType::Uuid, items.iter().copied()),
        Items::Texts(items) => array(ArrayType::String, items.iter().cloned()),
        Items::Bytes(items) => array(ArrayType::Bytes, items.iter().cloned()),
    }
}

/// Returns an array parameter. None of its elements may be NULL, which SeaORM cannot bind.
pub(super) fn array<T: Into<Value>>(kind: ArrayType, items: impl IntoIterator<Item = T>) -> Value {
    Value::Array(
        kind,
        Some(Box::new(items.into_iter().map(Into::into).collect())),
    )
}
