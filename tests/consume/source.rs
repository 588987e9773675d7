//! The brokers whose messages are moved into the queues in the database: RabbitMQ and Kafka.

use std::{
    env,
    sync::{Arc, Mutex},
};

use outbox_core::{
    broker::{
        FailureKind, PublishAck, PublishFailure, Publisher, PublishingBroker, SourceBroker,
        SourceSpec, StartAt, WireMessage,
    },
    subject,
};
use outbox_tests::{eventually, unique};

use super::cell::Broker;
use crate::support::shop::DEADLINE;

#[cfg(feature = "kafka")]
use outbox::Kafka;
#[cfg(feature = "rabbitmq")]
use outbox::RabbitMq;

/// The variables that lead another process to the broker of a cell.
const ADDRESS: &str = "CELL_SOURCE_ADDRESS";
const NAME: &str = "CELL_SOURCE_NAME";

/// A broker, and a publisher that writes to it.
pub(super) enum Client {
    #[cfg(feature = "rabbitmq")]
    RabbitMq(RabbitMq, Arc<dyn Publisher>),
    #[cfg(feature = "kafka")]
    Kafka(Kafka, Arc<dyn Publisher>),
}

/// Evaluates an expression with the broker and the publisher of a [`Client`].
macro_rules! with_client {
    ($client:expr, $broker:pat, $publisher:pat => $body:expr) => {
        match $client {
            #[cfg(feature = "rabbitmq")]
            $crate::consume::source::Client::RabbitMq(broker, publisher) => {
                let ($broker, $publisher) = (broker.clone(), publisher);
                $body
            }
            #[cfg(feature = "kafka")]
            $crate::consume::source::Client::Kafka(broker, publisher) => {
                let ($broker, $publisher) = (broker.clone(), publisher);
                $body
            }
            #[cfg(not(any(feature = "kafka", feature = "rabbitmq")))]
            _ => unreachable!("a client needs a feature"),
        }
    };
}

pub(super) use with_client;

impl Client {
    /// `name` is the cell's exchange or topic.
    async fn connect(kind: Broker, address: &str, name: &str) -> Self {
        match kind {
            #[cfg(feature = "rabbitmq")]
            Broker::RabbitMq => {
                let broker = RabbitMq::builder().exchange(name).connect(address);
                let broker = broker.await.unwrap();
                Self::RabbitMq(broker.clone(), connected_publisher(&broker).await)
            }
            #[cfg(feature = "kafka")]
            Broker::Kafka => {
                let broker = Kafka::builder().topic(name, ["shop.>"]).connect(address);
                let broker = broker.await.unwrap();
                Self::Kafka(broker.clone(), connected_publisher(&broker).await)
            }
            Broker::JetStream | Broker::Database => panic!("{kind:?} is not a source"),
        }
    }

    /// The client of a process that has got [`Source::variables`].
    pub(super) async fn from_variables(kind: Broker) -> Option<Self> {
        let (address, name) = (env::var(ADDRESS).ok()?, env::var(NAME).ok()?);
        Some(Self::connect(kind, &address, &name).await)
    }
}

async fn connected_publisher<B: PublishingBroker>(broker: &B) -> Arc<dyn Publisher> {
    let publisher = broker.publisher().await.unwrap();
    eventually("a connection", DEADLINE, async || publisher.connection()).await;
    publisher
}

/// The broker of one cell.
pub(super) struct Source {
    pub(super) client: Client,
    address: String,
    name: String,
    /// The subject of each message that the broker has confirmed.
    stored: Mutex<Vec<String>>,
    #[cfg(feature = "kafka")]
    _cluster: Option<outbox_tests::KafkaCluster>,
}

impl Source {
    /// `None` if the broker is not a source.
    pub(super) async fn start(kind: Broker) -> Option<Self> {
        let name = unique("shop");
        #[cfg(feature = "kafka")]
        let mut cluster = None;
        let address: String = match kind {
            Broker::JetStream | Broker::Database => return None,
            #[cfg(feature = "rabbitmq")]
            Broker::RabbitMq => outbox_tests::shared_rabbitmq().await.url(),
            #[cfg(feature = "kafka")]
            Broker::Kafka => {
                // Each cell has the same consumer group, so cells cannot share a server.
                let cluster = cluster.insert(outbox_tests::KafkaCluster::mock().await);
                cluster.create_topic(&name, 3).await;
                cluster.servers()
            }
        };
        Some(Self {
            client: Client::connect(kind, &address, &name).await,
            address,
            name,
            stored: Mutex::default(),
            #[cfg(feature = "kafka")]
            _cluster: cluster,
        })
    }

    pub(super) fn variables(&self) -> [(&str, &str); 2] {
        [(ADDRESS, &self.address), (NAME, &self.name)]
    }

    /// Declares a consumer, as its first start would.
    pub(super) async fn declare(&self, consumer: &str, subject: &str) {
        let spec = spec(format!("shop.{consumer}"), vec![subject.to_owned()]);
        with_client!(&self.client, broker, _ => broker.declare(&spec).await.unwrap())
    }

    /// Counts the messages that wait in the broker for a consumer.
    pub(super) async fn backlog(&self, name: String, subjects: Vec<String>) -> u64 {
        let spec = spec(name, subjects);
        with_client!(&self.client, broker, _ => broker.backlog(&spec).await.unwrap().pending)
    }

    /// Returns `false` if the broker refuses the message, because no consumer wants its subject.
    pub(super) async fn store(&self, message: WireMessage) -> bool {
        let subject = message.subject.clone();
        let result: Result<PublishAck, PublishFailure> =
            with_client!(&self.client, _, publisher => publisher.publish(message).await);
        match result {
            Ok(_) => self.stored.lock().unwrap().push(subject),
            Err(failure) if failure.kind() == FailureKind::Unroutable => return false,
            Err(failure) => panic!("{failure}"),
        }
        true
    }

    /// Counts the stored messages that match one of the filters.
    pub(super) fn count_stored(&self, filters: &[String]) -> i64 {
        let matches = |it: &&String| filters.iter().any(|filter| subject::matches(filter, it));
        self.stored.lock().unwrap().iter().filter(matches).count() as i64
    }
}

fn spec(name: String, subjects: Vec<String>) -> SourceSpec {
    let mut spec = SourceSpec::default();
    spec.name = name;
    spec.subjects = subjects;
    spec.start = StartAt::default();
    spec.ordered = false;
    spec
}
