//! A pool of connections to PostgreSQL or MySQL that never exceeds its size, as the server counts it.
//!
//! sqlx's pool is not enough for two reasons. A caller that has begun to connect ignores connections that become free,
//! and a connection that gets no answer cannot be replaced. But SeaORM accepts only sqlx's pools, so each connection here
//! is a sqlx pool of size one.
//!
//! A connection counts towards the pool's size in each of its states:
//!
//! | state | the connection | next state |
//! |---|---|---|
//! | connecting | is being opened, or taken from the other pool ([`grow`]) | idle |
//! | idle | waits for a caller | taken; closing, if it is outdated or spare ([`shrink`]) |
//! | taken | belongs to a caller, or to the caller's transaction | returning |
//! | returning | may still be running an abandoned statement ([`reclaim`]) | idle, closing |
//! | closing | may still be counted by the server | |

mod grow;
mod reclaim;
mod shrink;

use std::{
    any::Any,
    pin::pin,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use outbox_core::periods::Periods;
use parking_lot::Mutex;
use sea_orm::{ConnAcquireErr, DatabaseConnection, DbErr};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    demand::ConnectionDemand, monitor::Monitor, session::SessionFilter,
    session_defaults::SessionDefaults, settings::PoolLimits, watchdog::Watchdog,
};
use crate::{
    db::{
        pool_role::PoolRole,
        upstream::{Attachment, sqlx_pool},
    },
    task::{detach, spawn},
};

/// The interval at which a waiting caller checks whether the pool should grow.
const TICK: Duration = Duration::from_millis(25);
/// If the server is near its limit on connections, the pool may close a connection that has been idle for this time.
const SPARE_AFTER: Duration = Duration::from_millis(250);
/// The time for which the server may still count a connection that the client has closed.
const CLOSE_GRACE: Duration = Duration::from_millis(50);
const TIMED_OUT: DbErr = DbErr::ConnectionAcquire(ConnAcquireErr::Timeout);

pub(super) struct ConnectionPool {
    user: DatabaseConnection,
    watchdog: Arc<Watchdog>,
    /// The pool of the other role.
    other: OnceLock<Weak<Self>>,
    role: PoolRole,
    limits: PoolLimits,
    /// This semaphore has one permit per connection that may still be opened.
    capacity: Arc<Semaphore>,
    /// This semaphore has one permit per idle connection.
    available: Semaphore,
    waiters: WaitingCallers,
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    /// The idle connections, with the most recently used one last. Callers take the last one, so that the others stay
    /// idle long enough to be closed.
    idle: Vec<PooledConnection>,
    demand: ConnectionDemand,
    /// The total time for which callers have held connections since `close_spare` last ran.
    busy_time: Duration,
    /// The number of attempts to connect that are running.
    connecting: usize,
    /// This is `true` if the last attempt to connect has failed.
    is_refused: bool,
    /// The time that a connection takes to open. Each time-out adds a little, in case the server has become slower.
    connect_time: Duration,
    /// The pause between two checks whether the server is nearly full. It doubles while the server has room.
    room_check_pause: Duration,
    /// The task that runs [`ConnectionPool::make_room`] after the pool has grown.
    make_room_task: Option<AbortOnDropHandle<()>>,
    /// The earliest time of another attempt to connect, if the last attempt has failed or is still running.
    next_attempt_at: Option<Instant>,
    last_failure: Option<ConnectFailure>,
    /// Connections that were opened before this time are not used again.
    renewed_at: Option<Instant>,
    /// The start of the latest work that has timed out. A connection that was taken before this time is not used again,
    /// because it may still be inside that work's transaction.
    timed_out_work_began: Option<Instant>,
    session_defaults: Option<SessionDefaults>,
}

/// An attempt to connect that has ended with an error other than a time-out.
struct ConnectFailure {
    at: Instant,
    error: DbErr,
}

/// Counts the callers that wait for a connection.
#[derive(Default)]
struct WaitingCallers(Arc<()>);

impl WaitingCallers {
    /// Counts one more caller, until the result is dropped.
    fn enter(&self) -> Arc<()> {
        Arc::clone(&self.0)
    }

    fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

struct PooledConnection {
    /// The sqlx pool that holds this one connection.
    db: DatabaseConnection,
    /// The connection's session on the server. It is `None` behind a pooler.
    session: Option<SessionFilter>,
    /// The options that the user's pool had when the connection was opened.
    options: Arc<dyn Any + Send + Sync>,
    opened_at: Instant,
    /// The time at which the connection was last taken or returned.
    used_at: Instant,
    /// This permit counts the connection towards its pool's size. It is `None` while the connection moves to the other pool.
    capacity: Option<OwnedSemaphorePermit>,
    /// This ties a [`Checkout`] to the `DatabaseConnection` that a caller gets. The connection so returns to the pool
    /// when the caller has dropped that value and all its transactions.
    attachment: Attachment,
}

/// A connection as its caller gets it.
pub(in crate::db) struct AcquiredConnection {
    pub(in crate::db) db: DatabaseConnection,
    /// The connection's session on the server. It is `None` unless the session serves only this connection.
    pub(in crate::db) session: Option<SessionFilter>,
    /// This shows whether the pool still counts the connection as taken. It is `None` if sqlx manages the connection.
    pub(in crate::db) attachment: Option<Attachment>,
}

impl AcquiredConnection {
    /// Wraps a whole sqlx pool, which chooses a connection for each statement or transaction.
    pub(super) fn of_sqlx_pool(db: &DatabaseConnection) -> Self {
        Self {
            db: db.clone(),
            session: None,
            attachment: None,
        }
    }
}

/// Returns a taken connection to its pool when it is dropped.
struct Checkout {
    pool: Arc<ConnectionPool>,
    /// This is `None` only during the drop.
    connection: Option<PooledConnection>,
}

impl Drop for Checkout {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take()
            && let Ok(runtime) = Handle::try_current()
        {
            detach(&runtime, Arc::clone(&self.pool).reclaim(connection));
        }
    }
}

impl ConnectionPool {
    /// Starts one pool per [`PoolRole`]. The pools open no connection yet.
    pub(super) fn start_both(watchdog: &Arc<Watchdog>, limits: PoolLimits) -> [Arc<Self>; 2] {
        let handlers = Self::start(watchdog, PoolRole::Handlers, limits);
        let system = Self::start(watchdog, PoolRole::System, limits);
        let _ = handlers.other.set(Arc::downgrade(&system));
        let _ = system.other.set(Arc::downgrade(&handlers));
        [handlers, system]
    }

    fn start(watchdog: &Arc<Watchdog>, role: PoolRole, limits: PoolLimits) -> Arc<Self> {
        let user = watchdog.monitor.user.clone();
        let user_closed = sqlx_pool::closed(&user);
        let longest_idle = Periods::current().idle_connection;
        let users_idle_timeout = sqlx_pool::state(&user).idle_timeout;
        let idle_timeout = users_idle_timeout.unwrap_or(longest_idle).min(longest_idle);
        let pool = Arc::new(Self {
            user,
            watchdog: Arc::clone(watchdog),
            other: OnceLock::new(),
            role,
            limits,
            capacity: Arc::new(Semaphore::new(limits.size(role) as usize)),
            available: Semaphore::new(0),
            waiters: WaitingCallers::default(),
            state: Mutex::default(),
        });
        spawn(Self::maintain(
            Arc::downgrade(&pool),
            idle_timeout,
            user_closed,
        ));
        pool
    }

    /// Closes spare connections until the pool is dropped.
    async fn maintain(
        pool: Weak<Self>,
        idle_timeout: Duration,
        user_closed: impl Future<Output = ()>,
    ) {
        tokio::select! {
            () = Self::close_spare(&pool, idle_timeout) => return,
            () = user_closed => {}
        }
        // A user who has closed their pool expects outbox's connections to close too. The pool still serves callers, and
        // keeps a connection only for a moment.
        if let Some(pool) = pool.upgrade() {
            pool.monitor().disconnect();
        }
        Self::close_spare(&pool, 10 * TICK).await;
    }

    fn monitor(&self) -> &Monitor {
        &self.watchdog.monitor
    }

    /// Returns the number of connections in any state, including those that are being opened.
    pub(super) fn open(&self) -> usize {
        self.limits.size(self.role) as usize - self.capacity.available_permits()
    }

    /// Returns the number of connections that are not idle.
    pub(super) fn in_use(&self) -> usize {
        self.open()
            .saturating_sub(self.available.available_permits())
    }

    /// Returns the number of connections, not counting those that are still being opened.
    fn established(&self) -> usize {
        let connecting = self.state.lock().connecting;
        self.open().saturating_sub(connecting)
    }

    /// Returns how many connections the pool may have.
    pub(super) fn size(&self) -> usize {
        let mut size = self.limits.size(self.role) as usize;
        if self.role == PoolRole::System && self.monitor().is_pooled() {
            // A pooler can keep counting a connection that the monitor has closed, while the monitor opens a new one.
            // The system's pool gives up one slot, so that the process stays within its total.
            size -= 1;
        }
        size.max(1)
    }

    pub(super) fn session_defaults(&self) -> Option<SessionDefaults> {
        self.state.lock().session_defaults
    }

    /// Marks all present connections as outdated, so that later callers get new ones.
    pub(super) fn renew(&self) {
        self.state.lock().renewed_at = Some(Instant::now());
    }

    /// Records that work which started at `began` has got no answer in time, and is about to be dropped.
    pub(super) fn record_timeout(self: &Arc<Self>, began: Instant) {
        let mut state = self.state.lock();
        state.timed_out_work_began = state.timed_out_work_began.max(Some(began));
        // The network may have lost the idle connections too, and the operating system can take a quarter of an hour to
        // notice. So each idle connection runs a test query. Closing them all would be simpler, but a full server would
        // refuse the replacements.
        while began.elapsed() >= self.limits.statement_timeout
            && let Ok(permit) = self.available.try_acquire()
            && let Some(connection) = state.idle.pop()
        {
            permit.forget();
            spawn(Arc::clone(self).add_after(connection, "SELECT 1".to_owned()));
        }
    }

    /// Takes a connection. It returns to the pool when the result's `db` and all its transactions are dropped.
    pub(super) async fn acquire(self: &Arc<Self>) -> Result<AcquiredConnection, DbErr> {
        let since = Instant::now();
        loop {
            match self.available.try_acquire() {
                Ok(permit) => permit.forget(),
                Err(_) => self.wait_for_idle(since).await?,
            }
            let idle = self.state.lock().idle.pop();
            let connection = idle.ok_or(TIMED_OUT)?;
            // The age is measured at the start of this call. Otherwise a very short lifetime would close each new
            // connection before its first use.
            if !self.is_outdated(&connection, since) {
                return Ok(self.check_out(connection));
            }
            spawn(connection.close());
        }
    }

    fn check_out(self: &Arc<Self>, mut connection: PooledConnection) -> AcquiredConnection {
        connection.used_at = Instant::now();
        let mut db = connection.db.clone();
        let session = connection.session.clone();
        let attachment = connection.attachment.clone();
        let checkout = Checkout {
            pool: Arc::clone(self),
            connection: Some(connection),
        };
        attachment.attach(&mut db, checkout);
        AcquiredConnection {
            db,
            session,
            attachment: Some(attachment),
        }
    }

    /// Returns whether a connection is too old at the time `at`, or was opened before a [`renew`](Self::renew), or has
    /// options that the user has replaced since, for example to rotate a password.
    fn is_outdated(&self, connection: &PooledConnection, at: Instant) -> bool {
        let lifetime = sqlx_pool::state(&self.user).max_lifetime;
        let renewed_at = self.state.lock().renewed_at;
        lifetime.is_some_and(|lifetime| at - connection.opened_at > lifetime)
            || renewed_at.is_some_and(|renewed_at| connection.opened_at < renewed_at)
            || !Arc::ptr_eq(&connection.options, &sqlx_pool::connect_options(&self.user))
    }

    fn acquire_timeout(&self) -> Duration {
        self.limits
            .acquire_timeout
            .unwrap_or_else(|| sqlx_pool::state(&self.user).acquire_timeout)
    }

    /// Waits for the permit of an idle connection, and lets the pool grow meanwhile. The caller gets the first connection
    /// that becomes idle, whether that is a returned one or a new one.
    async fn wait_for_idle(self: &Arc<Self>, since: Instant) -> Result<(), DbErr> {
        let _waiting = self.waiters.enter();
        let mut available = pin!(self.available.acquire());
        while since.elapsed() < self.acquire_timeout() {
            self.grow(since)?;
            if let Ok(permit) = timeout(TICK, &mut available).await {
                self.state.lock().demand.record_wait(since);
                return permit.map(|permit| permit.forget()).map_err(|_| TIMED_OUT);
            }
        }
        Err(TIMED_OUT)
    }

    fn add_idle(&self, mut connection: PooledConnection) {
        let mut state = self.state.lock();
        state.busy_time += connection.used_at.elapsed();
        connection.used_at = Instant::now();
        state.idle.push(connection);
        self.available.add_permits(1);
    }
}

impl PooledConnection {
    /// Closes the connection, and keeps its slot in the pool until the server has probably stopped counting it.
    async fn close(self) {
        let _ = timeout(CLOSE_GRACE, sqlx_pool::close(&self.db)).await;
        sleep(CLOSE_GRACE).await;
    }
}
