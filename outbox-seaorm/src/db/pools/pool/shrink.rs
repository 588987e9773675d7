//! Closes the connections that a pool no longer needs.

use std::{sync::Weak, time::Duration};

use tokio::time::{Instant, sleep};

use super::{ConnectionPool, PoolState, SPARE_AFTER, TICK};
use crate::{
    db::{pool_role::PoolRole, pools::server_limits::is_nearly_full},
    task::spawn,
};

impl ConnectionPool {
    /// Closes spare connections early while the server is nearly full, because other processes may be waiting for a
    /// slot. Ends when the pool has at most one connection left.
    pub(super) async fn make_room(pool: Weak<Self>) {
        let mut checked_at = Instant::now();
        loop {
            sleep(SPARE_AFTER).await;
            let Some(pool) = pool.upgrade().filter(|pool| pool.established() > 1) else {
                return;
            };
            if !pool.state.lock().is_room_check_due(checked_at) {
                continue;
            }
            checked_at = Instant::now();
            if is_nearly_full(pool.monitor()).await {
                pool.close_idle_while(&mut pool.state.lock(), PoolState::has_spare);
            } else {
                pool.state.lock().room_check_pause *= 2;
            }
        }
    }

    /// Closes the connections that were not needed for `idle_timeout`. Ends when the pool is dropped.
    pub(super) async fn close_spare(pool: &Weak<Self>, idle_timeout: Duration) {
        let period = (idle_timeout / 2).max(TICK);
        loop {
            sleep(period).await;
            let Some(pool) = pool.upgrade() else { return };
            let mut state = pool.state.lock();
            // Outbox's periodic statements begin at the same moment, and so use every open connection briefly. No
            // connection would ever reach `idle_timeout`. So if the connections were rarely busy, the system's pool
            // keeps only one idle.
            let busy_time = std::mem::take(&mut state.busy_time);
            let one_is_enough = pool.role == PoolRole::System && busy_time < period / 5;
            pool.close_idle_while(&mut state, |state| {
                (one_is_enough && state.idle.len() > 1) || state.has_been_idle_for(idle_timeout)
            });
        }
    }

    /// Closes idle connections for as long as `condition` holds, the least recently used one first. The condition must
    /// imply that a connection is idle.
    fn close_idle_while(&self, state: &mut PoolState, condition: impl Fn(&PoolState) -> bool) {
        while condition(state)
            && let Ok(permit) = self.available.try_acquire()
        {
            permit.forget();
            spawn(state.idle.remove(0).close());
        }
    }
}

impl PoolState {
    /// Returns whether some connection has been idle for longer than `time`.
    fn has_been_idle_for(&self, time: Duration) -> bool {
        self.idle
            .first()
            .is_some_and(|oldest| oldest.used_at.elapsed() > time)
    }

    /// Returns whether the pool could close an idle connection on a nearly full server, and still have an idle one.
    fn has_spare(&self) -> bool {
        self.idle.len() > 1 && self.has_been_idle_for(SPARE_AFTER)
    }

    fn is_room_check_due(&self, last_check: Instant) -> bool {
        self.has_spare() && last_check.elapsed() >= self.room_check_pause
    }
}
