//! Locks the stream on MySQL and MariaDB.

use super::MySql;
use crate::db::{dialect::queues::QueueSql, tables::Table};

impl QueueSql for MySql {
    fn lock_stream(&self, stream: &Table, columns: &str) -> String {
        format!("SELECT {columns} FROM {stream} WHERE singleton = 1 FOR UPDATE")
    }
}
