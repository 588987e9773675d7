//! Finds and revokes the rights of `PUBLIC` and of anonymous roles on outbox's tables. Some hosts grant such rights on
//! each new table, and publish the tables through an HTTP API.

use std::collections::BTreeSet;

use outbox_core::error::StoreError;
use sea_orm::{ConnectionTrait, DbErr, Statement};

use super::{
    dialect::Dialect,
    handle::Db,
    rows::{SqlRow, read_all},
    tables::Tables,
};

const READ: &str = "look for public access to the tables";

/// Rights of one role that one statement revokes.
pub(crate) struct PublicGrant {
    grantee: String,
    revocation: String,
    /// Whether a migration may run the statement.
    pub(crate) is_revocable: bool,
}

impl PublicGrant {
    fn read(row: SqlRow<'_>) -> Result<Self, DbErr> {
        Ok(Self {
            grantee: row.get("grantee")?,
            revocation: row.get("revocation")?,
            is_revocable: row.get("is_revocable")?,
        })
    }
}

fn query(dialect: &dyn Dialect, tables: &Tables) -> Option<Statement> {
    let sql = dialect.public_grants_query(tables)?;
    Some(Statement::from_string(dialect.backend(), sql))
}

pub(crate) async fn find(db: &Db) -> Result<Vec<PublicGrant>, StoreError> {
    match query(db.dialect(), db.tables()) {
        Some(query) => db.fetch(READ, query, PublicGrant::read).await,
        None => Ok(Vec::new()),
    }
}

/// Revokes the rights that a migration may revoke.
pub(crate) async fn revoke(
    connection: &impl ConnectionTrait,
    dialect: &dyn Dialect,
    tables: &Tables,
) -> Result<(), DbErr> {
    let Some(query) = query(dialect, tables) else {
        return Ok(());
    };
    let grants = read_all(&connection.query_all_raw(query).await?, PublicGrant::read)?;
    for grant in grants.iter().filter(|grant| grant.is_revocable) {
        connection.execute_unprepared(&grant.revocation).await?;
        tracing::info!(
            role = grant.grantee,
            "the role's rights on outbox's tables are revoked"
        );
    }
    Ok(())
}

/// Returns the problem if such rights exist, with the statements that revoke them.
pub(crate) async fn check(db: &Db) -> Result<Option<String>, StoreError> {
    let grants = find(db).await?;
    if grants.is_empty() {
        return Ok(None);
    }
    let roles = BTreeSet::from_iter(grants.iter().map(|grant| &*grant.grantee));
    let statements = Vec::from_iter(grants.iter().map(|grant| &*grant.revocation));
    Ok(Some(format!(
        "outbox's tables are open to {}, so strangers can read payloads or add events. Make sure that the service's own \
         role has direct grants on the tables. Then, as the database's administrator, run: {}",
        Vec::from_iter(roles).join(", "),
        statements.join("; ")
    )))
}
