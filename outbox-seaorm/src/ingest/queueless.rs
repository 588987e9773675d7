//! The subscription of a consumer that reads only its broker, until the consumer gets a queue in the database.
//!
//! A comparison copies lost messages into a queue. A canary with order or limits also moves messages there. If the canary is then
//! removed, only the older processes are left to read that queue.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{BrokerError, ConsumerBacklog, Delivered, Subscription},
    periods::Periods,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{SeaOrm, queue::queue_row};

/// A subscription whose pulls fail once the consumer has a queue. The consumer then subscribes again, and reads both.
#[derive(Debug)]
pub(super) struct QueuelessSubscription {
    direct: Box<dyn Subscription>,
    store: SeaOrm,
    queue: String,
    opened_at: Instant,
    /// The token is cancelled when this process has filled the queue, or a count of the backlog has found it.
    has_queue: CancellationToken,
}

impl QueuelessSubscription {
    pub(super) fn new(store: &SeaOrm, consumer: &str, direct: Box<dyn Subscription>) -> Self {
        Self {
            direct,
            store: store.clone(),
            queue: store.service.qualify(consumer),
            opened_at: Instant::now(),
            has_queue: store
                .inner
                .appended
                .await_next(&store.service.qualify(consumer)),
        }
    }
}

/// Runs `pull`, unless the consumer has a queue or gets one meanwhile.
async fn until_queue(
    has_queue: &CancellationToken,
    pull: impl Future<Output = Result<Vec<Delivered>, BrokerError>>,
) -> Result<Vec<Delivered>, BrokerError> {
    let pulled = has_queue.run_until_cancelled(pull).await;
    pulled.unwrap_or_else(|| {
        let message =
            "the consumer has got a queue in the database, which this process now reads too";
        Err(BrokerError::unavailable(message))
    })
}

#[async_trait]
impl Subscription for QueuelessSubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        until_queue(&self.has_queue, self.direct.pull(demand)).await
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Vec<Delivered>, BrokerError> {
        until_queue(&self.has_queue, self.direct.pull_within(demand, within)).await
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        until_queue(&self.has_queue, self.direct.pull_waiting(demand)).await
    }

    async fn close(&mut self) -> Vec<Delivered> {
        self.direct.close().await
    }

    /// Also looks for the queue. All consumers of the process share one such query per heartbeat.
    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        let backlog = self.direct.pending();
        let recent = Instant::now().checked_sub(Periods::current().heartbeat);
        let Some(after) = recent.filter(|recent| *recent > self.opened_at) else {
            return backlog;
        };
        let store = self.store.clone();
        let queue = self.queue.clone();
        let has_queue = self.has_queue.clone();
        Box::pin(async move {
            let backlog = backlog.await;
            // Other tasks report an outage of the database.
            let found = queue_row::read_shared(&store, &queue, after, |_| Ok(())).await;
            if found.is_ok_and(|found| found.row.is_some()) {
                has_queue.cancel();
            }
            backlog
        })
    }

    fn problem(&self) -> Option<String> {
        self.direct.problem()
    }
}
