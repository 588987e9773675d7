//! Publishes with an idempotent producer, and watches whether a broker is reachable.

use std::{
    fmt,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use outbox_core::{
    binding,
    broker::{BrokerError, FailureKind, PublishAck, PublishFailure, Publisher, WireMessage},
    subject,
};
use parking_lot::Mutex;
use rdkafka::{
    error::{KafkaError, RDKafkaErrorCode as Code},
    producer::{FutureProducer, FutureRecord, Producer, PurgeConfig},
};
use tokio::{
    sync::{RwLock, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{
    Kafka,
    client::{Context, Detached, Outage, blocking},
    record,
    topics::NAME_RULE,
};

/// A broker that does not send metadata within this time counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest time between two such requests.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

type Client = Arc<Detached<FutureProducer<Context>>>;

/// Publishes to Kafka. Dropping it discards the records that it has not sent.
pub struct KafkaPublisher {
    shared: Arc<Shared>,
    watching: JoinHandle<()>,
}

struct Shared {
    kafka: Kafka,
    context: Context,
    /// `None` after the publisher was dropped.
    producer: Mutex<Option<Client>>,
    /// The number of the connection. librdkafka has one per broker, so this counts the ends of outages.
    connection: watch::Sender<Option<u64>>,
    /// Its writer has the only record in flight.
    batches: RwLock<()>,
    /// Offsets count per partition, so confirmations are numbered here.
    confirmed: AtomicU64,
}

impl KafkaPublisher {
    /// Waits for at most `patience` until a broker has answered, or all have failed.
    pub(super) async fn open(kafka: &Kafka, patience: Duration) -> Result<Self, BrokerError> {
        let context = Context::new(&kafka.settings);
        let outage = context.outage.subscribe();
        let producer = Arc::new(kafka.settings.create(None, &context)?);
        let (connection, mut outcome) = watch::channel(None);
        let shared = Arc::new(Shared {
            kafka: kafka.clone(),
            context,
            producer: Mutex::new(Some(producer)),
            connection,
            batches: RwLock::default(),
            confirmed: AtomicU64::default(),
        });
        let watching = tokio::spawn(Arc::clone(&shared).watch(outage));
        let publisher = Self { shared, watching };
        let _ = timeout(patience, outcome.changed()).await;
        Ok(publisher)
    }

    /// `None` while there is a connection.
    pub(super) fn outage(&self) -> Option<Outage> {
        let outage = || self.shared.context.outage.borrow().clone();
        self.connection().is_none().then(outage)
    }
}

impl Publisher for KafkaPublisher {
    fn publish(
        &self,
        message: WireMessage,
    ) -> impl Future<Output = Result<PublishAck, PublishFailure>> + Send + 'static {
        let shared = Arc::clone(&self.shared);
        async move { shared.publish(&message).await }
    }

    fn connection(&self) -> Option<u64> {
        *self.shared.connection.borrow()
    }
}

impl Drop for KafkaPublisher {
    fn drop(&mut self) {
        self.watching.abort();
        self.shared.connection.send_replace(None);
        if let Some(producer) = self.shared.producer.lock().take() {
            producer.purge(PurgeConfig::default().queue().inflight().non_blocking());
        }
    }
}

impl fmt::Debug for KafkaPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaPublisher").finish_non_exhaustive()
    }
}

impl Shared {
    /// librdkafka reports failed connections, and not successful ones. So each error is followed by requests for metadata, until a
    /// broker answers.
    async fn watch(self: Arc<Self>, mut outage: watch::Receiver<Outage>) {
        let (mut number, mut logged) = (0, None);
        while let Some(producer) = self.working_producer() {
            let probe = move || producer.client().fetch_metadata(None, PROBE_TIMEOUT);
            let mut answer = pin!(blocking(move || probe().is_ok()));
            let is_reachable = loop {
                tokio::select! {
                    answer = &mut answer => break answer.unwrap_or(false),
                    _ = outage.changed() => if outage.borrow().is_total {
                        self.connection.send_replace(None);
                    },
                }
            };
            if is_reachable {
                self.context.answered();
                number += u64::from(self.connection.borrow().is_none());
            } else if logged.replace(number) != Some(number) {
                let reason = outage.borrow().reason.clone();
                tracing::warn!(reason, "no broker of Kafka answers");
            }
            self.connection.send_replace(is_reachable.then_some(number));
            sleep(PROBE_PAUSE).await;
            if is_reachable {
                let _ = outage.changed().await;
                outage.mark_changed();
            }
        }
    }

    /// Replaces a producer that has had a fatal error. Such a producer refuses all records.
    fn working_producer(&self) -> Option<Client> {
        let mut slot = self.producer.lock();
        let producer = slot.as_mut()?;
        if let Some((code, _)) = producer.client().fatal_error() {
            tracing::warn!(%code, "the producer for Kafka has failed, and is replaced");
            self.connection.send_replace(None);
            match self.kafka.settings.create(None, &self.context) {
                Ok(new) => *producer = Arc::new(new),
                Err(error) => tracing::warn!(%error, "no new producer for Kafka"),
            }
        }
        Some(Arc::clone(producer))
    }

    async fn publish(&self, message: &WireMessage) -> Result<PublishAck, PublishFailure> {
        let rejected = |text| PublishFailure::new(FailureKind::Rejected, text);
        let subject = &message.subject;
        subject::validate(subject).map_err(|error| rejected(error.to_string()))?;
        let topic = self.kafka.topics.of(subject).ok_or_else(|| {
            rejected(format!(
                "`{subject}` cannot be the name of a Kafka topic, which has {NAME_RULE}; give it a topic with `Kafka::builder().topic(..)`"
            ))
        })?;
        let batch = self.batches.read().await;
        let mut sent = self.send(topic, message).await;
        drop(batch);
        // A broker refuses a whole batch. Only a record that is refused alone is the cause.
        if sent.is_err_and(|code| kind(code) == FailureKind::Rejected) {
            let _alone = self.batches.write().await;
            sent = self.send(topic, message).await;
        }
        sent.map_err(|code| self.failure(topic, code))?;
        Ok(PublishAck {
            stream: topic.into(),
            sequence: self.confirmed.fetch_add(1, Ordering::Relaxed) + 1,
            duplicate: false,
        })
    }

    /// Returns when librdkafka no longer has the record. So a failed record is not sent after a later one.
    async fn send(&self, topic: &str, message: &WireMessage) -> Result<(), Code> {
        let code = |error: KafkaError| error.rdkafka_error_code().unwrap_or(Code::Fail);
        let delivery = {
            let key = binding::ordering_key(message);
            let is_shared = self.kafka.topics.shared(&message.subject).is_some();
            let mut record = FutureRecord::<str, [u8]>::to(topic)
                .payload(&*message.payload)
                .headers(record::headers(message, is_shared));
            record.key = key.as_deref();
            let is_connected = self.connection.borrow().is_some();
            let producer = self.producer.lock();
            let producer = producer.as_ref().filter(|_| is_connected);
            let queued = producer.ok_or(Code::AllBrokersDown)?.send_result(record);
            queued.map_err(|(error, _)| code(error))?
        };
        let report = delivery.await.map_err(|_| Code::PurgeQueue)?;
        report.map(drop).map_err(|(error, _)| code(error))
    }

    fn failure(&self, topic: &str, code: Code) -> PublishFailure {
        let mut kind = kind(code);
        if kind == FailureKind::Unavailable {
            // Makes `watch` look for an outage or a fatal error.
            self.context.outage.send_modify(|_| {});
            if self.connection.borrow().is_none() {
                kind = FailureKind::Disconnected;
            }
        }
        let error = self.context.explain(&KafkaError::MessageProduction(code));
        let text = match code {
            _ if kind == FailureKind::Disconnected => format!("no connection to Kafka: {error}"),
            _ if kind == FailureKind::NoStream => {
                format!("Kafka has no topic `{topic}`; create the topic")
            }
            Code::MessageSizeTooLarge | Code::MessageBatchTooLarge => format!(
                "the record is too large for the Kafka topic `{topic}`; raise `max.message.bytes` of the topic and `message.max.bytes` of the client"
            ),
            Code::TopicAuthorizationFailed => {
                format!("the Kafka topic `{topic}` refuses this user; grant the right Write")
            }
            _ => format!("the Kafka topic `{topic}` has not confirmed a record: {error}"),
        };
        PublishFailure::new(kind, text)
    }
}

const fn kind(code: Code) -> FailureKind {
    match code {
        Code::AllBrokersDown => FailureKind::Disconnected,
        Code::UnknownTopic | Code::UnknownTopicOrPartition => FailureKind::NoStream,
        Code::MessageSizeTooLarge
        | Code::MessageBatchTooLarge
        | Code::InvalidRecord
        | Code::InvalidTopic => FailureKind::Rejected,
        // Also a time-out. The relay would blame the record if other partitions of its subject answer.
        _ => FailureKind::Unavailable,
    }
}
