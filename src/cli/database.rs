//! Connects to the database of `DATABASE_URL`. The URL can contain a password, so no error quotes any part of it.

use std::env;

use outbox::BoxError;
use sea_orm::{ConnectOptions, Database, DatabaseConnection};
use sqlx::{mysql::MySqlConnectOptions, postgres::PgConnectOptions, sqlite::SqliteConnectOptions};

const MALFORMED: &str = "DATABASE_URL is not valid. Write `postgres://user:password@host/database`, the same with `mysql://` \
    for MySQL and MariaDB, or `sqlite://file`. Check its options, and percent-encode special characters in the \
    password, such as `%2F` for `/`, `%3F` for `?` and `%23` for `#`";

pub(crate) async fn connect() -> Result<DatabaseConnection, BoxError> {
    let url = env::var("DATABASE_URL")
        .map_err(|_| "DATABASE_URL is not set: `export DATABASE_URL=postgres://..`")?;
    if !is_valid(&url) {
        return Err(MALFORMED.into());
    }
    let mut options = ConnectOptions::new(url);
    options.sqlx_logging(false);
    Ok(Database::connect(options).await?)
}

/// The errors of SeaORM and the drivers quote what they cannot parse, so the URL is parsed here first.
fn is_valid(text: &str) -> bool {
    let Ok(url) = url::Url::parse(text) else {
        return false;
    };
    // After an unencoded `/`, `?` or `#`, the rest of the password and its `@` are read as another part of the URL.
    let rest = match url.path() {
        "" => url.query().unwrap_or_default(),
        path => path,
    };
    let misplaced = rest.contains('@') || url.fragment().is_some();
    match url.scheme() {
        "sqlite" => text.parse::<SqliteConnectOptions>().is_ok(),
        _ if text.trim() != text || misplaced => false,
        "postgres" | "postgresql" => text.parse::<PgConnectOptions>().is_ok(),
        "mysql" => text.parse::<MySqlConnectOptions>().is_ok(),
        _ => false,
    }
}
