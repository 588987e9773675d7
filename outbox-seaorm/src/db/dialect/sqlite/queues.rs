//! Locks the stream on SQLite.

use super::Sqlite;
use crate::db::{
    dialect::{fragment::Fragment, queues::QueueSql},
    tables::Table,
};
use outbox_macros::sql;

impl QueueSql for Sqlite {
    /// SQLite has no row locks. The transaction already holds the database's only write lock.
    fn lock_stream(&self, stream: &Table, columns: &Fragment) -> Fragment {
        sql!("SELECT {columns} FROM {stream} WHERE singleton = 1")
    }
}
