//! Reads, closes and derives the sqlx pool inside a `DatabaseConnection` of SeaORM.

use std::{
    any::Any,
    future::{pending, poll_fn},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use sea_orm::{DatabaseConnection, DatabaseConnectionType};
#[cfg(feature = "mysql")]
use sqlx::mysql::MySqlConnectOptions;
#[cfg(feature = "postgres")]
use sqlx::postgres::PgConnectOptions;
#[cfg(feature = "sqlite")]
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions as _, pool::PoolOptions};

/// How long a statement waits for SQLite's only writer to end.
#[cfg(feature = "sqlite")]
const SQLITE_BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// Evaluates `$body` with the sqlx pool of `$db`. Evaluates `$otherwise` if `$db` has no pool of an enabled database.
macro_rules! with_pool {
    ($db:expr, $pool:ident => $body:expr, $otherwise:expr) => {
        match &$db.inner {
            #[cfg(feature = "postgres")]
            DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
                let $pool = $db.get_postgres_connection_pool();
                $body
            }
            #[cfg(feature = "mysql")]
            DatabaseConnectionType::SqlxMySqlPoolConnection(_) => {
                let $pool = $db.get_mysql_connection_pool();
                $body
            }
            #[cfg(feature = "sqlite")]
            DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
                let $pool = $db.get_sqlite_connection_pool();
                $body
            }
            _ => $otherwise,
        }
    };
}

/// The size and the options of a sqlx pool. All numbers are zero for a connection without a pool.
#[derive(Default)]
pub(crate) struct SqlxPoolState {
    pub(crate) open: u32,
    pub(crate) max: u32,
    pub(crate) is_closed: bool,
    pub(crate) acquire_timeout: Duration,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) max_lifetime: Option<Duration>,
}

pub(crate) fn state(db: &DatabaseConnection) -> SqlxPoolState {
    with_pool!(db, pool => SqlxPoolState {
        open: pool.size(),
        is_closed: pool.is_closed(),
        max: pool.options().get_max_connections(),
        acquire_timeout: pool.options().get_acquire_timeout(),
        idle_timeout: pool.options().get_idle_timeout(),
        max_lifetime: pool.options().get_max_lifetime(),
    }, SqlxPoolState::default())
}

/// Waits until the only connection of a pool is idle or closed. An idle connection has read all outstanding answers, so
/// its last statement has ended on the server.
pub(crate) fn returned(db: &DatabaseConnection) -> BoxFuture<'_, ()> {
    with_pool!(db, pool => wait_until_returned(pool).boxed(), async {}.boxed())
}

/// Waits until the only connection of `pool` is idle or closed.
///
/// sqlx has no event for a connection that returns, but it wakes a task that waits in `acquire`. So this function
/// starts an `acquire`, and drops it unfinished when the task is woken. Taking and returning the connection would cost
/// a round trip.
async fn wait_until_returned<DB: sqlx::Database>(pool: &sqlx::Pool<DB>) {
    while pool.size() > 0 && pool.num_idle() == 0 && !pool.is_closed() {
        let mut request = pin!(pool.acquire());
        let mut is_queued = false;
        poll_fn(|cx| {
            if is_queued {
                return Poll::Ready(());
            }
            is_queued = true;
            request.poll_unpin(cx).map(drop)
        })
        .await;
    }
}

/// Marks a pool as closed at once, even if the future is never polled. The future closes the pool's idle connections.
pub(crate) fn close(db: &DatabaseConnection) -> BoxFuture<'_, ()> {
    with_pool!(db, pool => pool.close().boxed(), async {}.boxed())
}

/// Waits until a pool is closed, without keeping it alive.
pub(crate) fn closed(db: &DatabaseConnection) -> BoxFuture<'static, ()> {
    with_pool!(db, pool => pool.close_event().boxed(), pending().boxed())
}

/// Returns the user's options, adapted for one of outbox's connections. The `application_name` consists of `outbox`,
/// `role`, and the user's own `application_name`.
#[cfg(feature = "postgres")]
pub(crate) fn postgres_options(user: &sqlx::PgPool, role: &str) -> PgConnectOptions {
    /// The number of prepared statements that sqlx keeps per connection by default.
    const CACHED_STATEMENTS: usize = 100;
    let mut options = PgConnectOptions::clone(&user.connect_options());
    // Without a cache, sqlx uses the session's unnamed statement, which a pooler lets other clients replace.
    if !caches_statements(&options) {
        options = options.statement_cache_capacity(CACHED_STATEMENTS);
    }
    let name = format!(
        "outbox {role} {}",
        options.get_application_name().unwrap_or_default()
    );
    options
        .application_name(name.trim_end())
        .disable_statement_logging()
}

/// Returns whether connections with these options keep their prepared statements. sqlx has no method that returns the
/// capacity of the cache.
#[cfg(feature = "postgres")]
pub(crate) fn caches_statements(options: &PgConnectOptions) -> bool {
    !format!("{options:?}").contains("statement_cache_capacity: 0,")
}

/// Closes the idle connections of a pool, and leaves the pool open.
pub(crate) fn close_idle(db: &DatabaseConnection) {
    with_pool!(db, pool => {
        let idle: Vec<_> = std::iter::from_fn(|| pool.try_acquire()).collect();
        for mut connection in idle {
            connection.close_on_drop();
        }
    }, ());
}

/// Returns the options for a pool beside the user's. They keep the user's hooks, because a hook may set the search path,
/// a role or the character set.
///
/// The pool does not test a connection before each use, because that costs a round trip. A statement that finds its
/// connection dead runs again on another connection.
fn options<DB: sqlx::Database>(
    user: &sqlx::Pool<DB>,
    size: u32,
    timeout: Option<Duration>,
) -> PoolOptions<DB> {
    let options = user
        .options()
        .clone()
        .max_connections(size)
        .min_connections(0)
        // The next two time-outs are off, because either one would start a background task in sqlx. In sqlx 0.9.0, that
        // task can loop forever on a busy pool, and block a thread of tokio.
        .idle_timeout(None)
        .max_lifetime(None)
        .test_before_acquire(false);
    match timeout {
        Some(timeout) => options.acquire_timeout(timeout),
        None => options,
    }
}

/// Returns a new pool of `size` connections to the user's database. The pool connects when it is first used.
#[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
pub(crate) fn derive(
    user: &DatabaseConnection,
    size: u32,
    role: &str,
    timeout: Option<Duration>,
) -> DatabaseConnection {
    match &user.inner {
        #[cfg(feature = "postgres")]
        DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
            let user = user.get_postgres_connection_pool();
            let connect = postgres_options(user, role);
            let pool = options(user, size, timeout).connect_lazy_with(connect);
            sea_orm::SqlxPostgresConnector::from_sqlx_postgres_pool(pool)
        }
        #[cfg(feature = "mysql")]
        DatabaseConnectionType::SqlxMySqlPoolConnection(_) => {
            let user = user.get_mysql_connection_pool();
            let connect =
                MySqlConnectOptions::clone(&user.connect_options()).disable_statement_logging();
            let pool = options(user, size, timeout).connect_lazy_with(connect);
            sea_orm::SqlxMySqlConnector::from_sqlx_mysql_pool(pool)
        }
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
            let user = user.get_sqlite_connection_pool();
            let connect = SqliteConnectOptions::clone(&user.connect_options())
                .disable_statement_logging()
                .busy_timeout(SQLITE_BUSY_TIMEOUT);
            let options = options(user, size, timeout);
            sea_orm::SqlxSqliteConnector::from_sqlx_sqlite_pool(options.connect_lazy_with(connect))
        }
        _ => user.clone(),
    }
}

/// Returns the options with which the user's pool connects. The result is the same `Arc` until the user replaces the
/// options, so a comparison of pointers detects a change.
pub(crate) fn connect_options(user: &DatabaseConnection) -> Arc<dyn Any + Send + Sync> {
    with_pool!(user, pool => pool.connect_options(), Arc::new(()))
}

/// Returns a number that the clones of a pool share: the address of its options.
pub(crate) fn identity(user: &DatabaseConnection) -> usize {
    with_pool!(user, pool => std::ptr::from_ref(pool.options()).addr(), 0)
}

/// Returns whether the pool's connections lead to SQLite.
pub(crate) const fn is_sqlite(user: &DatabaseConnection) -> bool {
    match &user.inner {
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => true,
        _ => false,
    }
}

/// Returns whether the pool's options open a private database in memory, which no second connection can see.
pub(crate) fn is_private_memory(user: &DatabaseConnection) -> bool {
    match &user.inner {
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
            let options = user.get_sqlite_connection_pool().connect_options();
            options.get_filename().as_os_str() == ":memory:"
        }
        _ => false,
    }
}

/// Returns whether the pool can open several connections, each with a separate, empty database in memory.
pub(crate) fn has_separate_databases(user: &DatabaseConnection) -> bool {
    match &user.inner {
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
            let connections = user
                .get_sqlite_connection_pool()
                .options()
                .get_max_connections();
            is_private_memory(user) && connections > 1
        }
        _ => false,
    }
}
