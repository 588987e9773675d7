//! Locks the stream on MySQL and MariaDB.

use super::MySql;
use crate::db::{
    dialect::{fragment::Fragment, queues::QueueSql},
    tables::Table,
};
use outbox_macros::sql;

impl QueueSql for MySql {
    fn lock_stream(&self, stream: &Table, columns: &Fragment) -> Fragment {
        sql!("SELECT {columns} FROM {stream} WHERE singleton = 1 FOR UPDATE")
    }
}
