//! The subscription of a consumer that has both a broker and a queue.

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{
    FutureExt,
    future::{BoxFuture, OptionFuture},
};
use outbox_core::broker::{
    BrokerError, ConsumerBacklog, Delivered, SourceBroker, SourceSpec, Subscription,
};

use super::{problems::Problems, time_limit::answer, transfer::Transfer};
use crate::queue::delivery::subscription::QueueSubscription;

#[derive(Debug)]
pub(super) struct QueuedSubscription {
    pub(super) queue: QueueSubscription,
    /// Moves messages from the broker into the queue.
    pub(super) transfer: Option<Transfer>,
    pub(super) upstream: Upstream,
    pub(super) problems: Problems,
}

/// The messages that are still in the broker.
pub(super) enum Upstream {
    /// The handlers get them from there.
    Direct(Box<dyn Subscription>),
    /// The transfer moves them. This subscription only counts them.
    Ordered(Box<dyn Subscription>),
    /// The transfer moves them.
    Source(Arc<dyn SourceBroker>, SourceSpec),
}

/// Runs the transfer in the background, and returns its error.
async fn failed(transfer: Option<&mut Transfer>) -> BrokerError {
    match transfer {
        Some(transfer) => transfer.failed().await,
        None => std::future::pending().await,
    }
}

impl QueuedSubscription {
    fn check_transfer(&mut self) -> Result<(), BrokerError> {
        failed(self.transfer.as_mut())
            .now_or_never()
            .map_or(Ok(()), Err)
    }
}

#[async_trait]
impl Subscription for QueuedSubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.check_transfer()?;
        let direct = match &mut self.upstream {
            Upstream::Direct(direct) => Some(direct.pull(demand)),
            _ => None,
        };
        tokio::select! {
            pulled = self.queue.pull(demand) => pulled,
            Some(pulled) = OptionFuture::from(direct) => pulled,
            error = failed(self.transfer.as_mut()) => Err(error),
        }
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Vec<Delivered>, BrokerError> {
        self.check_transfer()?;
        let Upstream::Direct(direct) = &mut self.upstream else {
            return self.queue.pull_within(demand, within).await;
        };
        match self.queue.pull_waiting(demand).await? {
            waiting if waiting.is_empty() => direct.pull_within(demand, within).await,
            waiting => Ok(waiting),
        }
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.check_transfer()?;
        let waiting = self.queue.pull_waiting(demand).await?;
        match &mut self.upstream {
            Upstream::Direct(direct) if waiting.is_empty() => direct.pull_waiting(demand).await,
            _ => Ok(waiting),
        }
    }

    async fn close(&mut self) -> Vec<Delivered> {
        let closing = match &mut self.upstream {
            Upstream::Direct(direct) | Upstream::Ordered(direct) => Some(direct.close()),
            Upstream::Source(..) => None,
        };
        // Together, so that a slow broker does not keep the transfer from releasing its lease.
        let stopping = OptionFuture::from(self.transfer.as_mut().map(Transfer::stop));
        let (rest, _) = tokio::join!(OptionFuture::from(closing), stopping);
        let mut rest = rest.unwrap_or_default();
        rest.extend(self.queue.close().await);
        rest
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        let upstream = match &self.upstream {
            Upstream::Direct(direct) | Upstream::Ordered(direct) => direct.pending(),
            Upstream::Source(broker, spec) => {
                let (broker, spec, problems) =
                    (Arc::clone(broker), spec.clone(), self.problems.clone());
                Box::pin(async move {
                    let backlog = answer(&broker, broker.backlog(&spec)).await?;
                    problems.set_of_broker(backlog.problem);
                    let mut total = ConsumerBacklog::default();
                    total.pending = backlog.pending;
                    Ok(total)
                })
            }
        };
        let queue = self.queue.pending();
        Box::pin(async move {
            let (broker, queue) = (upstream.await?, queue.await?);
            let mut backlog = ConsumerBacklog::default();
            backlog.pending = broker.pending + queue.pending;
            backlog.ack_pending = broker.ack_pending + queue.ack_pending;
            backlog.blocked_keys = queue.blocked_keys;
            backlog.paused_for = broker.paused_for;
            backlog.needs_backfill = broker.needs_backfill || queue.needs_backfill;
            Ok(backlog)
        })
    }

    fn problem(&self) -> Option<String> {
        let of_stream = match &self.upstream {
            Upstream::Direct(direct) | Upstream::Ordered(direct) => direct.problem(),
            Upstream::Source(..) => None,
        };
        of_stream.or_else(|| self.problems.first())
    }
}

impl fmt::Debug for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upstream").finish_non_exhaustive()
    }
}
