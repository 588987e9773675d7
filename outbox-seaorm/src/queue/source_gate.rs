//! Keeps the order of keys when a service changes from another broker to the database.
//!
//! The other broker can still have earlier events of an ordered consumer. So a new leader of the relay holds back that
//! consumer's subjects until the consumer's transfer, the task that reads the other broker, has moved those events into
//! the queue.
//!
//! Each time that the transfer finds the other broker empty, it increments a counter in its lease. The first increment
//! after the new leader's takeover can stem from a check before the takeover, when the old leader could still publish
//! to the other broker. So the gate waits for the second increment.

use std::collections::HashMap;

use outbox_core::{
    broker::BrokerInfo,
    error::StoreError,
    store::{Process, RuntimeStore},
    subject,
};
use uuid::Uuid;

use crate::{SeaOrm, db::dialect::sql};

const READ: &str = "check whether ordered consumers have left their other broker";

/// Returns the name of the lease for the transfer from `broker` into `queue`.
///
/// The name depends on the broker, because a queue has two transfers while its service changes brokers.
pub(crate) fn transfer_lease(queue: &str, broker: &BrokerInfo) -> String {
    if !broker.is_source {
        return format!("transfer {queue}");
    }
    let id = Uuid::new_v5(&Uuid::NAMESPACE_OID, broker.to_string().as_bytes());
    format!("transfer {queue} {:08x}", id.as_fields().0)
}

/// Returns how often a transfer has found its broker empty, or `None` if no process has ever held the transfer's lease.
pub(crate) async fn times_caught_up(
    store: &SeaOrm,
    lease: &str,
) -> Result<Option<i64>, StoreError> {
    let sql = sql!("SELECT times_caught_up FROM {store.tables().lease} WHERE name = ${lease}");
    let statement = store.statement(sql);
    store
        .fetch_one(READ, statement, |row| row.get("times_caught_up"))
        .await
}

/// The subjects that the relay must not yet publish into the database, because ordered consumers may have earlier
/// events of those subjects in the service's previous broker.
#[derive(Debug, Default)]
pub(crate) struct SourceGate {
    /// All transfers have caught up. An open gate never closes again.
    is_open: bool,
    /// The counter of each transfer at the takeover, by the name of its lease.
    first_counts: HashMap<String, i64>,
    unfinished: Vec<OrderedTransfer>,
}

/// A transfer that moves the messages of an ordered consumer from another broker into its queue.
#[derive(Debug)]
struct OrderedTransfer {
    queue: String,
    lease: String,
    subjects: Vec<String>,
}

impl SourceGate {
    /// Checks which transfers have caught up. Once the gate is open, this function runs no statement.
    pub(crate) async fn refresh(&mut self, store: &SeaOrm) -> Result<(), StoreError> {
        if self.is_open {
            return Ok(());
        }
        let mut unfinished = Vec::new();
        for transfer in store.processes().await?.iter().flat_map(ordered_transfers) {
            let count = times_caught_up(store, &transfer.lease).await?.unwrap_or(0);
            let first_count = self
                .first_counts
                .entry(transfer.lease.clone())
                .or_insert(count);
            // If the lease's row was deleted, its counter has begun again at zero.
            *first_count = count.min(*first_count);
            if count < *first_count + 2 {
                unfinished.push(transfer);
            }
        }
        self.is_open = unfinished.is_empty();
        self.unfinished = unfinished;
        Ok(())
    }

    /// Returns the queue for whose transfer the events of `subject` have to wait.
    pub(crate) fn holder_of(&self, subject: &str) -> Option<&str> {
        let matches = |filter: &String| subject::matches(filter, subject);
        self.unfinished
            .iter()
            .find(|transfer| transfer.subjects.iter().any(matches))
            .map(|transfer| transfer.queue.as_str())
    }
}

/// Lists the transfers of a process's ordered consumers. The list is empty unless the process is live and uses another
/// broker.
fn ordered_transfers(process: &Process) -> Vec<OrderedTransfer> {
    let description = &process.description;
    let Some(broker) = description.targets.first().map(|target| &target.broker) else {
        return Vec::new();
    };
    if broker.is_database() || !process.is_live() {
        return Vec::new();
    }
    description
        .consumers
        .iter()
        .filter(|consumer| consumer.ordered)
        .map(|consumer| {
            let queue = format!("{}.{}", process.service, consumer.name);
            OrderedTransfer {
                lease: transfer_lease(&queue, broker),
                queue,
                subjects: consumer.subjects.clone(),
            }
        })
        .collect()
}
