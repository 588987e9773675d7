//! What the tables are made of, and what of it is there.

use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};

use crate::{
    clock::Clock,
    dialect::{self, Dialect, Types},
    rows,
    tables::{Names, Table, Tables, quote},
};

/// A table as the first version that has it creates it.
struct Definition<'a> {
    table: &'a Table,
    columns: String,
    /// The columns of the primary key, if there are several.
    key: Option<&'static str>,
    /// The suffixes of the indexes' names, and their columns.
    indexes: &'static [(&'static str, &'static str)],
    options: &'static str,
}

/// The columns of a message, as they stand in a definition.
fn message(types: &Types) -> String {
    let Types {
        message_id,
        event_type,
        count,
        subject,
        key,
        headers,
        payload,
        time,
        ..
    } = types;
    format!(
        "message_id {message_id},
    event_type {event_type} NOT NULL,
    event_version {count} NOT NULL,
    subject {subject} NOT NULL,
    ordering_key {key},
    headers {headers} NOT NULL,
    payload {payload},
    occurred_at {time} NOT NULL"
    )
}

fn outbox<'a>(types: &Types, table: &'a Table) -> Definition<'a> {
    Definition {
        table,
        columns: format!("seq {},\n    {}", types.serial, message(types)),
        key: None,
        indexes: &[],
        options: types.queue,
    }
}

fn shared<'a>(types: &Types, tables: &'a Tables) -> [Definition<'a>; 5] {
    let Types {
        serial,
        number,
        count,
        id,
        time,
        name,
        long_name,
        reason,
        ..
    } = types;
    [
        Definition {
            table: &tables.migration,
            columns: format!(
                "component {name} NOT NULL,
    version {count} NOT NULL,
    applied_at {time} NOT NULL"
            ),
            key: Some("component, version"),
            indexes: &[],
            options: types.keyed_table,
        },
        Definition {
            table: &tables.held,
            columns: format!(
                "id {serial},
    target {name} NOT NULL,
    seq {number},
    reason {reason} NOT NULL,
    due_at {time} NOT NULL,
    attempts {count} NOT NULL,
    first_error TEXT,
    last_error TEXT,
    held_at {time} NOT NULL,
    changed_at {time} NOT NULL,
    {}",
                message(types)
            ),
            key: None,
            indexes: &[
                ("due", "target, reason, due_at"),
                ("key", "target, ordering_key, seq"),
            ],
            options: types.table,
        },
        Definition {
            table: &tables.lease,
            columns: format!(
                "target {name} NOT NULL PRIMARY KEY,
    owner {id},
    epoch {number} NOT NULL,
    leased_until {time} NOT NULL,
    lease_ms {number} NOT NULL"
            ),
            key: None,
            indexes: &[],
            options: types.table,
        },
        // The inbox is pruned through a B-tree of 22 bytes per row, which costs an INSERT about 5 µs (PostgreSQL 15).
        // BRIN would be smaller, but its ranges do not narrow when rows are deleted.
        Definition {
            table: &tables.inbox,
            columns: format!(
                "message_id {id} NOT NULL,
    consumer {long_name} NOT NULL,
    processed_at {time} NOT NULL"
            ),
            key: Some("message_id, consumer"),
            indexes: &[("processed", "processed_at")],
            options: types.keyed_table,
        },
        Definition {
            table: &tables.attempt,
            columns: format!(
                "message_id {id} NOT NULL,
    consumer {long_name} NOT NULL,
    attempts {count} NOT NULL,
    open_starts {count} NOT NULL,
    lone_starts {count} NOT NULL,
    uncounted {count} NOT NULL,
    first_error TEXT,
    last_error TEXT,
    first_failed_at {time},
    last_failed_at {time},
    changed_at {time} NOT NULL"
            ),
            key: Some("message_id, consumer"),
            indexes: &[("changed", "changed_at")],
            options: types.keyed_table,
        },
    ]
}

/// Events that the broker has confirmed and that are kept for a while. The lowest sequences of a stream are its oldest.
fn confirmed<'a>(types: &Types, tables: &'a Tables) -> Definition<'a> {
    let Types {
        serial,
        number,
        time,
        name,
        long_name,
        ..
    } = types;
    Definition {
        table: &tables.confirmed,
        columns: format!(
            "id {serial},
    target {name} NOT NULL,
    stream {long_name} NOT NULL,
    stream_seq {number} NOT NULL,
    confirmed_at {time} NOT NULL,
    seq {number} NOT NULL,
    {}",
            message(types)
        ),
        key: None,
        indexes: &[("stream", "target, stream, stream_seq")],
        options: types.table,
    }
}

fn versions<'a>(types: &Types, tables: &'a Tables) -> Definition<'a> {
    let Types {
        long_name,
        key,
        number,
        ..
    } = types;
    Definition {
        table: &tables.version,
        columns: format!(
            "consumer {long_name} NOT NULL,
    entity {key} NOT NULL,
    version {number} NOT NULL"
        ),
        key: Some("consumer, entity"),
        indexes: &[],
        options: types.keyed_table,
    }
}

/// `stored_at` is in nanoseconds since 1970.
fn tombstones<'a>(types: &Types, tables: &'a Tables) -> Definition<'a> {
    let Types {
        id,
        long_name,
        number,
        time,
        ..
    } = types;
    Definition {
        table: &tables.tombstone,
        columns: format!(
            "consumer {long_name} NOT NULL,
    fingerprint {id} NOT NULL,
    origin_stream {long_name} NOT NULL,
    origin_seq {number} NOT NULL,
    stored_at {number} NOT NULL,
    dead_at {time} NOT NULL"
        ),
        key: Some("consumer, fingerprint"),
        indexes: &[],
        options: types.keyed_table,
    }
}

fn journal<'a>(types: &Types, tables: &'a Tables) -> Definition<'a> {
    let Types {
        serial,
        time,
        name,
        long_name,
        ..
    } = types;
    Definition {
        table: &tables.journal,
        columns: format!(
            "id {serial},
    at {time} NOT NULL,
    operator {long_name} NOT NULL,
    action {name} NOT NULL,
    subject {long_name} NOT NULL,
    reason TEXT NOT NULL"
        ),
        key: None,
        indexes: &[("subject", "action, subject, id")],
        options: types.table,
    }
}

/// The dead letters that an entry of the journal concerns, and replays of many. `dead_until` is in microseconds since 1970.
fn replays<'a>(types: &Types, tables: &'a Tables) -> [Definition<'a>; 2] {
    let Types {
        number,
        count,
        id,
        time,
        name,
        long_name,
        payload,
        ..
    } = types;
    [
        Definition {
            table: &tables.journal_letter,
            columns: format!(
                "entry {number} NOT NULL,
    letter {name} NOT NULL,
    at {time} NOT NULL,
    message_id {id},
    attempt_id {id},
    consumer {long_name},
    payload {payload}"
            ),
            key: Some("entry, letter"),
            indexes: &[("message", "message_id")],
            options: types.keyed_table,
        },
        Definition {
            table: &tables.replay,
            columns: format!(
                "target {name} NOT NULL,
    consumer {long_name} NOT NULL,
    cause {name} NOT NULL,
    entry {number} NOT NULL,
    dead_until {number},
    trial {count} NOT NULL,
    per_second {count} NOT NULL,
    found {number} NOT NULL,
    replayed {number} NOT NULL,
    after_outbox {number} NOT NULL,
    after_consumer {number} NOT NULL,
    ended TEXT,
    process {id},
    claimed_until {time} NOT NULL,
    changed_at {time} NOT NULL"
            ),
            key: Some("target, consumer, cause"),
            indexes: &[],
            options: types.keyed_table,
        },
    ]
}

/// The broker in the database. Its times are numbers: nanoseconds since 1970, and microseconds in `due_at`.
fn queues<'a>(dialect: &dyn Dialect, tables: &'a Tables) -> [Definition<'a>; 4] {
    let types = dialect.types();
    let Types {
        number,
        count,
        id,
        long_name,
        subject,
        headers,
        payload,
        reason,
        ..
    } = types;
    let message = format!(
        "message_id {id},
    subject {subject} NOT NULL,
    headers {headers} NOT NULL,
    payload {payload},
    origin_seq {number} NOT NULL,
    stored_at {number} NOT NULL,
    replays {count} NOT NULL"
    );
    // MySQL cannot create an index only if it is missing. The others get it with the version that adds the column.
    let claims: &[_] = match dialect.backend() {
        DbBackend::MySql => &[DUE_INDEX, CHAIN_INDEX],
        _ => &[DUE_INDEX],
    };
    [
        Definition {
            table: &tables.queue_consumer,
            columns: format!(
                "name {long_name} NOT NULL PRIMARY KEY,
    subjects TEXT NOT NULL,
    {stored} {number} NOT NULL,
    delivered {number} NOT NULL",
                stored = dialect.stored()
            ),
            key: None,
            indexes: &[],
            options: types.table,
        },
        Definition {
            table: &tables.queue_message,
            columns: format!(
                "consumer {long_name} NOT NULL,\n    seq {number} NOT NULL,\n    {message}"
            ),
            key: Some("consumer, seq"),
            indexes: &[],
            options: types.queue,
        },
        Definition {
            table: &tables.queue_claim,
            columns: format!(
                "consumer {long_name} NOT NULL,
    seq {number} NOT NULL,
    deliveries {number} NOT NULL,
    due_at {number} NOT NULL"
            ),
            key: Some("consumer, seq"),
            indexes: claims,
            options: types.queue,
        },
        Definition {
            table: &tables.queue_dead,
            columns: format!(
                "number {number} NOT NULL PRIMARY KEY,
    consumer {long_name} NOT NULL,
    {message},
    reason {reason} NOT NULL,
    error TEXT NOT NULL,
    first_error TEXT NOT NULL,
    attempts {number} NOT NULL,
    deliveries {number} NOT NULL,
    first_failed_at {number} NOT NULL,
    dead_at {number} NOT NULL"
            ),
            key: None,
            indexes: &[("origin", "consumer, origin_seq")],
            options: types.table,
        },
    ]
}

/// A column that a later version has added: its table, the version, its name and type. A new column is one line here, and
/// its use.
type Added<'a> = (&'a Table, i32, &'static str, &'static str);

/// Finds the first message of an ordering key with one step.
const CHAIN: &str = "chain";
const CHAIN_INDEX: (&str, &str) = (CHAIN, "chain, seq");
const DUE_INDEX: (&str, &str) = ("due", "consumer, due_at");

fn added<'a>(types: &Types, tables: &'a Tables) -> Vec<Added<'a>> {
    let Types {
        count,
        number,
        id,
        time,
        long_name,
        ..
    } = types;
    let mut added = vec![
        (&tables.inbox, 3, "fingerprint", *id),
        (&tables.attempt, 3, "last_start", *id),
        (&tables.attempt, 3, "exclusive_until", *time),
        (&tables.attempt, 3, "last_end", *id),
        (&tables.queue_message, ORDERED, "origin_stream", *long_name),
        (&tables.queue_dead, ORDERED, "origin_stream", *long_name),
        (&tables.queue_dead, ORDERED, "blocks", *number),
        (&tables.queue_claim, ORDERED, CHAIN, *number),
        (&tables.lease, REPLAYS, "holder", *long_name),
        (&tables.lease, REPLAYS, "taken_at", *time),
        (&tables.lease, REPLAYS, "per_minute", *number),
        (&tables.inbox, TOMBSTONES, "unfinished", *count),
        (&tables.attempt, TOMBSTONES, "waits", *count),
        (&tables.attempt, TOMBSTONES, "waiting_since", *time),
        (&tables.attempt, TOMBSTONES, "transaction_ended", *count),
    ];
    for (_, table) in tables.outboxes() {
        added.push((table, 2, "attempts", *count));
        added.push((table, 2, "first_error", "TEXT"));
    }
    added
}

impl Definition<'_> {
    fn statements(self, dialect: &dyn Dialect, tables: &Tables) -> Vec<String> {
        let Self {
            table,
            columns,
            key,
            indexes,
            options,
        } = self;
        let mut parts = vec![columns];
        for (of, _, column, kind) in added(dialect.types(), tables) {
            if of == table {
                parts.push(format!("{column} {kind}"));
            }
        }
        parts.extend(key.map(|key| format!("PRIMARY KEY ({key})")));
        let mut statements = Vec::new();
        for index in indexes {
            // MySQL cannot create an index only if it is missing.
            if dialect.backend() == DbBackend::MySql {
                parts.push(key_of(table, *index));
            } else {
                statements.push(create_index(dialect, table, *index));
            }
        }
        let parts = parts.join(",\n    ");
        let create = format!("CREATE TABLE IF NOT EXISTS {table} (\n    {parts}\n){options}");
        statements.insert(0, create);
        statements
    }
}

/// An index of a table on MySQL and MariaDB.
fn key_of(table: &Table, (suffix, columns): (&str, &str)) -> String {
    let name = quote(DbBackend::MySql, &format!("{}_{suffix}", table.name));
    format!("KEY {name} ({columns})")
}

fn create_index(dialect: &dyn Dialect, table: &Table, (suffix, columns): (&str, &str)) -> String {
    let name = quote(dialect.backend(), &format!("{}_{suffix}", table.name));
    // Only ordered consumers use it.
    let filter = if suffix == CHAIN {
        " WHERE chain IS NOT NULL"
    } else {
        ""
    };
    format!("CREATE INDEX IF NOT EXISTS {name} ON {table} ({columns}){filter}")
}

/// A version of tables that have their versions together: those that all targets share, or one
/// target's outbox. A build needs all versions up to its newest one. Each only adds to what there is,
/// so that processes of older builds go on working.
pub(crate) struct Component<'a> {
    name: String,
    version: i32,
    pub(crate) outbox: Option<&'a Table>,
}

/// The version of the shared tables in which a dead row has no number, unless later rows of its key wait for it.
const DEAD_NUMBERS: i32 = 4;
/// The version of the shared tables that adds the table of confirmed events.
const CONFIRMED: i32 = 5;
/// The version of the shared tables that adds the broker in the database.
const QUEUES: i32 = 6;
/// The version of the shared tables that adds ordered consumers, and the versions of entities.
const ORDERED: i32 = 7;
/// The version of the shared tables that adds the journal of operators.
const JOURNAL: i32 = 8;
/// The version of the shared tables that adds replays of many dead letters, and what is known of an active relay.
const REPLAYS: i32 = 9;
/// The version of the shared tables that adds tombstones, and unfinished inbox rows.
const TOMBSTONES: i32 = 10;

impl<'a> Component<'a> {
    fn all(tables: &'a Tables) -> Vec<Self> {
        let shared = |version| Self {
            name: "shared".to_owned(),
            version,
            outbox: None,
        };
        let outboxes = tables.outboxes().flat_map(|(_, table)| {
            [1, 2].map(|version| Self {
                name: format!("outbox {}", table.name),
                version,
                outbox: Some(table),
            })
        });
        std::iter::once(shared(1))
            .chain(outboxes)
            .chain([
                shared(3),
                shared(DEAD_NUMBERS),
                shared(CONFIRMED),
                shared(QUEUES),
                shared(ORDERED),
                shared(JOURNAL),
                shared(REPLAYS),
                shared(TOMBSTONES),
            ])
            .collect()
    }

    /// The tables that this version creates.
    fn definitions(&self, dialect: &dyn Dialect, tables: &'a Tables) -> Vec<Definition<'a>> {
        let types = dialect.types();
        match (self.outbox, self.version) {
            (Some(table), 1) => vec![outbox(types, table)],
            (None, 1) => shared(types, tables).into(),
            (None, CONFIRMED) => vec![confirmed(types, tables)],
            (None, QUEUES) => queues(dialect, tables).into(),
            (None, ORDERED) => vec![versions(types, tables)],
            (None, JOURNAL) => vec![journal(types, tables)],
            (None, REPLAYS) => replays(types, tables).into(),
            (None, TOMBSTONES) => vec![tombstones(types, tables)],
            _ => Vec::new(),
        }
    }

    fn statements(&self, dialect: &dyn Dialect, tables: &'a Tables) -> Vec<String> {
        let is_mysql = dialect.backend() == DbBackend::MySql;
        let dual = if is_mysql { "FROM DUAL " } else { "" };
        let is_first = self.outbox.is_none() && self.version == 1;
        let mut statements = Vec::from_iter(create_schema(dialect, tables).filter(|_| is_first));
        for definition in self.definitions(dialect, tables) {
            statements.extend(definition.statements(dialect, tables));
        }
        statements.extend(match (self.outbox, self.version) {
            (None, DEAD_NUMBERS) => vec![format!(
                "UPDATE {} SET seq = NULL WHERE reason = 'dead' AND NOT EXISTS \
                 (SELECT 1 FROM {} WHERE component = 'shared' AND version = {DEAD_NUMBERS})",
                tables.held, tables.migration
            )],
            (None, QUEUES) => {
                // The rows that count all messages, and the dead letters.
                let counters = ["", "/letters"].map(|name| {
                    format!(
                        "INSERT INTO {queue} (name, subjects, {stored}, delivered) SELECT '{name}', '', 0, 0 {dual}\
                         WHERE NOT EXISTS (SELECT 1 FROM {queue} WHERE name = '{name}')",
                        queue = tables.queue_consumer,
                        stored = dialect.stored()
                    )
                });
                counters.into()
            }
            (None, TOMBSTONES) if is_mysql => {
                let reason = dialect.types().reason;
                let widen = |table| format!("ALTER TABLE {table} MODIFY reason {reason} NOT NULL");
                [&tables.queue_dead, &tables.held].map(widen).into()
            }
            (None, ORDERED) if !is_mysql => vec![create_index(dialect, &tables.queue_claim, CHAIN_INDEX)],
            _ => Vec::new(),
        });
        let (migration, now) = (&tables.migration, dialect.now(&Clock::Database));
        let Self { name, version, .. } = self;
        // A script cannot add columns only where they are missing. So on tables of an older build it fails here, and
        // the error names the column.
        let mut condition = String::new();
        for (table, _, column, _) in self.new_columns(dialect, tables) {
            condition.push_str(&format!(
                " AND NOT EXISTS (SELECT t.{column} FROM {table} AS t WHERE 1 = 0)"
            ));
        }
        statements.push(format!(
            "INSERT INTO {migration} (component, version, applied_at) SELECT '{name}', {version}, {now} \
             {dual}WHERE NOT EXISTS (SELECT 1 FROM {migration} WHERE component = '{name}' AND version = {version})\
             {condition}"
        ));
        statements
    }

    /// The columns that this version adds.
    fn new_columns<'t>(&self, dialect: &dyn Dialect, tables: &'t Tables) -> Vec<Added<'t>> {
        let mut columns = added(dialect.types(), tables);
        columns.retain(|(table, version, ..)| {
            let outbox = tables.outboxes().any(|(_, outbox)| outbox == *table);
            let own = self.outbox.map_or(!outbox, |outbox| outbox == *table);
            own && *version == self.version
        });
        columns
    }

    /// Adds the columns that tables of older builds lack.
    async fn add_columns(
        &self,
        connection: &impl ConnectionTrait,
        dialect: &dyn Dialect,
        tables: &Tables,
    ) -> Result<(), DbErr> {
        for (table, _, column, kind) in self.new_columns(dialect, tables) {
            if !is_true(connection, dialect.has_column(tables, table, column)).await? {
                let mut sql = format!("ALTER TABLE {table} ADD COLUMN {column} {kind}");
                if column == CHAIN && dialect.backend() == DbBackend::MySql {
                    sql.push_str(&format!(", ADD {}", key_of(table, CHAIN_INDEX)));
                }
                connection.execute_unprepared(&sql).await?;
            }
        }
        Ok(())
    }
}

/// `CREATE SCHEMA IF NOT EXISTS` asks for the right to create even where the schema exists.
fn create_schema(dialect: &dyn Dialect, tables: &Tables) -> Option<String> {
    let schema = tables.schema.as_deref()?;
    let quoted = quote(DbBackend::Postgres, schema);
    (dialect.backend() == DbBackend::Postgres).then(|| {
        format!(
            "DO $$ BEGIN IF to_regnamespace('{quoted}') IS NULL THEN CREATE SCHEMA {quoted}; END IF; END $$"
        )
    })
}

async fn is_true(connection: &impl ConnectionTrait, count: Statement) -> Result<bool, DbErr> {
    let row = connection.query_one_raw(count).await?;
    Ok(row.and_then(|row| rows::int(&row, 0)) > Some(0))
}

async fn has_versions(
    connection: &impl ConnectionTrait,
    dialect: &dyn Dialect,
    tables: &Tables,
) -> Result<bool, DbErr> {
    is_true(
        connection,
        dialect.has_column(tables, &tables.migration, "component"),
    )
    .await
}

/// An error message if a table that a migration would create exists, and is not outbox's.
///
/// An interrupted migration leaves such tables, too. They have all our columns, and the table of versions was created
/// before them.
pub(crate) async fn name_conflict(
    connection: &impl ConnectionTrait,
    dialect: &dyn Dialect,
    tables: &Tables,
    pending: &[Component<'_>],
) -> Result<Option<String>, DbErr> {
    for component in pending {
        for Definition { table, columns, .. } in component.definitions(dialect, tables) {
            if !is_true(connection, dialect.exists(tables, table)).await? {
                continue;
            }
            let mut is_ours = has_versions(connection, dialect, tables).await?;
            for line in columns.lines() {
                let column = line
                    .split_whitespace()
                    .next()
                    .unwrap_or_default()
                    .trim_matches('`');
                is_ours = is_ours
                    && is_true(connection, dialect.has_column(tables, table, column)).await?;
            }
            if !is_ours {
                return Ok(Some(format!(
                    "the table `{}` exists, and outbox has not created it. Nothing was changed. Give outbox's tables \
                     other names with `SeaOrm::builder(db).prefix(..)` or `.schema(..)`",
                    table.name
                )));
            }
        }
    }
    Ok(None)
}

/// The components that are missing or too old.
pub(crate) async fn pending<'a>(
    connection: &impl ConnectionTrait,
    dialect: &dyn Dialect,
    tables: &'a Tables,
) -> Result<Vec<Component<'a>>, DbErr> {
    let mut pending = Component::all(tables);
    let migration = &tables.migration;
    if !has_versions(connection, dialect, tables).await? {
        return Ok(pending);
    }
    let sql = format!("SELECT component, version FROM {migration}");
    for row in connection
        .query_all_raw(Statement::from_string(dialect.backend(), sql))
        .await?
    {
        let applied = (rows::text(&row, 0), rows::int(&row, 1));
        pending.retain(|component| {
            (
                Some(component.name.as_str()),
                Some(component.version.into()),
            ) != (applied.0.as_deref(), applied.1)
        });
    }
    Ok(pending)
}

/// Makes what is pending. Nobody else may do so at the same time.
pub(crate) async fn apply(
    connection: &impl ConnectionTrait,
    dialect: &dyn Dialect,
    tables: &Tables,
) -> Result<(), DbErr> {
    for component in pending(connection, dialect, tables).await? {
        component.add_columns(connection, dialect, tables).await?;
        for statement in component.statements(dialect, tables) {
            connection.execute_unprepared(&statement).await?;
        }
    }
    Ok(())
}

/// All statements for an empty database.
pub(crate) fn script(dialect: &dyn Dialect, tables: &Tables) -> String {
    let components = Component::all(tables)
        .into_iter()
        .flat_map(|component| component.statements(dialect, tables));
    let statements = dialect
        .prepare()
        .map(str::to_owned)
        .into_iter()
        .chain(components);
    statements
        .map(|statement| statement + ";\n")
        .collect::<Vec<_>>()
        .join("\n")
}

/// Returns the SQL script that creates the tables with their default names. `None` if the feature of `backend` is not
/// enabled. The scripts are also in the folder `sql` of this crate.
#[must_use]
pub fn migration_sql(backend: DbBackend) -> Option<String> {
    let dialect = dialect::of(backend)?;
    let tables = Tables::new(&Names::default(), backend).ok()?;
    Some(script(dialect, &tables))
}

#[cfg(all(test, feature = "postgres", feature = "mysql", feature = "sqlite"))]
mod tests {
    use super::*;

    /// `OUTBOX_WRITE_SQL=1 cargo test -p outbox-seaorm --all-features` writes them anew.
    #[test]
    fn the_scripts_are_up_to_date() {
        for (backend, name) in [
            (DbBackend::Postgres, "postgres"),
            (DbBackend::MySql, "mysql"),
            (DbBackend::Sqlite, "sqlite"),
        ] {
            let path = format!("{}/sql/{name}.sql", env!("CARGO_MANIFEST_DIR"));
            let script = migration_sql(backend).unwrap();
            if std::env::var_os("OUTBOX_WRITE_SQL").is_some() {
                std::fs::write(&path, &script).unwrap();
            }
            assert_eq!(
                std::fs::read_to_string(&path).unwrap_or_default(),
                script,
                "{path}"
            );
        }
    }
}
