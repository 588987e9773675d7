//! A database server that a test may break.

use outbox_tests::{Database, MySql, MySqlConfig, Postgres, PostgresConfig, TestDatabase};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend};

use super::shop::numbers;

/// A database server to break.
pub(crate) enum Server {
    Postgres(Postgres),
    MySql(MySql),
}

impl Server {
    pub(crate) async fn start(kind: Database) -> (Self, TestDatabase) {
        Self::start_with(kind, &[]).await
    }

    /// Starts a server with settings, each a name and a value.
    pub(crate) async fn start_with(
        kind: Database,
        settings: &[(&str, &str)],
    ) -> (Self, TestDatabase) {
        let (server, url) = match kind {
            Database::Postgres => {
                let config = settings
                    .iter()
                    .fold(PostgresConfig::default(), |config, (name, value)| {
                        config.setting(name, value)
                    });
                let server = Postgres::start_with(config).await;
                let url = server.create_database().await;
                (Self::Postgres(server), url)
            }
            _ => {
                let config = settings
                    .iter()
                    .fold(MySqlConfig::default(), |config, (name, value)| {
                        config.setting(name, value)
                    });
                let server = MySql::start_with(kind, config).await;
                let url = server.create_database().await;
                (Self::MySql(server), url)
            }
        };
        (server, TestDatabase::on(kind, url).await)
    }

    pub(crate) fn kill(&self) {
        match self {
            Self::Postgres(server) => server.kill(),
            Self::MySql(server) => server.kill(),
        }
    }

    pub(crate) async fn restart(&self) {
        match self {
            Self::Postgres(server) => server.restart().await,
            Self::MySql(server) => server.restart().await,
        }
    }

    pub(crate) fn freeze(&self) {
        match self {
            Self::Postgres(server) => server.freeze(),
            Self::MySql(server) => server.freeze(),
        }
    }

    pub(crate) fn thaw(&self) {
        match self {
            Self::Postgres(server) => server.thaw(),
            Self::MySql(server) => server.thaw(),
        }
    }
}

/// Ends a session of the database; it may have ended meanwhile.
pub(crate) async fn end_session(db: &DatabaseConnection, id: i64) {
    const UNKNOWN_THREAD: &str = "1094";
    let sql = match db.get_database_backend() {
        DbBackend::Postgres => format!("SELECT pg_terminate_backend({id})"),
        _ => format!("KILL {id}"),
    };
    if let Err(error) = db.execute_unprepared(&sql).await {
        assert!(error.to_string().contains(UNKNOWN_THREAD), "{sql}: {error}");
    }
}

/// A test on a separate server for each kind of database that has one.
macro_rules! on_servers {
    ($($(#[$doc:meta])* async fn $name:ident($kind:ident: Database) $body:block)*) => {$(
        $(#[$doc])*
        async fn $name($kind: Database) $body

        outbox_tests::test_on!($name: postgres, mariadb, mysql);
    )*};
}

pub(crate) use on_servers;

/// Ends every connection to the database but the caller's.
pub(crate) async fn kill_all_others(db: &DatabaseConnection) {
    let sql = match db.get_database_backend() {
        DbBackend::Postgres => {
            "SELECT pid::bigint AS number FROM pg_stat_activity \
             WHERE datname = current_database() AND pid <> pg_backend_pid()"
        }
        DbBackend::MySql => {
            "SELECT CAST(id AS SIGNED) AS number FROM information_schema.processlist \
             WHERE db = DATABASE() AND id <> CONNECTION_ID()"
        }
        _ => return,
    };
    for connection in numbers(db, sql).await {
        end_session(db, connection).await;
    }
}
