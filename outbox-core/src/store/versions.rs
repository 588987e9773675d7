//! This module defines the rows that hold the versions of entities. `handler/entity.rs` says which row counts.

use uuid::Uuid;

/// A row with the last version of an entity that a consumer has applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionRow {
    /// The row's key within its consumer.
    pub name: String,
    /// The version that any release has written last.
    pub version: u64,
    /// This is `None` if only release 0.1 has written the row.
    pub of_kind: Option<KindVersion>,
    /// The hash of the tenant that has written the row.
    pub tenant: Option<Uuid>,
}

/// The last version that was written with its kind. Release 0.1 knows no kinds, and leaves this value as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KindVersion {
    /// The kind of the entity.
    pub kind: String,
    /// The version.
    pub version: u64,
}

/// The row to which an entity's next version is written, by its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionTarget {
    /// The row did not exist when the transaction read it.
    New(String),
    /// The transaction has read and locked the row.
    Existing(String),
}
