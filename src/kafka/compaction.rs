//! This module keeps the relay from publishing to a compacted topic. Compaction deletes events that a consumer has not
//! read.

use std::{collections::HashMap, sync::Arc, time::Duration};

use outbox_core::broker::BrokerError;
use rdkafka::{
    admin::{AdminClient, AdminOptions, ResourceSpecifier},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};
use tokio::time::Instant;

use super::{
    client::{ClientCallbacks, Detached, blocking},
    settings::KafkaSettings,
};

/// How long the policy of a topic without compaction is cached.
const ACCEPTED_VALID_FOR: Duration = Duration::from_secs(30);
/// How long an error, or the policy of a compacted topic, is cached. The time is short, so that a correction applies soon.
const REFUSED_VALID_FOR: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);

/// A topic's `cleanup.policy`. `None` if the server does not report the policy.
type CleanupPolicy = KafkaResult<Option<String>>;

/// The cache of one topic. Its lock is held during the request, so that concurrent events of the topic share one request.
type PolicyCache = Arc<tokio::sync::Mutex<Option<CachedPolicy>>>;

#[derive(Clone)]
struct CachedPolicy {
    policy: CleanupPolicy,
    valid_until: Instant,
}

/// Finds out whether topics are compacted, and caches the answers.
pub(super) struct CompactionCheck {
    settings: Arc<KafkaSettings>,
    admin: Arc<Detached<AdminClient<ClientCallbacks>>>,
    topics: parking_lot::Mutex<HashMap<String, PolicyCache>>,
}

impl CompactionCheck {
    pub(super) fn new(settings: Arc<KafkaSettings>) -> Result<Self, BrokerError> {
        Ok(Self {
            admin: Arc::new(settings.create(&[], &ClientCallbacks::new(&settings))?),
            settings,
            topics: Default::default(),
        })
    }

    /// Returns the reason why the topic must get no events, or `None` if the relay may publish to the topic.
    pub(super) async fn refusal(&self, topic: &str) -> KafkaResult<Option<String>> {
        if self.settings.compacted.contains(topic) {
            return Ok(None);
        }
        let policy = self.cached_policy(topic).await?;
        if !is_compacting(policy.as_deref()) {
            return Ok(None);
        }
        Ok(Some(format!(
            "the Kafka topic `{topic}` is compacted, which deletes events that a consumer has not read; set \
             `cleanup.policy=delete`, or accept that with `Kafka::builder().allow_compaction(\"{topic}\")`"
        )))
    }

    /// Returns the topic's policy from the cache, or asks the server if the cached policy has expired.
    async fn cached_policy(&self, topic: &str) -> CleanupPolicy {
        let cache = Arc::clone(self.topics.lock().entry(topic.to_owned()).or_default());
        let mut cached = cache.lock().await;
        let previous = match cached.clone() {
            Some(entry) if Instant::now() < entry.valid_until => return entry.policy,
            expired => expired.and_then(|entry| entry.policy.ok()),
        };
        let fetched = self.fetch_policy(topic).await;
        if fetched == Ok(None) && previous != Some(None) {
            tracing::warn!(
                topic,
                "Kafka does not tell whether the topic is compacted; that needs the right DescribeConfigs"
            );
        }
        // After an error, the previous policy stays. Otherwise one broker that is down would stop a topic that was accepted.
        let policy = fetched.or_else(|error| previous.ok_or(error));
        let valid_for = match &policy {
            Ok(policy) if !is_compacting(policy.as_deref()) => ACCEPTED_VALID_FOR,
            _ => REFUSED_VALID_FOR,
        };
        *cached = Some(CachedPolicy {
            policy: policy.clone(),
            valid_until: Instant::now() + valid_for,
        });
        policy
    }

    /// Removes a topic from the cache. A topic that has been missing can come back with other settings.
    pub(super) fn forget(&self, topic: &str) {
        self.topics.lock().remove(topic);
    }

    async fn fetch_policy(&self, topic: &str) -> CleanupPolicy {
        // The metadata is read first, because the description of the settings reports no error for a missing topic. The
        // metadata also names a broker that answers, to which the second request goes.
        let admin = Arc::clone(&self.admin);
        let name = topic.to_owned();
        let broker = blocking(move || {
            let metadata = admin.inner().fetch_metadata(Some(&name), TIMEOUT)?;
            if let Some(code) = metadata.topics().iter().find_map(|topic| topic.error()) {
                return Err(KafkaError::MetadataFetch(code.into()));
            }
            let leaders = metadata
                .topics()
                .iter()
                .flat_map(|topic| topic.partitions())
                .map(|partition| partition.leader());
            Ok([metadata.orig_broker_id()]
                .into_iter()
                .chain(leaders)
                .chain(metadata.brokers().iter().map(|broker| broker.id()))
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
                .find_map(|resource| resource.get("cleanup.policy")?.value.clone())),
        }
    }
}

fn is_compacting(policy: Option<&str>) -> bool {
    policy.is_some_and(|policy| policy.contains("compact"))
}
