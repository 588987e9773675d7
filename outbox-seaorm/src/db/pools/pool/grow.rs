//! Adds connections to a pool. The pool opens a new one, or takes one from the other pool if the server is full.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::FutureExt;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    ConnectFailure, ConnectionPool, PoolState, PooledConnection, SPARE_AFTER, TICK, TIMED_OUT,
};
use crate::{
    db::{
        error::was_answered,
        pool_role::PoolRole,
        pools::{
            monitor::POOLER_WAIT, server_limits::is_server_full, session::SessionFilter,
            session_defaults::SessionDefaults, watchdog::MIN_CHECK_PAUSE,
        },
        upstream::{Attachment, sqlx_pool},
    },
    task::spawn,
};

/// The pause before the next attempt to connect, after an attempt that has failed or has not ended.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// Counts a running attempt to connect. As a guard, it also ends the count if a tokio runtime drops the attempt's task.
struct ConnectAttempt(Arc<ConnectionPool>);

impl Drop for ConnectAttempt {
    fn drop(&mut self) {
        self.0.state.lock().connecting -= 1;
    }
}

/// The result of an attempt to get one more connection.
enum ConnectOutcome {
    /// The server has accepted the new connection, which has this session.
    Opened(Option<SessionFilter>),
    /// The server has not accepted a new connection, so this idle one was taken from the pool of the other role.
    Taken(PooledConnection),
    TimedOut,
    Failed(DbErr),
}

impl ConnectionPool {
    /// Opens a connection in the background, if the pool has none or callers have had to wait for a while (see
    /// `ConnectionDemand`). The caller has been waiting for a connection since `since`.
    ///
    /// Fails if the pool has no connection, and an attempt to connect has failed during the caller's wait.
    pub(super) fn grow(self: &Arc<Self>, since: Instant) -> Result<(), DbErr> {
        let mut state = self.state.lock();
        let now = Instant::now();
        if let Some(failure) = &state.last_failure
            && self.is_empty(&state)
            && failure.at > since
        {
            return Err(failure.error.clone());
        }
        state.demand.record_wait(since);
        if self.should_connect(&state, now)
            && self.open() < self.size()
            && let Ok(capacity) = Arc::clone(&self.capacity).try_acquire_owned()
        {
            state.connecting += 1;
            state.next_attempt_at = Some(now + RECONNECT_PAUSE);
            // The lock is released first, because the guard takes it if the runtime drops the task at once.
            drop(state);
            let attempt = ConnectAttempt(Arc::clone(self));
            spawn(async move { attempt.0.connect(capacity).await });
        }
        Ok(())
    }

    /// Returns whether the pool has no established connection.
    fn is_empty(&self, state: &PoolState) -> bool {
        self.open() <= state.connecting
    }

    /// Decides whether a waiting caller starts another attempt to connect.
    fn should_connect(&self, state: &PoolState, now: Instant) -> bool {
        let is_only_attempt = state.connecting == 0;
        let is_due = state.next_attempt_at.is_none_or(|at| at <= now);
        if self.is_empty(state) {
            // The pool has no connection that could become free, so it connects even if the demand is not lasting.
            is_only_attempt || is_due
        } else if state.is_refused {
            // The server is probably full, so it gets one attempt at a time, with pauses.
            is_only_attempt && is_due && state.demand.is_lasting()
        } else {
            state.demand.is_lasting() && state.connecting < self.waiters.count()
        }
    }

    /// Makes one attempt to add a connection, which then holds the permit `capacity`.
    async fn connect(self: &Arc<Self>, capacity: OwnedSemaphorePermit) {
        let options = sqlx_pool::connect_options(&self.user);
        let opened_at = Instant::now();
        let db = sqlx_pool::derive(&self.user, 1, self.role.name(), self.limits.acquire_timeout);
        match self.open_or_take(&db).await {
            ConnectOutcome::Opened(session) => self.add_new(PooledConnection {
                db,
                session,
                options,
                opened_at,
                used_at: opened_at,
                capacity: Some(capacity),
                attachment: Attachment::default(),
            }),
            ConnectOutcome::Taken(mut connection) => {
                connection.capacity = Some(capacity);
                self.adopt(connection).await;
            }
            // A time-out is not recorded as a failure. That would fail all waiting callers, although those that arrived
            // later still have time for another attempt.
            ConnectOutcome::TimedOut => self.state.lock().connect_time += TICK,
            ConnectOutcome::Failed(error) => {
                let at = Instant::now();
                self.state.lock().last_failure = Some(ConnectFailure { at, error });
            }
        }
    }

    /// Opens the connection of `db`. If the server refuses it or is slow to answer, tries to take one from the other pool.
    async fn open_or_take(&self, db: &DatabaseConnection) -> ConnectOutcome {
        let is_pooled = self.monitor().is_pooled();
        let limit = if is_pooled {
            POOLER_WAIT
        } else {
            self.direct_connect_timeout()
        };
        let mut taken = None;
        // sqlx does not report that PostgreSQL is full, and keeps trying until its time-out. So the pool turns to the other
        // pool while the attempt is still running.
        let give_up = timeout(limit, async {
            while taken.is_none() {
                sleep(RECONNECT_PAUSE).await;
                if !is_pooled {
                    taken = self.take_from_other().await;
                }
            }
        });
        let opened = run_or_close(db, self.prepare(db), give_up).await;
        self.state.lock().is_refused = opened.is_err();
        if opened.as_ref().is_err_and(is_server_full) {
            taken = self.take_from_other().await;
        }
        match (taken, opened) {
            (Some(connection), _) => ConnectOutcome::Taken(connection),
            (None, Ok(session)) => ConnectOutcome::Opened(session),
            (None, Err(DbErr::ConnectionAcquire(_))) => ConnectOutcome::TimedOut,
            (None, Err(error)) => ConnectOutcome::Failed(error),
        }
    }

    /// Returns how long an attempt to connect may take if no pooler is in between.
    fn direct_connect_timeout(&self) -> Duration {
        if self.established() == 0 {
            return self.acquire_timeout();
        }
        // Several short attempts are better than a long one. Within one attempt, sqlx pauses longer after each refusal,
        // and would be late to find that a full server has room again.
        let connect_time = self.state.lock().connect_time;
        self.acquire_timeout()
            .min(RECONNECT_PAUSE + 4 * connect_time)
    }

    /// Finds the session of a new connection, and gives the session the settings of this pool.
    async fn prepare(&self, db: &DatabaseConnection) -> Result<Option<SessionFilter>, DbErr> {
        let Some(session) = SessionFilter::of_connection(self.monitor(), db).await? else {
            return Ok(None);
        };
        let sql = self.monitor().session_sql()?;
        // A connection of the system's pool can move to the handlers' pool.
        // After a refusal, the session's defaults show that nothing is prepared.
        if let Some(statements) = sql.prepare()
            && let Err(error) = db.execute_unprepared(&statements).await
            && !was_answered(&error)
        {
            return Err(error);
        }
        match self.role {
            PoolRole::System => {
                if let Some(settings) = sql.system_settings() {
                    db.execute_unprepared(settings).await?;
                }
            }
            PoolRole::Handlers => {
                if let Some(query) = sql.defaults_query() {
                    let found = SessionDefaults::read(db, query).await?;
                    let mut state = self.state.lock();
                    state.session_defaults =
                        found.map(|found| found.beside(state.session_defaults));
                }
            }
        }
        Ok(Some(session))
    }

    /// Adds a connection that has just been opened, and starts to watch whether the server is nearly full.
    fn add_new(self: &Arc<Self>, connection: PooledConnection) {
        let is_pooled = connection.session.is_none();
        self.monitor().pooled.store(is_pooled, Ordering::Relaxed);
        let mut state = self.state.lock();
        state.next_attempt_at = None;
        state.connect_time = connection.opened_at.elapsed();
        state.room_check_pause = SPARE_AFTER;
        if state
            .make_room_task
            .as_ref()
            .is_none_or(AbortOnDropHandle::is_finished)
        {
            let task = spawn(Self::make_room(Arc::downgrade(self)));
            state.make_room_task = Some(AbortOnDropHandle::new(task));
        }
        drop(state);
        self.add_idle(connection);
    }

    /// Takes an idle connection from the pool of the other role (handlers or system), if that pool can spare one.
    async fn take_from_other(&self) -> Option<PooledConnection> {
        let other = self.other.get()?.upgrade()?;
        let other_keeps = match self.role {
            // The system keeps its last connection, because the relay needs it.
            PoolRole::Handlers => 1,
            // The system takes a connection only if it has none.
            PoolRole::System if self.established() == 0 => 0,
            PoolRole::System => return None,
        };
        if other.established() <= other_keeps {
            return None;
        }
        let Ok(Ok(permit)) = timeout(RECONNECT_PAUSE, other.available.acquire()).await else {
            return None;
        };
        // The count is checked again under the lock, because several attempts can take connections at the same time.
        let mut state = other.state.lock();
        if other.open() <= state.connecting + other_keeps {
            return None;
        }
        permit.forget();
        let mut connection = state.idle.pop()?;
        connection.capacity = None;
        Some(connection)
    }

    /// Gives a connection of the other pool the settings of this pool, and adds it.
    async fn adopt(self: &Arc<Self>, connection: PooledConnection) {
        let Some(sessions) = self.monitor().dialect.sessions() else {
            return;
        };
        let session = connection
            .session
            .as_ref()
            .map(|session| session.0.as_str());
        let sql = sessions.change_role(self.role, session);
        Arc::clone(self).add_after(connection, sql).await;
    }

    /// Runs `sql` on a connection, and then adds the connection to the idle ones. Closes the connection instead if the
    /// statement fails or takes too long.
    pub(super) async fn add_after(self: Arc<Self>, mut connection: PooledConnection, sql: String) {
        connection.used_at = Instant::now();
        let db = &connection.db;
        let limit = MIN_CHECK_PAUSE.min(self.limits.statement_timeout);
        if self.stays_counted_after_close(&connection) {
            // The statement may only be waiting in the pooler, and closing the connection would free no slot there. So
            // the connection is treated like one with an abandoned statement.
            let _ = timeout(limit, db.execute_unprepared(&sql)).await;
            return self.reclaim(connection).await;
        }
        match run_or_close(db, db.execute_unprepared(&sql), sleep(limit)).await {
            Ok(_) => self.add_idle(connection),
            Err(_) => connection.close().await,
        }
    }

    /// Returns whether a pooler would keep counting this connection if it were closed during a statement.
    fn stays_counted_after_close(&self, connection: &PooledConnection) -> bool {
        let sessions = self.monitor().dialect.sessions();
        connection.session.is_none()
            && sessions.is_some_and(|sql| sql.pooler_counts_closed_clients())
    }
}

/// Runs `work` on the only connection of `db`, and waits until the connection is idle again. Closes the connection if
/// `give_up` ends first.
async fn run_or_close<T>(
    db: &DatabaseConnection,
    work: impl Future<Output = Result<T, DbErr>>,
    give_up: impl Future,
) -> Result<T, DbErr> {
    let mut work = pin!(async {
        let answer = work.await?;
        sqlx_pool::returned(db).await;
        Ok(answer)
    });
    tokio::select! {
        answer = &mut work => answer,
        _ = give_up => {
            // The sqlx pool is closed before `work` is dropped. A closed pool closes the socket, whereas an open pool would
            // wait for the answer.
            sqlx_pool::close(db).now_or_never();
            Err(TIMED_OUT)
        }
    }
}
