//! Describes a message of the stream without reading its payload.

use sea_orm::DbErr;

use crate::db::{
    Db,
    dialect::{Fragment, sql},
    rows::SqlRow,
};

/// The columns from which a reader of the stream decides whether it wants a message, and where its page ends.
pub(crate) struct MessageSummary {
    pub(crate) seq: i64,
    pub(crate) subject: String,
    /// The size of the payload in bytes.
    pub(crate) size: i64,
}

impl MessageSummary {
    /// Returns the columns that [`read`](Self::read) needs.
    pub(crate) fn columns(store: &Db) -> Fragment {
        let dialect = store.dialect();
        sql!("seq, subject, CAST({dialect.payload_size()} AS {dialect.bigint_type()}) AS size")
    }

    pub(crate) fn read(row: SqlRow<'_>) -> Result<Self, DbErr> {
        Ok(Self {
            seq: row.get("seq")?,
            subject: row.get("subject")?,
            size: row.get("size")?,
        })
    }
}
