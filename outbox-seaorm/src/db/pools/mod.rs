//! The connections of a store. They are derived from the user's pool, so that handlers, outbox's own statements and the
//! application cannot starve each other.
//!
//! | connections | serve |
//! |---|---|
//! | the user's pool | the transactions of `bus.begin()` |
//! | the handlers' pool | the transactions of handlers |
//! | the system's pool | outbox's own statements |
//! | the [monitor] | the detection of outages, the cancellation of statements, and notifications |
//!
//! In the mode *shared*, which `share_connections` in the builder turns on, the user's pool does all of this work.

mod demand;
mod hung_session;
mod monitor;
mod pool;
mod server_limits;
mod session;
mod session_defaults;
mod settings;
#[cfg(feature = "testing")]
pub(crate) mod temporary;
mod watchdog;

use std::{
    error::Error,
    io,
    pin::{Pin, pin},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use sea_orm::{DatabaseConnection, DbErr, RuntimeErr, Statement};
use tokio::{
    sync::MutexGuard,
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

pub(crate) use self::{hung_session::HangWatch, session::SessionFilter, settings::PoolLimits};
use self::{
    monitor::Monitor,
    pool::{AcquiredConnection, ConnectionPool},
    server_limits::is_server_full,
    session_defaults::SessionDefaults,
    watchdog::{WatchOnDrop, Watchdog},
};
pub(crate) use super::pool_role::PoolRole;
use super::{
    code::Staleness,
    dialect::{Dialect, Echo},
    error::find_code,
    opaque::Opaque,
    upstream::sqlx_pool,
};
use crate::task::spawn;

/// The user's connections, the monitor, and one pool per [`PoolRole`].
pub(crate) struct Pools {
    /// The id of these pools in the table `outbox_process`. Several runtimes can use the same pools, and each has a row
    /// there. The id keeps the check of connection limits from counting the pools once per runtime.
    pub(crate) id: Uuid,
    user: Opaque<DatabaseConnection>,
    limits: PoolLimits,
    pub(crate) monitor: Opaque<Monitor>,
    pub(crate) watchdog: Arc<Watchdog>,
    /// How often the monitor had connected at the last [`ping`](Self::ping), or zero before the first one.
    epoch: AtomicU64,
    /// The pools for a database server, by role. They start at their first use, because they need a tokio runtime.
    pools: Opaque<OnceLock<[Arc<ConnectionPool>; 2]>>,
    /// The pools for SQLite, by role.
    sqlite_pools: Opaque<[OnceLock<SqlitePool>; 2]>,
    /// The queue of this process for SQLite's write lock. It is `None` for a database server.
    writer: Option<tokio::sync::Mutex<()>>,
    /// The time at which a handler last queued for `writer`.
    handlers_queued_at: Mutex<Option<Instant>>,
    /// If all statements run on the user's pool, this flag makes the next `acquire` close that pool's idle connections.
    user_pool_is_stale: AtomicBool,
    /// The time at which the connections were last replaced because they could not write.
    failed_over_at: Mutex<Option<Instant>>,
}

/// The connections of this process, including those of the user's pool.
pub(crate) struct ConnectionUsage {
    pub(crate) open: u32,
    /// The most connections that the process can need.
    pub(crate) max: u32,
}

/// A plain sqlx pool. It is enough for SQLite, which has no limit on connections and no network that could lose an answer.
struct SqlitePool {
    db: DatabaseConnection,
    /// The task that closes this pool when the user closes theirs.
    _closer: AbortOnDropHandle<()>,
}

impl SqlitePool {
    fn start(user: &DatabaseConnection, role: PoolRole, limits: &PoolLimits) -> Self {
        let db = sqlx_pool::derive(user, limits.size(role), role.name(), limits.acquire_timeout);
        let to_close = db.clone();
        let user_closed = sqlx_pool::closed(user);
        let closer = spawn(async move {
            user_closed.await;
            sqlx_pool::close(&to_close).await;
        });
        Self {
            db,
            _closer: AbortOnDropHandle::new(closer),
        }
    }
}

impl Pools {
    pub(crate) fn new(
        user: DatabaseConnection,
        dialect: &'static dyn Dialect,
        mut limits: PoolLimits,
    ) -> Self {
        // A private SQLite database in memory is visible only to the user's connection, so outbox must use that one.
        limits.shared |= sqlx_pool::is_private_memory(&user);
        let writer = sqlx_pool::is_sqlite(&user).then(tokio::sync::Mutex::default);
        let monitor = Opaque::new(Monitor::new(user.clone(), dialect, &limits));
        let watchdog = Watchdog::new(monitor.clone(), limits.statement_timeout);
        Self {
            id: Uuid::new_v4(),
            user: Opaque::new(user),
            limits,
            watchdog: Arc::new(watchdog),
            monitor,
            epoch: AtomicU64::new(0),
            pools: Opaque::new(OnceLock::new()),
            sqlite_pools: Opaque::new(Default::default()),
            writer,
            handlers_queued_at: Mutex::default(),
            user_pool_is_stale: AtomicBool::new(false),
            failed_over_at: Mutex::default(),
        }
    }

    /// Returns the pool that the user gave to the store.
    pub(crate) fn user(&self) -> &DatabaseConnection {
        &self.user
    }

    pub(super) fn dialect(&self) -> &'static dyn Dialect {
        self.monitor.dialect
    }

    /// Returns whether outbox runs all statements on the user's pool, and opens no connections. This is the mode
    /// *shared*.
    ///
    /// [`shares_sessions`](Self::shares_sessions) is a different test: it is also `true` if outbox's own connections
    /// lead to a pooler.
    pub(crate) const fn shared(&self) -> bool {
        self.limits.shared
    }

    /// Returns whether the database runs inside this process, as SQLite does.
    const fn is_embedded(&self) -> bool {
        self.writer.is_some()
    }

    /// Returns a connection for one statement or one transaction. The connection stays taken until the result and its
    /// transactions are dropped.
    pub(crate) async fn acquire(&self, role: PoolRole) -> Result<DatabaseConnection, DbErr> {
        Ok(self.acquire_with_session(role).await?.db)
    }

    /// Returns a connection as [`acquire`](Self::acquire) does, together with its session on the server.
    pub(super) async fn acquire_with_session(
        &self,
        role: PoolRole,
    ) -> Result<AcquiredConnection, DbErr> {
        // No pool can be derived from a connection that has none, such as a mock. Its statements return their own errors.
        if self.limits.shared || sqlx_pool::state(&self.user).max == 0 {
            self.close_stale_user_connections();
            return Ok(AcquiredConnection::of_sqlx_pool(&self.user));
        }
        if self.is_embedded() {
            let start = || SqlitePool::start(&self.user, role, &self.limits);
            let pool = self.sqlite_pools[role as usize].get_or_init(start);
            return Ok(AcquiredConnection::of_sqlx_pool(&pool.db));
        }
        let acquiring: BoxFuture<'_, _> = Box::pin(self.started_pools()[role as usize].acquire());
        acquiring.await
    }

    fn close_stale_user_connections(&self) {
        // SQLite's connections stay open. SQLite prepares a stale statement again automatically, and a database in memory
        // would end with its last connection.
        if self.user_pool_is_stale.swap(false, Ordering::AcqRel) && !self.is_embedded() {
            sqlx_pool::close_idle(&self.user);
        }
    }

    fn started_pools(&self) -> &[Arc<ConnectionPool>; 2] {
        self.pools
            .get_or_init(|| ConnectionPool::start_both(&self.watchdog, self.limits))
    }

    /// Returns the pool of `role`. Returns `None` on SQLite, in the mode *shared*, and before the pools have started.
    fn pool(&self, role: PoolRole) -> Option<&ConnectionPool> {
        Some(&self.pools.get()?[role as usize])
    }

    /// Returns whether outbox's connections lead to a pooler. The answer is valid after the first [`acquire`](Self::acquire).
    pub(crate) fn is_pooled(&self) -> bool {
        self.monitor.is_pooled()
    }

    /// Returns whether the server sessions that run outbox's statements also serve other clients. Outbox then cannot
    /// give a session lasting settings, or rely on a session's id to cancel a statement.
    ///
    /// That is the case if outbox uses the user's pool ([`shared`](Self::shared)), and also if its own connections lead
    /// to a pooler such as PgBouncer. It is never the case on SQLite, which has no sessions.
    pub(crate) fn shares_sessions(&self) -> bool {
        !self.is_embedded() && (self.limits.shared || self.is_pooled())
    }

    /// Returns the settings of the handlers' sessions, or `None` if they are unknown.
    pub(crate) fn session_defaults(&self) -> Option<SessionDefaults> {
        if self.shares_sessions() {
            return None;
        }
        self.pool(PoolRole::Handlers)?.session_defaults()
    }

    /// Returns the statement with which a transaction limits its own waits for locks. `None` unless outbox's sessions
    /// [also serve other clients](Self::shares_sessions), and the database has such a statement.
    ///
    /// Usually the monitor's connection cancels a statement that waits too long. But the monitor then needs a session
    /// from the same pool or pooler, and would get none if waiting transactions held them all.
    pub(crate) fn lock_timeout(&self) -> Option<String> {
        if !self.shares_sessions() {
            return None;
        }
        self.dialect()
            .sessions()?
            .default_lock_timeout(self.limits.statement_timeout)
    }

    /// Returns the [tag](watchdog) for a statement on outbox's connections: an SQL comment by which the watchdog finds
    /// an overdue statement. The tag is empty if outbox has its own sessions, because the pools then know which to
    /// cancel.
    pub(crate) fn tag(&self) -> &str {
        if self.shares_sessions() {
            &self.watchdog.tag
        } else {
            ""
        }
    }

    /// Adds the [`tag`](Self::tag) to a statement.
    pub(crate) fn tagged(&self, mut statement: Statement) -> Statement {
        statement.sql.insert_str(0, self.tag());
        statement
    }

    /// Adds the [tag](watchdog) to a statement that may run in a transaction of the user's pool. Such a statement needs
    /// the tag even if outbox has its own sessions.
    pub(crate) fn always_tagged(&self, mut statement: Statement) -> Statement {
        if !self.is_embedded() {
            statement.sql.insert_str(0, &self.watchdog.tag);
        }
        statement
    }

    /// Borrows a connection from the handlers' pool for one of outbox's own statements. Returns `None` unless all
    /// connections of the system's pool are in use, and handlers use less than half of theirs.
    ///
    /// On MySQL, the connection may have autocommit off.
    pub(crate) async fn overflow(&self) -> Option<DatabaseConnection> {
        let system = self.pool(PoolRole::System)?;
        let handlers = self.pool(PoolRole::Handlers)?;
        if system.in_use() < system.size()
            || handlers.in_use() >= self.limits.consumers as usize / 2
        {
            return None;
        }
        self.acquire(PoolRole::Handlers).await.ok()
    }

    /// Checks that the database responds on the monitor's connection. If the server has no room for that connection, a
    /// response to the system's pool is enough.
    ///
    /// Returns the monitor's *epoch*, which counts its connects. If the epoch differs between two calls, the database
    /// may have been unavailable in between.
    pub(crate) async fn ping(&self, limit: Duration) -> Result<u64, DbErr> {
        if let Err(error) = self.monitor.query(limit, "SELECT 1 LIMIT 0").await {
            // A full PostgreSQL server shows only as a time-out, because sqlx keeps trying to connect.
            let may_be_full =
                is_server_full(&error) || matches!(error, DbErr::ConnectionAcquire(_));
            if may_be_full && self.system_pool_responds(limit / 2).await {
                return Ok(self.monitor.assume_outage());
            }
            return Err(error);
        }
        let epoch = self.monitor.epoch();
        let previous_epoch = self.epoch.fetch_max(epoch, Ordering::AcqRel);
        let has_reconnected = previous_epoch != 0 && previous_epoch < epoch;
        if has_reconnected {
            // The failure that broke the monitor's connection has probably broken the pools' connections too.
            self.renew_own_pools();
        }
        Ok(epoch)
    }

    async fn system_pool_responds(&self, limit: Duration) -> bool {
        let ping = async { self.acquire(PoolRole::System).await?.ping().await };
        matches!(timeout(limit, Box::pin(ping)).await, Ok(Ok(())))
    }

    /// Returns how many connections handlers can have at the same time. If outbox runs all statements on the user's
    /// pool, handlers get half of that pool.
    pub(crate) fn handler_budget(&self) -> u32 {
        if self.limits.shared {
            (sqlx_pool::state(&self.user).max / 2).max(1)
        } else {
            self.limits.consumers
        }
    }

    /// Counts the connections that this process has, and those that it can need.
    pub(crate) fn usage(&self) -> ConnectionUsage {
        const MONITOR: u32 = 1;
        let user = sqlx_pool::state(&self.user);
        if self.limits.shared {
            return ConnectionUsage {
                open: user.open,
                max: user.max,
            };
        }
        let open = |role| {
            let open = self.pool(role).map_or(0, ConnectionPool::open);
            u32::try_from(open).unwrap_or_default()
        };
        ConnectionUsage {
            open: user.open + open(PoolRole::Handlers) + open(PoolRole::System) + MONITOR,
            max: user
                .max
                .saturating_add(self.limits.consumers + self.limits.system + MONITOR),
        }
    }

    /// Returns the configured size of the pool of `role`.
    pub(crate) const fn size(&self, role: PoolRole) -> u32 {
        self.limits.size(role)
    }

    /// Waits for this process's lock for writes to SQLite. Returns `None` at once for a database server.
    ///
    /// SQLite has one write lock. Statements that waited for it inside SQLite could take all connections, while the lock's
    /// holder needs one to read. This queue is also fair, which SQLite's lock is not.
    pub(crate) async fn writer(&self) -> Option<MutexGuard<'_, ()>> {
        match &self.writer {
            Some(writer) => Some(writer.lock().await),
            None => None,
        }
    }

    /// Returns whether the next handler must wait in the queue for SQLite's write lock, [`writer`](Self::writer()).
    ///
    /// Passing the lock to another writer takes a millisecond or more. So only one handler per `TIME_SLICE` queues,
    /// which lets the other writers continue. The remaining handlers skip the queue.
    pub(crate) fn handlers_must_queue(&self) -> bool {
        const TIME_SLICE: Duration = Duration::from_millis(100);
        let mut queued_at = self.handlers_queued_at.lock();
        let slice_is_over = queued_at.is_none_or(|at| at.elapsed() > TIME_SLICE);
        if slice_is_over {
            *queued_at = Some(Instant::now());
        }
        slice_is_over
    }

    /// Waits for `work`, and returns its output. Returns `None` if `work` has not ended within the time limit.
    ///
    /// The limit is the configured statement time-out plus `extra_time`. So `Duration::ZERO` allows exactly the
    /// statement time-out. A caller passes more if `work` also waits for something else, such as a free connection.
    ///
    /// On SQLite, the wait has no limit, because there is no network that could lose an answer.
    pub(crate) async fn bounded<T>(
        &self,
        extra_time: Duration,
        work: impl Future<Output = T> + Send,
    ) -> Option<T> {
        let limit = self.limits.statement_timeout.saturating_add(extra_time);
        self.within(limit, pin!(work)).await
    }

    /// Adds a time limit to `work` that keeps running after its caller is cancelled, such as a COMMIT. `limit` is the
    /// whole limit. With `None`, the statement time-out applies.
    ///
    /// After that time the work is dropped, which lets the pool end its statement. The pools for SQLite and the user's pool
    /// cannot end a statement, so there the work has no limit.
    pub(super) fn bounded_detached<T: 'static, F>(
        self: &Arc<Self>,
        limit: Option<Duration>,
        work: F,
    ) -> BoxFuture<'static, Result<T, DbErr>>
    where
        F: Future<Output = Result<T, DbErr>> + Send + 'static,
    {
        let mut work = work.boxed();
        if self.limits.shared || self.is_embedded() {
            return work;
        }
        let pools = Arc::clone(self);
        let limit = limit.unwrap_or(self.limits.statement_timeout);
        Box::pin(async move {
            let done = pools.within(limit, work.as_mut()).await;
            done.unwrap_or_else(|| Err(statement_timed_out()))
        })
    }

    /// Returns the watch for a transaction in `session`, if the driver can hang.
    pub(crate) fn hang_watch(&self, session: Option<SessionFilter>) -> Option<HangWatch> {
        let session = session.filter(|_| self.dialect().echo() == Some(Echo::Error))?;
        let monitor = self.monitor.clone();
        Some(HangWatch { monitor, session })
    }

    /// Returns a drop guard for the time in which a statement runs. If the caller is cancelled meanwhile, the guard
    /// tells the [watchdog](Watchdog) to look for the abandoned statement.
    ///
    /// The guard is active only if outbox runs its statements on the user's pool. Outbox's own pools notice an
    /// abandoned statement when its connection returns.
    pub(crate) fn watch_on_drop(&self) -> WatchOnDrop<'_> {
        let is_needed = self.limits.shared && !self.is_embedded();
        WatchOnDrop(is_needed.then_some(&self.watchdog))
    }

    /// Waits for `work` for at most `limit`. After a time-out, it makes the watchdog look for the abandoned statement,
    /// and keeps the pools from reusing the connections that the work may have used.
    async fn within<T>(
        &self,
        limit: Duration,
        mut work: Pin<&mut (dyn Future<Output = T> + Send)>,
    ) -> Option<T> {
        if self.is_embedded() {
            return Some(work.await);
        }
        let began = Instant::now();
        let mut on_cancel = self.watch_on_drop();
        let answer = timeout(limit, &mut work).await.ok();
        on_cancel.disarm();
        // `work` is still alive here. So the pools know of the time-out before the work's connection returns to them.
        if answer.is_none() {
            self.watchdog.watch();
            for pool in self.started_pools() {
                pool.record_timeout(began);
            }
        }
        answer
    }

    /// Returns how long the store waits for a free connection.
    pub(crate) fn acquire_timeout(&self) -> Duration {
        self.limits
            .acquire_timeout
            .unwrap_or(Duration::from_secs(30))
    }

    /// Gives later callers new connections, if the `error` of one of outbox's statements shows that the present connections
    /// would fail again.
    pub(crate) fn replace_if_stale(&self, error: &(dyn Error + 'static)) {
        match find_code(error).and_then(|code| code.staleness()) {
            Some(Staleness::Statement) => self.renew_all_pools(),
            Some(Staleness::ReadOnly) => self.fail_over(),
            None => {}
        }
    }

    /// Gives later callers new connections, if a handler's `error` shows that their prepared statements are outdated.
    ///
    /// A handler's error about a read-only server is ignored. The handler may have used another connection, such as one to
    /// a replica.
    pub(crate) fn replace_if_outdated(&self, error: &(dyn Error + 'static)) {
        if find_code(error).and_then(|code| code.staleness()) == Some(Staleness::Statement) {
            self.renew_all_pools();
        }
    }

    /// Replaces all connections, because their server has become read-only. The monitor must reach the new server too,
    /// because it cancels statements and receives notifications.
    fn fail_over(&self) {
        /// This pause limits the reconnects while no server can write.
        const PAUSE: Duration = Duration::from_secs(2);

        let mut failed_over_at = self.failed_over_at.lock();
        if failed_over_at.is_none_or(|at| at.elapsed() > PAUSE) {
            *failed_over_at = Some(Instant::now());
            self.renew_all_pools();
            self.monitor.disconnect();
        }
    }

    fn renew_all_pools(&self) {
        self.user_pool_is_stale.store(true, Ordering::Release);
        self.renew_own_pools();
    }

    fn renew_own_pools(&self) {
        for pool in self.pools.get().into_iter().flatten() {
            pool.renew();
        }
    }
}

/// Returns the error for a statement without an answer. It is an I/O error, so that callers treat it as a broken connection.
fn statement_timed_out() -> DbErr {
    let error = io::Error::new(
        io::ErrorKind::TimedOut,
        "no answer within the statement time-out",
    );
    DbErr::Conn(RuntimeErr::SqlxError(sqlx::Error::Io(error).into()))
}
