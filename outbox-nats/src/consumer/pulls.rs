//! Pulls from several streams at the same time.
//!
//! Each stream's pull runs in a separate task until the stream delivers messages. If the pulls ran inside the caller's
//! future, a delivery from one stream would cancel the pulls of all others. A stream that needs several requests to
//! recover from a failure might then never finish them.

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

/// The result of the task that has pulled from one stream.
#[derive(Debug)]
struct FinishedPull {
    /// The index of the stream.
    index: usize,
    at: Instant,
    result: Result<Deliveries, BrokerError>,
}

/// A delivery that the caller has not taken yet.
#[derive(Debug)]
struct BufferedDelivery {
    delivered: Delivered,
    /// The time at which the message arrived, or at which its last heartbeat was sent. The server redelivers the
    /// message one ack wait after this time.
    renewed_at: Instant,
}

#[derive(Debug)]
pub(super) struct Pulls {
    ack_wait: Duration,
    tasks: JoinSet<FinishedPull>,
    /// The indices of the streams that have no running task.
    idle: VecDeque<usize>,
    ready: VecDeque<BufferedDelivery>,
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

    /// Waits until `min_count` messages are buffered. `demand` is divided among the streams, so that not many more
    /// messages are fetched than the handlers can take. This method is cancel safe.
    pub(super) async fn fill(
        &mut self,
        streams: &[SharedSubscription],
        min_count: usize,
        demand: usize,
    ) -> Result<(), BrokerError> {
        loop {
            while let Some(pulled) = self.tasks.try_join_next() {
                self.add(pulled)?;
            }
            self.send_heartbeats().await;
            let share = demand
                .saturating_sub(self.ready.len())
                .div_ceil(streams.len().max(1));
            while share > 0
                && let Some(index) = self.idle.pop_front()
                && let Some(stream) = streams.get(index).cloned()
            {
                self.tasks.spawn(async move {
                    let result = stream.lock().await.pull(share).await;
                    FinishedPull {
                        index,
                        at: Instant::now(),
                        result,
                    }
                });
            }
            if self.ready.len() >= min_count {
                return Ok(());
            }
            match self.tasks.join_next().await {
                Some(pulled) => self.add(pulled)?,
                None => return Err(task_ended()),
            }
        }
    }

    fn add(&mut self, pulled: Result<FinishedPull, JoinError>) -> Result<(), BrokerError> {
        let FinishedPull { index, at, result } = pulled.map_err(|_| task_ended())?;
        self.idle.push_back(index);
        self.ready
            .extend(result?.into_iter().map(|delivered| BufferedDelivery {
                delivered,
                renewed_at: at,
            }));
        Ok(())
    }

    /// Sends heartbeats for buffered messages that wait for slow handlers. Drops the messages whose ack wait has
    /// passed, because the server redelivers them.
    async fn send_heartbeats(&mut self) {
        let ack_wait = self.ack_wait;
        self.ready
            .retain(|buffered| buffered.renewed_at.elapsed() < ack_wait);
        for buffered in &mut self.ready {
            let is_due = buffered.renewed_at.elapsed() > ack_wait / 3;
            if is_due && buffered.delivered.handle.in_progress().await.is_ok() {
                buffered.renewed_at = Instant::now();
            }
        }
    }

    pub(super) fn take(&mut self, demand: usize) -> Deliveries {
        let count = demand.min(self.ready.len());
        self.ready
            .drain(..count)
            .map(|buffered| buffered.delivered)
            .collect()
    }

    /// Aborts the tasks that pull. No message is lost: messages that a task has received and not returned stay in the
    /// buffer of that stream's subscription. `streams` is the number of streams.
    pub(super) async fn stop(&mut self, streams: usize) {
        self.tasks.abort_all();
        while let Some(pulled) = self.tasks.join_next().await {
            // An error can be ignored here, because the next pull reports it again if it persists.
            let _ = self.add(pulled);
        }
        self.idle = (0..streams).collect();
    }
}

fn task_ended() -> BrokerError {
    BrokerError::new(
        BrokerErrorKind::Other,
        "pulling from a stream ended unexpectedly",
    )
}
