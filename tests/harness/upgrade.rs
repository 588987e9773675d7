//! Upgrades of the tables: the scripts, and an invented version 2.

use outbox_seaorm::testing::{Change, Upgrade};
use sea_orm::ConnectionTrait;

use crate::{Database, TestDatabase};

const PRIORITY: &[Change] = &[
    Change::AddColumn {
        name: "priority",
        postgres: "int4",
        mysql: "MEDIUMINT",
        sqlite: "INTEGER",
    },
    Change::AddIndex {
        suffix: "priority",
        columns: "priority",
        condition: None,
    },
];

/// Adds the column `priority` and its index to a table.
#[must_use]
pub const fn version_2(table: &'static str) -> Upgrade {
    Upgrade {
        table,
        version: 2,
        changes: PRIORITY,
    }
}

/// Runs the scripts in these folders of `outbox-seaorm/sql`, as a user who does not call `migrate`.
pub async fn run_scripts(db: &TestDatabase, folders: &[&str]) {
    let name = match db.kind {
        Database::Postgres => "postgres",
        Database::MariaDb | Database::MySql => "mysql",
        Database::Sqlite => "sqlite",
    };
    for folder in folders {
        let root = env!("CARGO_MANIFEST_DIR");
        let path = format!("{root}/../outbox-seaorm/sql/{folder}/{name}.sql");
        let script = std::fs::read_to_string(&path).expect(&path);
        db.connection
            .execute_unprepared(&script)
            .await
            .expect(&path);
    }
}
