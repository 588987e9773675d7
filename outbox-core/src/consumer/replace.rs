//! With `latest_per_key`, this step drops the older messages that a delivered message replaces.
//!
//! The queue delivers the newest waiting message of a key and type, and keeps the older ones. They are dropped only
//! here, when it is known that the newest message is no copy. If a copy replaced them, the inbox would drop that copy
//! too, and nothing would run.
//!
//! A replaced message gets an inbox row, which its history shows. A later copy of it then counts as a duplicate.
//!
//! The newest message takes over the failures of a message that it replaces. Otherwise a job that always fails, and is
//! published again before its last attempt, would never be reported.

use futures_util::future::join_all;

use super::{
    decide::exhausted,
    decode::decode,
    in_flight::{Attempt, InFlightDelivery},
    running_consumer::RunningConsumer,
    settlement::Settlement,
};
use crate::{
    store::{Recorded, RuntimeStore},
    telemetry::Chain,
};

/// What follows after one page of older messages.
enum PageOutcome {
    /// The older messages are dropped.
    Replaced,
    /// The inbox knows the newest message, so it replaces nothing.
    KnownToInbox,
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Drops the older messages that `newest` replaces. An error means that `newest` does not run now.
    pub(super) async fn replace_older(&self, newest: &mut Attempt<'_>) -> Result<(), Settlement> {
        let handle = &newest.in_flight.delivered.handle;
        if self.settings.handler(&newest.message.envelope).is_none() {
            return Ok(());
        }
        loop {
            let page = handle.next_older().await.map_err(|error| {
                tracing::debug!(
                    consumer = %self.settings.name, error = %Chain(&error),
                    "the messages to replace could not be read"
                );
                Settlement::blocked(newest.in_flight)
            })?;
            if page.is_empty() {
                return Ok(());
            }
            if self.stop.is_cancelled() {
                return Err(Settlement::REDELIVER_NOW);
            }
            let page: Vec<_> = page.into_iter().map(InFlightDelivery::new).collect();
            match Box::pin(self.replace_page(newest, &page)).await? {
                PageOutcome::Replaced => {}
                PageOutcome::KnownToInbox => return Ok(()),
            }
        }
    }

    async fn replace_page(
        &self,
        newest: &mut Attempt<'_>,
        page: &[InFlightDelivery],
    ) -> Result<PageOutcome, Settlement> {
        let consumer = &newest.message.inbox.clone();
        let newest_inbox_key = newest.message.key;
        // A message that cannot be decoded stays in the queue, and later becomes a dead letter.
        let older: Vec<_> = page
            .iter()
            .filter_map(|in_flight| decode(&self.settings, in_flight).ok())
            .collect();
        if older
            .iter()
            .any(|attempt| attempt.message.key == newest_inbox_key)
        {
            return Err(Settlement::SkipCopy);
        }

        let mut keys: Vec<_> = older.iter().map(|attempt| attempt.message.key).collect();
        keys.push(newest_inbox_key);
        let look_up = || self.store.look_up(consumer, &keys);
        let recorded = self.until_database_works(look_up).await;
        let mut recorded = recorded.ok_or(Settlement::REDELIVER_NOW)?;
        if recorded.pop() != Some(Recorded::New) {
            return Ok(PageOutcome::KnownToInbox);
        }

        // A publisher can give two different messages one id. A row with that id would make the newest message a dead
        // letter.
        let unhandled: Vec<_> = keys
            .into_iter()
            .zip(recorded)
            .filter(|(key, recorded)| {
                matches!(recorded, Recorded::New | Recorded::Cancelled)
                    && key.id() != newest_inbox_key.id()
            })
            .map(|(key, _)| key)
            .collect();
        let record = || self.store.record_replaced(consumer, &unhandled);
        let is_recorded = self.until_database_works(record).await;
        is_recorded.ok_or(Settlement::REDELIVER_NOW)?;
        self.report_replaced(newest, unhandled.len());

        for attempt in older.iter().filter(|older| older.message.deliveries > 0) {
            self.inherit_log(newest, attempt)
                .await
                .ok_or(Settlement::REDELIVER_NOW)?;
        }
        join_all(older.iter().map(|attempt| self.drop_replaced(attempt))).await;
        Ok(PageOutcome::Replaced)
    }

    /// Gives the failures of `older` to `newest`. Returns `None` if the runtime stops first.
    async fn inherit_log(&self, newest: &mut Attempt<'_>, older: &Attempt<'_>) -> Option<()> {
        let consumer = &self.settings.name;
        let read = || self.store.attempt_log(consumer, older.log_id());
        let log = self.until_database_works(read).await?;
        let limits = self.settings.limits(&newest.message.envelope);
        // The newest message must get at least one attempt.
        if log.attempts + log.waits > 0 && exhausted(&log, &limits.options).is_none() {
            let heir = newest.log_id();
            let inherit = || self.store.copy_attempt_log(consumer, older.log_id(), heir);
            self.until_database_works(inherit).await?;
            newest.has_inherited_log = true;
        }
        Some(())
    }

    async fn drop_replaced(&self, attempt: &Attempt<'_>) {
        if attempt.message.deliveries > 0 {
            self.retries().pacer.remove(attempt.log_id());
            self.clear_log(attempt.log_id(), None).await;
        }
        self.ack(attempt.in_flight).await;
    }
}
