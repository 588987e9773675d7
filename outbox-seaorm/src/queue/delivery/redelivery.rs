//! Changes the time at which claimed messages are delivered again.

use std::time::Duration;

use outbox_core::error::StoreError;

use crate::{
    db::clock::duration_micros,
    queue::consumer_queue::{Queue, SeqFilter},
};

const SET_DUE: &str = "change when a message is delivered again";

impl Queue {
    /// Makes claimed messages due after `delay`, and notifies the subscriptions so that they plan a fetch for that time.
    pub(super) async fn redeliver_after(
        &self,
        seqs: &[i64],
        delay: Duration,
    ) -> Result<(), StoreError> {
        self.set_due_in(seqs, delay).await?;
        self.notify();
        Ok(())
    }

    /// Makes active claims due after `delay`, without a notification.
    pub(super) async fn set_due_in(&self, seqs: &[i64], delay: Duration) -> Result<(), StoreError> {
        let SeqFilter {
            condition,
            mut values,
        } = self.seq_filter(seqs);
        let sql = format!(
            "UPDATE {} SET due_at = {} WHERE {condition} AND state = 'active'",
            self.store.tables().queue_claim,
            self.store.later(),
        );
        values.insert(0, duration_micros(delay).into());
        let statement = self.store.sql(&sql, values);
        self.store.execute(SET_DUE, statement).await.map(drop)
    }

    /// Returns messages to the queue that were claimed but have not reached a handler. A new task runs the statement.
    pub(crate) fn unclaim_in_background(&self, seqs: Vec<i64>) {
        if seqs.is_empty() {
            return;
        }
        let queue = self.clone();
        tokio::spawn(async move {
            match queue.unclaim(&seqs).await {
                Ok(()) => queue.notify(),
                Err(error) => {
                    tracing::debug!(queue = %queue.name, %error, "messages are delivered again after the ack wait");
                }
            }
        });
    }

    /// Makes claimed messages due now, and subtracts 1 from their `deliveries`, because no handler has got them.
    ///
    /// The statement can run twice after a lost connection. Its condition on `due_at` prevents a second subtraction.
    async fn unclaim(&self, seqs: &[i64]) -> Result<(), StoreError> {
        let SeqFilter { condition, values } = self.seq_filter(seqs);
        let sql = format!(
            "UPDATE {} SET due_at = {now}, deliveries = deliveries - 1 WHERE {condition} AND due_at > {now}",
            self.store.tables().queue_claim,
            now = self.store.now(),
        );
        let statement = self.store.sql(&sql, values);
        self.store.execute(SET_DUE, statement).await.map(drop)
    }
}
