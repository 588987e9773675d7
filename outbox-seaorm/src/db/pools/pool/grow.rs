//! Opens connections, or takes them from the other pool.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::FutureExt;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{Connection, Pool, SPARE, TICK, TIMED_OUT};
use crate::db::pools::{
    PoolRole, Sessions, driver, idle_limit, monitor::POOLER_WAIT, planner,
    server_limits::is_server_full, watchdog::PAUSE,
};

/// The pause before the next attempt to connect, after one that has failed or has not ended.
const RECONNECT: Duration = Duration::from_secs(1);

/// Counts an attempt to connect, until it ends or its tokio runtime does.
struct Connecting(Arc<Pool>);

impl Drop for Connecting {
    fn drop(&mut self) {
        self.0.state.lock().connecting -= 1;
    }
}

impl Pool {
    /// Opens a connection in the background, if the pool has none or the demand lasts.
    ///
    /// Fails if the pool has no connection, and the server has refused one after `since`.
    pub(super) fn grow(self: &Arc<Self>, since: Instant) -> Result<(), DbErr> {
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
        } else if state.is_refused {
            is_first && is_due && is_lasting
        } else {
            is_lasting && state.connecting < Arc::strong_count(&self.waiters) - 1
        };
        if grows
            && self.counts().0 < self.size()
            && let Ok(capacity) = Arc::clone(&self.capacity).try_acquire_owned()
        {
            (state.connecting, state.next_attempt) = (state.connecting + 1, Some(now + RECONNECT));
            drop(state);
            let connecting = Connecting(Arc::clone(self));
            tokio::spawn(async move { connecting.0.connect(capacity).await });
        }
        Ok(())
    }

    /// Opens a connection. If the server refuses it, turns to the other pool.
    async fn connect(self: &Arc<Self>, capacity: OwnedSemaphorePermit) {
        let (options, opened_at) = (driver::connect_options(&self.user), Instant::now());
        let db = driver::derive(&self.user, 1, self.role.name(), self.limits.acquire_timeout);
        let (mut taken, is_pooled) = (None, self.watchdog.monitor.is_pooled());
        let limit = if is_pooled {
            POOLER_WAIT
        } else if self.established() > 0 {
            // sqlx pauses longer after each refusal, and would be late to find that the server has room again.
            self.acquire_timeout()
                .min(RECONNECT + 4 * self.state.lock().connect_time)
        } else {
            self.acquire_timeout()
        };
        // sqlx does not report that PostgreSQL is full, and tries again until its time-out.
        let give_up = timeout(limit, async {
            while taken.is_none() {
                sleep(RECONNECT).await;
                if !is_pooled {
                    taken = self.take_from_other().await;
                }
            }
        });
        let opened = answer(&db, self.prepare(&db), give_up).await;
        self.state.lock().is_refused = opened.is_err();
        if opened.as_ref().is_err_and(is_server_full) {
            taken = self.take_from_other().await;
        }
        if let Some(mut connection) = taken {
            connection.capacity = Some(capacity);
            let sql = self.adoption(&connection);
            return Arc::clone(self).add_after(connection, sql).await;
        }
        match opened {
            Ok(session) => {
                self.watchdog
                    .monitor
                    .pooled
                    .store(session.is_none(), Ordering::Relaxed);
                let mut state = self.state.lock();
                (state.next_attempt, state.connect_time) = (None, opened_at.elapsed());
                state.room_check = SPARE;
                if state
                    .making_room
                    .as_ref()
                    .is_none_or(AbortOnDropHandle::is_finished)
                {
                    state.making_room = Some(AbortOnDropHandle::new(tokio::spawn(
                        Self::make_room(Arc::downgrade(self)),
                    )));
                }
                drop(state);
                self.add_idle(Connection {
                    db,
                    session,
                    options,
                    opened_at,
                    used_at: opened_at,
                    capacity: Some(capacity),
                });
            }
            // A caller that began to wait later has time for another attempt.
            Err(DbErr::ConnectionAcquire(_)) => self.state.lock().connect_time += TICK,
            Err(error) => self.state.lock().failure = Some((Instant::now(), error)),
        }
    }

    /// Finds the session of a new connection, and gives it the settings of this pool.
    async fn prepare(&self, db: &DatabaseConnection) -> Result<Option<Sessions>, DbErr> {
        let session = Sessions::of_connection(db).await?;
        if session.is_none() || db.get_database_backend() != DbBackend::Postgres {
            return Ok(session);
        }
        match self.role {
            PoolRole::System => {
                db.execute_unprepared(planner::SET).await?;
            }
            PoolRole::Handlers => {
                let limit = idle_limit::read(db).await?;
                self.state.lock().session_idle_limit = limit;
            }
        }
        Ok(session)
    }

    /// A connection of the other pool. Handlers leave the system its last one, for the relay. The system takes only its first one.
    async fn take_from_other(&self) -> Option<Connection> {
        let other = self.other.get()?.upgrade()?;
        let kept = match self.role {
            PoolRole::Handlers => 1,
            PoolRole::System if self.established() == 0 => 0,
            PoolRole::System => return None,
        };
        if other.established() <= kept {
            return None;
        }
        let permit = timeout(RECONNECT, other.available.acquire())
            .await
            .ok()?
            .ok()?;
        // Under the lock, because several attempts can take connections at once.
        let mut state = other.state.lock();
        (other.counts().0 > state.connecting + kept).then(|| permit.forget())?;
        let mut connection = state.idle.pop()?;
        connection.capacity = None;
        Some(connection)
    }

    /// The statement that prepares a connection of the other pool for this one.
    fn adoption(&self, connection: &Connection) -> String {
        match (self.user.get_database_backend(), &connection.session) {
            (DbBackend::MySql, _) => "SET autocommit = 1".to_owned(),
            (_, None) => "SELECT 1".to_owned(),
            (_, Some(_)) => {
                let planner = match self.role {
                    PoolRole::System => planner::SET,
                    PoolRole::Handlers => planner::RESTORE,
                };
                format!(
                    "{planner}; SELECT set_config('application_name', \
                     regexp_replace(current_setting('application_name'), '^outbox [a-z]+', 'outbox {}'), false)",
                    self.role.name()
                )
            }
        }
    }

    /// Adds a connection if it runs `sql` in time, and closes it otherwise.
    pub(super) async fn add_after(self: Arc<Self>, mut connection: Connection, sql: String) {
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
