//! Refuses to publish to a compacted topic, which deletes events that a consumer has not read.

use std::{collections::HashMap, sync::Arc, time::Duration};

use outbox_core::broker::{BrokerError, FailureKind};
use rdkafka::{
    admin::{AdminClient, AdminOptions, ResourceSpecifier},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};
use tokio::time::Instant;

use super::{
    client::{Context, Detached, blocking},
    settings::Settings,
};

/// How long the answer for an accepted topic is valid, and that for any other topic.
const VALID_FOR: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(1));
const TIMEOUT: Duration = Duration::from_secs(2);

/// The topic's `cleanup.policy`. `None` if the server does not tell it.
type Policy = KafkaResult<Option<String>>;
/// The last answer for a topic, and until when it is valid. The events of the topic share a request.
type Known = Arc<tokio::sync::Mutex<Option<(Policy, Instant)>>>;

pub(super) struct CompactionCheck {
    settings: Arc<Settings>,
    admin: Arc<Detached<AdminClient<Context>>>,
    topics: parking_lot::Mutex<HashMap<String, Known>>,
}

impl CompactionCheck {
    pub(super) fn new(settings: Arc<Settings>) -> Result<Self, BrokerError> {
        Ok(Self {
            admin: Arc::new(settings.create(&[], &Context::new(&settings))?),
            settings,
            topics: Default::default(),
        })
    }

    /// Returns why the topic must get no events.
    pub(super) async fn refusal(&self, topic: &str) -> KafkaResult<Option<(FailureKind, String)>> {
        if self.settings.compacted.contains(topic) {
            return Ok(None);
        }
        let known = Arc::clone(self.topics.lock().entry(topic.to_owned()).or_default());
        let mut known = known.lock().await;
        let compacts =
            |policy: &Option<String>| policy.as_ref().is_some_and(|it| it.contains("compact"));
        let policy = match known.clone() {
            Some((policy, until)) if Instant::now() < until => policy,
            last => {
                let (last, new) = (
                    last.and_then(|(policy, _)| policy.ok()),
                    self.policy(topic).await,
                );
                if new == Ok(None) && last != Some(None) {
                    tracing::warn!(
                        topic,
                        "Kafka does not tell whether the topic is compacted; that needs the right DescribeConfigs"
                    );
                }
                // A broker that is down must not stop a topic that was accepted.
                let policy = new.or_else(|error| last.ok_or(error));
                let valid_for = if policy.as_ref().is_ok_and(|it| !compacts(it)) {
                    VALID_FOR.0
                } else {
                    VALID_FOR.1
                };
                known.insert((policy, Instant::now() + valid_for)).0.clone()
            }
        };
        Ok(compacts(&policy?).then(|| (FailureKind::Unroutable, format!(
            "the Kafka topic `{topic}` is compacted, which deletes events that a consumer has not read; set `cleanup.policy=delete`, \
             or accept that with `Kafka::builder().allow_compaction(\"{topic}\")`"))))
    }

    /// A topic that has been missing can come back with other settings.
    pub(super) fn forget(&self, topic: &str) {
        self.topics.lock().remove(topic);
    }

    async fn policy(&self, topic: &str) -> Policy {
        // The description has no error for a missing topic. The metadata also names a broker that answers.
        let (admin, name) = (Arc::clone(&self.admin), topic.to_owned());
        let broker = blocking(move || {
            let metadata = admin.inner().fetch_metadata(Some(&name), TIMEOUT)?;
            if let Some(code) = metadata.topics().iter().find_map(|it| it.error()) {
                return Err(KafkaError::MetadataFetch(code.into()));
            }
            let leaders = metadata
                .topics()
                .iter()
                .flat_map(|it| it.partitions())
                .map(|it| it.leader());
            Ok([metadata.orig_broker_id()]
                .into_iter()
                .chain(leaders)
                .chain(metadata.brokers().iter().map(|it| it.id()))
                .find(|id| *id >= 0))
        });
        let options = AdminOptions::new()
            .request_timeout(Some(TIMEOUT))
            .broker_id(broker.await.map_err(|_| KafkaError::Canceled)??);
        match self
            .admin
            .describe_configs([&ResourceSpecifier::Topic(topic)], &options)
            .await
        {
            Err(KafkaError::AdminOp(Code::UnsupportedFeature)) => Ok(None),
            described => Ok(described?
                .iter()
                .flatten()
                .find_map(|it| it.get("cleanup.policy")?.value.clone())),
        }
    }
}
