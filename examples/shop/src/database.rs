//! Connections and tables.

use anyhow::anyhow;
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, DbErr, EntityTrait, Schema};

/// Connects to a database. The error does not contain the URL.
pub async fn connect(url: &str) -> anyhow::Result<DatabaseConnection> {
    Database::connect(url).await.map_err(|error| {
        // SeaORM quotes a malformed URL, with its password.
        let quoted = format!("'{url}'");
        anyhow!(error.to_string().replace(&quoted, "in DATABASE_URL"))
    })
}

/// Creates the table of an entity if it is missing. The template in `examples/service` uses migrations instead.
pub async fn create_table(db: &DatabaseConnection, entity: impl EntityTrait) -> Result<(), DbErr> {
    let mut table = Schema::new(db.get_database_backend()).create_table_from_entity(entity);
    db.execute(table.if_not_exists()).await?;
    Ok(())
}
