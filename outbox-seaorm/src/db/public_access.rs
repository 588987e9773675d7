//! Finds rights of `PUBLIC` and of anonymous roles on outbox's tables. Some hosts grant them on each new table.

use outbox_core::error::StoreError;

use super::handle::Db;

const READ: &str = "look for public access to the tables";

/// Returns one warning per role that has such rights. Each warning includes the statement that revokes the rights.
pub(crate) async fn warnings(db: &Db) -> Result<Vec<String>, StoreError> {
    let Some(query) = db.dialect().public_grants_query(db.tables()) else {
        return Ok(Vec::new());
    };
    db.fetch(READ, query, |row| {
        let role: String = row.get("grantee")?;
        let target: String = row.get("target")?;
        Ok(format!(
            "the role {role} can use outbox's tables, so strangers can read payloads or add events. In a new database, \
             `SeaOrm::builder(db).schema(..)` prevents that. Here, run: REVOKE ALL ON {target} FROM {role}"
        ))
    })
    .await
}
