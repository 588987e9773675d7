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

/// The variable with the `host:port` of a Kafka server. tests/README.md lists the other variables.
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
    /// The topics and groups that begin with these names are deleted at the end.
    names: parking_lot::Mutex<Vec<String>>,
}

impl KafkaCluster {
    /// The server in [`OUTBOX_TEST_KAFKA_SERVERS`](KAFKA_SERVERS), or else a new mock. Tests share that server, so they need
    /// [unique](Self::unique) names for topics and services.
    pub async fn start() -> Self {
        match std::env::var(KAFKA_SERVERS) {
            Ok(servers) if !servers.is_empty() => Self {
                servers,
                mock: None,
                names: Default::default(),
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
            names: Default::default(),
        }
    }

    /// The addresses, separated by commas.
    #[must_use]
    pub fn servers(&self) -> String {
        self.servers.clone()
    }

    /// A variable of the environment. None applies to the mock.
    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(format!("OUTBOX_TEST_KAFKA_{name}"))
            .ok()
            .filter(|_| self.mock.is_none())
    }

    /// A name for a topic, a service or a group.
    #[must_use]
    pub fn unique(&self, word: &str) -> String {
        let name = self.variable("PREFIX").unwrap_or_default() + &crate::unique(word);
        self.names.lock().push(name.clone());
        name
    }

    fn properties(&self) -> Vec<(String, String)> {
        let text = self
            .variable("PROPERTIES")
            .map(|path| std::fs::read_to_string(&path).expect(&path))
            .unwrap_or_default();
        let pairs = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.split_once('='));
        pairs
            .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
            .collect()
    }

    /// The settings of outbox for this cluster.
    pub fn builder(&self) -> outbox::kafka::KafkaBuilder {
        self.properties()
            .into_iter()
            .fold(outbox::Kafka::builder(), |builder, (name, value)| {
                builder.set(name, value)
            })
    }

    /// The settings of another client.
    #[must_use]
    pub fn client(&self) -> ClientConfig {
        self.properties()
            .into_iter()
            .chain([("bootstrap.servers".to_owned(), self.servers())])
            .collect()
    }

    /// Deletes the topics and groups of this test. Fails while some remain, such as a group whose member is still leaving.
    async fn clean_up(
        &self,
        admin: &AdminClient<DefaultClientContext>,
    ) -> Result<(), outbox::BoxError> {
        let (names, timeout, options) = (
            self.names.lock().clone(),
            Duration::from_secs(5),
            AdminOptions::new(),
        );
        let is_own = |it: &&str| {
            names.iter().any(|name| {
                it.strip_prefix(name)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            })
        };
        let (metadata, list) = (
            admin.inner().fetch_metadata(None, timeout)?,
            admin.inner().fetch_group_list(None, timeout)?,
        );
        let topics: Vec<_> = metadata
            .topics()
            .iter()
            .map(|it| it.name())
            .filter(is_own)
            .collect();
        let groups: Vec<_> = list
            .groups()
            .iter()
            .map(|it| it.name())
            .filter(is_own)
            .collect();
        if !topics.is_empty() {
            admin.delete_topics(&topics, &options).await?;
        }
        if !groups.is_empty() {
            admin.delete_groups(&groups, &options).await?;
        }
        if topics.is_empty() && groups.is_empty() {
            Ok(())
        } else {
            Err(format!("{topics:?} {groups:?}").into())
        }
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
        let admin: AdminClient<DefaultClientContext> =
            self.client().create().expect("an admin client");
        let topic = NewTopic::new(
            name,
            partitions,
            TopicReplication::Fixed(
                self.variable("REPLICAS")
                    .map_or(-1, |it| it.parse().expect("a number of replicas")),
            ),
        );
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

impl Drop for KafkaCluster {
    fn drop(&mut self) {
        if self.mock.is_some() {
            return;
        }
        let clean_up = || {
            let admin = self.client().create().expect("an admin client");
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build()
                .expect("a runtime");
            runtime.block_on(eventually(
                "the clean-up",
                Duration::from_secs(30),
                async || self.clean_up(&admin).await.map_err(|it| it.to_string()),
            ));
        };
        let is_clean = thread::scope(|scope| scope.spawn(clean_up).join().is_ok());
        assert!(
            is_clean || thread::panicking(),
            "topics or groups remain in Kafka"
        );
    }
}
