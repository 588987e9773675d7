//! The collector gathers messages into *fetched batches*. The fetch loop starts one executor per fetched batch.
//!
//! A fetched batch has one message, unless the consumer takes batches or shares transactions. The executor sorts a
//! fetched batch into groups, one per call of a handler (`group.rs`).

use tokio::time::Instant;

use super::settings::Grouping;
use crate::broker::{BrokerError, Delivered, Subscription, WireMessage};

/// Gathers the messages for the next executor, up to the size of a batch or of a shared transaction.
///
/// The collector requests only the messages that fit into the fetched batch. Further messages would wait here while
/// another process is idle.
pub(super) struct Collector {
    grouping: Grouping,
    collected: Vec<Delivered>,
    /// The time at which the fetched batch is returned even if it is not full. It is `None` while the first message is
    /// awaited.
    deadline: Option<Instant>,
    /// The last fetched batch was full, so more messages probably wait in the broker.
    was_full: bool,
}

impl Collector {
    pub(super) const fn new(grouping: Grouping) -> Self {
        Self {
            grouping,
            collected: Vec::new(),
            deadline: None,
            was_full: false,
        }
    }

    /// Waits for at least one fetched batch, and returns at most `groups` of them. Without batches, a pull asks for
    /// `ahead` further messages, which later calls return. This method is cancel safe.
    pub(super) async fn next(
        &mut self,
        subscription: &mut dyn Subscription,
        groups: usize,
        ahead: usize,
    ) -> Result<Vec<Vec<Delivered>>, BrokerError> {
        let Grouping { size, linger } = self.grouping;
        if size == 1 {
            if self.collected.is_empty() {
                self.collected = subscription.pull(groups + ahead).await?;
            }
            let messages = self.collected.drain(..groups.min(self.collected.len()));
            return Ok(messages.map(|message| vec![message]).collect());
        }
        // An idle collector first waits for one message, and then asks for the rest. After a full fetched batch, more
        // messages probably wait, so the collector asks for all of them at once.
        if self.was_full {
            self.was_full = false;
            self.deadline = Some(Instant::now() + linger);
        }
        while !self.is_full() {
            let missing = size - self.collected.len();
            let pulled = match self.deadline {
                None => subscription.pull(1).await?,
                Some(_) if linger.is_zero() => subscription.pull_waiting(missing).await?,
                Some(deadline) => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    subscription.pull_within(missing, left).await?
                }
            };
            let is_last = self.deadline.is_some() && (pulled.is_empty() || linger.is_zero());
            if self.collected.is_empty() {
                self.deadline = (!pulled.is_empty()).then(|| Instant::now() + linger);
            }
            self.collected.extend(pulled);
            if is_last && !self.collected.is_empty() {
                break;
            }
        }
        self.was_full = self.is_full();
        self.deadline = None;
        Ok(vec![std::mem::take(&mut self.collected)])
    }

    fn is_full(&self) -> bool {
        let sizes = self
            .collected
            .iter()
            .map(|delivered| delivered.message.size());
        self.collected.len() >= self.grouping.size
            || sizes.sum::<usize>() >= WireMessage::PAGE_BYTES
    }

    /// Returns the messages that were pulled and not returned.
    pub(super) fn take_rest(&mut self) -> Vec<Delivered> {
        std::mem::take(&mut self.collected)
    }
}
