//! A pool of connections to PostgreSQL or MySQL that never exceeds its size, as the server counts.
//!
//! In sqlx's pool, a caller that has begun to connect ignores connections that become free, and a connection without an
//! answer cannot be replaced. SeaORM accepts only sqlx's pools, so each connection here is such a pool of size one.

use std::{
    any::Any,
    pin::pin,
    sync::{Arc, OnceLock, Weak, atomic::Ordering},
    time::Duration,
};

use futures_util::FutureExt;
use outbox_core::periods::Periods;
use parking_lot::Mutex;
use sea_orm::{ConnAcquireErr, ConnectionTrait, DatabaseConnection, DbBackend, DbErr};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};

use super::{
    demand::Demand,
    driver,
    monitor::POOLER_WAIT,
    session::Sessions,
    settings::{Limits, Role},
    watchdog::{self, PAUSE, Watchdog},
};
use crate::db::error::{Code, code};

/// How often a waiting caller checks whether the pool should grow.
const TICK: Duration = Duration::from_millis(25);
/// The pause before the next attempt to connect, after one that has failed or has not ended.
const RECONNECT: Duration = Duration::from_secs(1);
/// The server counts a closed connection for a moment.
const EXIT: Duration = Duration::from_millis(50);
const TIMED_OUT: DbErr = DbErr::ConnectionAcquire(ConnAcquireErr::Timeout);

pub(super) struct Pool {
    user: DatabaseConnection,
    watchdog: Arc<Watchdog>,
    /// The pool of the other role.
    other: OnceLock<Weak<Self>>,
    role: Role,
    limits: Limits,
    /// One permit per connection that may still be opened.
    capacity: Arc<Semaphore>,
    /// One permit per idle connection.
    available: Semaphore,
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
    next_attempt: Option<Instant>,
    failure: Option<(Instant, DbErr)>,
    /// Older connections are not used again.
    renewed_at: Option<Instant>,
    /// The start of the latest work that has timed out. A connection that was taken earlier can be inside its transaction.
    timed_out: Option<Instant>,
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
    capacity: OwnedSemaphorePermit,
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

/// Counts an attempt to connect, until it ends or its tokio runtime does.
struct Connecting(Arc<Pool>);

impl Drop for Connecting {
    fn drop(&mut self) {
        self.0.state.lock().connecting -= 1;
    }
}

impl Pool {
    /// Starts one pool per [`Role`]. They open no connection yet.
    pub(super) fn start_both(watchdog: &Arc<Watchdog>, limits: Limits) -> [Arc<Self>; 2] {
        let [handlers, system] =
            [Role::Handlers, Role::System].map(|role| Self::start(watchdog, role, limits));
        let _ = handlers.other.set(Arc::downgrade(&system));
        let _ = system.other.set(Arc::downgrade(&handlers));
        [handlers, system]
    }

    fn start(watchdog: &Arc<Watchdog>, role: Role, limits: Limits) -> Arc<Self> {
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
            state: Mutex::default(),
        });
        let (weak, longest) = (Arc::downgrade(&pool), Periods::current().idle_connection);
        tokio::spawn(async move {
            tokio::select! {
                () = close_spare(&weak, idle_timeout.unwrap_or(longest).min(longest)) => return,
                () = closed => {}
            }
            if let Some(pool) = weak.upgrade() {
                pool.watchdog.monitor.forget();
            }
            close_spare(&weak, 10 * TICK).await;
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

    /// The most connections. Behind a pooler, the system leaves room for a [closed](POOLER_WAIT) connection of the monitor.
    pub(super) fn size(&self) -> usize {
        let reserved = self.role == Role::System && self.watchdog.monitor.is_pooled();
        (self.limits.size(self.role) as usize - usize::from(reserved)).max(1)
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

    /// Opens a connection in the background, if the pool has none or the demand lasts.
    ///
    /// Fails if the pool has no connection, and the server has refused one after `since`.
    fn grow(self: &Arc<Self>, since: Instant) -> Result<(), DbErr> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let is_empty = self.counts().0 <= state.connecting;
        if let Some((at, error)) = &state.failure
            && is_empty
            && *at > since
        {
            return Err(error.clone());
        }
        let (is_first, is_due) = (state.connecting == 0, state.next_attempt <= Some(now));
        let is_lasting = state.demand.record(since);
        let grows = if is_empty {
            is_first || is_due
        } else {
            is_first && is_due && is_lasting
        };
        if grows && self.counts().0 < self.size() && let Ok(capacity) = Arc::clone(&self.capacity).try_acquire_owned() {
            (state.connecting, state.next_attempt) = (state.connecting + 1, Some(now + RECONNECT));
            drop(state);
            let connecting = Connecting(Arc::clone(self));
            tokio::spawn(async move { connecting.0.connect(capacity, is_first).await });
        }
        Ok(())
    }

    /// Opens a connection. If the server refuses it, the first of concurrent attempts turns to the other pool.
    async fn connect(self: &Arc<Self>, capacity: OwnedSemaphorePermit, is_first: bool) {
        let (options, opened_at) = (driver::connect_options(&self.user), Instant::now());
        let db = driver::derive(&self.user, 1, self.role.name(), self.limits.acquire_timeout);
        let (mut taken, is_pooled) = (None, self.watchdog.monitor.is_pooled());
        let limit = if is_pooled {
            POOLER_WAIT
        } else {
            self.acquire_timeout()
        };
        // sqlx does not report that PostgreSQL is full, and tries again until its time-out.
        let give_up = timeout(limit, async {
            while taken.is_none() {
                sleep(RECONNECT).await;
                if is_first && !is_pooled {
                    taken = self.take_from_other().await;
                }
            }
        });
        let opened = answer(&db, Sessions::of_connection(&db), give_up).await;
        if is_first && opened.as_ref().is_err_and(is_server_full) {
            taken = self.take_from_other().await;
        }
        if let Some(mut connection) = taken {
            connection.capacity = capacity;
            let sql = self.adoption(&connection);
            return Arc::clone(self).add_after(connection, sql).await;
        }
        match opened {
            Ok(session) => {
                self.watchdog
                    .monitor
                    .pooled
                    .store(session.is_none(), Ordering::Relaxed);
                self.state.lock().next_attempt = None;
                self.add_idle(Connection {
                    db,
                    session,
                    options,
                    opened_at,
                    used_at: opened_at,
                    capacity,
                });
            }
            // A caller that began to wait later has time for another attempt.
            Err(DbErr::ConnectionAcquire(_)) => {}
            Err(error) => self.state.lock().failure = Some((Instant::now(), error)),
        }
    }

    /// The connections that are open, without those that are being opened.
    fn established(&self) -> usize {
        let connecting = self.state.lock().connecting;
        self.counts().0.saturating_sub(connecting)
    }

    /// A connection of the other pool, if this pool has none. The system's pool keeps its last one, for the relay.
    async fn take_from_other(&self) -> Option<Connection> {
        let other = self.other.get()?.upgrade()?;
        let may_take = || {
            self.established() == 0 && other.established() > usize::from(other.role == Role::System)
        };
        if !may_take() {
            return None;
        }
        let permit = timeout(RECONNECT, other.available.acquire())
            .await
            .ok()?
            .ok()?;
        // The pools can have changed meanwhile.
        may_take().then(|| permit.forget())?;
        other.state.lock().idle.pop()
    }

    /// The statement that prepares a connection of the other pool for this one.
    fn adoption(&self, connection: &Connection) -> String {
        match (self.user.get_database_backend(), &connection.session) {
            (DbBackend::MySql, _) => "SET autocommit = 1".to_owned(),
            (_, None) => "SELECT 1".to_owned(),
            (_, Some(_)) => format!(
                "SELECT set_config('application_name', \
                   regexp_replace(current_setting('application_name'), '^outbox [a-z]+', 'outbox {}'), false)",
                self.role.name()
            ),
        }
    }

    /// Adds a connection if it runs `sql` in time, and closes it otherwise.
    async fn add_after(self: Arc<Self>, mut connection: Connection, sql: String) {
        connection.used_at = Instant::now();
        let (db, limit) = (&connection.db, PAUSE.0.min(self.limits.statement_timeout));
        if connection.session.is_none() && self.user.get_database_backend() == DbBackend::Postgres {
            // The statement can wait in the pooler, which would keep counting a closed connection.
            let _ = timeout(limit, db.execute_unprepared(&sql)).await;
            return self.reclaim(connection).await;
        }
        match answer(db, db.execute_unprepared(&sql), sleep(limit)).await {
            Ok(_) => self.add_idle(connection),
            Err(_) => connection.close().await,
        }
    }

    fn add_idle(&self, mut connection: Connection) {
        let mut state = self.state.lock();
        state.busy += std::mem::replace(&mut connection.used_at, Instant::now()).elapsed();
        state.idle.push(connection);
        self.available.add_permits(1);
    }

    /// Takes a connection back. It counts until its last statement has ended on the server.
    async fn reclaim(self: Arc<Self>, connection: Connection) {
        if timeout(PAUSE.0, driver::returned(&connection.db))
            .await
            .is_err()
        {
            // The connection is closed afterwards, because a late cancellation could hit its next statement.
            Box::pin(self.end_statement(&connection)).await;
        } else if driver::state(&connection.db).open > 0
            && self.state.lock().timed_out < Some(connection.used_at)
        {
            return self.add_idle(connection);
        }
        connection.close().await;
    }

    /// Cancels the statement of a connection. Returns when it has ended, or when the network has lost the connection.
    async fn end_statement(&self, connection: &Connection) {
        let (mut was_lost, mut first_check) = (false, None::<Instant>);
        loop {
            // A pooler serves its clients in order, so the statement began before the server answered the first check.
            let age = first_check.map(|at| at.elapsed()).unwrap_or_default();
            let any = Sessions::possibly_ours(self.user.get_database_backend(), age);
            let (session, monitor) = (connection.session.as_ref(), &self.watchdog.monitor);
            if session.is_none() {
                self.watchdog.watch();
            }
            let is_running = session.unwrap_or(&any).is_running(monitor).await;
            first_check = first_check.or(is_running.is_ok().then(Instant::now));
            // The server has nothing to do, and yet no answer arrives. At the first check, the answer can be on its way.
            let is_lost = matches!(is_running, Ok(false));
            let is_dead =
                is_lost && was_lost && connection.used_at.elapsed() > self.limits.statement_timeout;
            let done = match (is_running, session) {
                (Ok(true), Some(session)) => {
                    session.cancel(monitor, self.role == Role::Handlers).await
                }
                (Ok(false), Some(session)) if is_dead => session.terminate(monitor).await,
                (other, _) => other.map(drop),
            };
            watchdog::log(&done);
            let pause = (connection.used_at.elapsed() / 20).clamp(PAUSE.0, PAUSE.1);
            if is_dead && done.is_ok()
                || timeout(pause, driver::returned(&connection.db))
                    .await
                    .is_ok()
            {
                return;
            }
            was_lost = is_lost;
        }
    }
}

impl Connection {
    async fn close(self) {
        let _ = timeout(EXIT, driver::close(&self.db)).await;
        sleep(EXIT).await;
    }
}

/// Waits for `work` on the only connection of `db`. Closes the connection if `give_up` ends first.
async fn answer<T>(
    db: &DatabaseConnection,
    work: impl Future<Output = Result<T, DbErr>>,
    give_up: impl Future,
) -> Result<T, DbErr> {
    let mut work = pin!(async {
        let answer = work.await?;
        driver::returned(db).await;
        Ok(answer)
    });
    tokio::select! {
        answer = &mut work => answer,
        _ = give_up => {
            // When `work` is dropped, a closed pool closes the socket. An open pool would wait for the answer.
            driver::close(db).now_or_never();
            Err(TIMED_OUT)
        }
    }
}

/// Whether MySQL or PgBouncer has refused a connection because of a limit.
pub(super) fn is_server_full(error: &DbErr) -> bool {
    match code(error) {
        Some(Code::MySql(number)) => matches!(number, 1040 | 1203 | 1226),
        Some(Code::Postgres(code)) => code == "08P01",
        _ => false,
    }
}

/// Closes connections that were not needed for `idle`, until the pool is dropped.
async fn close_spare(pool: &Weak<Pool>, idle: Duration) {
    let period = (idle / 2).max(TICK);
    loop {
        sleep(period).await;
        let Some(pool) = pool.upgrade() else { return };
        let mut state = pool.state.lock();
        // Periodic statements begin together. They use all connections that are open, although one is enough.
        let busy = std::mem::take(&mut state.busy);
        let needs_one = pool.role == Role::System && busy < period / 5;
        while (needs_one && state.idle.len() > 1
            || state
                .idle
                .first()
                .is_some_and(|it| it.used_at.elapsed() > idle))
            && let Ok(permit) = pool.available.try_acquire()
        {
            permit.forget();
            tokio::spawn(state.idle.remove(0).close());
        }
    }
}
