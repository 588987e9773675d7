//! One test body against every kind of database.

use futures_util::future::LocalBoxFuture;
use sea_orm::{ConnectionTrait, DatabaseConnection};

use crate::{SqliteFile, servers::database_server::connect, shared_mysql, shared_postgres};

/// A kind of database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Database {
    /// PostgreSQL.
    Postgres,
    /// MariaDB, which speaks the MySQL protocol.
    MariaDb,
    /// MySQL.
    MySql,
    /// SQLite in a file, in WAL mode.
    Sqlite,
}

impl Database {
    /// Whether it is MySQL or MariaDB.
    #[must_use]
    pub const fn speaks_mysql(self) -> bool {
        matches!(self, Self::MariaDb | Self::MySql)
    }

    /// An empty database on the shared server, or in a separate file.
    ///
    /// # Panics
    ///
    /// When the database cannot be created.
    pub async fn fresh(self) -> TestDatabase {
        let (url, file) = match self {
            Self::Postgres => (shared_postgres().await.create_database().await, None),
            Self::MariaDb | Self::MySql => (shared_mysql(self).await.create_database().await, None),
            Self::Sqlite => {
                let file = SqliteFile::new();
                (file.url(), Some(file))
            }
        };
        let connection = connect(&url, 10)
            .await
            .expect("connect to the fresh database");
        if self == Self::Sqlite {
            // The file remembers it.
            let wal = connection
                .execute_unprepared("PRAGMA journal_mode = WAL")
                .await;
            wal.expect("switch to WAL mode");
        }
        TestDatabase {
            url,
            connection,
            kind: self,
            _file: file,
        }
    }
}

impl TestDatabase {
    /// A database on a server of the test's own, which it may break.
    ///
    /// # Panics
    ///
    /// When the database cannot be reached.
    pub async fn on(kind: Database, url: String) -> Self {
        let connection = connect(&url, 10).await.expect("connect to the database");
        Self {
            url,
            connection,
            kind,
            _file: None,
        }
    }
}

/// A database that belongs to one test.
#[derive(Debug)]
pub struct TestDatabase {
    /// Its URL, for further connections.
    pub url: String,
    /// A pool of up to ten connections.
    pub connection: DatabaseConnection,
    /// Its kind.
    pub kind: Database,
    _file: Option<SqliteFile>,
}

impl TestDatabase {
    /// Another pool of up to `connections` connections to the same database.
    ///
    /// # Panics
    ///
    /// When the database does not answer.
    pub async fn connect(&self, connections: u32) -> DatabaseConnection {
        connect(&self.url, connections)
            .await
            .expect("connect to the test's database")
    }
}

/// Runs a test on a new multi-threaded runtime. Not generic, so that thousands of tests compile quickly.
///
/// # Panics
///
/// When the test panics.
pub fn block_on(test: LocalBoxFuture<'static, ()>) {
    let runtime = tokio::runtime::Runtime::new().expect("start a runtime");
    runtime.block_on(test);
}

/// Turns each function into one test for each kind of database.
///
/// The tests of `async fn name(db: TestDatabase)` are `name::postgres`, `name::mariadb`, `name::mysql` and
/// `name::sqlite`.
///
/// ```
/// use outbox_tests::{TestDatabase, on_every_database};
/// use sea_orm::ConnectionTrait;
///
/// on_every_database! {
///     async fn the_database_answers(db: TestDatabase) {
///         db.connection.execute_unprepared("SELECT 1").await.unwrap();
///     }
/// }
/// # fn main() {}
/// ```
#[macro_export]
macro_rules! on_every_database {
    ($($functions:tt)+) => {
        $crate::on_databases! { [postgres, mariadb, mysql, sqlite] $($functions)+ }
    };
}

/// As [`on_every_database!`], for tests that apply only to some databases: `on_databases! { [mariadb, mysql] async fn .. }`.
#[macro_export]
macro_rules! on_databases {
    (@tests [$($kind:ident),+]) => {$(
        #[test]
        fn $kind() {
            run_on($crate::test_on!(@$kind));
        }
    )+};
    ($kinds:tt $(
        $(#[$meta:meta])*
        async fn $name:ident($db:ident: $type:ty) $body:block
    )+) => {$(
        $(#[$meta])*
        mod $name {
            #[allow(unused_imports)]
            use super::*;

            async fn body($db: $type) $body

            fn run_on(kind: $crate::Database) {
                $crate::block_on(Box::pin(async move { body(kind.fresh().await).await }));
            }

            $crate::on_databases!(@tests $kinds);
        }
    )+};
}

/// Makes tests of `async fn name(kind: Database)`: `test_on!(name: mariadb, mysql)` makes `name::mariadb` and
/// `name::mysql`. `tests/run` selects tests by these names.
///
/// `test_on!("current_thread", name: ..)` chooses that flavor of tokio's runtime.
#[macro_export]
macro_rules! test_on {
    (@postgres) => { $crate::Database::Postgres };
    (@mariadb) => { $crate::Database::MariaDb };
    (@mysql) => { $crate::Database::MySql };
    (@sqlite) => { $crate::Database::Sqlite };
    ($name:ident: $($kind:ident),+) => {
        mod $name {
            fn run_on(kind: $crate::Database) {
                $crate::block_on(Box::pin(super::$name(kind)));
            }

            $crate::on_databases!(@tests [$($kind),+]);
        }
    };
    ($flavor:tt, $name:ident: $($kind:ident),+) => {
        mod $name {$(
            #[::tokio::test(flavor = $flavor)]
            async fn $kind() {
                super::$name($crate::test_on!(@$kind)).await;
            }
        )+}
    };
}
