//! The subscription of a consumer that may be ordered.

use std::{future::Future, time::Duration};

use outbox_core::broker::{
    BrokerError, ConsumerSpec, Delivered, DeliveryHandle, Pending, Subscription,
};

use super::transfer::Transfer;
use crate::{DatabaseDelivery, DatabaseSubscription};

/// The messages of one consumer in an [`OrderedBroker`](super::OrderedBroker).
#[derive(Debug)]
pub struct OrderedSubscription<S: Subscription> {
    source: Source<S>,
    /// The consumer's queue in the database, if it has one.
    queue: Option<DatabaseSubscription>,
}

#[derive(Debug)]
enum Source<S: Subscription> {
    /// The handlers get messages from the broker.
    Direct(S),
    /// They get messages from the queue, and the broker's are moved there.
    Moved(Transfer<S>),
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
    pub(super) const fn direct(source: S, queue: Option<DatabaseSubscription>) -> Self {
        Self {
            source: Source::Direct(source),
            queue,
        }
    }

    pub(super) fn ordered(source: S, queue: DatabaseSubscription, spec: &ConsumerSpec) -> Self {
        Self {
            source: Source::Moved(Transfer::new(queue.store(), source, spec)),
            queue: Some(queue),
        }
    }
}

fn wrap<H, I>(
    deliveries: Vec<Delivered<H>>,
    handle: fn(H) -> Handle<I>,
) -> Vec<Delivered<OrderedDelivery<I>>> {
    let wrap = |delivered: Delivered<H>| Delivered {
        message: delivered.message,
        origin: delivered.origin,
        deliveries: delivered.deliveries,
        replay: delivered.replay,
        handle: OrderedDelivery(handle(delivered.handle)),
    };
    deliveries.into_iter().map(wrap).collect()
}

impl<S: Subscription> Source<S> {
    async fn pull(&mut self, demand: usize) -> Result<Deliveries<S>, BrokerError> {
        match self {
            Self::Direct(source) => Ok(wrap(source.pull(demand).await?, Handle::Direct)),
            Self::Moved(transfer) => Err(transfer.failed().await),
        }
    }
}

impl<S: Subscription> Subscription for OrderedSubscription<S> {
    type Handle = OrderedDelivery<S::Handle>;

    async fn pull(&mut self, demand: usize) -> Result<Deliveries<S>, BrokerError> {
        let Some(queue) = &mut self.queue else {
            return self.source.pull(demand).await;
        };
        tokio::select! {
            pulled = queue.pull(demand) => Ok(wrap(pulled?, Handle::Queue)),
            pulled = self.source.pull(demand) => pulled,
        }
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Deliveries<S>, BrokerError> {
        if let Source::Direct(source) = &mut self.source {
            if let Some(queue) = &mut self.queue {
                let left = queue.pull_waiting(demand).await?;
                if !left.is_empty() {
                    return Ok(wrap(left, Handle::Queue));
                }
            }
            let pulled = source.pull_within(demand, within).await?;
            return Ok(wrap(pulled, Handle::Direct));
        }
        let Some(queue) = &mut self.queue else {
            return Ok(Vec::new());
        };
        tokio::select! {
            pulled = queue.pull_within(demand, within) => Ok(wrap(pulled?, Handle::Queue)),
            pulled = self.source.pull(demand) => pulled,
        }
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Deliveries<S>, BrokerError> {
        if let Some(queue) = &mut self.queue {
            let waiting = queue.pull_waiting(demand).await?;
            if !waiting.is_empty() {
                return Ok(wrap(waiting, Handle::Queue));
            }
        }
        match &mut self.source {
            Source::Direct(source) => {
                let waiting = source.pull_waiting(demand).await?;
                Ok(wrap(waiting, Handle::Direct))
            }
            Source::Moved(_) => Ok(Vec::new()),
        }
    }

    async fn close(&mut self) -> Deliveries<S> {
        let mut rest = match &mut self.source {
            Source::Direct(source) => wrap(source.close().await, Handle::Direct),
            Source::Moved(transfer) => {
                transfer.stop().await;
                Vec::new()
            }
        };
        if let Some(queue) = &mut self.queue {
            rest.extend(wrap(queue.close().await, Handle::Queue));
        }
        rest
    }

    fn pending(&self) -> impl Future<Output = Result<Pending, BrokerError>> + Send + 'static {
        let (asked, known) = match &self.source {
            Source::Direct(source) => (Some(source.pending()), Pending::default()),
            Source::Moved(transfer) => (None, transfer.pending()),
        };
        let queue = self.queue.as_ref().map(Subscription::pending);
        async move {
            let source = match asked {
                Some(pending) => pending.await?,
                None => known,
            };
            let queue = match queue {
                Some(pending) => pending.await?,
                None => Pending::default(),
            };
            Ok(Pending {
                waiting: source.waiting + queue.waiting,
                unsettled: source.unsettled + queue.unsettled,
                blocked_keys: source.blocked_keys + queue.blocked_keys,
                paused_for: source.paused_for,
            })
        }
    }
}

impl<H: DeliveryHandle> DeliveryHandle for OrderedDelivery<H> {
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
