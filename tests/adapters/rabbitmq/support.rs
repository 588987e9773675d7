//! A service whose effects are rows in the table `mails`, and direct access to the adapter.

use std::{ops::Range, time::Duration};

use futures_util::future::join_all;
use outbox::{
    Bus, Consumer, HandlerError, IntegrationEvent, RabbitMq, Running, StartAt,
    admin::{DeadLetterSummary, MessageFilter},
    handler, handlers,
};
use outbox_core::broker::{PublishingBroker, Source, SourceSpec, WireMessage};
use outbox_tests::{Database, TestDatabase, eventually, sentences, shared_rabbitmq, unique};
use sea_orm::{ConnectionTrait, DatabaseTransaction, Statement};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use uuid::Uuid;

pub(super) const SOON: Duration = Duration::from_secs(90);
pub(super) const PLACED: &str = "shop.orders.placed";

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = customer)]
pub(super) struct OrderPlaced {
    pub(super) number: i64,
    pub(super) customer: i64,
    #[serde(default)]
    pub(super) note: String,
}

/// The orders belong to so many customers, in turn.
pub(super) const CUSTOMERS: i64 = 20;

pub(super) fn order(number: i64) -> OrderPlaced {
    OrderPlaced {
        number,
        customer: number % CUSTOMERS,
        note: String::new(),
    }
}

#[handler(consumer = "mails")]
pub(super) async fn confirm(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    mail(tx, order.number).await
}

pub(super) async fn mail(tx: &DatabaseTransaction, number: i64) -> Result<(), HandlerError> {
    let sql = format!("INSERT INTO mails (number) VALUES ({number})");
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

pub(super) fn mails() -> Consumer {
    handlers![confirm]
}

/// An exchange that no other test uses, on the shared server.
pub(super) async fn exchange() -> (RabbitMq, String) {
    let name = unique("events");
    let builder = RabbitMq::builder().exchange(&name);
    let broker = builder.connect(shared_rabbitmq().await.url()).await;
    (broker.unwrap(), name)
}

/// A channel of another program, on the shared server.
pub(super) async fn foreign_channel() -> lapin::Channel {
    let url = shared_rabbitmq().await.url();
    let connection = lapin::Connection::connect(&url, lapin::ConnectionProperties::default());
    connection.await.unwrap().create_channel().await.unwrap()
}

pub(super) struct Service {
    pub(super) bus: Bus,
    pub(super) broker: RabbitMq,
    db: TestDatabase,
}

impl Service {
    pub(super) async fn new(name: &str, broker: &RabbitMq) -> Self {
        Self::on(Database::Postgres, name, broker).await
    }

    pub(super) async fn on(database: Database, name: &str, broker: &RabbitMq) -> Self {
        let db = database.fresh().await;
        let table = "CREATE TABLE mails (arrival SERIAL PRIMARY KEY, number BIGINT NOT NULL)";
        db.connection.execute_unprepared(table).await.unwrap();
        let bus = Bus::new(name, db.connection.clone());
        bus.store().migrate().await.unwrap();
        Self {
            bus,
            broker: broker.clone(),
            db,
        }
    }

    pub(super) fn runtime(&self) -> outbox::Runtime {
        self.bus.runtime().broker(self.broker.clone())
    }

    /// Returns when the consumer's queue is bound.
    pub(super) async fn start(&self, consumer: Consumer) -> Running {
        let running = Box::pin(self.runtime().consumer(consumer).start());
        let running = running.await.unwrap();
        let is_up = async || {
            let report = running.health().report();
            let mut states = report.consumers.iter().map(|it| &it.state);
            report.ready && states.all(|it| *it == outbox::health::ConsumerState::Running)
        };
        eventually("the consumer runs", SOON, is_up).await;
        running
    }

    pub(super) async fn place(&self, numbers: Range<i64>) {
        self.publish(&numbers.map(order).collect::<Vec<_>>()).await;
    }

    pub(super) async fn publish(&self, events: &[impl IntegrationEvent]) {
        let tx = self.bus.begin().await.unwrap();
        self.bus.publish_all(&tx, events).await.unwrap();
        tx.commit().await.unwrap();
    }

    pub(super) async fn column<T: sea_orm::TryGetable>(&self, sql: &str) -> Vec<T> {
        let db = &self.db.connection;
        let statement = Statement::from_string(db.get_database_backend(), sql);
        let rows = db.query_all_raw(statement).await.expect(sql);
        let values = rows.iter().map(|row| row.try_get_by_index(0).expect(sql));
        values.collect()
    }

    /// In the order of the effects.
    pub(super) async fn mailed(&self) -> Vec<i64> {
        self.column("SELECT number FROM mails ORDER BY arrival")
            .await
    }

    /// Waits until each of these numbers has one effect, and no other number has one.
    pub(super) async fn await_mails(&self, numbers: impl IntoIterator<Item = i64>) {
        let expected = Vec::from_iter(numbers);
        eventually("one mail per order", SOON, async || {
            let mut mailed = self.mailed().await;
            mailed.sort_unstable();
            let seen = format!(
                "{} mails: {:?}",
                mailed.len(),
                &mailed[..mailed.len().min(30)]
            );
            (mailed == expected).then_some(()).ok_or(seen)
        })
        .await;
    }

    pub(super) async fn dead_letters(&self) -> Vec<DeadLetterSummary> {
        let admin = self.bus.admin().broker(self.broker.clone());
        admin.dead_letters(&MessageFilter::default()).await.unwrap()
    }

    /// Forgets what the process had in memory.
    pub(super) fn restarted(self) -> Self {
        Self {
            bus: Bus::new(self.bus.service(), self.db.connection.clone()),
            ..self
        }
    }
}

/// Waits until health has a problem with these words, and returns the sentence.
pub(super) async fn await_problem(running: &Running, words: &str) -> String {
    eventually(words, SOON, async || {
        let problems = sentences(&running.health().report());
        let found = problems.iter().find(|it| it.contains(words));
        found.cloned().ok_or(format!("{problems:?}"))
    })
    .await
}

/// Returns the error with which the broker refuses a consumer.
pub(super) async fn refusal(service: &Service, consumer: Consumer) -> String {
    match service.runtime().consumer(consumer).start().await {
        // On a busy machine, the start does not wait for the broker's answer.
        Ok(running) => await_problem(&running, "queue").await,
        Err(error) => outbox_tests::chain(&error),
    }
}

pub(super) async fn await_health(running: &Running) {
    eventually("no problems", SOON, async || {
        let problems = sentences(&running.health().report());
        problems
            .is_empty()
            .then_some(())
            .ok_or(format!("{problems:?}"))
    })
    .await;
}

pub(super) fn spec(name: &str, subjects: &[&str]) -> SourceSpec {
    let mut spec = SourceSpec::default();
    spec.name = name.into();
    spec.subjects = subjects.iter().map(|&it| it.into()).collect();
    spec.start = StartAt::Beginning;
    spec.ordered = true;
    spec
}

pub(super) fn message(subject: &str, number: usize) -> WireMessage {
    WireMessage {
        id: Some(Uuid::new_v4()),
        subject: subject.into(),
        payload: number.to_string().into(),
        ..WireMessage::default()
    }
}

/// Publishes all at once.
pub(super) async fn send(broker: &RabbitMq, subject: &str, numbers: Range<usize>) {
    let publisher = broker.publisher().await.unwrap();
    let messages: Vec<_> = numbers.map(|number| message(subject, number)).collect();
    // `join_all` polls up to 30 futures in their order.
    for some in messages.chunks(30) {
        for result in join_all(some.iter().map(|it| publisher.publish(it.clone()))).await {
            result.unwrap();
        }
    }
}

/// The numbers of the next messages.
pub(super) async fn receive(source: &mut Box<dyn Source>, count: usize) -> Vec<usize> {
    let mut numbers = Vec::new();
    while numbers.len() < count {
        let messages = timeout(SOON, source.receive(count - numbers.len())).await;
        for message in messages.expect("a message in time").unwrap() {
            numbers.push(String::from_utf8_lossy(&message.payload).parse().unwrap());
        }
    }
    numbers
}
