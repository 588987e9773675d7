//! This module asks the live processes of a service for a probe, and answers their questions.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use crate::{
    broker::{BrokerError, PeerAnswer, PublishingBroker},
    error::StoreError,
    store::RuntimeStore,
    text::one_line,
};

/// The longest wait for a yes. It passes only if a process listens and does not answer.
const YES_TIME: Duration = Duration::from_secs(5);
/// The wait for a no, and for a yes after a no. It is short, so that `start` returns the refusal.
const NO_TIME: Duration = Duration::from_secs(1);

/// The admission of a displaced process. It is later than each other one, and such an answer decides no start.
pub(super) const DISPLACED: Uuid = Uuid::max();

/// The answer for which a question stops waiting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaited {
    Yes,
    No,
}

/// One database, and the broker through which its processes reach those of other databases.
#[derive(Clone)]
pub(super) struct Questions<S> {
    pub(super) store: S,
    pub(super) broker: Arc<dyn PublishingBroker>,
}

impl<S: RuntimeStore> Questions<S> {
    /// Returns the `awaited` answer, or else another one.
    pub(super) async fn ask(
        &self,
        service: &str,
        awaited: Awaited,
    ) -> Result<Option<PeerAnswer>, BrokerError> {
        let Some(peers) = self.broker.peers(service) else {
            return Ok(None);
        };
        let value = Uuid::new_v4();
        self.store.add_probe(value).await.map_err(undecided)?;
        let asking = async {
            let mut answers = peers.ask(value).await?;
            let mut end = Instant::now()
                + if awaited == Awaited::Yes {
                    YES_TIME
                } else {
                    NO_TIME
                };
            let mut last = None;
            while let Ok(Some(answer)) = timeout_at(end, answers.next()).await {
                if awaited == Awaited::Yes && answer.admission == DISPLACED {
                    continue;
                }
                if !answer.has_value {
                    end = end.min(Instant::now() + NO_TIME);
                }
                if last.insert(answer).has_value == (awaited == Awaited::Yes) {
                    break;
                }
            }
            Ok::<_, BrokerError>(last)
        };
        let answer = asking.await;
        // After a failover, the own database can lack the value, too. A no then shows nothing.
        if !self.store.remove_probe(value).await.map_err(undecided)? {
            return Err(BrokerError::unavailable(
                "the database has lost a commit during the check for a copy",
            ));
        }
        answer
    }

    /// Returns whether this database has the probe of another process.
    pub(super) async fn has(&self, value: Uuid) -> Result<bool, StoreError> {
        if self.store.has_probe(value).await? {
            return Ok(true);
        }
        // A former primary or a replica lacks the value, too, but commits nothing.
        let own = Uuid::new_v4();
        self.store.add_probe(own).await?;
        self.store.remove_probe(own).await?;
        self.store.has_probe(value).await
    }

    /// Describes the process that has said no.
    pub(super) fn describe(&self, service: &str, no: &PeerAnswer) -> String {
        format!(
            "service `{service}` also runs with another database ({}) on {}, and each database would get only a part of the messages. If \
             one of them is a copy, run `outbox prepare-copy` on it, and give it another broker or \
             `JetStream::builder().namespace(..)`. If this database replaces the other one, stop that process, and start this one again",
            one_line(&no.host, 200),
            self.broker.describe()
        )
    }
}

pub(super) fn undecided(error: StoreError) -> BrokerError {
    BrokerError::unavailable("the check for a copy of the database has not ended")
        .with_source(error)
}
