//! Closes a connection whose driver waits for an answer that it has already read.
//!
//! The driver for MySQL can do that after a cancelled statement. It then sends nothing more, so only the server can close
//! the connection. The user's pool would otherwise lose the connection until the server's `wait_timeout`.

use std::{pin::pin, time::Duration};

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{monitor::Monitor, session::SessionFilter, watchdog};
use crate::{db::opaque::Opaque, task::spawn};

/// The pause before each check. One check is not enough, because a statement or its answer can be on its way.
const PAUSE: Duration = Duration::from_millis(500);

/// The session of a transaction whose driver can hang.
#[derive(Clone)]
pub(crate) struct HangWatch {
    pub(super) monitor: Opaque<Monitor>,
    pub(super) session: SessionFilter,
}

impl HangWatch {
    /// Waits for one statement, and ends the session if that stays idle meanwhile. The statement then fails.
    pub(crate) async fn run<T>(&self, statement: impl Future<Output = T>) -> T {
        let mut statement = pin!(statement);
        if let Ok(answer) = timeout(PAUSE, &mut statement).await {
            return answer;
        }
        // The checks have their own task. A caller that pauses or drops this future would block or break the monitor's
        // connection.
        let answered = CancellationToken::new();
        spawn(self.clone().end_if_idle(answered.clone()));
        let _answered = answered.drop_guard();
        statement.await
    }

    async fn end_if_idle(self, answered: CancellationToken) {
        let mut was_idle = false;
        while !answered.is_cancelled() {
            let is_idle = matches!(self.session.is_running(&self.monitor).await, Ok(false));
            if is_idle && was_idle && !answered.is_cancelled() {
                watchdog::log_failure(&self.session.terminate(&self.monitor).await);
            }
            was_idle = is_idle;
            sleep(PAUSE).await;
        }
    }
}

impl std::fmt::Debug for HangWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.session.fmt(f)
    }
}
