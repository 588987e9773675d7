//! The subscription to a queue that a transfer fills.

use std::{fmt, future::Future, time::Duration};

use futures_util::FutureExt;
use outbox_core::broker::{
    BrokerError, ConsumerBacklog, Delivered, SourceBroker, SourceSpec, Subscription,
};

use super::{answer::answer, problems::Problems};
use crate::{
    DatabaseDelivery, DatabaseSubscription,
    ingest::{subscription::failed, transfer::Transfer},
};

/// The messages of one consumer in a [`QueuedBroker`](super::QueuedBroker).
pub struct QueuedSubscription<B> {
    pub(super) queue: DatabaseSubscription,
    /// Both are `None` for replayed dead letters, which do not come from the broker.
    pub(super) transfer: Option<Transfer>,
    pub(super) consumer: Option<(B, SourceSpec)>,
    pub(super) problems: Problems,
}

type Deliveries = Vec<Delivered<DatabaseDelivery>>;

impl<B> fmt::Debug for QueuedSubscription<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueuedSubscription")
            .field("queue", &self.queue)
            .finish_non_exhaustive()
    }
}

impl<B: SourceBroker> Subscription for QueuedSubscription<B> {
    type Handle = DatabaseDelivery;

    async fn pull(&mut self, demand: usize) -> Result<Deliveries, BrokerError> {
        tokio::select! {
            biased;
            error = failed(self.transfer.as_mut()) => Err(error),
            pulled = self.queue.pull(demand) => pulled,
        }
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Deliveries, BrokerError> {
        tokio::select! {
            biased;
            error = failed(self.transfer.as_mut()) => Err(error),
            pulled = self.queue.pull_within(demand, within) => pulled,
        }
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Deliveries, BrokerError> {
        match failed(self.transfer.as_mut()).now_or_never() {
            Some(error) => Err(error),
            None => self.queue.pull_waiting(demand).await,
        }
    }

    async fn close(&mut self) -> Deliveries {
        if let Some(transfer) = &mut self.transfer {
            transfer.stop().await;
        }
        self.queue.close().await
    }

    fn pending(
        &self,
    ) -> impl Future<Output = Result<ConsumerBacklog, BrokerError>> + Send + 'static {
        let (queue, consumer) = (self.queue.pending(), self.consumer.clone());
        let problems = self.problems.clone();
        async move {
            let mut backlog = queue.await?;
            if let Some((broker, spec)) = consumer {
                let in_broker = answer(&broker, broker.backlog(&spec)).await?;
                backlog.pending += in_broker.pending;
                problems.set_of_broker(in_broker.problem);
            }
            Ok(backlog)
        }
    }

    fn problem(&self) -> Option<String> {
        self.problems.first()
    }
}
