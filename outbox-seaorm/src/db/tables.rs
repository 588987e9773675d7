//! Builds the names of the tables. Each name is checked once, and is quoted in every statement.

use std::{collections::BTreeMap, fmt};

/// The target whose outbox is called `outbox_event`.
pub(crate) const DEFAULT_TARGET: &str = "default";

/// The longest name of a table. PostgreSQL cuts names after 63 bytes, and the name of an index adds a suffix to its table's.
const MAX_NAME: usize = 48;

/// A name of a table, schema or target is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the name {name:?} is not allowed: {why}")]
pub struct NameError {
    name: String,
    why: &'static str,
}

impl NameError {
    pub(crate) fn new(name: &str, why: &'static str) -> Self {
        Self {
            name: name.chars().take(80).collect(),
            why,
        }
    }
}

/// Checks a name of a table or schema: `[A-Za-z_][A-Za-z0-9_]*`, at most 48 bytes. Mixed case and
/// reserved words are fine, since names are always quoted.
fn check(name: &str) -> Result<(), NameError> {
    let first = name.bytes().next();
    if !first.is_some_and(|byte| byte.is_ascii_alphabetic() || byte == b'_') {
        return Err(NameError::new(name, "it must begin with a letter or `_`"));
    }
    if !name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    {
        return Err(NameError::new(
            name,
            "it must consist of ASCII letters, digits and `_`",
        ));
    }
    if name.len() > MAX_NAME {
        return Err(NameError::new(name, "it is longer than 48 bytes"));
    }
    Ok(())
}

/// The name of a table. `Display` writes the quoted name, for use in statements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    /// The name without quotes and schema.
    pub(crate) name: String,
    /// The name without the user's prefix and without the suffix of a target, such as `outbox_event`.
    pub(crate) kind: &'static str,
    /// The quoted name, after the quoted schema if the store has one.
    quoted: String,
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.quoted)
    }
}

/// The rules of one database for the names of tables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameRules {
    /// The character before and after a quoted name.
    pub(crate) quote_mark: char,
    pub(crate) has_schemas: bool,
}

impl NameRules {
    /// Quotes a name, so that it keeps its case and can be a reserved word. [`check`] has refused names that need escapes.
    pub(crate) fn quote(self, name: &str) -> String {
        format!("{mark}{name}{mark}", mark = self.quote_mark)
    }

    /// Quotes a name, and puts the quoted `schema` before it.
    pub(crate) fn qualify(self, schema: Option<&str>, name: &str) -> String {
        match schema {
            Some(schema) => format!("{}.{}", self.quote(schema), self.quote(name)),
            None => self.quote(name),
        }
    }
}

/// The user's settings that determine the names of the tables.
#[derive(Debug, Clone, Default)]
pub(crate) struct TableNaming {
    pub(crate) schema: Option<String>,
    pub(crate) prefix: String,
    pub(crate) targets: Vec<String>,
    /// The store has no table of sagas, although the feature is enabled.
    pub(crate) omits_sagas: bool,
}

/// The tables of one store.
#[derive(Debug, Clone)]
pub(crate) struct Tables {
    pub(crate) schema: Option<String>,
    pub(crate) held: Table,
    pub(crate) timer: Table,
    pub(crate) schedule: Table,
    pub(crate) lease: Table,
    pub(crate) inbox: Table,
    pub(crate) attempt: Table,
    pub(crate) version: Table,
    pub(crate) job: Table,
    pub(crate) confirmed: Table,
    pub(crate) stream: Table,
    pub(crate) stream_message: Table,
    pub(crate) queue: Table,
    pub(crate) queue_message: Table,
    pub(crate) queue_claim: Table,
    pub(crate) dead_letter: Table,
    pub(crate) consumer: Table,
    pub(crate) service: Table,
    pub(crate) loss: Table,
    pub(crate) audit_log: Table,
    pub(crate) audit_message: Table,
    pub(crate) pause: Table,
    pub(crate) process: Table,
    pub(crate) installation: Table,
    pub(crate) migration: Table,
    pub(crate) saga: Table,
    /// Whether the table `saga` is created and required.
    pub(crate) has_sagas: bool,
    outboxes: BTreeMap<String, Table>,
}

impl Tables {
    pub(crate) fn new(names: &TableNaming, rules: NameRules) -> Result<Self, NameError> {
        if let Some(schema) = &names.schema {
            check(schema)?;
            if !rules.has_schemas {
                return Err(NameError::new(
                    schema,
                    "SQLite has no schemas; use a prefix",
                ));
            }
        }
        let with_suffix = |kind: &'static str, suffix: &str| {
            let name = format!("{}{kind}{suffix}", names.prefix);
            check(&name)?;
            let quoted = rules.qualify(names.schema.as_deref(), &name);
            Ok(Table { name, kind, quoted })
        };
        let table = |kind| with_suffix(kind, "");
        let outbox = table("outbox_event")?;
        let mut outboxes = BTreeMap::new();
        for target in &names.targets {
            outboxes.insert(
                target.clone(),
                with_suffix("outbox_event", &format!("_{target}"))?,
            );
        }
        outboxes.insert(DEFAULT_TARGET.to_owned(), outbox);
        let tables = Self {
            schema: names.schema.clone(),
            held: table("outbox_held")?,
            timer: table("outbox_timer")?,
            schedule: table("outbox_schedule")?,
            lease: table("outbox_lease")?,
            inbox: table("outbox_inbox")?,
            attempt: table("outbox_attempt")?,
            version: table("outbox_entity_version")?,
            job: table("outbox_job")?,
            confirmed: table("outbox_confirmed")?,
            stream: table("outbox_stream")?,
            stream_message: table("outbox_stream_message")?,
            queue: table("outbox_queue")?,
            queue_message: table("outbox_queue_message")?,
            queue_claim: table("outbox_queue_claim")?,
            dead_letter: table("outbox_dead_letter")?,
            consumer: table("outbox_consumer")?,
            service: table("outbox_service")?,
            loss: table("outbox_loss")?,
            audit_log: table("outbox_audit_log")?,
            audit_message: table("outbox_audit_message")?,
            pause: table("outbox_pause")?,
            process: table("outbox_process")?,
            installation: table("outbox_installation")?,
            migration: table("outbox_migration")?,
            saga: table("outbox_saga")?,
            has_sagas: cfg!(feature = "sagas") && !names.omits_sagas,
            outboxes,
        };
        tables.check_distinct()?;
        Ok(tables)
    }

    /// Returns the outbox of `target`, if the store was built with that target.
    pub(crate) fn outbox(&self, target: &str) -> Option<&Table> {
        self.outboxes.get(target)
    }

    /// Returns each target with its outbox.
    pub(crate) fn outboxes(&self) -> impl Iterator<Item = (&str, &Table)> {
        self.outboxes
            .iter()
            .map(|(target, table)| (target.as_str(), table))
    }

    /// Returns each table with one of its writable columns. The check of privileges names that column in its statements.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&Table, &'static str)> {
        let others = [
            (&self.held, "target"),
            (&self.lease, "name"),
            (&self.timer, "held_id"),
            (&self.schedule, "name"),
            (&self.inbox, "consumer"),
            (&self.attempt, "consumer"),
            (&self.version, "consumer"),
            (&self.job, "consumer"),
            (&self.confirmed, "target"),
            (&self.stream, "last_seq"),
            (&self.stream_message, "subject"),
            (&self.queue, "name"),
            (&self.queue_message, "queue"),
            (&self.queue_claim, "queue"),
            (&self.dead_letter, "consumer"),
            (&self.consumer, "subjects"),
            (&self.service, "content"),
            (&self.loss, "lost"),
            (&self.audit_log, "at"),
            (&self.audit_message, "reference"),
            (&self.pause, "component"),
            (&self.process, "service"),
            (&self.installation, "id"),
            (&self.migration, "version"),
        ];
        let outboxes = self.outboxes.values().map(|table| (table, "message_id"));
        let sagas = self.has_sagas.then_some((&self.saga, "status"));
        outboxes.chain(others).chain(sagas)
    }

    /// Returns the names of all tables, as a list of SQL strings.
    pub(crate) fn literals(&self) -> String {
        let names: Vec<_> = self.all().map(|(table, _)| table.name.as_str()).collect();
        format!("'{}'", names.join("', '"))
    }

    /// Refuses two tables whose names differ only in case, because MySQL and SQLite may take them for one table.
    fn check_distinct(&self) -> Result<(), NameError> {
        let mut seen = Vec::new();
        for (table, _) in self.all() {
            let name = table.name.to_ascii_lowercase();
            if seen.contains(&name) {
                return Err(NameError::new(&table.name, "two tables have this name"));
            }
            seen.push(name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POSTGRES: NameRules = NameRules {
        quote_mark: '"',
        has_schemas: true,
    };
    const SQLITE: NameRules = NameRules {
        quote_mark: '"',
        has_schemas: false,
    };

    #[test]
    fn names_are_checked_and_quoted() {
        let names = TableNaming {
            schema: Some("MySchema".into()),
            prefix: "Msg".into(),
            ..TableNaming::default()
        };
        let tables = Tables::new(&names, POSTGRES).unwrap();
        assert_eq!(tables.held.to_string(), r#""MySchema"."Msgoutbox_held""#);
        for name in [
            "",
            "1a",
            "a b",
            "a\"b",
            "a`b",
            "a.b",
            "ä",
            "a;--",
            &"x".repeat(49),
        ] {
            assert!(check(name).is_err(), "{name}");
        }
        assert!(
            Tables::new(&names, SQLITE).is_err(),
            "SQLite has no schemas"
        );
    }

    #[test]
    fn two_tables_of_one_name_are_refused() {
        let names = TableNaming {
            targets: vec!["partner".into(), "Partner".into()],
            ..TableNaming::default()
        };
        assert!(Tables::new(&names, POSTGRES).is_err());
    }
}
