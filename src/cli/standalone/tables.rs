//! Finds outbox's tables under any schema and prefix, with their targets.

#![expect(
    clippy::doc_paragraphs_missing_punctuation,
    reason = "the doc comments of clap's types are the command's help"
)]

use std::fmt;

use clap::Args;
use outbox_seaorm::{Catalog, CatalogTable};
use sea_orm::DatabaseConnection;

use crate::{
    SeaOrm,
    cli::{error::CommandError, output::note},
};

/// The name of a table that every set of tables has. The text before this name is the set's prefix.
const MARKER: &str = "outbox_migration";
/// The start of the name of a target's outbox table. The target's name follows.
const TARGET: &str = "outbox_event_";

/// The table that only services with the feature `sagas` have.
const SAGAS: &str = "outbox_saga";

#[derive(Debug, Args)]
#[command(next_help_heading = "Database")]
pub(super) struct TableOptions {
    /// The schema of the tables. By default the command searches the database for outbox's tables
    #[arg(long, global = true, env = "OUTBOX_SCHEMA")]
    schema: Option<String>,
    /// The prefix of the table names. By default the command finds outbox's tables with any prefix
    #[arg(long, global = true, env = "OUTBOX_PREFIX")]
    prefix: Option<String>,
}

/// The tables of outbox that share a schema and a prefix.
#[derive(Debug, Clone)]
pub(super) struct TableSet {
    /// The schema. `None` on SQLite, and for new tables in the connection's schema.
    schema: Option<String>,
    is_default_schema: bool,
    prefix: String,
    pub(super) targets: Vec<String>,
    pub(super) has_sagas: bool,
}

impl TableOptions {
    /// Returns the tables as the flags name them, whether they exist or not.
    pub(super) fn named(&self) -> TableSet {
        TableSet {
            schema: self.schema.clone(),
            is_default_schema: self.schema.is_none(),
            prefix: self.prefix.clone().unwrap_or_default(),
            targets: Vec::new(),
            has_sagas: true,
        }
    }

    /// Finds the only set of tables that fits the flags. Returns `None` if the database has no tables of outbox at all.
    pub(super) async fn find(
        &self,
        db: &DatabaseConnection,
    ) -> Result<Option<TableSet>, CommandError> {
        let catalog = Catalog::read(db).await.map_err(|error| {
            CommandError::new("database", format!("cannot list the tables: {error}"))
        })?;
        let all = table_sets(&catalog.tables);
        // Without `--schema`, all schemas are searched, except on MySQL. There another schema is another database,
        // which can belong to another environment.
        let any_schema = !catalog.schemas_are_databases;
        let fits = |tables: &&TableSet| {
            let schema = match &self.schema {
                Some(_) => tables.schema == self.schema,
                None => any_schema || tables.is_default_schema,
            };
            schema
                && self
                    .prefix
                    .as_ref()
                    .is_none_or(|prefix| *prefix == tables.prefix)
        };
        let fitting: Vec<_> = all.iter().filter(fits).collect();
        match fitting[..] {
            [] if all.is_empty() => Ok(None),
            [] => Err(ask_to_choose(
                "outbox has tables only under other names",
                &all,
            )),
            [only] => {
                let other_schema = self.schema.is_none() && !only.is_default_schema;
                if other_schema || (self.prefix.is_none() && !only.prefix.is_empty()) {
                    note(format!("using the tables of `{only}`"));
                }
                Ok(Some(only.clone().without_copies(db).await?))
            }
            _ => Err(ask_to_choose("outbox has several sets of tables", fitting)),
        }
    }
}

fn ask_to_choose<'a>(what: &str, found: impl IntoIterator<Item = &'a TableSet>) -> CommandError {
    let flags: Vec<_> = found
        .into_iter()
        .map(|tables| format!("`{tables}`"))
        .collect();
    CommandError::new("schema", format!("{what}. Choose {}", flags.join(" or ")))
}

impl TableSet {
    /// Keeps the targets whose tables a migration has created. A copy such as `outbox_event_backup` has only the name of one.
    async fn without_copies(mut self, db: &DatabaseConnection) -> Result<Self, CommandError> {
        if !self.targets.is_empty() {
            let migrated = Catalog::migrated(
                db,
                self.schema.as_deref(),
                &format!("{}{MARKER}", self.prefix),
            )
            .await;
            let migrated = migrated.map_err(|error| {
                CommandError::new("database", format!("cannot list the tables: {error}"))
            })?;
            self.targets.retain(|target| {
                migrated
                    .iter()
                    .any(|table| table.ends_with(&format!("{TARGET}{target}")))
            });
        }
        Ok(self)
    }

    pub(super) fn open(&self, db: DatabaseConnection) -> Result<SeaOrm, CommandError> {
        let mut store = SeaOrm::builder(db).share_connections().prefix(&self.prefix);
        if let Some(schema) = self.schema.as_ref().filter(|_| !self.is_default_schema) {
            store = store.schema(schema);
        }
        for target in &self.targets {
            store = store.target(target);
        }
        if !self.has_sagas {
            store = store.without_sagas();
        }
        Ok(store.build()?)
    }
}

/// Prints the flags that choose these tables.
impl fmt::Display for TableSet {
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
fn table_sets(tables: &[CatalogTable]) -> Vec<TableSet> {
    let sets = tables.iter().filter_map(|marker| {
        let prefix = marker.name.strip_suffix(MARKER)?;
        let same_schema = tables.iter().filter(|table| table.schema == marker.schema);
        // A copy of the marker alone is no set. A migration that has just begun has only the marker, and is found by its flags.
        let is_copy = !prefix.is_empty()
            && !same_schema
                .clone()
                .any(|table| table.name.strip_prefix(prefix) == Some("outbox_event"));
        if is_copy {
            return None;
        }
        let has_sagas = same_schema
            .clone()
            .any(|table| table.name.strip_prefix(prefix) == Some(SAGAS));
        let targets =
            same_schema.filter_map(|table| table.name.strip_prefix(prefix)?.strip_prefix(TARGET));
        Some(TableSet {
            schema: marker.schema.clone(),
            is_default_schema: marker.is_default_schema,
            prefix: prefix.to_owned(),
            targets: targets.map(str::to_owned).collect(),
            has_sagas,
        })
    });
    sets.collect()
}
