//! Pulls from several streams at the same time.
//!
//! Each stream's pull runs in a task until it has messages. Inside the caller's future, it would be dropped whenever another stream
//! delivers, and a stream that needs some requests to recover would never finish them.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use outbox_core::broker::{BrokerError, BrokerErrorKind, Delivered, Subscription};
use tokio::{
    sync::Mutex,
    task::{JoinError, JoinSet},
};

use crate::subscription::StreamSubscription;

pub(super) type SharedSubscription = Arc<Mutex<StreamSubscription>>;
pub(super) type Deliveries = Vec<Delivered>;
/// The place of a stream, the time of the arrival, and the result of the pull.
type Pulled = (usize, Instant, Result<Deliveries, BrokerError>);

#[derive(Debug)]
pub(super) struct Pulls {
    ack_wait: Duration,
    tasks: JoinSet<Pulled>,
    /// The places of the streams without a task.
    idle: VecDeque<usize>,
    /// Messages, each with the time from which its ack wait runs.
    ready: VecDeque<(Instant, Delivered)>,
}

impl Pulls {
    pub(super) fn new(streams: usize, ack_wait: Duration) -> Self {
        Self {
            ack_wait,
            tasks: JoinSet::new(),
            idle: (0..streams).collect(),
            ready: VecDeque::new(),
        }
    }

    /// Waits until `least` messages are ready. The streams share `demand`, so that few messages wait here for a handler. Cancel safe.
    pub(super) async fn fill(
        &mut self,
        streams: &[SharedSubscription],
        least: usize,
        demand: usize,
    ) -> Result<(), BrokerError> {
        loop {
            while let Some(pulled) = self.tasks.try_join_next() {
                self.add(pulled)?;
            }
            self.renew().await;
            let share = demand
                .saturating_sub(self.ready.len())
                .div_ceil(streams.len().max(1));
            while share > 0
                && let Some(index) = self.idle.pop_front()
                && let Some(stream) = streams.get(index).cloned()
            {
                self.tasks.spawn(async move {
                    let pulled = stream.lock().await.pull(share).await;
                    (index, Instant::now(), pulled)
                });
            }
            if self.ready.len() >= least {
                return Ok(());
            }
            match self.tasks.join_next().await {
                Some(pulled) => self.add(pulled)?,
                None => return Err(ended()),
            }
        }
    }

    fn add(&mut self, pulled: Result<Pulled, JoinError>) -> Result<(), BrokerError> {
        let (index, at, deliveries) = pulled.map_err(|_| ended())?;
        self.idle.push_back(index);
        self.ready
            .extend(deliveries?.into_iter().map(|delivered| (at, delivered)));
        Ok(())
    }

    /// Keeps the messages that have waited for slow handlers. Drops those that the server delivers again.
    async fn renew(&mut self) {
        let ack_wait = self.ack_wait;
        self.ready.retain(|(at, _)| at.elapsed() < ack_wait);
        for (at, delivered) in &mut self.ready {
            if at.elapsed() > ack_wait / 3 && delivered.handle.in_progress().await.is_ok() {
                *at = Instant::now();
            }
        }
    }

    pub(super) fn take(&mut self, demand: usize) -> Deliveries {
        let count = demand.min(self.ready.len());
        self.ready
            .drain(..count)
            .map(|(_, delivered)| delivered)
            .collect()
    }

    /// Ends the tasks. What they have not returned stays in their streams.
    pub(super) async fn stop(&mut self, streams: usize) {
        self.tasks.abort_all();
        while let Some(pulled) = self.tasks.join_next().await {
            // A lasting error comes again at the next pull.
            let _ = self.add(pulled);
        }
        self.idle = (0..streams).collect();
    }
}

fn ended() -> BrokerError {
    BrokerError::new(
        BrokerErrorKind::Other,
        "pulling from a stream ended unexpectedly",
    )
}
