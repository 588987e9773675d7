//! Takes connections back, and ends their abandoned statements.
//!
//! A connection counts until its last statement has ended. If no caller waits for that statement, the monitor looks at its session:
//!
//! | the session | the pool |
//! |---|---|
//! | runs the statement | cancels it, and then closes the connection |
//! | commits | waits |
//! | is idle or gone, although no answer has arrived | ends the session, and replaces the connection |

use std::sync::Arc;

use tokio::time::{Instant, timeout};

use super::{Connection, Pool};
use crate::db::pools::{
    PoolRole, Sessions, driver,
    watchdog::{self, PAUSE},
};

impl Pool {
    /// Takes a connection back. It counts until its last statement has ended on the server.
    pub(super) async fn reclaim(self: Arc<Self>, connection: Connection) {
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
                    session
                        .cancel(monitor, self.role == PoolRole::Handlers)
                        .await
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
