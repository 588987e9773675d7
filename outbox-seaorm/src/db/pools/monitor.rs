//! The monitor: a mostly idle connection that detects outages of the database. It also carries the queries that cancel
//! statements, and on PostgreSQL it receives notifications.
//!
//! When a handler's connection breaks, the consumer must know whether the database was unavailable, or whether the handler
//! broke its own connection. A new connection cannot tell, because a restart or a failover may be over already. The
//! monitor's connection was open before, and the handler never touched it. If it broke too, the database was unavailable.

use std::{
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt;
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseConnectionType, DbErr, Statement};
#[cfg(any(feature = "postgres", feature = "mysql"))]
use sqlx::{ConnectOptions as _, pool::PoolOptions};
use tokio::time::Instant;

use super::settings::PoolLimits;
use crate::db::{
    dialect::{Dialect, SessionSql},
    error::is_refusal,
    rows::read_all,
    upstream::sqlx_pool,
};

/// The longest time for which a client can wait in a pooler. PgBouncer counts a client that waits for a server connection,
/// even after the client has closed its socket. By default, PgBouncer ends that wait after two minutes.
pub(super) const POOLER_WAIT: Duration = Duration::from_secs(130);

pub(crate) struct Monitor {
    pub(super) user: DatabaseConnection,
    pub(super) dialect: &'static dyn Dialect,
    /// With `true`, the monitor opens no connection, and queries the user's pool.
    shared: bool,
    /// This is `true` if the newest connection of the pools leads to a pooler.
    pub(super) pooled: AtomicBool,
    /// The time at which a query failed without an answer. It is `None` if a later query got an answer. The lock also
    /// lets only one query run at a time.
    silent_since: tokio::sync::Mutex<Option<Instant>>,
    /// A pool with the monitor's one connection. It is created when a query needs it.
    pool: Mutex<Option<DatabaseConnection>>,
    /// The counter behind [`epoch`](Self::epoch).
    connects: Arc<AtomicU64>,
    role: OnceLock<String>,
    /// The listener that has taken the pool's only connection. A query holds this lock, so that no new listener takes the
    /// connection in the meantime.
    #[cfg(feature = "postgres")]
    listener: tokio::sync::Mutex<std::sync::Weak<MonitorListener>>,
}

/// The monitor's connection while it listens for notifications. The monitor's queries then go through this listener.
#[cfg(feature = "postgres")]
pub(crate) struct MonitorListener {
    /// This is `None` after the connection has failed.
    pub(crate) connection: tokio::sync::Mutex<Option<sqlx::postgres::PgListener>>,
    /// A query uses this signal to make `receive` unlock `connection`, so that the query can run on it.
    wanted: tokio::sync::Notify,
}

#[cfg(feature = "postgres")]
impl MonitorListener {
    /// Waits for a notification. Returns `None` if the connection has failed.
    pub(crate) async fn receive(&self) -> Option<sqlx::postgres::PgNotification> {
        loop {
            let mut connection = self.connection.lock().await;
            let received = tokio::select! {
                received = connection.as_mut()?.try_recv() => received.ok().flatten(),
                () = self.wanted.notified() => continue,
            };
            if received.is_none() {
                // If it were kept, `PgListener` would reconnect, and listen without our check for a pooler.
                *connection = None;
            }
            return received;
        }
    }

    /// Runs the query of [`Monitor::query`] on the listening connection. Returns `None` if that connection has failed.
    async fn query(&self, sql: &str) -> Option<Result<Vec<i64>, DbErr>> {
        // This task queues for the lock before it signals `receive`. Otherwise `receive` could take the lock again first.
        let wanted = async { self.wanted.notify_one() };
        let locking = tokio::task::unconstrained(self.connection.lock());
        let (mut slot, ()) = futures_util::future::join(locking, wanted).await;
        // The connection leaves its slot during the query. If the query times out, the connection is dropped with it.
        let mut connection = slot.take()?;
        let rows = sqlx::Executor::fetch_all(&mut connection, sqlx::AssertSqlSafe(sql)).await;
        let ids = rows
            .and_then(|rows| {
                rows.iter()
                    .map(|row| sqlx::Row::try_get(row, "id"))
                    .collect()
            })
            .map_err(|error| DbErr::Query(sea_orm::RuntimeErr::SqlxError(error.into())));
        if ids.as_ref().is_err_and(|error| !is_refusal(error)) {
            return None;
        }
        *slot = Some(connection);
        Some(ids)
    }
}

impl Monitor {
    pub(super) fn new(
        user: DatabaseConnection,
        dialect: &'static dyn Dialect,
        limits: &PoolLimits,
    ) -> Self {
        Self {
            user,
            dialect,
            shared: limits.shared,
            pooled: AtomicBool::new(false),
            silent_since: tokio::sync::Mutex::default(),
            pool: Mutex::default(),
            connects: Arc::default(),
            role: OnceLock::new(),
            #[cfg(feature = "postgres")]
            listener: tokio::sync::Mutex::default(),
        }
    }

    /// Returns how often the monitor has connected. If the number changes between two calls, the database may have been
    /// unavailable in between.
    pub(crate) fn epoch(&self) -> u64 {
        self.connects.load(Ordering::Acquire)
    }

    /// Runs `sql`, over a new connection if the old one is dead. Returns the column `id` of its rows, a 64-bit integer.
    pub(crate) async fn query(&self, timeout: Duration, sql: &str) -> Result<Vec<i64>, DbErr> {
        const TIMED_OUT: DbErr = DbErr::ConnectionAcquire(sea_orm::ConnAcquireErr::Timeout);
        let mut silent_since = tokio::time::timeout(timeout, self.silent_since.lock())
            .await
            .or(Err(TIMED_OUT))?;
        // The future is pinned here, so that a time-out does not drop it. `disconnect` below then closes the pool
        // before the connection returns to it. An open pool would keep the socket until the answer arrives.
        let mut querying = pin!(self.run_query(timeout, sql));
        let answer = tokio::time::timeout(timeout, &mut querying)
            .await
            .unwrap_or(Err(TIMED_OUT));
        match &answer {
            // The previous connection got no answer either, so the pooler probably has no free server connection. The
            // monitor keeps this connection, because the pooler would count each closed one until its wait ends.
            Err(DbErr::ConnectionAcquire(_))
                if self.is_pooled()
                    && silent_since.is_some_and(|since| since.elapsed() < POOLER_WAIT) => {}
            Err(error) if !is_refusal(error) => {
                *silent_since = Some(Instant::now());
                self.disconnect();
            }
            _ => *silent_since = None,
        }
        if sqlx_pool::state(&self.user).is_closed {
            self.disconnect();
        }
        answer
    }

    async fn run_query(&self, timeout: Duration, sql: &str) -> Result<Vec<i64>, DbErr> {
        #[cfg(feature = "postgres")]
        let slot = self.listener.lock().await;
        #[cfg(feature = "postgres")]
        if let Some(listener) = slot.upgrade()
            && let Some(found) = listener.query(sql).await
        {
            return found;
        }
        let pool = self.pool(timeout);
        let statement = Statement::from_string(pool.get_database_backend(), sql);
        read_all(&pool.query_all_raw(statement).await?, |row| row.get("id"))
    }

    /// Returns the SQL for the server's sessions. Only the pools for database servers call this method.
    pub(super) fn session_sql(&self) -> Result<&'static dyn SessionSql, DbErr> {
        let no_sessions = || DbErr::Custom("the database has no sessions".to_owned());
        self.dialect.sessions().ok_or_else(no_sessions)
    }

    /// Returns whether outbox's connections lead to a pooler, such as PgBouncer.
    pub(crate) fn is_pooled(&self) -> bool {
        self.pooled.load(Ordering::Relaxed)
    }

    /// Advances the [`epoch`](Self::epoch) as a reconnect would, and returns the new value. Call this while the monitor
    /// has no connection: it would not see an outage then, so its callers must assume one.
    pub(super) fn assume_outage(&self) -> u64 {
        self.connects.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Returns the part of the connection's `application_name` that is unique to this monitor.
    pub(crate) fn role(&self) -> &str {
        self.role
            .get_or_init(|| format!("monitor {:08x}", uuid::Uuid::new_v4().as_fields().0))
    }

    /// Lends the monitor's connection to a listener. The monitor's queries still run on that connection.
    #[cfg(feature = "postgres")]
    pub(crate) async fn listener(
        &self,
        timeout: Duration,
    ) -> Result<Arc<MonitorListener>, sqlx::Error> {
        let mut slot = self.listener.lock().await;
        let pool = self.pool(timeout);
        let connecting =
            sqlx::postgres::PgListener::connect_with(pool.get_postgres_connection_pool());
        let mut connection = connecting.await.inspect_err(|_| self.disconnect())?;
        connection.eager_reconnect(false);
        let listener = Arc::new(MonitorListener {
            connection: Some(connection).into(),
            wanted: tokio::sync::Notify::new(),
        });
        *slot = Arc::downgrade(&listener);
        Ok(listener)
    }

    fn pool(&self, timeout: Duration) -> DatabaseConnection {
        if self.shared {
            return self.user.clone();
        }
        self.pool
            .lock()
            .get_or_insert_with(|| self.new_pool(timeout))
            .clone()
    }

    /// Gives up the monitor's connection. The next query opens a new one, with the options that the user's pool has by then.
    pub(crate) fn disconnect(&self) {
        let mut slot = self.pool.lock();
        // The pool is closed, because an open pool would keep its socket until the answer arrives. On SQLite, the pool is
        // the user's, and must stay open.
        if let Some(pool) = slot.take()
            && !sqlx_pool::is_sqlite(&pool)
        {
            sqlx_pool::close(&pool).now_or_never();
        }
    }

    /// Returns a pool for the monitor's one connection.
    #[cfg_attr(
        not(any(feature = "postgres", feature = "mysql")),
        allow(unused_variables, reason = "SQLite has no network to lose")
    )]
    fn new_pool(&self, timeout: Duration) -> DatabaseConnection {
        match &self.user.inner {
            #[cfg(feature = "postgres")]
            DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
                let connect = sqlx_pool::postgres_options(
                    self.user.get_postgres_connection_pool(),
                    self.role(),
                );
                let pool = pool_options::<sqlx::Postgres>(timeout, &self.connects)
                    .connect_lazy_with(connect);
                sea_orm::SqlxPostgresConnector::from_sqlx_postgres_pool(pool)
            }
            #[cfg(feature = "mysql")]
            DatabaseConnectionType::SqlxMySqlPoolConnection(_) => {
                let connect = (*self.user.get_mysql_connection_pool().connect_options())
                    .clone()
                    .disable_statement_logging();
                let pool =
                    pool_options::<sqlx::MySql>(timeout, &self.connects).connect_lazy_with(connect);
                sea_orm::SqlxMySqlConnector::from_sqlx_mysql_pool(pool)
            }
            // A connection to SQLite cannot break, so the user's pool serves as well as a separate one.
            _ => self.user.clone(),
        }
    }
}

/// Returns the options of a pool that counts its connects in `connects`. The pool never closes its connection for being
/// old or idle, so that the count rises only after a failure.
#[cfg(any(feature = "postgres", feature = "mysql"))]
fn pool_options<DB: sqlx::Database>(
    timeout: Duration,
    connects: &Arc<AtomicU64>,
) -> PoolOptions<DB> {
    let connects = Arc::clone(connects);
    PoolOptions::new()
        .max_connections(1)
        .idle_timeout(None)
        .max_lifetime(None)
        .test_before_acquire(true)
        .acquire_timeout(timeout)
        .after_connect(move |_, _| {
            connects.fetch_add(1, Ordering::AcqRel);
            Box::pin(std::future::ready(Ok(())))
        })
}
