//! Pausing consumers and relays, and the journal of what operators have done.

use bytes::Bytes;

use crate::{
    bus::Bus,
    error::StoreError,
    store::{AdminStore, JournalEntry, part::Part},
};

impl<S: AdminStore> Bus<S> {
    /// Pauses a consumer or a relay in all processes, until somebody [resumes](Self::resume) it. Processes notice it within
    /// five seconds, and at their start. Running handlers finish. [`Relay::dispatch_batch`](crate::Relay::dispatch_batch)
    /// does not look at pauses.
    ///
    /// `operator` and `reason` are written to the [journal](Self::journal), and shown while it is paused.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn pause(&self, part: &Part, operator: &str, reason: &str) -> Result<(), StoreError> {
        let store = self.store();
        let entry = store
            .write_journal(operator, "pause", &part.to_string(), reason)
            .await?;
        store.set_pause(part, Some(entry)).await
    }

    /// Ends a [pause](Self::pause).
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn resume(
        &self,
        part: &Part,
        operator: &str,
        reason: &str,
    ) -> Result<(), StoreError> {
        self.record(operator, "resume", &part.to_string(), reason)
            .await?;
        self.store().set_pause(part, None).await
    }

    /// What is paused now, by whom and why.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn paused(&self) -> Result<Vec<JournalEntry>, StoreError> {
        let mut entries = self.store().in_effect().await?;
        entries.retain(JournalEntry::is_pause);
        Ok(entries)
    }

    /// Writes what an operator does to the journal. The command `outbox` and the dashboard do so for each change.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn record(
        &self,
        operator: &str,
        action: &str,
        subject: &str,
        reason: &str,
    ) -> Result<(), StoreError> {
        let store = self.store();
        store
            .write_journal(operator, action, subject, reason)
            .await
            .map(drop)
    }

    /// The body that a dead letter had before an operator edited it, by the number of the journal's entry. `None` if the entry is no
    /// edit.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn original(&self, entry: i64) -> Result<Option<Bytes>, StoreError> {
        self.store().original(entry).await
    }

    /// What operators have done, the latest first. For the next page, pass the number of the last entry as `before`.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn journal(
        &self,
        before: Option<i64>,
        limit: u32,
    ) -> Result<Vec<JournalEntry>, StoreError> {
        self.store()
            .journal(before.unwrap_or(i64::MAX), limit)
            .await
    }
}
