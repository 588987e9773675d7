//! An idle connection that detects database outages. On PostgreSQL, it also receives notifications.
//!
//! When a handler fails because its connection broke, a fresh connection may work again already: a
//! server that restarted, a failover, a cut network. A connection that was open before and was not
//! touched by the handler tells the difference. If it broke as well, the database was unavailable; if it
//! lives, the handler broke its own.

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

use super::driver;
use crate::db::{error::is_refusal, rows::read_all};

/// PgBouncer counts a client that waits for a server connection, even if the client has closed its socket. By default,
/// it ends that wait after two minutes.
pub(super) const POOLER_WAIT: Duration = Duration::from_secs(130);

pub(crate) struct Monitor {
    pub(super) user: DatabaseConnection,
    /// Whether the user's pool serves as the monitor's connection.
    shared: bool,
    /// Whether a pooler was detected.
    pub(super) pooled: AtomicBool,
    /// Since when no query has got an answer. The lock lets one query run at a time.
    silent_since: tokio::sync::Mutex<Option<Instant>>,
    pool: Mutex<Option<DatabaseConnection>>,
    connects: Arc<AtomicU64>,
    role: OnceLock<String>,
    /// A listener takes the pool's only connection. The lock keeps it from doing so during a check.
    #[cfg(feature = "postgres")]
    listener: tokio::sync::Mutex<std::sync::Weak<Listener>>,
}

/// The monitor's connection while it listens.
#[cfg(feature = "postgres")]
pub(crate) struct Listener {
    /// `None` after it has failed.
    pub(crate) connection: tokio::sync::Mutex<Option<sqlx::postgres::PgListener>>,
    /// Makes `receive` release the connection for a moment.
    wanted: tokio::sync::Notify,
}

#[cfg(feature = "postgres")]
impl Listener {
    /// Waits for a notification. `None` if the connection has failed.
    pub(crate) async fn receive(&self) -> Option<sqlx::postgres::PgNotification> {
        loop {
            let mut connection = self.connection.lock().await;
            let received = tokio::select! {
                received = connection.as_mut()?.try_recv() => received.ok().flatten(),
                () = self.wanted.notified() => continue,
            };
            // `PgListener` would connect again, and listen without the check for a pooler.
            connection.take_if(|_| received.is_none());
            return received;
        }
    }

    /// See [`Monitor::query`]. `None` if the connection has failed.
    async fn query(&self, sql: &str) -> Option<Result<Vec<i64>, DbErr>> {
        // In this order, so that this task is the next one to get the lock.
        let wanted = async { self.wanted.notify_one() };
        let locking = tokio::task::unconstrained(self.connection.lock());
        let (mut slot, ()) = futures_util::future::join(locking, wanted).await;
        // Taken, so that a time-out drops the connection.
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
    pub(super) fn new(user: DatabaseConnection, shared: bool) -> Self {
        Self {
            user,
            shared,
            pooled: AtomicBool::new(false),
            silent_since: tokio::sync::Mutex::default(),
            pool: Mutex::default(),
            connects: Arc::default(),
            role: OnceLock::new(),
            #[cfg(feature = "postgres")]
            listener: tokio::sync::Mutex::default(),
        }
    }

    /// How often it had to connect: a number that has changed tells that the database was unavailable.
    pub(crate) fn epoch(&self) -> u64 {
        self.connects.load(Ordering::Acquire)
    }

    /// Runs `sql`, over a new connection if the old one is dead. Returns its column `id`, a 64-bit integer.
    pub(crate) async fn query(&self, timeout: Duration, sql: &str) -> Result<Vec<i64>, DbErr> {
        const TIMED_OUT: DbErr = DbErr::ConnectionAcquire(sea_orm::ConnAcquireErr::Timeout);
        let mut silent_since = tokio::time::timeout(timeout, self.silent_since.lock())
            .await
            .or(Err(TIMED_OUT))?;
        let asking = async {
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
        };
        let mut asking = pin!(asking);
        let answer = tokio::time::timeout(timeout, &mut asking)
            .await
            .unwrap_or(Err(TIMED_OUT));
        match &answer {
            // A new connection has got no answer either, so the pooler has no free server connection.
            Err(DbErr::ConnectionAcquire(_))
                if self.is_pooled()
                    && silent_since.is_some_and(|since| since.elapsed() < POOLER_WAIT) => {}
            Err(error) if !is_refusal(error) => {
                *silent_since = Some(Instant::now());
                self.forget();
            }
            _ => *silent_since = None,
        }
        if driver::state(&self.user).is_closed {
            self.forget();
        }
        answer
    }

    pub(crate) fn is_pooled(&self) -> bool {
        self.pooled.load(Ordering::Relaxed)
    }

    /// Changes the epoch, because an outage can have passed unseen. Returns the new epoch.
    pub(super) fn assume_outage(&self) -> u64 {
        self.connects.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// The unique part of the connection's `application_name`.
    pub(crate) fn role(&self) -> &str {
        self.role
            .get_or_init(|| format!("monitor {:08x}", uuid::Uuid::new_v4().as_fields().0))
    }

    /// Lends the connection to a listener. The monitor can still ask through it.
    #[cfg(feature = "postgres")]
    pub(crate) async fn listener(&self, timeout: Duration) -> Result<Arc<Listener>, sqlx::Error> {
        let mut slot = self.listener.lock().await;
        let pool = self.pool(timeout);
        let connecting =
            sqlx::postgres::PgListener::connect_with(pool.get_postgres_connection_pool());
        let mut connection = connecting.await.inspect_err(|_| self.forget())?;
        connection.eager_reconnect(false);
        let listener = Arc::new(Listener {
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
            .get_or_insert_with(|| single(&self.user, timeout, self))
            .clone()
    }

    /// The next question gets a new pool, with the user's options of then.
    pub(crate) fn forget(&self) {
        // An open pool would keep its socket until the answer arrives. On SQLite, the pool is the user's.
        if let Some(pool) = self
            .pool
            .lock()
            .take()
            .filter(|pool| !driver::is_sqlite(pool))
        {
            driver::close(&pool).now_or_never();
        }
    }
}

#[cfg(any(feature = "postgres", feature = "mysql"))]
fn lonely<DB: sqlx::Database>(timeout: Duration, connects: &Arc<AtomicU64>) -> PoolOptions<DB> {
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

#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql")),
    allow(unused_variables, reason = "SQLite has no network to lose")
)]
fn single(user: &DatabaseConnection, timeout: Duration, monitor: &Monitor) -> DatabaseConnection {
    match &user.inner {
        #[cfg(feature = "postgres")]
        DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
            let connect =
                driver::postgres_options(user.get_postgres_connection_pool(), monitor.role());
            let pool =
                lonely::<sqlx::Postgres>(timeout, &monitor.connects).connect_lazy_with(connect);
            sea_orm::SqlxPostgresConnector::from_sqlx_postgres_pool(pool)
        }
        #[cfg(feature = "mysql")]
        DatabaseConnectionType::SqlxMySqlPoolConnection(_) => {
            let connect = (*user.get_mysql_connection_pool().connect_options())
                .clone()
                .disable_statement_logging();
            let pool = lonely::<sqlx::MySql>(timeout, &monitor.connects).connect_lazy_with(connect);
            sea_orm::SqlxMySqlConnector::from_sqlx_mysql_pool(pool)
        }
        // A file has no network to lose.
        _ => user.clone(),
    }
}
