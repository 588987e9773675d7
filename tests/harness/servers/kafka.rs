//! A Kafka cluster: librdkafka's mock, or the server that the environment names.

use std::{sync::mpsc, thread, time::Duration};

use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
    error::RDKafkaErrorCode,
    mocking::MockCluster,
    producer::DefaultProducerContext,
};

use crate::eventually;

/// The variable with the `host:port` of a Kafka server without TLS and credentials. Tests do not delete their topics there.
pub const KAFKA_SERVERS: &str = "OUTBOX_TEST_KAFKA_SERVERS";

/// The mock's brokers have the ids 1 to 3.
const BROKERS: i32 = 3;

type Mock = MockCluster<'static, DefaultProducerContext>;
type Job = Box<dyn FnOnce(&Mock) + Send>;

/// A Kafka cluster. The mock listens on TCP ports, so other processes can reach it. It ends when this value is dropped.
///
/// The mock keeps 5 MiB per partition. It makes a new group wait for 3 s, and a rebalance for 9 s.
#[derive(Debug)]
pub struct KafkaCluster {
    servers: String,
    /// The mock is not `Send`, so a thread owns it.
    mock: Option<mpsc::Sender<Job>>,
}

impl KafkaCluster {
    /// The server in [`OUTBOX_TEST_KAFKA_SERVERS`](KAFKA_SERVERS), or else a new mock. Tests share that server, so they need
    /// [unique](crate::unique) names for topics and services.
    pub async fn start() -> Self {
        match std::env::var(KAFKA_SERVERS) {
            Ok(servers) if !servers.is_empty() => Self {
                servers,
                mock: None,
            },
            _ => Self::mock().await,
        }
    }

    /// A new mock, for a test that needs faults.
    pub async fn mock() -> Self {
        // As in the adapter: the end of the program must not free OpenSSL while a client runs.
        openssl_sys::init();
        let (mock, jobs) = mpsc::channel::<Job>();
        let (started, servers) = tokio::sync::oneshot::channel();
        thread::spawn(move || {
            let cluster = MockCluster::new(BROKERS).expect("a mock cluster");
            drop(started.send(cluster.bootstrap_servers()));
            jobs.into_iter().for_each(|job| job(&cluster));
        });
        Self {
            servers: servers.await.expect("the mock's addresses"),
            mock: Some(mock),
        }
    }

    /// The addresses, separated by commas.
    #[must_use]
    pub fn servers(&self) -> String {
        self.servers.clone()
    }

    /// Creates a topic that does not exist.
    pub async fn create_topic(&self, name: &str, partitions: i32) {
        if self.mock.is_some() {
            let name = name.to_owned();
            return self.with_mock(move |mock| {
                let created = mock.create_topic(&name, partitions, BROKERS);
                created.expect("a new topic");
            });
        }
        let admin: AdminClient<DefaultClientContext> = ClientConfig::new()
            .set("bootstrap.servers", &self.servers)
            .create()
            .expect("an admin client");
        let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(1));
        let created = admin.create_topics([&topic], &AdminOptions::new()).await;
        match created.expect("an answer").remove(0) {
            Ok(_) | Err((_, RDKafkaErrorCode::TopicAlreadyExists)) => {}
            Err(error) => panic!("{error:?}"),
        }
        eventually("the topic's leaders", Duration::from_secs(60), async || {
            let metadata = admin.inner().fetch_metadata(None, Duration::from_secs(5));
            metadata.is_ok_and(|metadata| {
                let topic = metadata.topics().iter().find(|it| it.name() == name);
                topic.is_some_and(|it| it.partitions().iter().all(|it| it.leader() >= 0))
            })
        })
        .await;
    }

    /// Closes all connections of the mock, and refuses new ones. Records and offsets stay.
    pub fn stop(&self) {
        self.with_mock(|mock| (1..=BROKERS).for_each(|id| mock.broker_down(id).expect("down")));
    }

    /// Lets the mock accept connections again, on the same ports.
    pub fn restart(&self) {
        self.with_mock(|mock| (1..=BROKERS).for_each(|id| mock.broker_up(id).expect("up")));
    }

    /// Calls the mock, for example to make requests fail.
    ///
    /// # Panics
    ///
    /// When the cluster is not a mock. Use [`KafkaCluster::mock`].
    pub fn with_mock<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Mock) -> T + Send + 'static,
    ) -> T {
        let mock = self.mock.as_ref();
        let mock = mock.expect("faults need `KafkaCluster::mock()`");
        let (sender, result) = mpsc::channel();
        let job = Box::new(move |mock: &Mock| drop(sender.send(call(mock))));
        mock.send(job).expect("the mock's thread");
        result.recv().expect("the mock's answer")
    }
}
