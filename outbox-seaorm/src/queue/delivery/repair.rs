//! Finds messages that nothing would deliver again, and delivers them.

use std::time::Duration;

use outbox_core::{error::StoreError, periods::Periods};
use tokio::time::{Instant, sleep};

use super::ordering;
use crate::{
    db::system_transaction::SystemTransaction,
    queue::{consumer_queue::Queue, progress, queue_row},
};

const REPAIR: &str = "deliver messages whose claims are missing";
/// How often all blocked messages are read, although the queue moves or has a dead message.
const THOROUGHLY: Duration = Duration::from_mins(10);

/// Checks the queue at the start, and then about once per minute.
pub(crate) async fn run(queue: Queue) {
    let (mut thorough, mut due) = (None, Instant::now());
    loop {
        if let Err(error) = check(&queue, due, &mut thorough).await {
            tracing::debug!(queue = %queue.name, %error, "the queue could not be checked");
        }
        let period = Periods::current().queue_repair;
        // The queues of a process are checked at slightly different times, and can still share a statement.
        due = Instant::now() + period * 19 / 20;
        sleep(period).await;
    }
}

async fn check(
    queue: &Queue,
    due: Instant,
    thorough: &mut Option<Instant>,
) -> Result<(), StoreError> {
    let progress = progress::track(queue, due).await?;
    if let Some(first) = progress.unclaimed {
        return deliver_from(queue, first).await;
    }
    // A process without `.ordered()` settles messages and does not release the next ones.
    let has_no_cause =
        queue.order.is_none() || progress.pending.ack_pending + progress.pending.blocked_keys == 0;
    if progress.blocked > 0 && (has_no_cause || thorough.is_none_or(|at| at.elapsed() > THOROUGHLY))
    {
        ordering::release_forgotten(queue).await?;
        *thorough = Some(Instant::now());
    }
    Ok(())
}

/// Treats the messages from `first` on as not delivered. The inbox drops those that are being handled.
async fn deliver_from(queue: &Queue, first: i64) -> Result<(), StoreError> {
    let store = &queue.store;
    tracing::warn!(queue = %queue.name, "rows of {} are missing; the messages are delivered again", store.tables().queue_claim);
    let tx = SystemTransaction::begin(store, REPAIR).await?;
    if let Some(mut head) = queue_row::lock(&tx, &queue.name).await? {
        head.delivered_seq = head.delivered_seq.min(first - 1);
        let sql = format!("DELETE FROM {} WHERE queue = ?", store.tables().queue_claim);
        let delete = store.sql(&sql, vec![queue.name.as_ref().into()]);
        tx.execute_all(vec![delete, head.update(store)]).await?;
    }
    tx.commit().await?;
    queue.notify();
    Ok(())
}
