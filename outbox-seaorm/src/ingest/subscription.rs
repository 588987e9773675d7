//! The subscription of a consumer that may be ordered.

use std::{future::Future, time::Duration};

use futures_util::{FutureExt, future::OptionFuture};
use outbox_core::broker::{BrokerError, ConsumerBacklog, Delivered, DeliveryHandle, Subscription};

use super::transfer::Transfer;
use crate::{DatabaseDelivery, DatabaseSubscription};

/// The messages of one consumer in an [`OrderedBroker`](super::OrderedBroker).
#[derive(Debug)]
pub struct OrderedSubscription<S: Subscription> {
    pub(super) broker: S,
    /// The handlers get no messages from `broker`. It only counts what the transfer has not moved yet.
    pub(super) is_ordered: bool,
    /// The consumer's queue in the database, if it has one.
    pub(super) queue: Option<DatabaseSubscription>,
    /// Moves messages from the broker into the queue.
    pub(super) transfer: Option<Transfer>,
}

/// Settles a delivery of an [`OrderedBroker`](super::OrderedBroker).
#[derive(Debug)]
pub struct OrderedDelivery<H>(Handle<H>);

#[derive(Debug)]
enum Handle<H> {
    Direct(H),
    Queue(DatabaseDelivery),
}

type Deliveries<S> = Vec<Delivered<OrderedDelivery<<S as Subscription>::Handle>>>;

impl<S: Subscription> OrderedSubscription<S> {
    /// Messages of the broker, and what is left in the queue.
    pub(super) const fn direct(broker: S, queue: Option<DatabaseSubscription>) -> Self {
        Self {
            broker,
            is_ordered: false,
            queue,
            transfer: None,
        }
    }

    /// Runs the transfer in the background. Returns its error if it has failed.
    fn poll_transfer(&mut self) -> Result<(), BrokerError> {
        failed(self.transfer.as_mut())
            .now_or_never()
            .map_or(Ok(()), Err)
    }

    /// The messages that wait in the queue now.
    async fn waiting_in_queue(&mut self, demand: usize) -> Result<Deliveries<S>, BrokerError> {
        self.poll_transfer()?;
        match &mut self.queue {
            Some(queue) => Ok(wrap(queue.pull_waiting(demand).await?, Handle::Queue)),
            None => Ok(Vec::new()),
        }
    }
}

pub(super) async fn failed(transfer: Option<&mut Transfer>) -> BrokerError {
    match transfer {
        Some(transfer) => transfer.failed().await,
        None => std::future::pending().await,
    }
}

fn wrap<H, I>(
    deliveries: Vec<Delivered<H>>,
    handle: fn(H) -> Handle<I>,
) -> Vec<Delivered<OrderedDelivery<I>>> {
    let wrap = |delivered: Delivered<H>| delivered.map_handle(|it| OrderedDelivery(handle(it)));
    deliveries.into_iter().map(wrap).collect()
}

impl<S: Subscription> Subscription for OrderedSubscription<S> {
    type Handle = OrderedDelivery<S::Handle>;

    async fn pull(&mut self, demand: usize) -> Result<Deliveries<S>, BrokerError> {
        let Some(queue) = &mut self.queue else {
            return Ok(wrap(self.broker.pull(demand).await?, Handle::Direct));
        };
        tokio::select! {
            pulled = queue.pull(demand) => Ok(wrap(pulled?, Handle::Queue)),
            pulled = self.broker.pull(demand), if !self.is_ordered => Ok(wrap(pulled?, Handle::Direct)),
            error = failed(self.transfer.as_mut()) => Err(error),
        }
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Deliveries<S>, BrokerError> {
        if let Some(queue) = self.queue.as_mut().filter(|_| self.is_ordered) {
            return tokio::select! {
                pulled = queue.pull_within(demand, within) => Ok(wrap(pulled?, Handle::Queue)),
                error = failed(self.transfer.as_mut()) => Err(error),
            };
        }
        let waiting = self.waiting_in_queue(demand).await?;
        if !waiting.is_empty() {
            return Ok(waiting);
        }
        Ok(wrap(
            self.broker.pull_within(demand, within).await?,
            Handle::Direct,
        ))
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Deliveries<S>, BrokerError> {
        let waiting = self.waiting_in_queue(demand).await?;
        if self.is_ordered || !waiting.is_empty() {
            return Ok(waiting);
        }
        Ok(wrap(
            self.broker.pull_waiting(demand).await?,
            Handle::Direct,
        ))
    }

    async fn close(&mut self) -> Deliveries<S> {
        // Together, so that a slow broker does not keep the transfer from releasing its lease.
        let stopping = OptionFuture::from(self.transfer.as_mut().map(Transfer::stop));
        let (rest, _) = tokio::join!(self.broker.close(), stopping);
        let mut rest = wrap(rest, Handle::Direct);
        if let Some(queue) = &mut self.queue {
            rest.extend(wrap(queue.close().await, Handle::Queue));
        }
        rest
    }

    fn pending(
        &self,
    ) -> impl Future<Output = Result<ConsumerBacklog, BrokerError>> + Send + 'static {
        let broker = self.broker.pending();
        let queue = self.queue.as_ref().map(Subscription::pending);
        async move {
            let broker = broker.await?;
            let queue = match queue {
                Some(pending) => pending.await?,
                None => ConsumerBacklog::default(),
            };
            Ok(ConsumerBacklog {
                pending: broker.pending + queue.pending,
                ack_pending: broker.ack_pending + queue.ack_pending,
                blocked_keys: broker.blocked_keys + queue.blocked_keys,
                paused_for: broker.paused_for,
                needs_backfill: broker.needs_backfill || queue.needs_backfill,
            })
        }
    }

    fn problem(&self) -> Option<String> {
        self.broker.problem()
    }
}

impl<H: DeliveryHandle> DeliveryHandle for OrderedDelivery<H> {
    fn receipt(&self) -> Option<String> {
        match &self.0 {
            Handle::Direct(handle) => handle.receipt(),
            Handle::Queue(handle) => handle.receipt(),
        }
    }

    async fn ack(&self) -> Result<(), BrokerError> {
        match &self.0 {
            Handle::Direct(handle) => handle.ack().await,
            Handle::Queue(handle) => handle.ack().await,
        }
    }

    async fn nak(&self, delay: Duration) -> Result<(), BrokerError> {
        match &self.0 {
            Handle::Direct(handle) => handle.nak(delay).await,
            Handle::Queue(handle) => handle.nak(delay).await,
        }
    }

    async fn in_progress(&self) -> Result<(), BrokerError> {
        match &self.0 {
            Handle::Direct(handle) => handle.in_progress().await,
            Handle::Queue(handle) => handle.in_progress().await,
        }
    }

    async fn terminate(&self, reason: &str) -> Result<(), BrokerError> {
        match &self.0 {
            Handle::Direct(handle) => handle.terminate(reason).await,
            Handle::Queue(handle) => handle.terminate(reason).await,
        }
    }
}
