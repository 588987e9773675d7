//! Connects to the database of `DATABASE_URL`. The URL can contain a password, so errors do not quote it.

use std::{env, path::PathBuf, time::Duration};

use outbox_seaorm::DatabaseError;
use sea_orm::{ConnectOptions, DatabaseConnection, DbErr, RuntimeErr};
use sqlx::{
    Connection as _, mysql::MySqlConnectOptions, postgres::PgConnectOptions,
    sqlite::SqliteConnectOptions,
};
use tokio::time::timeout;

use crate::cli::error::CommandError;

const TIMEOUT: Duration = Duration::from_secs(10);

const MALFORMED: &str = "DATABASE_URL is not valid. Write `postgres://user:password@host/database`, the same with `mysql://` \
    for MySQL and MariaDB, or `sqlite://file`. Check its options, and percent-encode special characters in the \
    password, such as `%2F` for `/`, `%3F` for `?` and `%23` for `#`";

pub(super) struct Database {
    pub(super) connection: DatabaseConnection,
    /// The database's name and server, or its file. The text has no password, and can be printed.
    pub(super) location: String,
}

pub(super) async fn connect() -> Result<Database, CommandError> {
    let url = env::var("DATABASE_URL").map_err(|_| {
        CommandError::usage("DATABASE_URL is not set: `export DATABASE_URL=postgres://..`")
    })?;
    let driver = Driver::parse(&url).ok_or_else(|| CommandError::usage(MALFORMED))?;
    let server = driver.server();
    let failed = |cause: String| {
        let message =
            format!("cannot connect to the database of DATABASE_URL at {server}: {cause}");
        CommandError::new("database", message)
    };
    // A single connection is tried first. A pool would retry a refused connection until its time-out, and then hide the
    // cause.
    match timeout(TIMEOUT, driver.probe()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return Err(failed(driver.explain(error))),
        Err(_) => return Err(failed(format!("no answer in {} s", TIMEOUT.as_secs()))),
    }
    let mut options = ConnectOptions::new(url);
    options.sqlx_logging(false).acquire_timeout(TIMEOUT);
    let connection = sea_orm::Database::connect(options).await;
    Ok(Database {
        connection: connection.map_err(|error| failed(error.to_string()))?,
        location: match driver.name() {
            Some(name) => format!("{name} at {server}"),
            None => server,
        },
    })
}

enum Driver {
    Postgres(Box<PgConnectOptions>),
    MySql(Box<MySqlConnectOptions>),
    Sqlite(Box<SqliteConnectOptions>),
}

impl Driver {
    /// Parses the URL. The errors of SeaORM and the drivers quote what they cannot parse, which can be the password. So
    /// the URL is checked here first.
    fn parse(text: &str) -> Option<Self> {
        let url = url::Url::parse(text).ok()?;
        // If the password has an unencoded `/`, `?` or `#`, the parser reads the rest of the password and the `@` as
        // the path, the query or the fragment. Such a URL is refused, because errors could show a part of the password.
        let misplaced = url.path().contains('@')
            || url.query_pairs().any(|(name, _)| name.contains('@'))
            || url.fragment().is_some();
        Some(match url.scheme() {
            "sqlite" => Self::Sqlite(Box::new(text.parse().ok()?)),
            _ if text.trim() != text || misplaced => return None,
            "postgres" | "postgresql" => Self::Postgres(Box::new(text.parse().ok()?)),
            "mysql" => Self::MySql(Box::new(text.parse().ok()?)),
            _ => return None,
        })
    }

    /// Returns the server's socket or its host and port. For SQLite, returns the file.
    fn server(&self) -> String {
        let address = |socket: Option<&PathBuf>, host: &str, port: u16| match socket {
            Some(socket) => socket.display().to_string(),
            None => format!("{host}:{port}"),
        };
        match self {
            Self::Postgres(options) => {
                address(options.get_socket(), options.get_host(), options.get_port())
            }
            Self::MySql(options) => {
                address(options.get_socket(), options.get_host(), options.get_port())
            }
            Self::Sqlite(options) => options.get_filename().display().to_string(),
        }
    }

    /// Returns the database's name. After a typing error in the URL, the name can contain the password. So the name may
    /// be shown only after the server has accepted it.
    fn name(&self) -> Option<&str> {
        match self {
            Self::Postgres(options) => options.get_database(),
            Self::MySql(options) => options.get_database(),
            Self::Sqlite(_) => None,
        }
    }

    async fn probe(&self) -> Result<(), sqlx::Error> {
        use sqlx::ConnectOptions as _;
        match self {
            Self::Postgres(options) => options.connect().await?.close().await,
            Self::MySql(options) => options.connect().await?.close().await,
            Self::Sqlite(options) => options.connect().await?.close().await,
        }
    }

    /// Describes a failed connection without the server's own text. That text quotes the user and the database, which
    /// can contain the password after a typing error in the URL.
    fn explain(&self, error: sqlx::Error) -> String {
        let text = match &error {
            sqlx::Error::Io(error) => error.to_string(),
            error => error.to_string(),
        };
        let error = DbErr::Conn(RuntimeErr::SqlxError(error.into()));
        match DatabaseError::from(&error).code() {
            _ if matches!(self, Self::Sqlite(_)) => text,
            Some("3D000" | "1044" | "1049") => {
                "the database does not exist, or the user may not use it".to_owned()
            }
            Some("28000" | "28P01" | "1045" | "1698") => {
                "the server refuses the user, the password or this host".to_owned()
            }
            Some(code) => format!("the server refuses the connection with code {code}"),
            None => text,
        }
    }
}
