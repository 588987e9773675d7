//! Locks the stream on SQLite.

use super::Sqlite;
use crate::db::{dialect::queues::QueueSql, tables::Table};

impl QueueSql for Sqlite {
    /// SQLite has no row locks. The transaction already holds the database's only write lock.
    fn lock_stream(&self, stream: &Table, columns: &str) -> String {
        format!("SELECT {columns} FROM {stream} WHERE singleton = 1")
    }
}
