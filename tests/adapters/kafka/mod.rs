//! The Kafka adapter.

mod apache;
mod consume;
mod publish;
mod service;
mod settings;

use std::{sync::Arc, time::Duration};

use outbox::{Kafka, StartAt};
use outbox_core::{
    Headers,
    broker::{Publisher, PublishingBroker, Source, SourceBroker, SourceSpec, WireMessage},
};
use outbox_tests::{KafkaCluster, eventually};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::{Consumer, StreamConsumer},
    error::KafkaError,
    message::OwnedMessage,
    producer::{FutureProducer, FutureRecord},
    types::{RDKafkaApiKey, RDKafkaRespErr},
};
use tokio::time::timeout;

/// Much longer than librdkafka's own time-outs of a minute.
const DEADLINE: Duration = Duration::from_secs(180);

/// A cluster with one topic.
struct Fixture {
    cluster: KafkaCluster,
    kafka: Kafka,
    topic: String,
    partitions: i32,
}

impl Fixture {
    /// The topic is a subject.
    async fn new(cluster: KafkaCluster, partitions: i32) -> Self {
        let topic = cluster.unique("orders");
        cluster.create_topic(&topic, partitions).await;
        let kafka = cluster.builder().connect(cluster.servers()).await.unwrap();
        Self {
            cluster,
            kafka,
            topic,
            partitions,
        }
    }

    /// The topic has the subjects `{topic}.>`.
    async fn shared(cluster: KafkaCluster, partitions: i32) -> Self {
        let mut fixture = Self::new(cluster, partitions).await;
        let builder = fixture
            .cluster
            .builder()
            .topic(&fixture.topic, [format!("{}.>", fixture.topic)]);
        fixture.kafka = builder.connect(fixture.cluster.servers()).await.unwrap();
        fixture
    }

    fn spec(&self) -> SourceSpec {
        let mut spec = SourceSpec::default();
        spec.name = format!("{}.mails", self.topic);
        spec.subjects = vec![self.topic.clone()];
        spec.start = StartAt::Beginning;
        spec.ordered = false;
        spec
    }

    /// The settings of a client that is not ours.
    fn client(&self) -> ClientConfig {
        self.cluster.client()
    }

    fn producer(&self) -> FutureProducer {
        self.client().create().unwrap()
    }

    /// Writes plain records to the first partition of a topic.
    async fn write(&self, topic: &str, payloads: &[&str]) {
        let producer = self.producer();
        for payload in payloads {
            let record = FutureRecord::<str, str>::to(topic).partition(0);
            let sent = producer.send(record.payload(payload), DEADLINE);
            sent.await.unwrap();
        }
    }

    /// Reads all records of the topic with a client that is not ours.
    async fn records(&self) -> Vec<OwnedMessage> {
        let mut config = self.client();
        config.set("group.id", self.cluster.unique("reader"));
        config.set("enable.partition.eof", "true");
        let consumer: StreamConsumer = config.create().unwrap();
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(&self.topic, 0, self.partitions - 1);
        partitions.set_all_offsets(Offset::Beginning).unwrap();
        consumer.assign(&partitions).unwrap();
        let (mut records, mut ends) = (Vec::new(), 0);
        while ends < self.partitions {
            match timeout(DEADLINE, consumer.recv()).await.expect("the end") {
                Err(KafkaError::PartitionEOF(_)) => ends += 1,
                record => records.push(record.unwrap().detach()),
            }
        }
        records
    }

    /// Makes the next requests of this kind fail, one per error.
    fn fail(&self, request: RDKafkaApiKey, errors: &[RDKafkaRespErr]) {
        let errors = errors.to_vec();
        self.cluster
            .with_mock(move |mock| mock.request_errors(request, &errors));
    }

    async fn publisher(&self) -> Arc<dyn Publisher> {
        let publisher = self.kafka.publisher().await.unwrap();
        let is_connected = async || publisher.connection().is_some();
        eventually("a connection", DEADLINE, is_connected).await;
        publisher
    }

    async fn await_backlog(&self, spec: &SourceSpec, pending: u64) {
        eventually("the backlog", DEADLINE, async || {
            match self.kafka.backlog(spec).await {
                Ok(backlog) if backlog.pending == pending => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}

fn message(subject: &str, key: &str, payload: impl Into<String>) -> WireMessage {
    let mut headers = Headers::new();
    headers.append("ce-partitionkey", key.to_owned());
    WireMessage {
        id: None,
        subject: subject.to_owned(),
        headers,
        payload: payload.into().into(),
    }
}

fn texts(messages: &[WireMessage]) -> Vec<&str> {
    let payloads = messages.iter().map(|it| str::from_utf8(&it.payload));
    payloads.map(Result::unwrap).collect()
}

/// Receives exactly `count` messages.
async fn receive(source: &mut Box<dyn Source>, count: usize) -> Vec<WireMessage> {
    let mut messages = Vec::new();
    while messages.len() < count {
        let received = timeout(DEADLINE, source.receive(count - messages.len())).await;
        messages.extend(received.expect("more messages").unwrap());
    }
    messages
}
