//! Finds outbox's tables under any schema and prefix, with their targets.

use std::fmt;

use clap::Args;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement};

use crate::{
    SeaOrm,
    cli::{error::Error, output::note},
};

/// Every set of tables has this one.
const MARKER: &str = "outbox_migration";
const TARGET: &str = "outbox_event_";

#[derive(Debug, Args)]
#[command(next_help_heading = "Database")]
pub(super) struct TableOptions {
    /// The schema of the tables. By default the command looks for them
    #[arg(long, global = true, env = "OUTBOX_SCHEMA")]
    schema: Option<String>,
    /// The prefix of the table names. By default the command looks for them
    #[arg(long, global = true, env = "OUTBOX_PREFIX")]
    prefix: Option<String>,
}

/// One set of tables.
#[derive(Debug, Clone)]
pub(super) struct Tables {
    /// `None` on SQLite, and for new tables in the connection's schema.
    schema: Option<String>,
    is_default_schema: bool,
    prefix: String,
    pub(super) targets: Vec<String>,
}

impl TableOptions {
    /// The tables as the flags name them, whether they exist or not.
    pub(super) fn named(&self) -> Tables {
        Tables {
            schema: self.schema.clone(),
            is_default_schema: self.schema.is_none(),
            prefix: self.prefix.clone().unwrap_or_default(),
            targets: Vec::new(),
        }
    }

    /// The only set of tables that fits the flags. `None` if the database has none at all.
    pub(super) async fn find(&self, db: &DatabaseConnection) -> Result<Option<Tables>, Error> {
        let all = list(db)
            .await
            .map_err(|error| Error::new("database", format!("cannot list the tables: {error}")))?;
        // On MySQL another schema is another database, which can belong to another environment.
        let any_schema = db.get_database_backend() != DbBackend::MySql;
        let fits = |tables: &&Tables| {
            let schema = match &self.schema {
                Some(_) => tables.schema == self.schema,
                None => any_schema || tables.is_default_schema,
            };
            schema && self.prefix.as_ref().is_none_or(|it| *it == tables.prefix)
        };
        let fitting: Vec<_> = all.iter().filter(fits).collect();
        match fitting[..] {
            [] if all.is_empty() => Ok(None),
            [] => Err(choose("outbox has tables only under other names", &all)),
            [only] => {
                let other_schema = self.schema.is_none() && !only.is_default_schema;
                if other_schema || (self.prefix.is_none() && !only.prefix.is_empty()) {
                    note(format!("using the tables of `{only}`"));
                }
                Ok(Some(only.clone()))
            }
            _ => Err(choose("outbox has several sets of tables", fitting)),
        }
    }
}

fn choose<'a>(what: &str, found: impl IntoIterator<Item = &'a Tables>) -> Error {
    let flags: Vec<_> = found.into_iter().map(|it| format!("`{it}`")).collect();
    Error::new("schema", format!("{what}. Choose {}", flags.join(" or ")))
}

impl Tables {
    pub(super) fn open(&self, db: DatabaseConnection) -> Result<SeaOrm, Error> {
        let mut store = SeaOrm::builder(db).share_connections().prefix(&self.prefix);
        if let Some(schema) = self.schema.as_ref().filter(|_| !self.is_default_schema) {
            store = store.schema(schema);
        }
        for target in &self.targets {
            store = store.target(target);
        }
        Ok(store.build()?)
    }
}

/// The flags that choose these tables.
impl fmt::Display for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(schema) = &self.schema {
            write!(f, "--schema {schema} ")?;
        }
        match self.prefix.as_str() {
            "" => f.write_str("--prefix ''"),
            prefix => write!(f, "--prefix {prefix}"),
        }
    }
}

async fn list(db: &DatabaseConnection) -> Result<Vec<Tables>, DbErr> {
    let backend = db.get_database_backend();
    let sql = match backend {
        DbBackend::Postgres => {
            "SELECT schemaname::text AS place, current_schema()::text AS own, tablename::text AS name \
             FROM pg_catalog.pg_tables WHERE tablename LIKE '%outbox%' ORDER BY 1, 3"
        }
        DbBackend::MySql => {
            "SELECT CAST(table_schema AS CHAR) AS place, CAST(DATABASE() AS CHAR) AS own, CAST(table_name AS CHAR) AS name \
             FROM information_schema.tables WHERE table_name LIKE '%outbox%' ORDER BY 1, 3"
        }
        _ => {
            "SELECT NULL AS place, NULL AS own, name FROM sqlite_master WHERE type = 'table' ORDER BY 3"
        }
    };
    let mut rows = Vec::new();
    for row in db
        .query_all_raw(Statement::from_string(backend, sql))
        .await?
    {
        let schema: Option<String> = row.try_get("", "place")?;
        let is_default = schema == row.try_get::<Option<String>>("", "own")?;
        rows.push((schema, is_default, row.try_get::<String>("", "name")?));
    }
    let sets = rows.iter().filter_map(|(schema, is_default, name)| {
        let prefix = name.strip_suffix(MARKER)?;
        let beside = rows.iter().filter(|(other, ..)| other == schema);
        let targets =
            beside.filter_map(|(.., name)| name.strip_prefix(prefix)?.strip_prefix(TARGET));
        Some(Tables {
            schema: schema.clone(),
            is_default_schema: *is_default,
            prefix: prefix.to_owned(),
            targets: targets.map(str::to_owned).collect(),
        })
    });
    Ok(sets.collect())
}
