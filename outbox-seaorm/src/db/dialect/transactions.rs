//! The ways in which transactions begin and end differently on each database.

use std::time::Duration;

use sea_orm::{IsolationLevel, SqliteTransactionMode};

/// The part of a dialect that concerns transactions. The defaults describe a server that needs no special care.
pub(crate) trait TransactionSql {
    /// Returns whether only one transaction can write at a time.
    fn has_single_writer(&self) -> bool {
        false
    }

    /// Returns the statements that begin a transaction, at the level `isolation` or at the server's default.
    fn begin(&self, isolation: Option<IsolationLevel>) -> String;

    /// Returns whether a transaction of sqlx sends its BEGIN and its COMMIT together with other statements. The database
    /// must keep a failed transaction open, and have `COMMIT AND CHAIN`.
    fn combines_boundaries(&self) -> bool {
        false
    }

    /// Returns the mode in which SeaORM begins a transaction on SQLite.
    fn begin_mode(&self) -> Option<SqliteTransactionMode> {
        None
    }

    /// Returns the queries for two assumptions on which outbox relies only on some databases. The number of rows of
    /// several statements shows whether an inbox row is new, and a late error makes the transaction fail.
    fn probe_queries(&self) -> Option<ProbeQueries> {
        None
    }

    /// Returns the statement that begins a read-only transaction, or an ordinary one if the database has no other kind.
    fn begin_read_only(&self) -> &'static str;

    /// Returns whether some errors make the database roll back the whole transaction, so that later statements run
    /// outside it.
    fn errors_can_end_transaction(&self) -> bool {
        true
    }

    /// Returns whether the database can roll back a transaction that the driver then still counts as open.
    fn can_roll_back_unnoticed(&self) -> bool {
        false
    }

    /// Returns how the server [echoes](crate::db::echo) a value. `None` if the driver cannot lose count of its answers.
    fn echo(&self) -> Option<Echo> {
        None
    }

    /// Returns the statement that turns autocommit on again. `None` unless the statement from [`guard`](Self::guard)
    /// turns autocommit off on outbox's own connections.
    fn enable_autocommit(&self) -> Option<&'static str> {
        None
    }

    /// Returns the statement that sets the [guard](crate::db::guard) of a transaction, right after `BEGIN`. The guard
    /// is a savepoint. Its release before `COMMIT` fails if the transaction has ended early.
    fn guard(&self, _owner: ConnectionOwner) -> &'static str {
        "SAVEPOINT outbox_guard"
    }

    /// Returns the statement that configures one of outbox's own transactions, right after `BEGIN`. The server then
    /// ends the transaction if its client sends nothing for as long as `idle`, so that a frozen process loses its
    /// locks.
    fn transaction_settings(&self, idle: Duration, durability: Durability) -> Option<String>;

    /// Returns the statement after which the server ends a handler's transaction if its client sends nothing for as long
    /// as `idle`.
    ///
    /// If the session already has a shorter idle time-out, that time-out stays. `session_limit` is the session's
    /// time-out, if the caller knows it. The statement is then cheaper, because the server need not compare the two.
    fn limit_idle(&self, _idle: Duration, _session_limit: Option<Duration>) -> Option<String> {
        None
    }

    /// Returns the statements that keep a handler's `SET` of the search path or the role from outlasting its message.
    fn session_keeper(&self, _form: KeeperForm) -> Option<SessionKeeper> {
        None
    }

    /// Returns the statement that undoes [`transaction_settings`](Self::transaction_settings) and
    /// [`limit_idle`](Self::limit_idle). `None` if the end of the transaction undoes them.
    fn reset_settings(&self) -> Option<&'static str> {
        None
    }
}

/// How the statements of a [`SessionKeeper`] reach the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeeperForm {
    /// Each session understands the statements.
    Text,
    /// The session has prepared the statements.
    Prepared,
}

/// Statements that return no row, so that each can share a round trip.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SessionKeeper {
    /// Remembers the settings until the transaction ends.
    pub(crate) save: &'static str,
    /// Returns to the remembered settings at once.
    pub(crate) restore: &'static str,
    /// Returns to them when the transaction commits. Deferred triggers still see the handler's settings.
    pub(crate) restore_at_commit: &'static str,
}

/// The way in which a server returns a value that outbox has chosen. The value has no quote and no backslash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(dead_code, reason = "depends on the features")]
pub(crate) enum Echo {
    /// The value is a row. On PostgreSQL, an error would end the transaction.
    Row,
    /// The value is the message of an error. SeaORM returns no rows of a text with several statements. An error also ends
    /// each result that the driver for MySQL believes to be reading, where it would wait forever for the end of a row.
    Error,
}

impl Echo {
    pub(crate) fn statement(self, value: &str) -> String {
        match self {
            Self::Row => format!("SELECT '{value}'"),
            Self::Error => self.failing_statement(value),
        }
    }

    /// Returns a statement that always fails, with `value` in its message.
    pub(crate) fn failing_statement(self, value: &str) -> String {
        match self {
            // PostgreSQL reports a syntax error also in a transaction that has failed.
            Self::Row => format!("'{value}'"),
            Self::Error => format!("SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = '{value}'"),
        }
    }
}

/// The queries with which outbox [probes](crate::db::upstream::probe) the libraries on one database.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProbeQueries {
    /// Several statements that return two rows together, and none of which returns both.
    pub(crate) two_rows: &'static str,
    /// A query that fails after its first row.
    pub(crate) late_error: &'static str,
}

/// The owner of the connection on which a transaction runs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ConnectionOwner {
    /// The connection is from the application's pool, so outbox leaves its `autocommit` as it is.
    Application,
    Outbox,
}

/// The promise that a successful commit makes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Durability {
    /// The commit is as durable as the server's settings make it.
    Durable,
    /// The commit may return before it is on the disk, so a crash of the database can lose it.
    Volatile,
}
