//! The databases' error codes. Never their messages, which come in the server's language; SQLite's alone
//! come in one language, and it has no separate code for a missing table.

use outbox_core::error::StoreErrorKind;
use sqlx::error::DatabaseError;

/// A database's own error code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Code {
    /// PostgreSQL's SQLSTATE.
    Postgres(String),
    /// The same, of a statement that the connection prepared before a column's type was changed.
    PostgresOutdated(String),
    /// MySQL's or MariaDB's number.
    MySql(u16),
    /// SQLite's extended result code.
    Sqlite(i32),
    /// The same, of a statement that names a table or column which is not there.
    SqliteMissing(i32),
    /// Of another driver.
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
            // The code only means "not supported". The name of the routine is the same in every language.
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

    /// Why the statement can only succeed on another connection.
    pub(crate) fn staleness(&self) -> Option<Staleness> {
        match self {
            Self::PostgresOutdated(_) | Self::MySql(1615) => Some(Staleness::Statement),
            Self::Postgres(code) if code == "25006" => Some(Staleness::ReadOnly),
            Self::MySql(1290 | 1792 | 1836) => Some(Staleness::ReadOnly),
            _ => None,
        }
    }

    /// Whether the error is trouble of the database that no statement causes: a lock time-out, a full disk, or no free connection.
    ///
    /// A read-only connection is not among them, because a handler can write to a replica by mistake. After a failover, the inbox
    /// row fails before the handler starts.
    pub(crate) fn is_partial_outage(&self) -> bool {
        match self {
            Self::Postgres(code) => ["55P03", "53100", "53300"].contains(&code.as_str()),
            Self::MySql(code) => matches!(code, 1205 | 1021 | 1114 | 1040),
            // SQLITE_FULL.
            Self::Sqlite(code) => *code & 0xff == 13,
            _ => false,
        }
    }

    /// Whether a text has a character that the database's encoding lacks.
    pub(crate) fn is_untranslatable(&self) -> bool {
        match self {
            Self::Postgres(code) => code == "22P05",
            code => *code == Self::MySql(1366),
        }
    }

    /// Whether the message that belongs to it can quote values of rows or parameters.
    pub(crate) fn may_quote_data(&self) -> bool {
        match self {
            // The message of a unique violation names the index. Only its detail has the values.
            Self::Postgres(code) if code == "23505" => false,
            // Data exceptions, integrity violations, check option, P0: raised by the user's own code.
            Self::Postgres(code) => ["22", "23", "44", "P0"]
                .iter()
                .any(|class| code.starts_with(class)),
            // Only codes whose messages are known to hold names at most.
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
            // Its messages name tables and columns, never values.
            Self::PostgresOutdated(_) | Self::Sqlite(_) | Self::SqliteMissing(_) => false,
            Self::Unknown => true,
        }
    }

    /// The text in place of a message that can quote data.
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

/// Whether SQLite says, by its general code 1, that a table or column does not exist.
#[cfg(feature = "sqlite")]
fn is_missing(code: i32, message: &str) -> bool {
    code == 1
        && (["no such table: ", "no such column: "]
            .iter()
            .any(|beginning| message.starts_with(beginning))
            || message.contains(" has no column named "))
}

/// <https://www.postgresql.org/docs/current/errcodes-appendix.html>
fn postgres(code: &str) -> StoreErrorKind {
    match code {
        // Serialisation failure, deadlock, lock not available, and a cancelled statement: time-outs.
        "40001" | "40P01" | "55P03" | "57014" => StoreErrorKind::Busy,
        // Undefined table and column.
        "42P01" | "42703" => StoreErrorKind::Schema,
        // No such schema, which no migration makes.
        "3F000" => StoreErrorKind::Configuration,
        // Read-only: a failover left this connection on a standby.
        "25006" => StoreErrorKind::Unavailable,
        // Shutdown, start-up, and connections that were idle for too long: this process was frozen.
        "57P01" | "57P02" | "57P03" | "57P04" | "57P05" | "25P03" | "25P04" => {
            StoreErrorKind::Unavailable
        }
        // Connection exceptions, refused log-ins, no such database, too few resources, system errors.
        _ if ["08", "28", "3D", "53", "58"]
            .iter()
            .any(|class| code.starts_with(class)) =>
        {
            StoreErrorKind::Unavailable
        }
        _ => StoreErrorKind::Other,
    }
}

/// <https://dev.mysql.com/doc/mysql-errors/8.0/en/server-error-reference.html> and
/// <https://mariadb.com/kb/en/mariadb-error-code-reference/>
const fn mysql(code: u16) -> StoreErrorKind {
    match code {
        // Lock wait time-out, deadlock, changed since last read, XA deadlock, NOWAIT, statement
        // time-outs, an interrupted query, a prepared statement that no longer fits, a snapshot that is older than an index.
        1205 | 1213 | 1020 | 1614 | 3572 | 1969 | 3024 | 1317 | 1615 | 1412 => StoreErrorKind::Busy,
        // No such column, table.
        1054 | 1146 => StoreErrorKind::Schema,
        // No such database, which no migration makes; `sql_safe_updates`; a `binlog_format` that InnoDB refuses.
        1049 | 1175 | 1665 => StoreErrorKind::Configuration,
        // Too many connections, out of resources, refused log-ins.
        1021 | 1037 | 1040 | 1041 | 1045 | 1114 | 1129 | 1130 | 1135 | 1203 | 1226 => {
            StoreErrorKind::Unavailable
        }
        // Cluster node not ready, shutdown, lost and killed connections.
        1047 | 1053 | 1152 | 1158..=1161 | 1184 | 1927 | 2006 | 2013 | 4031 => {
            StoreErrorKind::Unavailable
        }
        // Read-only: a failover left this connection on a replica.
        1290 | 1792 | 1836 => StoreErrorKind::Unavailable,
        _ => StoreErrorKind::Other,
    }
}

/// <https://www.sqlite.org/rescode.html>: the low byte is the primary code.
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
