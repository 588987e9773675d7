//! Lists the databases of sqlx that outbox supports, with the operations that differ only in their types.

use sea_orm::{
    DatabaseConnection, DatabaseConnectionType, ExecResult, QueryResult, Statement, Values,
};
use sea_query_sqlx::SqlxValues;
use sqlx::{AssertSqlSafe, Database, Executor, Pool};

use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};

/// `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`, if outbox's feature for that database is enabled.
///
/// Name this trait only as a bound: its items are internal.
#[diagnostic::on_unimplemented(
    message = "outbox cannot use the database `{Self}`",
    note = "enable outbox's feature `postgres`, `mysql` or `sqlite`, and use sqlx 0.9"
)]
pub trait SqlxDatabase: Database {
    /// Returns the pool inside `db`, or `None` if `db` leads to another database.
    #[doc(hidden)]
    fn pool(db: &DatabaseConnection) -> Option<&Pool<Self>>;

    #[doc(hidden)]
    fn query_all(
        connection: &mut Self::Connection,
        statement: Statement,
    ) -> BoxFuture<'_, sqlx::Result<Vec<QueryResult>>>;

    #[doc(hidden)]
    fn execute(
        connection: &mut Self::Connection,
        statement: Statement,
    ) -> BoxFuture<'_, sqlx::Result<ExecResult>>;

    #[doc(hidden)]
    fn execute_unprepared(
        connection: &mut Self::Connection,
        sql: String,
    ) -> BoxFuture<'_, sqlx::Result<ExecResult>>;

    #[doc(hidden)]
    fn query_unprepared(
        connection: &mut Self::Connection,
        sql: String,
    ) -> BoxFuture<'_, sqlx::Result<Vec<QueryResult>>>;
}

/// Calls the macro `$each` once per enabled database. It gets sqlx's names of the database and of its connection, and
/// SeaORM's name of the pool.
macro_rules! for_each_database {
    ($each:ident) => {
        #[cfg(feature = "postgres")]
        $each!(
            Postgres,
            PgConnection,
            SqlxPostgresPoolConnection,
            get_postgres_connection_pool
        );
        #[cfg(feature = "mysql")]
        $each!(
            MySql,
            MySqlConnection,
            SqlxMySqlPoolConnection,
            get_mysql_connection_pool
        );
        #[cfg(feature = "sqlite")]
        $each!(
            Sqlite,
            SqliteConnection,
            SqlxSqlitePoolConnection,
            get_sqlite_connection_pool
        );
    };
}
pub(crate) use for_each_database;

macro_rules! implement {
    ($database:ident, $connection:ident, $pool:ident, $get_pool:ident) => {
        impl SqlxDatabase for sqlx::$database {
            fn pool(db: &DatabaseConnection) -> Option<&Pool<Self>> {
                matches!(db.inner, DatabaseConnectionType::$pool(_)).then(|| db.$get_pool())
            }

            fn query_all(
                connection: &mut Self::Connection,
                statement: Statement,
            ) -> BoxFuture<'_, sqlx::Result<Vec<QueryResult>>> {
                let rows = connection.fetch_all(prepare::<Self>(statement));
                rows.map_ok(|rows| rows.into_iter().map(QueryResult::from).collect())
                    .boxed()
            }

            fn execute(
                connection: &mut Self::Connection,
                statement: Statement,
            ) -> BoxFuture<'_, sqlx::Result<ExecResult>> {
                connection
                    .execute(prepare::<Self>(statement))
                    .map_ok(ExecResult::from)
                    .boxed()
            }

            fn execute_unprepared(
                connection: &mut Self::Connection,
                sql: String,
            ) -> BoxFuture<'_, sqlx::Result<ExecResult>> {
                connection
                    .execute(AssertSqlSafe(sql))
                    .map_ok(ExecResult::from)
                    .boxed()
            }

            fn query_unprepared(
                connection: &mut Self::Connection,
                sql: String,
            ) -> BoxFuture<'_, sqlx::Result<Vec<QueryResult>>> {
                let rows = connection.fetch_all(AssertSqlSafe(sql));
                rows.map_ok(|rows| rows.into_iter().map(QueryResult::from).collect())
                    .boxed()
            }
        }
    };
}
for_each_database!(implement);

fn prepare<D: Database>(statement: Statement) -> sqlx::query::Query<'static, D, SqlxValues>
where
    SqlxValues: sqlx::IntoArguments<D>,
{
    let values = statement.values.unwrap_or(Values(Vec::new()));
    // SeaORM treats the text of a `Statement` in the same way. Its author has passed all data as parameters.
    sqlx::query_with(AssertSqlSafe(statement.sql), SqlxValues(values))
}
