//! Lists the tables that may be outbox's, for the program `outbox`, which knows neither their schema nor their prefix.

use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, Statement, sea_query::Query};

use crate::db::dialect;

/// The tables of a server that may be outbox's.
#[doc(hidden)]
#[derive(Debug)]
pub struct Catalog {
    /// The tables, ordered by schema and name.
    pub tables: Vec<CatalogTable>,
    /// Whether each schema is a separate database, as on MySQL.
    pub schemas_are_databases: bool,
}

/// A table in a [`Catalog`].
#[doc(hidden)]
#[derive(Debug)]
pub struct CatalogTable {
    /// The table's schema. `None` on SQLite.
    pub schema: Option<String>,
    /// Whether the table is in the connection's default schema.
    pub is_default_schema: bool,
    /// The table's name, with its prefix.
    pub name: String,
}

impl Catalog {
    /// Lists the tables that the table of migrations with this `name` has recorded.
    ///
    /// # Errors
    ///
    /// The query fails.
    pub async fn migrated(
        db: &DatabaseConnection,
        schema: Option<&str>,
        name: &str,
    ) -> Result<Vec<String>, DbErr> {
        let mut select = Query::select();
        select.distinct().column("table_name");
        match schema {
            Some(schema) => select.from((schema.to_owned(), name.to_owned())),
            None => select.from(name.to_owned()),
        };
        let rows = db.query_all(&select).await?;
        rows.iter().map(|row| row.try_get_by_index(0)).collect()
    }

    /// Lists the tables of all schemas that `db` can see.
    ///
    /// # Errors
    ///
    /// The query fails, or the feature of the database is not enabled.
    pub async fn read(db: &DatabaseConnection) -> Result<Self, DbErr> {
        let backend = db.get_database_backend();
        let dialect = dialect::require(backend)?;
        let query = Statement::from_string(backend, dialect.list_tables());
        let mut tables = Vec::new();
        for row in db.query_all_raw(query).await? {
            let schema: Option<String> = row.try_get("", "schema_name")?;
            let default_schema: Option<String> = row.try_get("", "own")?;
            tables.push(CatalogTable {
                is_default_schema: schema == default_schema,
                schema,
                name: row.try_get("", "name")?,
            });
        }
        Ok(Self {
            tables,
            schemas_are_databases: dialect.schemas_are_databases(),
        })
    }
}
