//! Publishes with one idempotent producer, until no broker answers or the producer fails.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use outbox_core::{
    binding,
    broker::{BrokerError, FailureKind, PublishRequest, PublishRequests, Session, WireMessage},
    subject,
};
use parking_lot::Mutex;
use rdkafka::{
    error::{KafkaError, RDKafkaErrorCode as Code},
    producer::{FutureProducer, FutureRecord, Producer, PurgeConfig},
};
use tokio::{
    sync::RwLock,
    time::{Instant, sleep},
};

use super::{
    client::{Context, Detached, blocking},
    compaction::CompactionCheck,
    record,
    settings::Settings,
    topics::{NAME_RULE, Topics},
};

/// A broker that does not send metadata within this time counts as unreachable. Shorter than half of the relay's lease.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// The shortest time between two such requests.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// If records time out for so long, the producer is replaced. librdkafka can keep the leader of a deleted topic for the
/// next topic of that name (its issue 4898).
const REPLACE_AFTER: Duration = Duration::from_secs(15);

pub(super) struct KafkaSession {
    topics: Arc<Topics>,
    context: Context,
    producer: Arc<Detached<FutureProducer<Context>>>,
    /// Its writer has the only record in flight.
    batches: RwLock<()>,
    compaction: CompactionCheck,
    /// When the present series of time-outs began, and the time and the reason of the last one.
    timeouts: Mutex<Option<(Instant, Instant, String)>>,
}

impl Session for KafkaSession {
    /// A record fails only when librdkafka no longer has it. So a failed record is not sent after a later one.
    const TIMEOUT: Duration = Duration::MAX;

    async fn run(self, requests: &mut PublishRequests) -> BrokerError {
        // librdkafka reports failed connections, and not successful ones. So each error is followed by a probe.
        let watching = async {
            let mut outage = self.context.outage.subscribe();
            // An error can have come since the first probe.
            outage.mark_changed();
            while outage.changed().await.is_ok() {
                // The first request can go to the one broker that is down.
                if self.probe(false).await.is_err() {
                    self.probe(true).await?;
                }
                sleep(PROBE_PAUSE).await;
            }
            Ok(())
        };
        let requests = stream::poll_fn(|cx| requests.poll_recv(cx));
        tokio::select! {
            biased;
            Err(error) = watching => error,
            () = requests.for_each_concurrent(None, |request| self.publish(request)) => {
                BrokerError::unavailable("the publisher was dropped")
            }
        }
    }
}

impl Drop for KafkaSession {
    fn drop(&mut self) {
        let all = PurgeConfig::default().queue().inflight().non_blocking();
        self.producer.purge(all);
    }
}

impl KafkaSession {
    pub(super) async fn open(
        settings: Arc<Settings>,
        topics: Arc<Topics>,
    ) -> Result<Self, BrokerError> {
        let context = Context::new(&settings);
        let session = Self {
            producer: Arc::new(settings.create(&[], &context)?),
            compaction: CompactionCheck::new(settings)?,
            timeouts: Mutex::default(),
            topics,
            context,
            batches: RwLock::default(),
        };
        session.probe(true).await.map(|()| session)
    }

    /// Checks that the producer works, and that a broker answers. With `fail_fast`, it does not wait while no broker is connected.
    async fn probe(&self, fail_fast: bool) -> Result<(), BrokerError> {
        if let Some((first, last, reason)) = &*self.timeouts.lock()
            && *last - *first > REPLACE_AFTER
        {
            return Err(BrokerError::unavailable(reason));
        }
        if let Some((code, _)) = self.producer.client().fatal_error() {
            return Err(BrokerError::unavailable(format!(
                "the producer for Kafka has failed: {code}"
            )));
        }
        let (producer, mut outage) = (Arc::clone(&self.producer), self.context.outage.subscribe());
        let answer = blocking(move || {
            producer
                .client()
                .fetch_metadata(None, PROBE_TIMEOUT)
                .map(drop)
        });
        let answer = tokio::select! {
            answer = answer => answer?,
            _ = outage.wait_for(|it| it.is_total), if fail_fast => Err(KafkaError::MetadataFetch(Code::AllBrokersDown)),
        };
        let Err(error) = answer else {
            self.context.answered();
            return Ok(());
        };
        let (error, outage) = (self.context.explain(&error), outage.borrow());
        Err(match outage.is_refusal {
            true => BrokerError::configuration(format!(
                "the login to Kafka failed: {}; check the `security.protocol`, `sasl.*` and `ssl.*` settings",
                outage.reason
            )),
            false => {
                BrokerError::unavailable(format!("cannot read the metadata of Kafka: {error}"))
            }
        })
    }

    async fn publish(&self, request: PublishRequest) {
        let (message, subject) = (&request.message, request.message.subject.as_str());
        if let Err(error) = subject::validate(subject) {
            return request.fail(FailureKind::Rejected, error.to_string());
        }
        let Some(topic) = self.topics.of(subject).map(Arc::<str>::from) else {
            let why = format!(
                "`{subject}` cannot be the name of a Kafka topic, which has {NAME_RULE}; give it a topic with `Kafka::builder().topic(..)`"
            );
            return request.fail(FailureKind::Rejected, why);
        };
        let refusal = self.compaction.refusal(&topic).await;
        if let Some((kind, why)) =
            refusal.unwrap_or_else(|error| Some(self.failure(&topic, &error)))
        {
            return request.fail(kind, why);
        }
        let batch = self.batches.read().await;
        let mut sent = self.send(&topic, message).await;
        drop(batch);
        // A broker refuses a whole batch. Only a record that is refused alone is the cause.
        if matches!(sent, Err((FailureKind::Rejected, _))) {
            let _alone = self.batches.write().await;
            sent = self.send(&topic, message).await;
        }
        match sent {
            Ok(()) => request.confirm(topic),
            Err((kind, why)) => {
                if kind == FailureKind::Unroutable {
                    self.compaction.forget(&topic);
                }
                request.fail(kind, why);
            }
        }
    }

    async fn send(&self, topic: &str, message: &WireMessage) -> Result<(), (FailureKind, String)> {
        let key = binding::ordering_key(message);
        let is_shared = self.topics.shared(&message.subject).is_some();
        let mut record = FutureRecord::<str, [u8]>::to(topic)
            .payload(&*message.payload)
            .headers(record::headers(message, is_shared));
        record.key = key.as_deref();
        let report = self.producer.send(record, Duration::ZERO).await;
        report
            .map(drop)
            .map_err(|(error, _)| self.failure(topic, &error))
    }

    fn failure(&self, topic: &str, error: &KafkaError) -> (FailureKind, String) {
        let reason = self.context.explain(error);
        let refused = format!("the Kafka topic `{topic}` has not confirmed a record: {reason}");
        match error.rdkafka_error_code() {
            Some(Code::UnknownTopic | Code::UnknownTopicOrPartition) => (
                FailureKind::Unroutable,
                format!("Kafka has no topic `{topic}`; create the topic"),
            ),
            Some(Code::MessageSizeTooLarge | Code::MessageBatchTooLarge) => (
                FailureKind::Rejected,
                format!(
                    "the record is too large for the Kafka topic `{topic}`; raise `max.message.bytes` of the topic and `message.max.bytes` of the client"
                ),
            ),
            Some(Code::InvalidRecord | Code::InvalidTopic) => (FailureKind::Rejected, refused),
            Some(Code::TopicAuthorizationFailed) => (
                FailureKind::Unavailable,
                format!("the Kafka topic `{topic}` refuses this user; grant the right Write"),
            ),
            // Also a time-out. The relay would blame the record if other partitions of its subject answer.
            code => {
                if matches!(
                    code,
                    Some(
                        Code::MessageTimedOut
                            | Code::NotLeaderForPartition
                            | Code::UnknownPartition
                    )
                ) {
                    let mut timeouts = self.timeouts.lock();
                    // The relay can pause for a minute between two tries.
                    let series = timeouts
                        .take()
                        .filter(|(_, last, _)| last.elapsed() < REPLACE_AFTER * 8);
                    *timeouts = Some((
                        series.map_or_else(Instant::now, |it| it.0),
                        Instant::now(),
                        refused.clone(),
                    ));
                }
                // Starts a probe, which finds an outage or a fatal error.
                self.context.outage.send_modify(|_| {});
                (FailureKind::Unavailable, refused)
            }
        }
    }
}
