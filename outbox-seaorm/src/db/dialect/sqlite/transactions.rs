//! SQLite's rules for transactions.

use std::time::Duration;

use sea_orm::{IsolationLevel, SqliteTransactionMode};

use super::{
    super::transactions::{Durability, TransactionSql},
    Sqlite,
};

impl TransactionSql for Sqlite {
    fn has_single_writer(&self) -> bool {
        true
    }

    /// A transaction takes the write lock when it begins. If it read first, its first write would fail at once whenever
    /// another transaction has written in between.
    fn begin(&self, _isolation: Option<IsolationLevel>) -> String {
        "BEGIN IMMEDIATE".to_owned()
    }

    fn begin_mode(&self) -> Option<SqliteTransactionMode> {
        Some(SqliteTransactionMode::Immediate)
    }

    fn begin_read_only(&self) -> &'static str {
        "BEGIN"
    }

    /// SQLite rolls back automatically after some errors, such as a full disk.
    fn can_roll_back_unnoticed(&self) -> bool {
        true
    }

    /// SQLite has no server that could end the transaction of a frozen process.
    fn transaction_settings(&self, _idle: Duration, _durability: Durability) -> Option<String> {
        None
    }
}
