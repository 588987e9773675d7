//! Connects to the database of `DATABASE_URL`. The URL can contain a password, so errors do not quote it.

use std::env;

use outbox::BoxError;
use outbox_seaorm::DatabaseError;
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
    let is_file = url.starts_with("sqlite:");
    let mut options = ConnectOptions::new(url);
    options.sqlx_logging(false);
    Database::connect(options).await.map_err(|error| {
        let cause = DatabaseError::from(&error);
        // The server quotes the user and the database. After a typing error, these can contain the password.
        let cause = match cause.code() {
            Some("3D000" | "1044" | "1049") => {
                "the database does not exist, or the user may not use it".to_owned()
            }
            Some("28000" | "28P01" | "1045" | "1698") => {
                "the server refuses the user, the password or this host".to_owned()
            }
            Some(code) if !is_file => format!("the server refuses the connection with code {code}"),
            _ => error.to_string(),
        };
        format!("cannot connect to the database of DATABASE_URL: {cause}").into()
    })
}

/// The errors of SeaORM and the drivers quote what they cannot parse, so the URL is parsed here first.
fn is_valid(text: &str) -> bool {
    let Ok(url) = url::Url::parse(text) else {
        return false;
    };
    // After an unencoded `/`, `?` or `#`, the rest of the password and its `@` are read as another part of the URL.
    let misplaced = url.path().contains('@')
        || url.query_pairs().any(|(name, _)| name.contains('@'))
        || url.fragment().is_some();
    match url.scheme() {
        "sqlite" => text.parse::<SqliteConnectOptions>().is_ok(),
        _ if text.trim() != text || misplaced => false,
        "postgres" | "postgresql" => text.parse::<PgConnectOptions>().is_ok(),
        "mysql" => text.parse::<MySqlConnectOptions>().is_ok(),
        _ => false,
    }
}
