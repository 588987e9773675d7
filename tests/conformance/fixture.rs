//! A store with a broker, and the steps that the checks share.

use std::{sync::Arc, time::Duration};

use outbox::{Broker, Bus, Headers};
use outbox_core::{
    broker::{
        BrokerError, ConsumerSpec, Delivered, History, PublishAck, PublishingBroker, RecordedStart,
        StartAt, Subscription, WireMessage,
    },
    store::QueueStore,
};
use outbox_tests::{Database, NatsSystem, TestDatabase};
use uuid::Uuid;

/// The ack wait of the consumers in these tests.
pub(crate) const ACK_WAIT: Duration = Duration::from_secs(2);

pub(crate) const SOON: Duration = Duration::from_secs(10);

/// Long enough for something wrong to happen.
pub(crate) const MOMENT: Duration = Duration::from_millis(400);

#[derive(Clone)]
pub(crate) struct Fixture {
    pub(crate) bus: Bus,
    pub(crate) broker: Broker,
    /// No other test uses subjects with this prefix.
    pub(crate) prefix: String,
    _db: Arc<TestDatabase>,
    _nats: Option<Arc<NatsSystem>>,
}

impl Fixture {
    /// Without a `broker`, the database is the broker.
    pub(crate) async fn open(database: Database, broker: Option<Broker>, prefix: String) -> Self {
        let db = database.fresh().await;
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.expect("migrate");
        Self {
            broker: broker.unwrap_or_else(|| bus.broker()),
            bus,
            prefix,
            _db: Arc::new(db),
            _nats: None,
        }
    }

    /// Keeps the servers of the broker until the fixture is dropped.
    #[cfg(feature = "all")]
    pub(crate) fn on(self, nats: NatsSystem) -> Self {
        Self {
            _nats: Some(Arc::new(nats)),
            ..self
        }
    }

    pub(crate) async fn subscribe_with(
        &self,
        spec: &ConsumerSpec,
    ) -> Result<Box<dyn Subscription>, BrokerError> {
        self.bus.store().subscribe(&self.broker, spec).await
    }

    pub(crate) fn subject(&self) -> String {
        format!("{}.orders.placed", self.prefix)
    }

    pub(crate) fn message(&self, text: &str) -> WireMessage {
        let mut headers = Headers::new();
        headers.append("ce-id", "1");
        headers.append("tenant", "acme 🦀");
        headers.append("twice", "a");
        headers.append("twice", "b");
        WireMessage {
            id: Some(Uuid::new_v4()),
            subject: self.subject(),
            headers,
            payload: text.to_owned().into(),
        }
    }

    pub(crate) fn spec(&self, name: &str) -> ConsumerSpec {
        ConsumerSpec {
            name: name.to_owned(),
            subjects: vec![self.subject()],
            ack_wait: ACK_WAIT,
            start: StartAt::Beginning,
            order: None,
            history: History::Unknown,
            recorded: RecordedStart::default(),
            keys: Default::default(),
            sagas: Default::default(),
            limits: Default::default(),
        }
    }

    pub(crate) async fn publish(&self, texts: &[&str]) -> Vec<PublishAck> {
        let publisher = self.broker.publisher().await.expect("a publisher");
        let mut receipts = Vec::new();
        for text in texts {
            receipts.push(
                publisher
                    .publish(self.message(text))
                    .await
                    .expect("published"),
            );
        }
        receipts
    }

    /// Subscribes with an ack wait that does not end during a test, so that only the test causes redeliveries.
    pub(crate) async fn subscribe_without_expiry(&self, name: &str) -> Box<dyn Subscription> {
        let spec = ConsumerSpec {
            ack_wait: Duration::from_secs(600),
            ..self.spec(name)
        };
        self.subscribe_with(&spec).await.expect("subscribe")
    }

    pub(crate) async fn subscribe(&self, name: &str) -> Box<dyn Subscription> {
        self.subscribe_with(&self.spec(name))
            .await
            .expect("subscribe")
    }
}

pub(crate) fn headers(message: &WireMessage) -> Vec<(String, String)> {
    let own = |name: &str| !name.to_ascii_lowercase().starts_with("nats-");
    let headers = message.headers.iter().filter(|(name, _)| own(name));
    let mut headers: Vec<_> = headers.map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
    headers.sort();
    headers
}

pub(crate) async fn some(
    subscription: &mut Box<dyn Subscription>,
    demand: usize,
) -> Vec<Delivered> {
    let pulled = tokio::time::timeout(SOON, subscription.pull(demand)).await;
    pulled.expect("a delivery in time").expect("a delivery")
}

pub(crate) async fn one(subscription: &mut Box<dyn Subscription>) -> Delivered {
    let mut pulled = some(subscription, 1).await;
    assert_eq!(pulled.len(), 1);
    pulled.remove(0)
}

pub(crate) async fn nothing(subscription: &mut Box<dyn Subscription>, within: Duration) {
    if let Ok(pulled) = tokio::time::timeout(within, subscription.pull(1)).await {
        let pulled = pulled.expect("no error");
        panic!("{:?} was delivered", pulled[0].message);
    }
}

pub(crate) fn text(delivered: &Delivered) -> &str {
    std::str::from_utf8(&delivered.message.payload).expect("a payload in UTF-8")
}
