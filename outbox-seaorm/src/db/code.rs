//! Classifies the error codes of the databases.
//!
//! The rules use codes and not messages, because a server translates its messages. The one exception is a missing table or
//! column on SQLite, which has no separate code for it, and does not translate.

use outbox_core::error::StoreErrorKind;
use sqlx::error::DatabaseError;

/// What the user must change if a pooler does not support prepared statements.
pub(super) const POOLER_ADVICE: &str = "a pooler such as PgBouncer shares the server's sessions between clients, and does not \
    support their prepared statements. Set its `max_prepared_statements` to 200, which needs PgBouncer 1.21, or connect \
    through its session mode, or directly. `statement-cache-capacity=0` does not help";

/// A database's own error code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Code {
    /// PostgreSQL's SQLSTATE.
    Postgres(String),
    /// PostgreSQL's SQLSTATE, for a statement that the connection prepared before a column's type was changed.
    PostgresOutdated(String),
    /// MySQL's or MariaDB's number.
    MySql(u16),
    /// SQLite's extended result code.
    Sqlite(i32),
    /// SQLite's result code, for a statement that names a missing table or column.
    SqliteMissing(i32),
    /// The error has no code, or comes from another driver.
    Unknown,
}

/// Why a connection that works has to be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Staleness {
    /// A table was changed after the connection had prepared a statement.
    Statement,
    /// The connection cannot write. After a failover, a new connection reaches the new primary.
    ReadOnly,
}

impl Code {
    pub(crate) fn of(error: &dyn DatabaseError) -> Self {
        #[cfg(feature = "postgres")]
        if let Some(error) = error.try_downcast_ref::<sqlx::postgres::PgDatabaseError>() {
            let code = error.code().to_owned();
            // For an outdated prepared statement, PostgreSQL sends only the general code for "not supported". The name
            // of the server's function that has raised the error identifies the case, and is never translated.
            return match error.routine() {
                Some("RevalidateCachedQuery") => Self::PostgresOutdated(code),
                _ => Self::Postgres(code),
            };
        }
        #[cfg(feature = "mysql")]
        if let Some(error) = error.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>() {
            return Self::MySql(error.number());
        }
        #[cfg(feature = "sqlite")]
        if error
            .try_downcast_ref::<sqlx::sqlite::SqliteError>()
            .is_some()
        {
            let code = error.code().and_then(|code| code.parse().ok());
            return match code {
                Some(code) if is_missing(code, error.message()) => Self::SqliteMissing(code),
                Some(code) => Self::Sqlite(code),
                None => Self::Unknown,
            };
        }
        let _ = error;
        Self::Unknown
    }

    pub(crate) fn text(&self) -> Option<String> {
        match self {
            Self::Postgres(code) | Self::PostgresOutdated(code) => Some(code.clone()),
            Self::MySql(code) => Some(code.to_string()),
            Self::Sqlite(code) | Self::SqliteMissing(code) => Some(code.to_string()),
            Self::Unknown => None,
        }
    }

    /// Returns why the statement can only succeed on another connection. `None` if the code does not call for one.
    pub(crate) fn staleness(&self) -> Option<Staleness> {
        match self {
            Self::PostgresOutdated(_) | Self::MySql(1615) => Some(Staleness::Statement),
            Self::Postgres(code) if code == "25006" => Some(Staleness::ReadOnly),
            Self::MySql(1290 | 1792 | 1836) => Some(Staleness::ReadOnly),
            _ => None,
        }
    }

    /// Returns whether the database answers but cannot do the work, through no fault of the statement: a lock time-out,
    /// a full disk, or no free connection.
    ///
    /// A read-only connection does not count, because the cause can be a bug: a handler that writes to a replica. A
    /// failover is noticed anyway, because the INSERT of the inbox row then fails before the handler starts.
    pub(crate) fn is_partial_outage(&self) -> bool {
        match self {
            Self::Postgres(code) => ["55P03", "53100", "53300"].contains(&code.as_str()),
            Self::MySql(code) => matches!(code, 1205 | 1021 | 1114 | 1040 | 1203 | 1226),
            // SQLITE_FULL.
            Self::Sqlite(code) => *code & 0xff == 13,
            _ => false,
        }
    }

    /// Returns whether the server has ended a statement that took too long. PostgreSQL has one code for that and for a cancelled
    /// statement. See the lists of codes below.
    pub(crate) fn is_time_out(&self) -> bool {
        match self {
            Self::Postgres(code) => code == "57014",
            code => matches!(code, Self::MySql(1969 | 3024)),
        }
    }

    /// Returns whether PostgreSQL has no transaction, has a failed one, has ended an idle one, or lacks
    /// a savepoint or a cursor.
    pub(crate) fn is_failure_of_guard(&self) -> bool {
        matches!(self, Self::Postgres(code) if ["25P01", "25P02", "25P03", "3B001", "34000"].contains(&code.as_str()))
    }

    /// Returns whether PostgreSQL already has a prepared statement of the driver's name, or no longer has it.
    pub(crate) fn is_mix_up_of_statements(&self) -> bool {
        matches!(self, Self::Postgres(code) if code == "42P05" || code == "26000")
    }

    /// Returns whether the statement failed for a character that the database's encoding lacks.
    pub(crate) fn is_untranslatable(&self) -> bool {
        match self {
            Self::Postgres(code) => code == "22P05",
            code => *code == Self::MySql(1366),
        }
    }

    /// Returns whether the database's message for this code can quote values of rows or parameters.
    pub(crate) fn may_quote_data(&self) -> bool {
        match self {
            // The message of a unique violation names the index. Only its detail has the values.
            Self::Postgres(code) if code == "23505" => false,
            // These classes are data exceptions, integrity violations, check option violations, and errors that
            // PL/pgSQL raises.
            Self::Postgres(code) => ["22", "23", "44", "P0"]
                .iter()
                .any(|class| code.starts_with(class)),
            // The messages of the listed codes are known to contain at most names. Any other message may contain data.
            Self::MySql(code) => !matches!(
                code,
                1021 | 1037
                    | 1040
                    | 1041
                    | 1044
                    | 1045
                    | 1047
                    | 1049
                    | 1053
                    | 1054
                    | 1060
                    | 1061
                    | 1114
                    | 1142
                    | 1146
                    | 1153
                    | 1205
                    | 1213
                    | 1290
                    | 1305
                    | 1317
                    | 1412
                    | 1175
                    | 1665
                    | 1792
                    | 1836
                    | 1927
                    | 3024
                    | 4031
            ),
            // These messages name tables and columns, never values.
            Self::PostgresOutdated(_) | Self::Sqlite(_) | Self::SqliteMissing(_) => false,
            Self::Unknown => true,
        }
    }

    /// Returns the text that outbox shows instead of the database's message, if that message can quote data.
    pub(crate) const fn description(&self) -> &'static str {
        match self {
            Self::MySql(1064 | 1149) => "the statement has a syntax error",
            _ => {
                "the statement failed; the database's message is not shown, because it can contain data"
            }
        }
    }

    pub(crate) fn kind(&self) -> StoreErrorKind {
        match self {
            Self::Postgres(code) => postgres(code),
            Self::PostgresOutdated(_) => StoreErrorKind::Busy,
            Self::MySql(code) => mysql(*code),
            Self::Sqlite(code) => sqlite(*code),
            Self::SqliteMissing(_) => StoreErrorKind::Schema,
            Self::Unknown => StoreErrorKind::Other,
        }
    }
}

/// Returns whether SQLite says, with its general code 1, that a table or column does not exist.
#[cfg(feature = "sqlite")]
fn is_missing(code: i32, message: &str) -> bool {
    code == 1
        && (["no such table: ", "no such column: "]
            .iter()
            .any(|beginning| message.starts_with(beginning))
            || message.contains(" has no column named "))
}

/// Classifies a SQLSTATE. See <https://www.postgresql.org/docs/current/errcodes-appendix.html>.
fn postgres(code: &str) -> StoreErrorKind {
    match code {
        // A retry can succeed after a serialisation failure, a deadlock, a lock time-out, or a cancelled statement.
        "40001" | "40P01" | "55P03" | "57014" => StoreErrorKind::Busy,
        // A table or a column is missing.
        "42P01" | "42703" => StoreErrorKind::Schema,
        // The schema does not exist.
        "3F000" => StoreErrorKind::Configuration,
        // The connection is read-only, as after a failover that has left it on a standby.
        "25006" => StoreErrorKind::Unavailable,
        // The server is stopping or starting, or has ended a connection that was idle for too long, as that of a frozen
        // process.
        "57P01" | "57P02" | "57P03" | "57P04" | "57P05" | "25P03" | "25P04" => {
            StoreErrorKind::Unavailable
        }
        // These classes are connection exceptions, refused log-ins, no such database, too few resources, system errors.
        _ if ["08", "28", "3D", "53", "58"]
            .iter()
            .any(|class| code.starts_with(class)) =>
        {
            StoreErrorKind::Unavailable
        }
        _ => StoreErrorKind::Other,
    }
}

/// Classifies an error number. See <https://dev.mysql.com/doc/mysql-errors/8.0/en/server-error-reference.html> and
/// <https://mariadb.com/kb/en/mariadb-error-code-reference/>.
const fn mysql(code: u16) -> StoreErrorKind {
    match code {
        // A retry can succeed after a lock time-out, a deadlock, a row that changed since it was read, an XA deadlock,
        // NOWAIT, a statement time-out, an interrupted query, an outdated prepared statement, or a snapshot that is
        // older than an index.
        1205 | 1213 | 1020 | 1614 | 3572 | 1969 | 3024 | 1317 | 1615 | 1412 => StoreErrorKind::Busy,
        // A column or a table is missing.
        1054 | 1146 => StoreErrorKind::Schema,
        // The database does not exist, `sql_safe_updates` is on, or InnoDB refuses the `binlog_format`.
        1049 | 1175 | 1665 => StoreErrorKind::Configuration,
        // The server has too many connections, lacks resources, or refuses the log-in.
        1021 | 1037 | 1040 | 1041 | 1045 | 1114 | 1129 | 1130 | 1135 | 1203 | 1226 => {
            StoreErrorKind::Unavailable
        }
        // A cluster's node is not ready, the server is stopping, or the connection was lost or killed.
        1047 | 1053 | 1152 | 1158..=1161 | 1184 | 1927 | 2006 | 2013 | 4031 => {
            StoreErrorKind::Unavailable
        }
        // The connection is read-only, as after a failover that has left it on a replica.
        1290 | 1792 | 1836 => StoreErrorKind::Unavailable,
        _ => StoreErrorKind::Other,
    }
}

/// Classifies a result code by its low byte, the primary code. See <https://www.sqlite.org/rescode.html>.
const fn sqlite(code: i32) -> StoreErrorKind {
    match code & 0xff {
        // SQLITE_BUSY, SQLITE_LOCKED.
        5 | 6 => StoreErrorKind::Busy,
        // SQLITE_READONLY, SQLITE_IOERR, SQLITE_FULL, SQLITE_CANTOPEN.
        8 | 10 | 13 | 14 => StoreErrorKind::Unavailable,
        _ => StoreErrorKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_follow_the_codes() {
        for (code, kind) in [
            ("40P01", StoreErrorKind::Busy),
            ("57P01", StoreErrorKind::Unavailable),
            ("53300", StoreErrorKind::Unavailable),
            ("08006", StoreErrorKind::Unavailable),
            ("25006", StoreErrorKind::Unavailable),
            ("25P03", StoreErrorKind::Unavailable),
            ("42P01", StoreErrorKind::Schema),
            ("23505", StoreErrorKind::Other),
        ] {
            assert_eq!(Code::Postgres(code.into()).kind(), kind, "{code}");
        }
        assert_eq!(Code::Sqlite(517).kind(), StoreErrorKind::Busy);
        assert_eq!(Code::Sqlite(261).kind(), StoreErrorKind::Busy);
        assert_eq!(Code::Sqlite(2067).kind(), StoreErrorKind::Other);
        assert_eq!(Code::MySql(1213).kind(), StoreErrorKind::Busy);
        assert_eq!(Code::MySql(1062).kind(), StoreErrorKind::Other);
    }

    #[test]
    fn messages_that_quote_values_are_dropped() {
        assert!(Code::MySql(1062).may_quote_data());
        assert!(Code::MySql(1366).may_quote_data());
        assert!(Code::Postgres("22P02".into()).may_quote_data());
        assert!(!Code::Postgres("42P01".into()).may_quote_data());
    }
}
