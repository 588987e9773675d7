//! The public subscription: that of a queue, or that of one instance to the stream.

use std::time::Duration;

use futures_util::future::Either;
use outbox_core::broker::{BrokerError, ConsumerBacklog, Delivered, DeliveryHandle, Subscription};

use super::{settle::QueueDelivery, subscription::QueueSubscription, tail::TailSubscription};
use crate::state::tail::TailDelivery;

/// The messages of one consumer in a [`DatabaseBroker`](super::DatabaseBroker).
#[derive(Debug)]
pub struct DatabaseSubscription(Reader);

#[derive(Debug)]
enum Reader {
    Queue(Box<QueueSubscription>),
    Tail(TailSubscription),
}

/// Settles one delivery of a [`DatabaseBroker`](super::DatabaseBroker).
#[derive(Debug)]
pub struct DatabaseDelivery(Handle);

#[derive(Debug)]
enum Handle {
    Queue(QueueDelivery),
    Tail(Box<TailDelivery>),
}

type Deliveries = Vec<Delivered<DatabaseDelivery>>;

impl DatabaseSubscription {
    pub(super) fn of_queue(queue: QueueSubscription) -> Self {
        Self(Reader::Queue(Box::new(queue)))
    }

    pub(super) const fn of_tail(tail: TailSubscription) -> Self {
        Self(Reader::Tail(tail))
    }
}

fn of_queue(deliveries: Vec<Delivered<QueueDelivery>>) -> Deliveries {
    let wrap = |handle| DatabaseDelivery(Handle::Queue(handle));
    deliveries
        .into_iter()
        .map(|it| it.map_handle(wrap))
        .collect()
}

fn of_tail(deliveries: Vec<Delivered<TailDelivery>>) -> Deliveries {
    let wrap = |handle| DatabaseDelivery(Handle::Tail(Box::new(handle)));
    deliveries
        .into_iter()
        .map(|it| it.map_handle(wrap))
        .collect()
}

impl Subscription for DatabaseSubscription {
    type Handle = DatabaseDelivery;

    async fn pull(&mut self, demand: usize) -> Result<Deliveries, BrokerError> {
        match &mut self.0 {
            Reader::Queue(queue) => queue.pull(demand).await.map(of_queue),
            Reader::Tail(tail) => Ok(of_tail(tail.next(demand).await)),
        }
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Deliveries, BrokerError> {
        match &mut self.0 {
            Reader::Queue(queue) => queue.pull_within(demand, within).await.map(of_queue),
            Reader::Tail(tail) => {
                let next = tokio::time::timeout(within, tail.next(demand)).await;
                Ok(of_tail(next.unwrap_or_default()))
            }
        }
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Deliveries, BrokerError> {
        match &mut self.0 {
            Reader::Queue(queue) => queue.pull_waiting(demand).await.map(of_queue),
            Reader::Tail(tail) => Ok(of_tail(tail.waiting(demand))),
        }
    }

    async fn close(&mut self) -> Deliveries {
        match &mut self.0 {
            Reader::Queue(queue) => of_queue(queue.close().await),
            // No other process can take these messages.
            Reader::Tail(_) => Vec::new(),
        }
    }

    fn pending(
        &self,
    ) -> impl Future<Output = Result<ConsumerBacklog, BrokerError>> + Send + 'static {
        match &self.0 {
            Reader::Queue(queue) => Either::Left(queue.pending()),
            Reader::Tail(tail) => Either::Right(std::future::ready(Ok(tail.backlog()))),
        }
    }

    fn problem(&self) -> Option<String> {
        match &self.0 {
            Reader::Queue(_) => None,
            Reader::Tail(tail) => tail.error(),
        }
    }
}

impl DeliveryHandle for DatabaseDelivery {
    fn receipt(&self) -> Option<String> {
        match &self.0 {
            Handle::Queue(handle) => handle.receipt(),
            Handle::Tail(_) => None,
        }
    }

    async fn ack(&self) -> Result<(), BrokerError> {
        match &self.0 {
            Handle::Queue(handle) => handle.ack().await,
            Handle::Tail(_) => Ok(()),
        }
    }

    async fn nak(&self, delay: Duration) -> Result<(), BrokerError> {
        match &self.0 {
            Handle::Queue(handle) => handle.nak(delay).await,
            Handle::Tail(handle) => {
                handle.redeliver(delay);
                Ok(())
            }
        }
    }

    async fn in_progress(&self) -> Result<(), BrokerError> {
        match &self.0 {
            Handle::Queue(handle) => handle.in_progress().await,
            Handle::Tail(_) => Ok(()),
        }
    }

    async fn terminate(&self, reason: &str) -> Result<(), BrokerError> {
        match &self.0 {
            Handle::Queue(handle) => handle.terminate(reason).await,
            Handle::Tail(_) => Ok(()),
        }
    }
}
