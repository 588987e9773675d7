//! Closes spare connections.

use std::{sync::Weak, time::Duration};

use tokio::time::{Instant, sleep};

use super::{Pool, SPARE, State, TICK};
use crate::db::pools::{PoolRole, server_limits::is_nearly_full};

impl Pool {
    /// On a nearly full server, closes spare connections at once, because other processes may wait for them. Ends when the
    /// pool has one connection left.
    pub(super) async fn make_room(pool: Weak<Self>) {
        let has_spare = |state: &State| matches!(&state.idle[..], [first, _, ..] if first.used_at.elapsed() > SPARE);
        let mut checked_at = Instant::now();
        loop {
            sleep(SPARE).await;
            let Some(pool) = pool.upgrade().filter(|pool| pool.established() > 1) else {
                return;
            };
            let is_due =
                |state: &State| has_spare(state) && checked_at.elapsed() >= state.room_check;
            if !is_due(&pool.state.lock()) {
                continue;
            }
            checked_at = Instant::now();
            if !is_nearly_full(&pool.watchdog.monitor).await {
                pool.state.lock().room_check *= 2;
                continue;
            }
            let mut state = pool.state.lock();
            while has_spare(&state)
                && let Ok(permit) = pool.available.try_acquire()
            {
                permit.forget();
                tokio::spawn(state.idle.remove(0).close());
            }
        }
    }

    /// Closes connections that were not needed for `idle`, until the pool is dropped.
    pub(super) async fn close_spare(pool: &Weak<Self>, idle: Duration) {
        let period = (idle / 2).max(TICK);
        loop {
            sleep(period).await;
            let Some(pool) = pool.upgrade() else { return };
            let mut state = pool.state.lock();
            // Periodic statements begin together. They use all connections that are open, although one is enough.
            let busy = std::mem::take(&mut state.busy);
            let needs_one = pool.role == PoolRole::System && busy < period / 5;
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
}
