//! The store's own connections, derived from the user's.

mod demand;
mod driver;
mod idle_limit;
mod monitor;
mod planner;
mod pool;
pub(super) mod server_limits;
mod session;
mod settings;
#[cfg(feature = "testing")]
pub(crate) mod temporary;
mod watchdog;

use std::{
    error::Error,
    io,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sea_orm::{DatabaseConnection, DbBackend, DbErr, RuntimeErr, Statement};
use tokio::{
    sync::MutexGuard,
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

pub(crate) use self::{
    driver::is_scattered,
    planner::SESSION_FITS,
    session::Sessions,
    settings::{PoolLimits, PoolRole},
};
use self::{
    driver::{is_private_memory, is_sqlite, state},
    monitor::Monitor,
    pool::Pool,
    server_limits::is_server_full,
    watchdog::{WatchOnDrop, Watchdog},
};
use super::{code::Staleness, error::find_code};

/// The user's connections, the monitor, and one pool per [`PoolRole`]. A pool is created when it is first needed, since it
/// needs a tokio runtime.
pub(crate) struct Pools {
    /// Several runtimes can share the pools. This id keeps their connections from being counted twice.
    pub(crate) id: Uuid,
    user: DatabaseConnection,
    limits: PoolLimits,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) watchdog: Arc<Watchdog>,
    /// The monitor's epoch at the last [`ping`](Self::ping).
    epoch: AtomicU64,
    pools: OnceLock<[Arc<Pool>; 2]>,
    /// SQLite has no server and no network, so sqlx's pools are enough. Each has a task that closes it with the user's pool.
    sqlite: [OnceLock<(DatabaseConnection, AbortOnDropHandle<()>)>; 2],
    writer: Option<tokio::sync::Mutex<()>>,
    /// When a handler last waited for `writer`.
    handlers_turn: Mutex<Option<Instant>>,
    /// The idle connections of a shared pool are to be closed.
    outdated: AtomicBool,
    /// When the connections were last replaced because they could not write.
    failed_over_at: Mutex<Option<Instant>>,
}

impl Pools {
    pub(crate) fn new(user: DatabaseConnection, mut limits: PoolLimits) -> Self {
        limits.shared |= is_private_memory(&user);
        let writer = is_sqlite(&user).then(tokio::sync::Mutex::default);
        let monitor = Arc::new(Monitor::new(user.clone(), limits.shared));
        Self {
            id: Uuid::new_v4(),
            user,
            limits,
            watchdog: Arc::new(Watchdog::new(
                Arc::clone(&monitor),
                limits.statement_timeout,
            )),
            monitor,
            epoch: AtomicU64::new(0),
            pools: OnceLock::new(),
            sqlite: Default::default(),
            writer,
            handlers_turn: Mutex::default(),
            outdated: AtomicBool::new(false),
            failed_over_at: Mutex::default(),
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

    /// A connection for one statement or one transaction. Others wait for it until it is dropped.
    pub(crate) async fn acquire(&self, role: PoolRole) -> Result<DatabaseConnection, DbErr> {
        Ok(self.acquire_with_session(role).await?.0)
    }

    /// The same with the connection's session, if that serves no other client.
    pub(crate) async fn acquire_with_session(
        &self,
        role: PoolRole,
    ) -> Result<(DatabaseConnection, Option<Sessions>), DbErr> {
        let (user, limits) = (&self.user, self.limits);
        // A connection without a pool returns errors.
        if limits.shared || state(user).max == 0 {
            // SQLite prepares statements again automatically, and a database in memory ends with its last connection.
            if self.outdated.swap(false, Ordering::AcqRel) && !is_sqlite(user) {
                driver::close_idle(user);
            }
            return Ok((user.clone(), None));
        }
        if is_sqlite(user) {
            let derive = || {
                let db =
                    driver::derive(user, limits.size(role), role.name(), limits.acquire_timeout);
                let (own, closed) = (db.clone(), driver::closed(user));
                let closing = tokio::spawn(async move {
                    closed.await;
                    driver::close(&own).await;
                });
                (db, AbortOnDropHandle::new(closing))
            };
            return Ok((
                self.sqlite[role as usize].get_or_init(derive).0.clone(),
                None,
            ));
        }
        let acquiring: BoxFuture<'_, _> = Box::pin(self.started()[role as usize].acquire());
        acquiring.await
    }

    fn started(&self) -> &[Arc<Pool>; 2] {
        self.pools
            .get_or_init(|| Pool::start_both(&self.watchdog, self.limits))
    }

    /// Whether outbox's connections lead to a pooler. Known after the first [`acquire`](Self::acquire).
    pub(crate) fn is_pooled(&self) -> bool {
        self.monitor.is_pooled()
    }

    /// Whether outbox's sessions on the server also serve other clients.
    pub(crate) fn shares_sessions(&self) -> bool {
        self.writer.is_none() && (self.limits.shared || self.is_pooled())
    }

    /// The [limit for idle transactions](idle_limit) of the handlers' sessions. `None` if it is unknown.
    pub(crate) fn session_idle_limit(&self) -> Option<Duration> {
        if self.shares_sessions() {
            return None;
        }
        self.pools.get()?[PoolRole::Handlers as usize].session_idle_limit()
    }

    /// The first statement of a transaction on a shared session of PostgreSQL. It returns no row, and keeps a time-out of the role.
    ///
    /// If transactions that wait for locks had all sessions, the monitor would get none to cancel them.
    pub(crate) fn lock_timeout(&self) -> Option<String> {
        (self.shares_sessions() && self.user.get_database_backend() == DbBackend::Postgres).then(|| format!(
            "SELECT 1 WHERE CASE current_setting('lock_timeout') WHEN '0' THEN set_config('lock_timeout', '{}', true) END = ''; ",
            self.limits.statement_timeout.as_millis().min(i32::MAX as u128)
        ))
    }

    /// The [tag](watchdog) of a statement on outbox's connections. Empty if the pools can cancel it without a tag.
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

    /// The same for a statement that can run in a transaction of the user's pool.
    pub(crate) fn always_tagged(&self, mut statement: Statement) -> Statement {
        if self.writer.is_none() {
            statement.sql.insert_str(0, &self.watchdog.tag);
        }
        statement
    }

    /// The open and the idle connections of a pool. Zeros with SQLite and with shared connections.
    fn counts(&self, role: PoolRole) -> (usize, usize) {
        self.pools
            .get()
            .map_or((0, 0), |pools| pools[role as usize].counts())
    }

    /// A connection of the handlers, if the system's pool is exhausted and handlers use less than half of theirs.
    ///
    /// On MySQL, it can have autocommit off.
    pub(crate) async fn overflow(&self) -> Option<DatabaseConnection> {
        let in_use = |role| {
            let (open, idle) = self.counts(role);
            open.saturating_sub(idle)
        };
        if in_use(PoolRole::System) < self.pools.get()?[PoolRole::System as usize].size()
            || in_use(PoolRole::Handlers) >= self.limits.consumers as usize / 2
        {
            return None;
        }
        self.acquire(PoolRole::Handlers).await.ok()
    }

    /// Checks that the database responds to the monitor, and returns the monitor's epoch.
    /// If the server has no room for the monitor, the answer to the system's pool counts.
    pub(crate) async fn ping(&self, limit: Duration) -> Result<u64, DbErr> {
        if let Err(error) = self.monitor.query(limit, "SELECT 1 LIMIT 0").await {
            // A full PostgreSQL server causes a time-out.
            let may_be_full =
                is_server_full(&error) || matches!(error, DbErr::ConnectionAcquire(_));
            let ask_system = async { self.acquire(PoolRole::System).await?.ping().await };
            if !may_be_full || !matches!(timeout(limit / 2, Box::pin(ask_system)).await, Ok(Ok(())))
            {
                return Err(error);
            }
            return Ok(self.monitor.assume_outage());
        }
        let epoch = self.monitor.epoch();
        // What has broken the monitor's connection has probably broken the others.
        if (1..epoch).contains(&self.epoch.fetch_max(epoch, Ordering::AcqRel)) {
            self.renew_own();
        }
        Ok(epoch)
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
        let open = |role| u32::try_from(self.counts(role).0).unwrap_or_default();
        (
            user.open + open(PoolRole::Handlers) + open(PoolRole::System) + MONITOR,
            user.max
                .saturating_add(self.limits.consumers + self.limits.system + MONITOR),
        )
    }

    /// The most connections of a pool.
    pub(crate) const fn size(&self, role: PoolRole) -> u32 {
        self.limits.size(role)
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
    /// system knowing, on Linux for a quarter of an hour, so the idle ones are checked.
    pub(crate) async fn bounded<T>(
        &self,
        longer: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        if self.writer.is_some() {
            return Some(work.await);
        }
        self.within(
            self.limits.statement_timeout.saturating_add(longer),
            pin!(work),
        )
        .await
    }

    /// PoolLimits work that continues after its caller was cancelled, to `limit` or the statement time-out. Dropping the
    /// work lets the pool end its statement. SQLite and a shared pool cannot do that, so there the work has no limit.
    pub(crate) fn limited<T, F>(
        self: &Arc<Self>,
        limit: Option<Duration>,
        work: F,
    ) -> BoxFuture<'static, Result<T, DbErr>>
    where
        F: Future<Output = Result<T, DbErr>> + Send + 'static,
    {
        let (pools, work) = (Arc::clone(self), Box::pin(work));
        if self.limits.shared || self.writer.is_some() {
            return work;
        }
        Box::pin(async move {
            let done = pools
                .within(limit.unwrap_or(pools.limits.statement_timeout), work)
                .await;
            done.unwrap_or_else(|| {
                let error = io::Error::new(
                    io::ErrorKind::TimedOut,
                    "no answer within the statement time-out",
                );
                Err(DbErr::Conn(RuntimeErr::SqlxError(
                    sqlx::Error::Io(error).into(),
                )))
            })
        })
    }

    /// A guard for tagged statements. Our own pools notice a statement whose caller is dropped, but the user's pool does not.
    pub(crate) fn watch_on_drop(&self) -> WatchOnDrop<'_> {
        WatchOnDrop((self.limits.shared && self.writer.is_none()).then_some(&self.watchdog))
    }

    async fn within<T>(
        &self,
        limit: Duration,
        mut work: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        let began = Instant::now();
        let mut abandoned = self.watch_on_drop();
        let answer = timeout(limit, &mut work).await.ok();
        abandoned.disarm();
        // `work` is dropped afterwards, so the pool knows of the time-out when the connection returns.
        if answer.is_none() {
            self.watchdog.watch();
            for pool in self.started() {
                pool.timed_out(began);
            }
        }
        answer
    }

    /// How long the store waits for a free connection.
    pub(crate) fn acquire_timeout(&self) -> Duration {
        self.limits
            .acquire_timeout
            .unwrap_or(Duration::from_secs(30))
    }

    /// Gives later callers new connections, if `error` shows that the present ones would fail again.
    pub(crate) fn replace_if_stale(&self, error: &(dyn Error + 'static)) {
        match find_code(error).and_then(|code| code.staleness()) {
            Some(Staleness::Statement) => self.renew(),
            Some(Staleness::ReadOnly) => self.fail_over(),
            None => {}
        }
    }

    /// The same for a handler's error. It can come from any connection, so it does not show that the present ones are read-only.
    pub(crate) fn replace_if_outdated(&self, error: &(dyn Error + 'static)) {
        if find_code(error).and_then(|code| code.staleness()) == Some(Staleness::Statement) {
            self.renew();
        }
    }

    /// Replaces all connections. The monitor's is among them, because it cancels statements and receives notifications.
    fn fail_over(&self) {
        /// PoolLimits the reconnects while no server can write.
        const PAUSE: Duration = Duration::from_secs(2);

        let mut last = self.failed_over_at.lock();
        if last.is_none_or(|at| at.elapsed() > PAUSE) {
            *last = Some(Instant::now());
            self.renew();
            self.monitor.forget();
        }
    }

    fn renew(&self) {
        self.outdated.store(true, Ordering::Release);
        self.renew_own();
    }

    fn renew_own(&self) {
        for pool in self.pools.get().into_iter().flatten() {
            pool.renew();
        }
    }
}
