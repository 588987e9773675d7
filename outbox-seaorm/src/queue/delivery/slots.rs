//! Counts the running messages of a queue. Each of them takes one *slot* of the consumer's limits.
//!
//! In a consumer with slots, a delivery sets the claim's `running_until` together with `due_at`, and so does each
//! heartbeat. The slot is free when the claim is deleted, when its message waits for a retry, or when that time has
//! passed. So the slots of a killed process need no clean-up.
//!
//! Only a transaction that has locked the queue's row takes slots.

use std::{collections::HashMap, time::Duration};

use outbox_core::error::StoreError;

use crate::{
    db::{
        dialect::{Fragment, padded, sql},
        system_transaction::SystemTransaction,
    },
    queue::{claims::is_running, consumer_queue::Queue},
};

/// The slots that `global_concurrency` leaves for one fetch.
#[derive(Debug, Clone, Copy)]
pub(super) struct FreeSlots {
    count: i64,
    /// The time until the first taken slot is free, if its process sends no heartbeat.
    first_expiry: Duration,
}

impl FreeSlots {
    /// Returns how many of `wanted` messages can run.
    pub(super) fn room(self, wanted: i64) -> i64 {
        self.count.clamp(0, wanted)
    }

    /// If no slot is left after `claimed` further messages, returns the time until a slot is free without a
    /// settlement.
    pub(super) fn full_for(self, claimed: usize) -> Option<Duration> {
        let claimed = i64::try_from(claimed).unwrap_or(i64::MAX);
        (claimed >= self.count).then_some(self.first_expiry)
    }
}

/// Returns the SQL after `FROM` that selects the running claims of a queue.
fn running(queue: &Queue) -> Fragment {
    let claims = &queue.store.tables().queue_claim;
    let by_running = queue.store.dialect().by_index(claims, "running");
    // `NULLIF` compares the name in a way that no index can serve. Otherwise a planner could read all claims of the
    // queue by the primary key.
    sql!(
        "{claims}{by_running} WHERE {is_running(&queue.store)} AND NULLIF(queue, ${queue.name}) IS NULL"
    )
}

/// Counts the free slots of a locked queue. Without `global_concurrency`, no statement runs.
pub(super) async fn free(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
) -> Result<FreeSlots, StoreError> {
    let mut free = FreeSlots {
        count: i64::MAX,
        first_expiry: queue.ack_wait,
    };
    let Some(limit) = queue.limits.global_concurrency else {
        return Ok(free);
    };
    let store = &queue.store;
    let since_expiry = store.age("MIN(running_until)");
    let sql =
        sql!("SELECT COUNT(*) AS taken, -{since_expiry} AS first_expiry FROM {running(queue)}");
    let counted = tx.fetch(store.statement(sql), |row| {
        free.count = i64::from(limit) - row.get::<i64>("taken")?;
        free.first_expiry = row
            .get::<Option<_>>("first_expiry")?
            .unwrap_or(queue.ack_wait);
        Ok(())
    });
    counted.await?;
    Ok(free)
}

/// Counts the running messages of `chains`. A chain without running messages is left out.
pub(super) async fn taken_in(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: &[i64],
) -> Result<HashMap<i64, u64>, StoreError> {
    if chains.is_empty() {
        return Ok(HashMap::new());
    }
    // `+ 0` keeps planners from using the index of chains, which also has all blocked claims.
    let sql = sql!(
        "SELECT chain, COUNT(*) AS taken FROM {running(queue)} \
         AND chain + 0 IN ({Fragment::list(padded(chains))}) GROUP BY chain"
    );
    let counts = tx.fetch(queue.store.statement(sql), |row| {
        Ok((row.get("chain")?, row.get("taken")?))
    });
    Ok(counts.await?.into_iter().collect())
}
