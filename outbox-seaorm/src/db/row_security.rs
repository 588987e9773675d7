//! Finds PostgreSQL's row-level security on outbox's tables. A policy hides rows without an error, so events would wait unseen.

use outbox_core::error::StoreError;

use crate::db::Db;

const READ: &str = "look for row-level security";

/// Returns the problem if row-level security applies to this user in one of the tables.
pub(crate) async fn check(db: &Db) -> Result<Option<String>, StoreError> {
    let Some(statement) = db.dialect().row_security_query(db.tables()) else {
        return Ok(None);
    };
    let table = db.fetch_one(READ, statement, |row| row.get::<String>("name"));
    Ok(table.await?.map(|table| {
        format!(
            "row-level security can hide messages in the table {table} from this user: run `ALTER TABLE {table} DISABLE ROW \
             LEVEL SECURITY`, and limit access to outbox's tables with `GRANT`"
        )
    }))
}
