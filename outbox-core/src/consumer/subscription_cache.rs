//! A consumer keeps the record of its service's subjects for a moment, so that one query serves many messages.

use std::{sync::Arc, time::Duration};

use tokio::{sync::Mutex, time::Instant};

use crate::{
    error::StoreError,
    store::{RuntimeStore, SubjectRecord},
};

/// The last read of the service's recorded subjects.
#[derive(Default)]
pub(super) struct SubscriptionCache(Mutex<Option<(Instant, Arc<SubjectRecord>)>>);

impl SubscriptionCache {
    pub(super) async fn get(
        &self,
        store: &impl RuntimeStore,
        max_age: Duration,
    ) -> Result<Arc<SubjectRecord>, StoreError> {
        let mut latest = self.0.lock().await;
        if let Some((_, recorded)) = latest.as_ref().filter(|(at, _)| at.elapsed() < max_age) {
            return Ok(Arc::clone(recorded));
        }
        let read = (Instant::now(), Arc::new(store.subscriptions().await?));
        Ok(Arc::clone(&latest.insert(read).1))
    }
}
