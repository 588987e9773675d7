//! The sqlx pool inside a connection of SeaORM.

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

/// Evaluates `$body` with the pool of `$db`, or `$otherwise` if it has none.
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

#[derive(Default)]
pub(super) struct PoolState {
    pub(super) open: u32,
    pub(super) max: u32,
    pub(super) is_closed: bool,
    pub(super) acquire_timeout: Duration,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) max_lifetime: Option<Duration>,
}

pub(super) fn state(db: &DatabaseConnection) -> PoolState {
    with_pool!(db, pool => PoolState {
        open: pool.size(),
        is_closed: pool.is_closed(),
        max: pool.options().get_max_connections(),
        acquire_timeout: pool.options().get_acquire_timeout(),
        idle_timeout: pool.options().get_idle_timeout(),
        max_lifetime: pool.options().get_max_lifetime(),
    }, PoolState::default())
}

/// Waits until the only connection of a pool is idle or closed. sqlx first reads all outstanding answers.
pub(super) fn returned(db: &DatabaseConnection) -> BoxFuture<'_, ()> {
    async fn of<DB: sqlx::Database>(pool: &sqlx::Pool<DB>) {
        while pool.size() > 0 && pool.num_idle() == 0 && !pool.is_closed() {
            // sqlx wakes this request when the connection returns. The request is then dropped, because completing it costs a round trip.
            let (mut request, mut is_queued) = (pin!(pool.acquire()), false);
            poll_fn(|cx| match std::mem::replace(&mut is_queued, true) {
                true => Poll::Ready(()),
                false => request.poll_unpin(cx).map(drop),
            })
            .await;
        }
    }
    with_pool!(db, pool => of(pool).boxed(), async {}.boxed())
}

/// Marks a pool as closed at once. The future closes its idle connections.
pub(super) fn close(db: &DatabaseConnection) -> BoxFuture<'_, ()> {
    with_pool!(db, pool => pool.close().boxed(), async {}.boxed())
}

/// Waits until a pool is closed, without keeping it alive.
pub(super) fn closed(db: &DatabaseConnection) -> BoxFuture<'static, ()> {
    with_pool!(db, pool => pool.close_event().boxed(), pending().boxed())
}

/// The user's options for one of our connections. Its `application_name` is `outbox`, `role`, and the user's name.
#[cfg(feature = "postgres")]
pub(super) fn postgres_options(user: &sqlx::PgPool, role: &str) -> PgConnectOptions {
    let options = PgConnectOptions::clone(&user.connect_options());
    let name = format!(
        "outbox {role} {}",
        options.get_application_name().unwrap_or_default()
    );
    options
        .application_name(name.trim_end())
        .disable_statement_logging()
}

/// Closes the idle connections.
pub(super) fn close_idle(db: &DatabaseConnection) {
    with_pool!(db, pool => {
        for mut connection in Vec::from_iter(std::iter::from_fn(|| pool.try_acquire())) {
            connection.close_on_drop();
        }
    }, ());
}

/// Options of a pool beside the user's, with the user's hooks: one may set the search path, a role
/// or the character set.
///
/// Pools are not tested before each use, since that costs a round trip. What finds its connection dead runs again on
/// another one.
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
        // In sqlx 0.9.0, the task that applies these two can loop forever on a busy pool, and block a thread of tokio.
        .idle_timeout(None)
        .max_lifetime(None)
        .test_before_acquire(false);
    match timeout {
        Some(timeout) => options.acquire_timeout(timeout),
        None => options,
    }
}

#[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
pub(super) fn derive(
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
            let connect =
                SqliteConnectOptions::clone(&user.connect_options()).disable_statement_logging();
            let connect = connect.busy_timeout(SQLITE_BUSY_TIMEOUT);
            let options = options(user, size, timeout);
            sea_orm::SqlxSqliteConnector::from_sqlx_sqlite_pool(options.connect_lazy_with(connect))
        }
        _ => user.clone(),
    }
}

/// The options with which the user's pool makes its connections. Replacing them makes another `Arc`.
pub(super) fn connect_options(user: &DatabaseConnection) -> Arc<dyn Any + Send + Sync> {
    with_pool!(user, pool => pool.connect_options(), Arc::new(()))
}

pub(super) const fn is_sqlite(user: &DatabaseConnection) -> bool {
    match &user.inner {
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => true,
        _ => false,
    }
}

/// Whether each connection would have a separate empty database.
pub(super) fn is_private_memory(user: &DatabaseConnection) -> bool {
    match &user.inner {
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
            let options = user.get_sqlite_connection_pool().connect_options();
            options.get_filename().as_os_str() == ":memory:"
        }
        _ => false,
    }
}

/// Whether each connection of the pool has a separate empty database.
pub(crate) fn is_scattered(user: &DatabaseConnection) -> bool {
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
