//! A pool of connections to PostgreSQL or MySQL that never exceeds its size, as the server counts.
//!
//! In sqlx's pool, a caller that has begun to connect ignores connections that become free, and a connection without an
//! answer cannot be replaced. SeaORM accepts only sqlx's pools, so each connection here is such a pool of size one.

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
    demand::Demand,
    driver,
    session::Sessions,
    settings::{PoolLimits, PoolRole},
    watchdog::Watchdog,
};

/// How often a waiting caller checks whether the pool should grow.
const TICK: Duration = Duration::from_millis(25);
/// On a nearly full server, a connection is spare after it has been idle for so long.
const SPARE: Duration = Duration::from_millis(250);
/// The server counts a closed connection for a moment.
const EXIT: Duration = Duration::from_millis(50);
const TIMED_OUT: DbErr = DbErr::ConnectionAcquire(ConnAcquireErr::Timeout);

pub(super) struct Pool {
    user: DatabaseConnection,
    watchdog: Arc<Watchdog>,
    /// The pool of the other role.
    other: OnceLock<Weak<Self>>,
    role: PoolRole,
    limits: PoolLimits,
    /// One permit per connection that may still be opened.
    capacity: Arc<Semaphore>,
    /// One permit per idle connection.
    available: Semaphore,
    /// Each waiting caller holds a clone.
    waiters: Arc<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last one is used first, so that the others become spare.
    idle: Vec<Connection>,
    demand: Demand,
    /// The sum of the times for which connections were taken, since spare ones were last closed.
    busy: Duration,
    connecting: usize,
    /// Whether the last attempt to connect has failed.
    is_refused: bool,
    /// How long a connection takes to open. Each time-out adds a little, in case the server has become slower.
    connect_time: Duration,
    /// The pause between two checks whether the server is full. It doubles while the server has room.
    room_check: Duration,
    /// Runs [`Pool::make_room`] after the pool has grown.
    making_room: Option<AbortOnDropHandle<()>>,
    next_attempt: Option<Instant>,
    failure: Option<(Instant, DbErr)>,
    /// Older connections are not used again.
    renewed_at: Option<Instant>,
    /// The start of the latest work that has timed out. A connection that was taken earlier can be inside its transaction.
    timed_out: Option<Instant>,
    /// The limit for idle transactions that the newest session had when it was opened.
    session_idle_limit: Option<Duration>,
}

struct Connection {
    db: DatabaseConnection,
    /// `None` behind a pooler.
    session: Option<Sessions>,
    /// The options of the user's pool that it was opened with.
    options: Arc<dyn Any + Send + Sync>,
    opened_at: Instant,
    /// When it was last taken or returned.
    used_at: Instant,
    /// `None` while it moves to the other pool.
    capacity: Option<OwnedSemaphorePermit>,
}

/// Returns a connection when it is dropped.
struct Checkout(Option<(Arc<Pool>, Connection)>);

impl Drop for Checkout {
    fn drop(&mut self) {
        if let (Some((pool, connection)), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(pool.reclaim(connection));
        }
    }
}

impl Pool {
    /// Starts one pool per [`PoolRole`]. They open no connection yet.
    pub(super) fn start_both(watchdog: &Arc<Watchdog>, limits: PoolLimits) -> [Arc<Self>; 2] {
        let [handlers, system] =
            [PoolRole::Handlers, PoolRole::System].map(|role| Self::start(watchdog, role, limits));
        let _ = handlers.other.set(Arc::downgrade(&system));
        let _ = system.other.set(Arc::downgrade(&handlers));
        [handlers, system]
    }

    fn start(watchdog: &Arc<Watchdog>, role: PoolRole, limits: PoolLimits) -> Arc<Self> {
        let user = watchdog.monitor.user.clone();
        let (closed, idle_timeout) = (driver::closed(&user), driver::state(&user).idle_timeout);
        let pool = Arc::new(Self {
            user,
            watchdog: Arc::clone(watchdog),
            other: OnceLock::new(),
            role,
            limits,
            capacity: Arc::new(Semaphore::new(limits.size(role) as usize)),
            available: Semaphore::new(0),
            waiters: Arc::default(),
            state: Mutex::default(),
        });
        let (weak, longest) = (Arc::downgrade(&pool), Periods::current().idle_connection);
        tokio::spawn(async move {
            tokio::select! {
                () = Self::close_spare(&weak, idle_timeout.unwrap_or(longest).min(longest)) => return,
                () = closed => {}
            }
            if let Some(pool) = weak.upgrade() {
                pool.watchdog.monitor.forget();
            }
            Self::close_spare(&weak, 10 * TICK).await;
        });
        pool
    }

    /// The connections that are open or being opened, and those of them that are idle.
    pub(super) fn counts(&self) -> (usize, usize) {
        let size = self.limits.size(self.role) as usize;
        (
            size - self.capacity.available_permits(),
            self.available.available_permits(),
        )
    }

    /// The most connections. Behind a pooler, the system leaves room for a [closed](super::monitor::POOLER_WAIT) connection of the monitor.
    pub(super) fn size(&self) -> usize {
        let reserved = self.role == PoolRole::System && self.watchdog.monitor.is_pooled();
        (self.limits.size(self.role) as usize - usize::from(reserved)).max(1)
    }

    pub(super) fn session_idle_limit(&self) -> Option<Duration> {
        self.state.lock().session_idle_limit
    }

    /// Lets later callers get new connections.
    pub(super) fn renew(&self) {
        self.state.lock().renewed_at = Some(Instant::now());
    }

    /// Work that began at this time is dropped without an answer.
    pub(super) fn timed_out(self: &Arc<Self>, began: Instant) {
        let mut state = self.state.lock();
        state.timed_out = state.timed_out.max(Some(began));
        // The network can have lost the idle connections, too. A full server would not replace those that still work.
        while began.elapsed() >= self.limits.statement_timeout
            && let Ok(permit) = self.available.try_acquire()
            && let Some(connection) = state.idle.pop()
        {
            permit.forget();
            tokio::spawn(Arc::clone(self).add_after(connection, "SELECT 1".to_owned()));
        }
    }

    /// A connection. It returns to the pool when the result and its transactions are dropped.
    pub(super) async fn acquire(
        self: &Arc<Self>,
    ) -> Result<(DatabaseConnection, Option<Sessions>), DbErr> {
        let since = Instant::now();
        loop {
            match self.available.try_acquire() {
                Ok(permit) => permit.forget(),
                Err(_) => self.wait(since).await?,
            }
            let idle = self.state.lock().idle.pop();
            let mut connection = idle.ok_or(TIMED_OUT)?;
            // The age counts up to `since`. Otherwise a very short lifetime would close each new connection unused.
            if self.is_outdated(&connection, since) {
                tokio::spawn(connection.close());
                continue;
            }
            connection.used_at = Instant::now();
            let (mut db, session) = (connection.db.clone(), connection.session.clone());
            let checkout = Checkout(Some((Arc::clone(self), connection)));
            // The callback is the only value of ours that SeaORM passes on to a transaction.
            db.set_metric_callback(move |_| {
                let _owned = &checkout;
            });
            return Ok((db, session));
        }
    }

    /// The user's pool can have got new options, such as a rotated password.
    fn is_outdated(&self, connection: &Connection, at: Instant) -> bool {
        let lifetime = driver::state(&self.user).max_lifetime;
        lifetime.is_some_and(|lifetime| at - connection.opened_at > lifetime)
            || Some(connection.opened_at) < self.state.lock().renewed_at
            || !Arc::ptr_eq(&connection.options, &driver::connect_options(&self.user))
    }

    fn acquire_timeout(&self) -> Duration {
        self.limits
            .acquire_timeout
            .unwrap_or_else(|| driver::state(&self.user).acquire_timeout)
    }

    /// Waits for the permit of an idle connection, which can be a returned one or a new one.
    async fn wait(self: &Arc<Self>, since: Instant) -> Result<(), DbErr> {
        let _waiting = Arc::clone(&self.waiters);
        let mut available = pin!(self.available.acquire());
        while since.elapsed() < self.acquire_timeout() {
            self.grow(since)?;
            if let Ok(permit) = timeout(TICK, &mut available).await {
                self.state.lock().demand.record(since);
                return permit.map(|permit| permit.forget()).map_err(|_| TIMED_OUT);
            }
        }
        Err(TIMED_OUT)
    }

    /// The connections that are open, without those that are being opened.
    fn established(&self) -> usize {
        let connecting = self.state.lock().connecting;
        self.counts().0.saturating_sub(connecting)
    }

    fn add_idle(&self, mut connection: Connection) {
        let mut state = self.state.lock();
        state.busy += std::mem::replace(&mut connection.used_at, Instant::now()).elapsed();
        state.idle.push(connection);
        self.available.add_permits(1);
    }
}

impl Connection {
    async fn close(self) {
        let _ = timeout(EXIT, driver::close(&self.db)).await;
        sleep(EXIT).await;
    }
}
