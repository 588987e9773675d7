//! Takes connections back from their callers, and ends the statements that callers have abandoned.
//!
//! A connection counts towards the pool's size until its last statement has ended on the server. If no caller waits for
//! that statement, the monitor checks the connection's session:
//!
//! | the session | the pool |
//! |---|---|
//! | runs the statement | cancels the statement, and then closes the connection |
//! | commits | waits |
//! | is idle or has ended, although no answer has arrived | ends the session, and replaces the connection |

use std::{sync::Arc, time::Duration};

use sea_orm::DbErr;
use tokio::time::{Instant, timeout};

use super::{ConnectionPool, PooledConnection};
use crate::db::{
    pools::{
        session::SessionFilter,
        watchdog::{self, MAX_CHECK_PAUSE, MIN_CHECK_PAUSE},
    },
    upstream::sqlx_pool,
};

impl ConnectionPool {
    /// Makes a connection idle when its last statement has ended, or closes the connection if it cannot be used again.
    pub(super) async fn reclaim(self: Arc<Self>, connection: PooledConnection) {
        if !connection.returns_within(MIN_CHECK_PAUSE).await {
            // The connection is closed afterwards, because a late cancellation could hit its next statement.
            Box::pin(self.end_statement(&connection)).await;
        } else if self.is_reusable(&connection) {
            return self.add_idle(connection);
        }
        connection.close().await;
    }

    /// Returns whether a returned connection is still open, and cannot be inside the transaction of work that has timed out.
    fn is_reusable(&self, connection: &PooledConnection) -> bool {
        let is_open = sqlx_pool::state(&connection.db).open > 0;
        let timed_out_work_began = self.state.lock().timed_out_work_began;
        is_open && timed_out_work_began.is_none_or(|began| began < connection.used_at)
    }

    /// Cancels the statement of a connection. Returns when the statement has ended, or when the connection has proved dead.
    async fn end_statement(&self, connection: &PooledConnection) {
        let mut was_idle = false;
        let mut first_answer_at: Option<Instant> = None;
        loop {
            if connection.session.is_none() {
                // Behind a pooler, the session is unknown. The watchdog finds the statement by its tag.
                self.watchdog.watch();
            }
            // A pooler serves its clients in order, and the statement was sent before the monitor's first check. So the
            // statement is at least as old as the answer to that check, and younger statements can be ignored.
            let least_age = first_answer_at.map(|at| at.elapsed()).unwrap_or_default();
            let is_running = self.is_running(connection, least_age).await;
            if is_running.is_ok() {
                first_answer_at.get_or_insert_with(Instant::now);
            }

            // If the session is idle and yet no answer arrives, the network has lost the connection. One such check is not
            // enough, because the answer may be on its way.
            let is_idle = matches!(is_running, Ok(false));
            let is_overdue = connection.used_at.elapsed() > self.limits.statement_timeout;
            let is_dead = is_idle && was_idle && is_overdue;
            let attempt = match (is_running, &connection.session) {
                (Ok(true), Some(session)) => session.cancel(self.monitor(), self.role).await,
                (Ok(false), Some(session)) if is_dead => session.terminate(self.monitor()).await,
                (check, _) => check.map(drop),
            };
            watchdog::log_failure(&attempt);
            if is_dead && attempt.is_ok() {
                return;
            }

            let pause = (connection.used_at.elapsed() / 20).clamp(MIN_CHECK_PAUSE, MAX_CHECK_PAUSE);
            if connection.returns_within(pause).await {
                return;
            }
            was_idle = is_idle;
        }
    }

    /// Returns whether the server may be running the connection's statement. Behind a pooler, any statement of outbox
    /// that is older than `least_age` may be that statement.
    async fn is_running(
        &self,
        connection: &PooledConnection,
        least_age: Duration,
    ) -> Result<bool, DbErr> {
        let monitor = self.monitor();
        match &connection.session {
            Some(session) => session.is_running(monitor).await,
            None => {
                let candidates = SessionFilter::possibly_ours(monitor, least_age)?;
                candidates.is_running(monitor).await
            }
        }
    }
}

impl PooledConnection {
    /// Returns whether the connection has read its last answer, or has closed, within `limit`.
    async fn returns_within(&self, limit: Duration) -> bool {
        timeout(limit, sqlx_pool::returned(&self.db)).await.is_ok()
    }
}
