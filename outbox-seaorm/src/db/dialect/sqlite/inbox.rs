//! SQLite's SQL for the inbox. The defaults fit.

use super::{super::inbox::InboxSql, Sqlite};

impl InboxSql for Sqlite {}
