//! Finds messages that would stay in their queue forever, and makes them deliverable again.
//!
//! Such a message has lost its claim to a manual `DELETE`, or is blocked behind a message that no longer exists.

use std::time::Duration;

use outbox_core::{broker::DeliveryMode, error::StoreError, periods::Periods};
use tokio::time::{Instant, sleep};

use super::stranded;
use crate::{
    db::{dialect::sql, system_transaction::SystemTransaction},
    queue::{consumer_queue::Queue, progress, queue_row},
};

const REPAIR: &str = "deliver messages whose claims are missing";
/// The search for blocked messages that have no reason to wait reads all claims. From this number of blocked messages
/// on, it runs only once per [`SEARCH_INTERVAL`], unless no running or dead message could block them.
const MANY_BLOCKED: u64 = 5_000;
const SEARCH_INTERVAL: Duration = Duration::from_mins(10);

/// Checks the queue at the start, and then about once per minute.
pub(super) async fn run(queue: Queue) {
    let mut searched_at = None;
    let mut read_after = Instant::now();
    loop {
        if let Err(error) = check(&queue, read_after, &mut searched_at).await {
            tracing::debug!(queue = %queue.name, %error, "the queue could not be checked");
        }
        let period = Periods::current().queue_repair;
        // The next check accepts a read of the queue's row from the last twentieth of the pause. So the queues of this
        // process share one query if their checks are close together.
        read_after = Instant::now() + period * 19 / 20;
        sleep(period).await;
    }
}

async fn check(
    queue: &Queue,
    read_after: Instant,
    searched_at: &mut Option<Instant>,
) -> Result<(), StoreError> {
    let progress = progress::track(queue, read_after).await?;
    if let Some(first_seq) = progress.unclaimed_seq {
        return deliver_from(queue, first_seq).await;
    }
    // Only a running or dead message of a consumer with chains is a reason for other messages to be blocked.
    let blockers = progress.backlog.ack_pending + progress.backlog.blocked_keys;
    let is_unexplained = match queue.mode {
        DeliveryMode::Plain | DeliveryMode::GlobalLimit => true,
        _ => blockers == 0,
    };
    let is_search_due = progress.blocked < MANY_BLOCKED
        || searched_at.is_none_or(|at| at.elapsed() > SEARCH_INTERVAL);
    if progress.blocked > 0 && (is_unexplained || is_search_due) {
        stranded::release(queue).await?;
        *searched_at = Some(Instant::now());
    }
    Ok(())
}

/// Deletes all claims, and marks the messages from `first_seq` on as unread. Messages that are being handled are then
/// delivered a second time, and the inbox drops those copies.
async fn deliver_from(queue: &Queue, first_seq: i64) -> Result<(), StoreError> {
    let store = &queue.store;
    let claims = &store.tables().queue_claim;
    tracing::warn!(queue = %queue.name, "rows of {claims} are missing; the messages are delivered again");
    let tx = SystemTransaction::begin(store, REPAIR).await?;
    if let Some(mut row) = queue_row::lock(&tx, &queue.name).await? {
        row.delivered_seq = row.delivered_seq.min(first_seq - 1);
        let sql = sql!("DELETE FROM {claims} WHERE queue = ${queue.name}");
        let delete = store.statement(sql);
        tx.execute_all(vec![delete, row.update(store)]).await?;
    }
    tx.commit().await?;
    queue.notify();
    Ok(())
}
