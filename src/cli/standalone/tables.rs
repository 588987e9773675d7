//! Finds outbox's tables under any schema and prefix, with their targets.

use std::fmt;

use clap::Args;
use outbox_seaorm::{Catalog, CatalogTable};
use sea_orm::DatabaseConnection;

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
        let catalog = Catalog::read(db)
            .await
            .map_err(|error| Error::new("database", format!("cannot list the tables: {error}")))?;
        let all = table_sets(&catalog.tables);
        // On MySQL another schema is another database, which can belong to another environment.
        let any_schema = !catalog.schemas_are_databases;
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

/// Groups `tables` into sets: one set for each table whose name ends in [`MARKER`].
fn table_sets(tables: &[CatalogTable]) -> Vec<Tables> {
    let sets = tables.iter().filter_map(|marker| {
        let prefix = marker.name.strip_suffix(MARKER)?;
        let same_schema = tables.iter().filter(|table| table.schema == marker.schema);
        let targets =
            same_schema.filter_map(|table| table.name.strip_prefix(prefix)?.strip_prefix(TARGET));
        Some(Tables {
            schema: marker.schema.clone(),
            is_default_schema: marker.is_default_schema,
            prefix: prefix.to_owned(),
            targets: targets.map(str::to_owned).collect(),
        })
    });
    sets.collect()
}
