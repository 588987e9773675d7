//! The adapter for Kafka, and its settings.

mod baseline;
mod client;
mod compaction;
mod group;
mod offsets;
mod position;
mod record;
mod session;
mod settings;
mod skipped;
mod source;
mod topics;

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::Arc,
};

use outbox_core::broker::{
    BrokerError, BrokerErrorKind, BrokerInfo, Publisher, PublishingBroker, ReconnectingPublisher,
    SourceSpec, async_trait,
};
use parking_lot::Mutex;

use self::{
    client::blocking,
    group::ConsumerGroup,
    session::KafkaSession,
    settings::KafkaSettings,
    topics::{TopicFilters, Topics},
};

/// A Kafka cluster as the broker. Cheap to clone.
/// Tested with Apache Kafka 4.3.0, and with the mock cluster of librdkafka 2.16.
///
/// The topic of an event is its subject, unless [`KafkaBuilder::topic`] says otherwise. outbox creates no topics. Each
/// consumer is the consumer group `{service}.{consumer}`. Its offsets are committed after its records are in the
/// database.
///
/// ```no_run
/// # async fn example(bus: outbox::Bus) -> Result<(), outbox::BoxError> {
/// let kafka = outbox::Kafka::connect("kafka-1:9092,kafka-2:9092").await?;
/// let running = bus.runtime().broker(kafka).start().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Kafka {
    settings: Arc<KafkaSettings>,
    topics: Arc<Topics>,
    groups: Arc<Mutex<HashMap<String, Arc<ConsumerGroup>>>>,
}

impl Kafka {
    /// Connects with default settings: no TLS, no credentials, and one topic per subject.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`KafkaBuilder::connect`].
    pub async fn connect(servers: impl Into<String>) -> Result<Self, BrokerError> {
        Self::builder().connect(servers).await
    }

    /// Creates a builder, to set credentials, TLS and topics.
    pub fn builder() -> KafkaBuilder {
        KafkaBuilder::default()
    }

    fn session(&self) -> impl Future<Output = Result<KafkaSession, BrokerError>> + use<> {
        KafkaSession::open(Arc::clone(&self.settings), Arc::clone(&self.topics))
    }

    /// Runs a blocking call for the group and the topics of a consumer.
    async fn on_group<T: Send + 'static>(
        &self,
        spec: &SourceSpec,
        call: impl FnOnce(&ConsumerGroup, &BTreeSet<String>) -> Result<T, BrokerError> + Send + 'static,
    ) -> Result<T, BrokerError> {
        let group = self.group(&spec.name);
        let topics = self.topics.of_consumer(spec);
        blocking(move || call(&group, &topics)).await?
    }

    /// Returns the group with this name. The group and its client are cached, because the runtime asks for the group's
    /// backlog every few seconds.
    fn group(&self, name: &str) -> Arc<ConsumerGroup> {
        let new = || Arc::new(ConsumerGroup::new(name, Arc::clone(&self.settings)));
        let mut groups = self.groups.lock();
        Arc::clone(groups.entry(name.to_owned()).or_insert_with(new))
    }
}

impl fmt::Debug for Kafka {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kafka")
            .field("servers", &self.settings.servers)
            .field("topics", &self.topics)
            .finish_non_exhaustive()
    }
}

/// Settings of a connection to Kafka. Created with [`Kafka::builder`].
///
/// ```no_run
/// # async fn example(password: String) -> Result<(), outbox::BoxError> {
/// let kafka = outbox::Kafka::builder()
///     .set("security.protocol", "sasl_ssl")
///     .set("sasl.mechanism", "SCRAM-SHA-512")
///     .set("sasl.username", "shop")
///     .set("sasl.password", password)
///     .topic("shop", ["shop.>"])
///     .connect("kafka-1:9093,kafka-2:9093")
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct KafkaBuilder {
    settings: Vec<(String, String)>,
    topics: Vec<TopicFilters>,
    compacted: BTreeSet<String>,
}

impl KafkaBuilder {
    /// Sets a [property of librdkafka](https://github.com/confluentinc/librdkafka/blob/master/CONFIGURATION.md) for all
    /// clients.
    ///
    /// [`connect`](Self::connect) refuses properties that would break a guarantee, such as `acks` and `enable.auto.commit`.
    pub fn set(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.push((name.into(), value.into()));
        self
    }

    /// Puts all subjects that match one of `filters` in the topic `name`. Filters can have the wildcards `*` and `>`.
    /// Default: each subject is a topic.
    ///
    /// The subject travels in the header `outbox-subject`. Publishers and consumers need the same topics.
    pub fn topic(
        mut self,
        name: impl Into<String>,
        filters: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let filters = filters.into_iter().map(Into::into).collect();
        self.topics.push(TopicFilters {
            topic: name.into(),
            filters,
        });
        self
    }

    /// Lets the relay publish to a topic whose `cleanup.policy` has `compact`. By default, the events of such a topic
    /// wait in the outbox.
    ///
    /// Compaction deletes all but the last event of each ordering key, even if a consumer has not read them. outbox
    /// cannot report that.
    pub fn allow_compaction(mut self, topic: impl Into<String>) -> Self {
        self.compacted.insert(topic.into());
        self
    }

    /// Connects. `servers` is one `host:port`, or several separated by commas.
    ///
    /// If no broker answers within 4 s, `connect` logs a warning and returns `Ok`. The runtime keeps trying, and its health
    /// reports the outage.
    ///
    /// # Errors
    ///
    /// [`BrokerErrorKind::Configuration`] if a broker refuses the credentials, the TLS handshake fails, a property is
    /// unknown or not allowed, a topic's name is illegal, or the filters of two topics overlap.
    pub async fn connect(self, servers: impl Into<String>) -> Result<Kafka, BrokerError> {
        let kafka = Kafka {
            settings: Arc::new(KafkaSettings::new(
                &servers.into(),
                self.settings,
                self.compacted,
            )?),
            topics: Arc::new(Topics::new(self.topics)?),
            groups: Arc::default(),
        };
        match kafka.session().await {
            Err(error) if error.kind() != BrokerErrorKind::Unavailable => return Err(error),
            Err(error) => {
                tracing::warn!(broker = %kafka.describe(), %error, "events wait in the outbox")
            }
            Ok(_) => {}
        }
        Ok(kafka)
    }
}

impl fmt::Debug for KafkaBuilder {
    /// Omits the values of the settings, because they can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.settings.iter().map(|(name, _)| name).collect();
        let topics: Vec<_> = self
            .topics
            .iter()
            .map(|entry| (&entry.topic, &entry.filters))
            .collect();
        f.debug_struct("KafkaBuilder")
            .field("settings", &names)
            .field("topics", &topics)
            .field("compacted", &self.compacted)
            .finish()
    }
}

#[async_trait]
impl PublishingBroker for Kafka {
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError> {
        let kafka = self.clone();
        Ok(Arc::new(
            ReconnectingPublisher::start(move || kafka.session()).await?,
        ))
    }

    fn describe(&self) -> BrokerInfo {
        let mut info = BrokerInfo::new("Kafka");
        info.addresses = self.settings.servers.clone();
        // The services of a database share one relay, so they must agree on the topics.
        info.namespace = self.topics.describe();
        info
    }
}
