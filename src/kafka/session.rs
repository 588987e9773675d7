//! This module publishes with one idempotent producer. A session ends when no broker answers, or when the producer
//! fails.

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
    client::{ClientCallbacks, Detached, blocking},
    compaction::CompactionCheck,
    record::{self, TopicUse},
    settings::KafkaSettings,
    topics::{NAME_RULE, Topics},
};

/// A broker that does not send metadata within this time counts as unreachable. The time is shorter than half of the
/// relay's lease.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// The shortest time between two requests for metadata.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// If records keep timing out for this long, the producer is replaced. After a topic is deleted and created again,
/// librdkafka can keep sending to the old partition leader (its issue 4898).
const REPLACE_AFTER: Duration = Duration::from_secs(15);

pub(super) struct KafkaSession {
    topics: Arc<Topics>,
    context: ClientCallbacks,
    producer: Arc<Detached<FutureProducer<ClientCallbacks>>>,
    /// Lets a record be sent in a batch of its own. A normal send holds this lock for reading. A send that holds the
    /// lock for writing has the only record in flight, so no other record shares its batch.
    batches: RwLock<()>,
    compaction: CompactionCheck,
    timeouts: Mutex<Option<TimeoutSeries>>,
}

/// The time-outs of records that have followed each other without a long pause.
struct TimeoutSeries {
    first: Instant,
    last: Instant,
    /// The text of the last failure.
    reason: String,
}

/// The reason why a record was not confirmed.
struct SendFailure {
    kind: FailureKind,
    reason: String,
}

/// What a probe, a request that tests whether a broker answers, does while librdkafka reports that all brokers are
/// down.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenAllDown {
    /// The probe waits for a connection until its time-out.
    Wait,
    /// The probe fails at once.
    Fail,
}

impl Session for KafkaSession {
    /// The session has no time-out of its own. A record fails only after librdkafka has given it up, so a failed record
    /// cannot be sent after a later record.
    const TIMEOUT: Duration = Duration::MAX;

    async fn run(self, requests: &mut PublishRequests) -> BrokerError {
        // librdkafka reports failed connections, and not successful ones. So each error is followed by a probe.
        let watching = async {
            let mut outage = self.context.outage.subscribe();
            // The first pass probes without a new error, because an error can have occurred since the probe in `open`.
            outage.mark_changed();
            while outage.changed().await.is_ok() {
                // One failed probe does not end the session, because its request can have gone to the only broker that
                // is down.
                if self.probe(WhenAllDown::Wait).await.is_err() {
                    self.probe(WhenAllDown::Fail).await?;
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
        // A dropped session must send nothing more. Its queued records could otherwise overtake those of the next
        // session.
        let all = PurgeConfig::default().queue().inflight().non_blocking();
        self.producer.purge(all);
    }
}

impl KafkaSession {
    pub(super) async fn open(
        settings: Arc<KafkaSettings>,
        topics: Arc<Topics>,
    ) -> Result<Self, BrokerError> {
        let context = ClientCallbacks::new(&settings);
        let session = Self {
            producer: Arc::new(settings.create(&[], &context)?),
            compaction: CompactionCheck::new(settings)?,
            timeouts: Mutex::default(),
            topics,
            context,
            batches: RwLock::default(),
        };
        session.probe(WhenAllDown::Fail).await.map(|()| session)
    }

    /// Checks that the producer works, and that a broker answers.
    async fn probe(&self, when_all_down: WhenAllDown) -> Result<(), BrokerError> {
        if let Some(series) = &*self.timeouts.lock()
            && series.last - series.first > REPLACE_AFTER
        {
            return Err(BrokerError::unavailable(&series.reason));
        }
        if let Some((code, _)) = self.producer.client().fatal_error() {
            return Err(BrokerError::unavailable(format!(
                "the producer for Kafka has failed: {code}"
            )));
        }
        let producer = Arc::clone(&self.producer);
        let mut outage = self.context.outage.subscribe();
        let request = blocking(move || {
            producer
                .client()
                .fetch_metadata(None, PROBE_TIMEOUT)
                .map(drop)
        });
        let answer = tokio::select! {
            answer = request => answer?,
            _ = outage.wait_for(|outage| outage.is_total), if when_all_down == WhenAllDown::Fail => {
                Err(KafkaError::MetadataFetch(Code::AllBrokersDown))
            }
        };
        let Err(error) = answer else {
            self.context.clear_outage();
            return Ok(());
        };
        let error = self.context.explain(&error);
        let outage = outage.borrow();
        if outage.is_refusal {
            return Err(BrokerError::configuration(format!(
                "the login to Kafka failed: {}; check the `security.protocol`, `sasl.*` and `ssl.*` settings",
                outage.reason
            )));
        }
        Err(BrokerError::unavailable(format!(
            "cannot read the metadata of Kafka: {error}"
        )))
    }

    /// Publishes the message of one request, and answers the request.
    async fn publish(&self, request: PublishRequest) {
        let message = &request.message;
        let subject = request.message.subject.as_str();
        if let Err(error) = subject::validate(subject) {
            return request.fail(FailureKind::Rejected, error.to_string());
        }
        let Some(topic) = self.topics.of(subject).map(Arc::<str>::from) else {
            let why = format!(
                "`{subject}` cannot be the name of a Kafka topic, which has {NAME_RULE}; give it a topic with \
                 `Kafka::builder().topic(..)`"
            );
            return request.fail(FailureKind::Rejected, why);
        };
        match self.compaction.refusal(&topic).await {
            Ok(None) => {}
            Ok(Some(reason)) => return request.fail(FailureKind::Unroutable, reason),
            Err(error) => {
                let failure = self.failure(&topic, &error);
                return request.fail(failure.kind, failure.reason);
            }
        }
        match self.send_isolating_rejection(&topic, message).await {
            Ok(()) => request.confirm(topic),
            Err(failure) => {
                if failure.kind == FailureKind::Unroutable {
                    self.compaction.forget(&topic);
                }
                request.fail(failure.kind, failure.reason);
            }
        }
    }

    /// Sends a record, and sends it again alone if the broker rejects it.
    ///
    /// A broker rejects a whole batch because of one bad record. Only a record that is also rejected alone is at fault.
    async fn send_isolating_rejection(
        &self,
        topic: &str,
        message: &WireMessage,
    ) -> Result<(), SendFailure> {
        let shared = self.batches.read().await;
        let sent = self.send(topic, message).await;
        drop(shared);
        match sent {
            Err(failure) if failure.kind == FailureKind::Rejected => {
                let _exclusive = self.batches.write().await;
                self.send(topic, message).await
            }
            sent => sent,
        }
    }

    async fn send(&self, topic: &str, message: &WireMessage) -> Result<(), SendFailure> {
        let key = binding::ordering_key(message);
        let topic_use = match self.topics.shared(&message.subject) {
            Some(_) => TopicUse::SeveralSubjects,
            None => TopicUse::OneSubject,
        };
        let mut record = FutureRecord::<str, [u8]>::to(topic)
            .payload(&*message.payload)
            .headers(record::headers(message, topic_use));
        record.key = key.as_deref();
        let report = self.producer.send(record, Duration::ZERO).await;
        report
            .map(drop)
            .map_err(|(error, _)| self.failure(topic, &error))
    }

    /// Classifies an error of Kafka for the relay. An error that can mean an outage also starts a probe.
    fn failure(&self, topic: &str, error: &KafkaError) -> SendFailure {
        let explanation = self.context.explain(error);
        let unconfirmed =
            format!("the Kafka topic `{topic}` has not confirmed a record: {explanation}");
        match error.rdkafka_error_code() {
            Some(Code::UnknownTopic | Code::UnknownTopicOrPartition) => SendFailure {
                kind: FailureKind::Unroutable,
                reason: format!("Kafka has no topic `{topic}`; create the topic"),
            },
            Some(Code::MessageSizeTooLarge | Code::MessageBatchTooLarge) => SendFailure {
                kind: FailureKind::Rejected,
                reason: format!(
                    "the record is too large for the Kafka topic `{topic}`; raise `max.message.bytes` of the topic and \
                     `message.max.bytes` of the client"
                ),
            },
            Some(Code::InvalidRecord | Code::InvalidTopic) => SendFailure {
                kind: FailureKind::Rejected,
                reason: unconfirmed,
            },
            Some(Code::TopicAuthorizationFailed) => SendFailure {
                kind: FailureKind::Unavailable,
                reason: format!(
                    "the Kafka topic `{topic}` refuses this user; grant the right Write"
                ),
            },
            // A time-out is reported as `Unavailable`, too, and not as `TimedOut`. After `TimedOut`, the relay would
            // count the failure against the event if other events of its subject succeed. But those can be in other
            // partitions, while only this partition is down.
            code => {
                if matches!(
                    code,
                    Some(
                        Code::MessageTimedOut
                            | Code::NotLeaderForPartition
                            | Code::UnknownPartition
                    )
                ) {
                    self.record_timeout(&unconfirmed);
                }
                // The notification starts a probe, which finds an outage or a fatal error.
                self.context.outage.send_modify(|_| {});
                SendFailure {
                    kind: FailureKind::Unavailable,
                    reason: unconfirmed,
                }
            }
        }
    }

    /// Adds a time-out to the current series, or begins a new series.
    fn record_timeout(&self, reason: &str) {
        let mut timeouts = self.timeouts.lock();
        // A series survives a gap of two minutes, because the relay can pause for a minute between two tries.
        let current = timeouts
            .take()
            .filter(|series| series.last.elapsed() < REPLACE_AFTER * 8);
        *timeouts = Some(TimeoutSeries {
            first: current.map_or_else(Instant::now, |series| series.first),
            last: Instant::now(),
            reason: reason.to_owned(),
        });
    }
}
