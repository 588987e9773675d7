//! The store's own connections, derived from the user's.

use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use outbox_core::periods::Periods;
use parking_lot::Mutex;
use sea_orm::{DatabaseConnection, DatabaseConnectionType};
#[cfg(feature = "mysql")]
use sqlx::mysql::MySqlConnectOptions;
#[cfg(feature = "postgres")]
use sqlx::postgres::PgConnectOptions;
#[cfg(feature = "sqlite")]
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions as _, pool::PoolOptions};
use tokio::{
    runtime::Handle,
    sync::MutexGuard,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

/// How long a statement waits for SQLite's only writer to end.
#[cfg(feature = "sqlite")]
const SQLITE_BUSY_TIMEOUT: Duration = Duration::from_secs(30);

const HANDLERS: &str = "handlers";

/// How many separate connections a store may open, and how long it waits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) consumers: u32,
    pub(crate) system: u32,
    pub(crate) acquire_timeout: Option<Duration>,
    pub(crate) statement_timeout: Duration,
    pub(crate) shared: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            consumers: 10,
            system: 3,
            acquire_timeout: None,
            statement_timeout: Duration::from_secs(30),
            shared: false,
        }
    }
}

/// The user's connections and two pools beside it. Those are opened when they are first needed,
/// since a pool needs a runtime.
pub(crate) struct Pools {
    user: DatabaseConnection,
    limits: Limits,
    consumers: Mutex<Option<Derived>>,
    system: Mutex<Option<Derived>>,
    writer: Option<tokio::sync::Mutex<()>>,
    /// When a handler last waited for `writer`.
    handlers_turn: Mutex<Option<Instant>>,
    abandoned: Mutex<Option<Instant>>,
    outdated: AtomicBool,
}

/// A pool and the options of the user's pool that it was derived from.
struct Derived {
    pool: DatabaseConnection,
    from: Arc<dyn Any + Send + Sync>,
    /// The end of the user's `max_lifetime`. The pool is replaced then.
    expires: Option<Instant>,
    /// How many connections were not needed since the reaper's last run.
    spare: Arc<AtomicUsize>,
    _reaper: Option<AbortOnDropHandle<()>>,
}

impl Derived {
    /// Applies the idle time-out and the lifetime without sqlx's reaper. In sqlx 0.9.0, the count of idle connections can
    /// underflow for a moment in a busy pool. A reaper that reads it then loops forever, and blocks a thread of tokio.
    fn new(
        pool: DatabaseConnection,
        user: &DatabaseConnection,
        from: Arc<dyn Any + Send + Sync>,
    ) -> Self {
        let PoolState {
            idle_timeout,
            max_lifetime,
            ..
        } = state(user);
        let longest = Periods::current().idle_connection;
        let period = idle_timeout.map_or(longest, |idle| idle.min(longest));
        let spare = Arc::new(AtomicUsize::new(0));
        let reaper = {
            let (pool, spare) = (pool.clone(), Arc::clone(&spare));
            async move {
                loop {
                    sleep(period).await;
                    close_idle(&pool, spare.swap(usize::MAX, Ordering::Relaxed));
                }
            }
        };
        // A SQLite database in memory lives as long as its last connection.
        let runtime = Handle::try_current().ok().filter(|_| !is_sqlite(user));
        let lifetime = max_lifetime.filter(|_| !is_sqlite(user));
        Self {
            pool,
            from,
            expires: lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime)),
            spare,
            _reaper: runtime.map(|runtime| AbortOnDropHandle::new(runtime.spawn(reaper))),
        }
    }

    fn is_expired(&self) -> bool {
        self.expires.is_some_and(|at| at <= Instant::now())
    }
}

impl Pools {
    pub(crate) fn new(user: DatabaseConnection, mut limits: Limits) -> Self {
        limits.shared |= is_private_memory(&user);
        let writer = is_sqlite(&user).then(tokio::sync::Mutex::default);
        Self {
            user,
            limits,
            consumers: Mutex::default(),
            system: Mutex::default(),
            writer,
            handlers_turn: Mutex::default(),
            abandoned: Mutex::default(),
            outdated: AtomicBool::new(false),
        }
    }

    /// The connections that the user gave.
    pub(crate) const fn user(&self) -> &DatabaseConnection {
        &self.user
    }

    /// Whether the user's connections serve for all.
    pub(crate) const fn shared(&self) -> bool {
        self.limits.shared
    }

    /// The handlers' connections.
    pub(crate) fn consumers(&self) -> DatabaseConnection {
        self.derived(&self.consumers, self.limits.consumers, HANDLERS)
    }

    /// The handlers' pool, if the system's pool is exhausted and handlers use less than half of theirs.
    ///
    /// On MySQL, its connections can have autocommit off. SQLite gains nothing from more connections.
    pub(crate) fn overflow(&self) -> Option<DatabaseConnection> {
        let in_use = |pool: &DatabaseConnection| {
            let PoolState { open, idle, .. } = state(pool);
            (open as usize).saturating_sub(idle)
        };
        let is_needed = !self.limits.shared
            && !is_sqlite(&self.user)
            && in_use(&self.system()) >= self.limits.system as usize;
        is_needed
            .then(|| self.consumers())
            .filter(|pool| in_use(pool) < self.limits.consumers as usize / 2)
    }

    /// How many connections handlers can have at the same time.
    pub(crate) fn handler_budget(&self) -> u32 {
        if self.limits.shared {
            (state(&self.user).max / 2).max(1)
        } else {
            self.limits.consumers
        }
    }

    /// How many connections this process has, and how many it can need. Both include the user's pool.
    pub(crate) fn usage(&self) -> (u32, u32) {
        const MONITOR: u32 = 1;
        let user = state(&self.user);
        if self.limits.shared {
            return (user.open, user.max);
        }
        let open = |slot: &Mutex<Option<Derived>>| {
            slot.lock()
                .as_ref()
                .map_or(0, |derived| state(&derived.pool).open)
        };
        (
            user.open + open(&self.consumers) + open(&self.system) + MONITOR,
            user.max
                .saturating_add(self.limits.consumers + self.limits.system + MONITOR),
        )
    }

    /// How many there are at most.
    pub(crate) const fn most_consumers(&self) -> u32 {
        self.limits.consumers
    }

    /// The connections of the relay, the attempt log, probes and pruning.
    pub(crate) fn system(&self) -> DatabaseConnection {
        self.derived(&self.system, self.limits.system, "system")
    }

    /// How many there are at most.
    pub(crate) const fn most_system(&self) -> u32 {
        self.limits.system
    }

    /// The right to write on the system's connections, or to begin a transaction on the user's. Only SQLite has just one
    /// writer: there, statements that wait for it must not take all connections, as the writer itself may be waiting for
    /// one to read. And those that wait here are served in order, which SQLite does not do.
    pub(crate) async fn writer(&self) -> Option<MutexGuard<'_, ()>> {
        match &self.writer {
            Some(writer) => Some(writer.lock().await),
            None => None,
        }
    }

    /// Whether the next handler has to wait behind the other writers of SQLite. Changing the writer takes a millisecond or
    /// more, so quick handlers keep their turn for a while.
    pub(crate) fn handlers_must_queue(&self) -> bool {
        const TIME_SLICE: Duration = Duration::from_millis(100);
        let mut turn = self.handlers_turn.lock();
        let is_over = turn.is_none_or(|since| since.elapsed() > TIME_SLICE);
        if is_over {
            *turn = Some(Instant::now());
        }
        is_over
    }

    /// Waits for `work` as long as a statement may take, and `longer`. On SQLite for ever: it has no
    /// network to lose an answer in.
    ///
    /// `None` if the answer is overdue. The connections may be dead then without the operating
    /// system knowing, on Linux for a quarter of an hour, so what comes next gets new ones.
    pub(crate) async fn bounded<T>(
        &self,
        longer: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        if self.writer.is_some() {
            return Some(work.await);
        }
        let answer = tokio::time::timeout(self.limits.statement_timeout + longer, work)
            .await
            .ok();
        if answer.is_none() {
            self.abandon();
        }
        answer
    }

    /// How long the store waits for a free connection.
    pub(crate) fn acquire_timeout(&self) -> Duration {
        self.limits
            .acquire_timeout
            .unwrap_or(Duration::from_secs(30))
    }

    /// Makes new pools for what is to come; what still runs on the old ones keeps them. Not again
    /// soon: a server that is only slow must not be flooded with connections.
    pub(crate) fn abandon(&self) {
        let mut abandoned = self.abandoned.lock();
        if self.writer.is_some()
            || abandoned.is_some_and(|at| at.elapsed() < self.limits.statement_timeout)
        {
            return;
        }
        *abandoned = Some(Instant::now());
        for slot in [&self.consumers, &self.system] {
            *slot.lock() = None;
        }
    }

    /// Gives later callers new connections: the present ones hold prepared statements that no longer fit a table, and
    /// refuse them until they are closed.
    pub(crate) fn renew(&self) {
        self.outdated.store(true, Ordering::Release);
    }

    fn renew_now(&self) {
        if self.limits.shared {
            close_idle(&self.user, usize::MAX);
        }
        for slot in [&self.consumers, &self.system] {
            *slot.lock() = None;
        }
    }

    fn derived(&self, slot: &Mutex<Option<Derived>>, size: u32, role: &str) -> DatabaseConnection {
        if self.outdated.swap(false, Ordering::AcqRel) {
            self.renew_now();
        }
        if self.limits.shared {
            return self.user.clone();
        }
        let mut slot = slot.lock();
        // The user's pool may have got new options meanwhile, such as a rotated password.
        let from = connect_options(&self.user);
        if let Some(old) =
            slot.take_if(|derived| !Arc::ptr_eq(&derived.from, &from) || derived.is_expired())
        {
            close_idle(&old.pool, usize::MAX);
        }
        let derived = slot.get_or_insert_with(|| {
            let pool = derive(&self.user, size, role, self.limits.acquire_timeout);
            Derived::new(pool, &self.user, from)
        });
        // The system's few connections stay open while any of them is used.
        let spare = match role {
            HANDLERS => state(&derived.pool).idle.saturating_sub(1),
            _ => 0,
        };
        derived.spare.fetch_min(spare, Ordering::Relaxed);
        derived.pool.clone()
    }
}

#[derive(Default)]
struct PoolState {
    open: u32,
    idle: usize,
    max: u32,
    idle_timeout: Option<Duration>,
    max_lifetime: Option<Duration>,
}

fn state(pool: &DatabaseConnection) -> PoolState {
    fn of<DB: sqlx::Database>(pool: &sqlx::Pool<DB>) -> PoolState {
        PoolState {
            open: pool.size(),
            idle: pool.num_idle(),
            max: pool.options().get_max_connections(),
            idle_timeout: pool.options().get_idle_timeout(),
            max_lifetime: pool.options().get_max_lifetime(),
        }
    }
    match &pool.inner {
        #[cfg(feature = "postgres")]
        DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
            of(pool.get_postgres_connection_pool())
        }
        #[cfg(feature = "mysql")]
        DatabaseConnectionType::SqlxMySqlPoolConnection(_) => of(pool.get_mysql_connection_pool()),
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
            of(pool.get_sqlite_connection_pool())
        }
        _ => PoolState::default(),
    }
}

/// The user's options for one of our connections. Its `application_name` is `outbox`, `role`, and the user's name.
#[cfg(feature = "postgres")]
pub(crate) fn postgres_options(user: &sqlx::PgPool, role: &str) -> PgConnectOptions {
    let options = PgConnectOptions::clone(&user.connect_options());
    let name = format!(
        "outbox {role} {}",
        options.get_application_name().unwrap_or_default()
    );
    options
        .application_name(name.trim_end())
        .disable_statement_logging()
}

/// Closes up to `count` idle connections.
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql")),
    allow(unused_variables)
)]
fn close_idle(user: &DatabaseConnection, count: usize) {
    fn close<DB: sqlx::Database>(pool: &sqlx::Pool<DB>, count: usize) {
        let mut idle: Vec<_> = std::iter::from_fn(|| pool.try_acquire())
            .take(count)
            .collect();
        for connection in &mut idle {
            connection.close_on_drop();
        }
    }
    match &user.inner {
        #[cfg(feature = "postgres")]
        DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
            close(user.get_postgres_connection_pool(), count);
        }
        #[cfg(feature = "mysql")]
        DatabaseConnectionType::SqlxMySqlPoolConnection(_) => {
            close(user.get_mysql_connection_pool(), count);
        }
        // SQLite prepares statements again automatically, and a database in memory ends with its last connection.
        _ => {}
    }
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
        // See `Derived::new`.
        .idle_timeout(None)
        .max_lifetime(None)
        .test_before_acquire(false);
    match timeout {
        Some(timeout) => options.acquire_timeout(timeout),
        None => options,
    }
}

#[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
fn derive(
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
fn connect_options(user: &DatabaseConnection) -> Arc<dyn Any + Send + Sync> {
    match &user.inner {
        #[cfg(feature = "postgres")]
        DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
            user.get_postgres_connection_pool().connect_options()
        }
        #[cfg(feature = "mysql")]
        DatabaseConnectionType::SqlxMySqlPoolConnection(_) => {
            user.get_mysql_connection_pool().connect_options()
        }
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
            user.get_sqlite_connection_pool().connect_options()
        }
        _ => Arc::new(()),
    }
}

const fn is_sqlite(user: &DatabaseConnection) -> bool {
    match &user.inner {
        #[cfg(feature = "sqlite")]
        DatabaseConnectionType::SqlxSqlitePoolConnection(_) => true,
        _ => false,
    }
}

/// Whether each connection would have a separate empty database.
fn is_private_memory(user: &DatabaseConnection) -> bool {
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
