//! Asks SQLite about its settings. SQLite has no users and no view of its locks, and its errors name a lock or a
//! read-only file.

use super::Sqlite;
use crate::db::dialect::diagnostics::{DiagnosticSql, SettingCheck};

impl DiagnosticSql for Sqlite {
    fn version_query(&self) -> &'static str {
        "SELECT 'SQLite ' || sqlite_version() AS value"
    }

    fn durability_checks(&self) -> &'static [SettingCheck] {
        &[SettingCheck {
            query: "SELECT synchronous AS value FROM pragma_synchronous",
            safe_values: &["2", "3"],
            warning: "SQLite has `synchronous` below FULL: \
                a power failure can lose committed transactions whose events were published. \
             Set it to FULL",
        }]
    }

    fn has_privileges(&self) -> bool {
        false
    }
}
