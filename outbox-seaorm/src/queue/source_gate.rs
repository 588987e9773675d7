//! Keeps the order of keys when a service changes from another broker to the database.
//!
//! The other broker can still have earlier events of an ordered consumer. So a new leader of the relay holds back that
//! consumer's subjects until the transfer has moved those events into the queue.
//!
//! The transfer counts in its lease each time that it finds the other broker empty. The first count after the takeover can
//! be of an earlier check. The second one cannot.

use std::collections::HashMap;

use outbox_core::{
    broker::BrokerInfo,
    error::StoreError,
    store::{Process, RuntimeStore},
    subject,
};
use uuid::Uuid;

use crate::SeaOrm;

const READ: &str = "check whether ordered consumers have left their other broker";

/// The name of the lease of the transfer from `broker` into a queue. While a service changes its broker, a queue has two transfers.
pub(crate) fn transfer_lease(queue: &str, broker: &BrokerInfo) -> String {
    if !broker.is_source {
        return format!("transfer {queue}");
    }
    let id = Uuid::new_v5(&Uuid::NAMESPACE_OID, broker.to_string().as_bytes());
    format!("transfer {queue} {:08x}", id.as_fields().0)
}

/// How often the source of a transfer has had no more messages. `None` if the transfer has never had its lease.
pub(crate) async fn times_caught_up(
    store: &SeaOrm,
    lease: &str,
) -> Result<Option<i64>, StoreError> {
    let sql = format!(
        "SELECT times_caught_up FROM {} WHERE name = ?",
        store.tables().lease
    );
    let statement = store.sql(&sql, vec![lease.into()]);
    store
        .fetch_one(READ, statement, |row| row.get("times_caught_up"))
        .await
}

/// The gate of one leader.
#[derive(Debug, Default)]
pub(crate) struct SourceGate {
    is_open: bool,
    /// The counts at the takeover, by lease.
    first_counts: HashMap<String, i64>,
    /// The queues that still wait, with their subjects.
    waiting: Vec<(String, Vec<String>)>,
}

impl SourceGate {
    /// Needs no statement once all transfers have caught up.
    pub(crate) async fn refresh(&mut self, store: &SeaOrm) -> Result<(), StoreError> {
        if self.is_open {
            return Ok(());
        }
        let mut waiting = Vec::new();
        for (queue, lease, subjects) in store.processes().await?.iter().flat_map(transfers) {
            let count = times_caught_up(store, &lease).await?.unwrap_or(0);
            let first = self.first_counts.entry(lease).or_insert(count);
            // The lease's row may have been deleted.
            *first = count.min(*first);
            if count < *first + 2 {
                waiting.push((queue, subjects));
            }
        }
        (self.is_open, self.waiting) = (waiting.is_empty(), waiting);
        Ok(())
    }

    /// The consumer for which events of this subject have to wait.
    pub(crate) fn holder_of(&self, subject: &str) -> Option<&str> {
        let holds = |subjects: &[String]| {
            subjects
                .iter()
                .any(|filter| subject::matches(filter, subject))
        };
        let mut waiting = self.waiting.iter();
        waiting
            .find(|(_, subjects)| holds(subjects))
            .map(|(queue, _)| queue.as_str())
    }
}

/// The queues, leases and subjects of the ordered consumers with which a process reads another broker.
fn transfers(process: &Process) -> Vec<(String, String, Vec<String>)> {
    let description = &process.description;
    let broker = description.targets.first().map(|target| &target.broker);
    let Some(broker) = broker.filter(|broker| !broker.is_database() && process.is_live()) else {
        return Vec::new();
    };
    let ordered = description.consumers.iter().filter(|it| it.ordered);
    ordered
        .map(|consumer| {
            let queue = format!("{}.{}", process.service, consumer.name);
            let lease = transfer_lease(&queue, broker);
            (queue, lease, consumer.subjects.clone())
        })
        .collect()
}
