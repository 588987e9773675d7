//! Changes the time at which claimed messages are delivered again.

use std::time::Duration;

use outbox_core::error::StoreError;

use crate::{db::dialect::sql, queue::consumer_queue::Queue, task::spawn};

const SET_DUE: &str = "change when a message is delivered again";

impl Queue {
    /// Makes claimed messages due after `delay`, which frees their slots. Notifies the subscriptions, so that they plan a
    /// fetch for that time.
    pub(super) async fn redeliver_after(
        &self,
        seqs: &[i64],
        delay: Duration,
    ) -> Result<(), StoreError> {
        let has_seq = self.has_seq(seqs);
        let sql = sql!(
            "UPDATE {self.store.tables().queue_claim} SET due_at = {self.store.after(delay)}, running_until = NULL \
             WHERE {has_seq} AND state = 'active'"
        );
        self.store
            .execute(SET_DUE, self.store.statement(sql))
            .await?;
        self.notify();
        Ok(())
    }

    /// Returns messages to the queue that were claimed but have not reached a handler. A new task runs the statement.
    pub(crate) fn unclaim_in_background(&self, seqs: Vec<i64>) {
        if seqs.is_empty() {
            return;
        }
        let queue = self.clone();
        let in_flight = self.store.inner.in_flight.clone();
        spawn(self.store.inner.background.track(async move {
            let _in_flight = in_flight;
            match queue.unclaim(&seqs).await {
                Ok(()) => queue.notify(),
                Err(error) => {
                    tracing::debug!(queue = %queue.name, %error, "messages are delivered again after the ack wait");
                }
            }
        }));
    }

    /// Makes claimed messages due now, frees their slots, and subtracts 1 from their `deliveries`, because no handler has got them.
    ///
    /// The statement can run twice after a lost connection. Its condition on `due_at` prevents a second subtraction.
    async fn unclaim(&self, seqs: &[i64]) -> Result<(), StoreError> {
        let has_seq = self.has_seq(seqs);
        let now = self.store.now();
        let sql = sql!(
            "UPDATE {self.store.tables().queue_claim} SET due_at = {now}, running_until = NULL, deliveries = deliveries - 1 \
             WHERE {has_seq} AND due_at > {now}"
        );
        let statement = self.store.statement(sql);
        self.store.execute(SET_DUE, statement).await.map(drop)
    }
}
