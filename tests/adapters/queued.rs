//! The bound, the ids and the operators' tools that the database's queues give to each source broker. The broker is RabbitMQ.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures_util::future::try_join_all;
use outbox::{
    Bus, Consumer, DeadKeyPolicy, HandlerError, IntegrationEvent, Json, RabbitMq, Running, State,
    admin::MessageFilter, error::RuntimeError, handler, handlers,
};
use outbox_core::broker::{PublishingBroker, SourceBroker, SourceSpec, WireMessage};
use outbox_tests::{Database, Operate, TestDatabase, chain, eventually, shared_rabbitmq, unique};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use uuid::Uuid;

use crate::{
    admin::command_line::Cli,
    support::shop::{DEADLINE, await_count, numbers},
};

/// The bound of a queue.
const LIMIT: i64 = 5_000;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs", key = key)]
struct Job {
    number: i64,
    key: String,
}

impl Job {
    fn new(number: i64) -> Self {
        let key = "a".to_owned();
        Self { number, key }
    }
}

#[derive(Clone)]
struct Control {
    /// A handler takes a permit before it begins.
    permits: Arc<Semaphore>,
    /// Whether jobs with a negative number succeed.
    is_repaired: Arc<AtomicBool>,
}

async fn record(number: i64, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    let insert = format!("INSERT INTO effects (number) VALUES ({number})");
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

#[handler(consumer = "worker", timeout = std::time::Duration::from_hours(1))]
async fn work(
    job: Job,
    tx: &DatabaseTransaction,
    State(control): State<Control>,
) -> Result<(), HandlerError> {
    control.permits.acquire().await?.forget();
    if job.number < 0 && !control.is_repaired.load(Ordering::SeqCst) {
        return Err(HandlerError::reject("the number is negative"));
    }
    record(job.number, tx).await
}

#[handler(consumer = "worker", subject = "shop.jobs")]
async fn import(Json(job): Json<Job>, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    record(job.number, tx).await
}

#[handler(consumer = "worker", subject = "shop.jobs", id = |message| message.payload.number)]
async fn import_by_number(
    Json(job): Json<Job>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    record(job.number, tx).await
}

/// A new exchange.
async fn connect() -> RabbitMq {
    let builder = RabbitMq::builder().exchange(unique("queued"));
    builder
        .connect(shared_rabbitmq().await.url())
        .await
        .unwrap()
}

struct Service {
    db: TestDatabase,
    bus: Bus,
    broker: RabbitMq,
    control: Control,
}

impl Service {
    async fn open() -> Self {
        Self::with_broker(connect().await).await
    }

    async fn with_broker(broker: RabbitMq) -> Self {
        let db = Database::Postgres.fresh().await;
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.unwrap();
        let create = "CREATE TABLE effects (id BIGSERIAL PRIMARY KEY, number BIGINT NOT NULL)";
        db.connection.execute_unprepared(create).await.unwrap();
        let control = Control {
            permits: Arc::new(Semaphore::new(0)),
            is_repaired: Arc::default(),
        };
        Self {
            db,
            bus,
            broker,
            control,
        }
    }

    fn runtime(&self, consumer: Consumer) -> outbox::Runtime {
        let runtime = self.bus.runtime().broker(self.broker.clone());
        runtime.state(self.control.clone()).consumer(consumer)
    }

    async fn start(&self, consumer: Consumer) -> Running {
        Box::pin(self.runtime(consumer).start()).await.unwrap()
    }

    /// `start` returns after some seconds, even if its checks have not ended.
    async fn refusal(&self, consumer: Consumer) -> RuntimeError {
        let ended = async {
            let running = self.runtime(consumer).start().await?;
            running.until(tokio::time::sleep(DEADLINE)).await
        };
        ended.await.expect_err("the start is refused")
    }

    fn run_freely(&self) {
        self.control.permits.add_permits(1_000_000);
    }

    /// Publishes events with one key, in this order. The relay would wait for each confirmation.
    async fn publish(&self, key: &str, numbers: impl IntoIterator<Item = i64>) {
        self.send(numbers.into_iter().map(|number| {
            let id = Uuid::new_v4();
            let headers = [
                ("ce-specversion", "1.0"),
                ("ce-source", "test"),
                ("ce-type", Job::TYPE),
                ("ce-id", &id.to_string()),
                ("ce-partitionkey", key),
            ];
            let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
            WireMessage {
                id: Some(id),
                headers: headers.into_iter().collect(),
                ..plain(number)
            }
        }))
        .await;
    }

    async fn send(&self, messages: impl Iterator<Item = WireMessage>) {
        let publisher = self.broker.publisher().await.unwrap();
        let messages: Vec<_> = messages.collect();
        for page in messages.chunks(200) {
            let sent = page
                .iter()
                .map(|message| publisher.publish(message.clone()));
            try_join_all(sent).await.unwrap();
        }
    }

    async fn count(&self, from: &str) -> i64 {
        numbers(
            &self.db.connection,
            &format!("SELECT COUNT(*) AS number FROM {from}"),
        )
        .await[0]
    }

    async fn await_count(&self, from: &str, at_least: i64) {
        eventually(from, DEADLINE * 2, async || match self.count(from).await {
            count if count >= at_least => Ok(()),
            count => Err(format!("{count} of {at_least}")),
        })
        .await;
    }

    async fn in_broker(&self) -> i64 {
        let mut spec = SourceSpec::default();
        spec.name = "shop.worker".to_owned();
        spec.subjects = vec![Job::SUBJECT.to_owned()];
        spec.start = outbox::StartAt::Beginning;
        spec.ordered = false;
        self.broker.backlog(&spec).await.unwrap().pending as i64
    }
}

fn plain(number: i64) -> WireMessage {
    WireMessage {
        subject: Job::SUBJECT.to_owned(),
        payload: serde_json::to_vec(&Job::new(number)).unwrap().into(),
        ..WireMessage::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_stays_in_the_broker_and_is_counted() {
    const JOBS: i64 = 8_000;
    let service = Service::open().await;
    service.start(handlers![work]).await.stop().await.unwrap();
    service.publish("a", 0..JOBS).await;
    let cli = Cli::new(&service.db.url);
    let inactive = "no process runs consumer `worker`, which has an unknown number of messages";
    cli.says("status", 0, inactive).await;

    // The handlers wait. So the test does not depend on their speed.
    let running = service.start(handlers![work]).await;
    service
        .await_count("outbox_queue_message", LIMIT - 500)
        .await;
    // This takes a heartbeat. A transfer without a bound would be done long before.
    eventually(
        "the command counts the messages in the broker",
        DEADLINE,
        async || {
            let consumers = cli.json("consumers", 0).await;
            match consumers[0]["progress"]["pending"].as_i64() {
                Some(pending) if pending > JOBS - 1_000 => Ok(()),
                _ => Err(format!("{consumers:?}")),
            }
        },
    )
    .await;
    assert!(service.count("outbox_queue_message").await <= LIMIT + 100);
    assert!(service.in_broker().await >= JOBS - LIMIT - 1_500);

    service.control.permits.add_permits(1_000);
    await_count("the transfer continues", LIMIT + 500, async || {
        service.count("outbox_queue_message").await + service.count("effects").await
    })
    .await;
    service.run_freely();
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backlog_behind_a_dead_key_does_not_stop_other_keys() {
    let service = Service::open().await;
    service.run_freely();
    let consumer = handlers![work]
        .ordered()
        .on_dead_event(DeadKeyPolicy::Block);
    let running = service.start(consumer).await;
    service.publish("dead", [-1]).await;
    service.publish("dead", 1..=2 * LIMIT + 1_000).await;
    service.publish("other", [0]).await;
    service.await_count("effects", 1).await;
    assert_eq!(service.count("effects WHERE number <> 0").await, 0);
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backlog_of_a_busy_key_stays_in_the_broker() {
    const JOBS: i64 = 13_000;
    let service = Service::open().await;
    let consumer = || handlers![work].ordered();
    service.start(consumer()).await.stop().await.unwrap();
    service.publish("busy", 0..JOBS).await;
    let running = service.start(consumer()).await;
    // The key advances with each look, until the consumer has read far past it and the transfer has had time to follow.
    let mut looks = 0;
    eventually("many blocked messages", DEADLINE * 2, async || {
        service.control.permits.add_permits(1);
        let unread = "SELECT MAX(last_seq - delivered_seq) AS number FROM outbox_queue";
        let is_read = numbers(&service.db.connection, unread).await[0] == 0;
        let is_full = service.count("outbox_queue_message").await >= LIMIT - 500;
        looks = if is_read && is_full { looks + 1 } else { 0 };
        looks >= 5
    })
    .await;
    assert!(service.in_broker().await > 0);
    service.run_freely();
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_replays_and_removes_without_a_client_of_the_broker() {
    let service = Service::open().await;
    service.run_freely();
    let running = service.start(handlers![work]).await;
    service.publish("a", [-1, -2, -3, -4, -5, 6]).await;
    service.await_count("outbox_dead_letter", 5).await;
    let cli = Cli::new(&service.db.url);
    let causes = cli.json("dead causes", 0).await;
    assert_eq!(
        (causes.len(), &causes[0]["count"]),
        (1, &5.into()),
        "{causes:?}"
    );

    service.control.is_repaired.store(true, Ordering::SeqCst);
    let cause = causes[0]["id"].as_str().unwrap();
    // The runtime continues the replay that the command has planned.
    cli.json(&format!("dead replay --cause {cause} --yes --detach"), 0)
        .await;
    service.await_count("effects", 6).await;
    eventually("no problems", DEADLINE, async || {
        cli.run("check").await.code == 0
    })
    .await;
    running.stop().await.unwrap();
    assert_eq!(service.count("effects").await, 6);
    cli.says("remove-consumer worker --yes", 0, "ends with `shop.worker`")
        .await;
}

/// A redelivery of such a message cannot be told from a new message with the same content.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_without_an_id_needs_an_id_function() {
    let service = Service::open().await;
    let running = service.start(handlers![import]).await;
    let with_id = WireMessage {
        id: Some(Uuid::new_v4()),
        ..plain(1)
    };
    service
        .send([with_id.clone(), with_id, plain(2), plain(2)].into_iter())
        .await;
    service.await_count("outbox_dead_letter", 2).await;
    service.await_count("effects", 1).await;
    running.stop().await.unwrap();

    let running = service.start(handlers![import_by_number]).await;
    let admin = service.bus.admin().broker(service.broker.clone());
    for letter in admin.dead_letters(&MessageFilter::default()).await.unwrap() {
        assert!(
            letter.error.contains("::import` an `id` function"),
            "{letter:?}"
        );
        assert!(admin.replay(letter.id).await.unwrap());
    }
    eventually("an empty queue", DEADLINE, async || {
        service.count("outbox_queue_message").await == 0
    })
    .await;
    running.stop().await.unwrap();
    let effects = numbers(
        &service.db.connection,
        "SELECT number FROM effects ORDER BY number",
    )
    .await;
    assert_eq!(effects, [1, 2]);
}

/// As in the guide, a runtime without a relay handles what is left in the old broker.
#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_consumer_changes_its_broker() {
    let mut service = Service::open().await;
    let consumer = || handlers![work].ordered();
    service.run_freely();

    // To the database: the later event waits for those in the broker.
    service.start(consumer()).await.stop().await.unwrap();
    service.publish("a", 1..=300).await;
    let tx = service.bus.begin().await.unwrap();
    service.bus.publish(&tx, &Job::new(301)).await.unwrap();
    tx.commit().await.unwrap();
    let leaving = Box::pin(service.runtime(consumer()).without_relay().start())
        .await
        .unwrap();
    let runtime = service.bus.runtime().state(service.control.clone());
    let running = Box::pin(runtime.consumer(consumer()).start())
        .await
        .unwrap();
    service.await_count("effects", 301).await;
    let effects = numbers(
        &service.db.connection,
        "SELECT number FROM effects ORDER BY id",
    )
    .await;
    assert_eq!(effects, Vec::from_iter(1..=301));
    running.stop().await.unwrap();

    // To another source broker: the queue gets the messages of both.
    service.publish("a", [302]).await;
    service.broker = connect().await;
    let running = service.start(consumer()).await;
    service.publish("b", [303]).await;
    service.await_count("effects", 303).await;
    running.stop().await.unwrap();
    leaving.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_database_and_every_instance_are_refused() {
    let original = Service::open().await;
    original.run_freely();
    let running = original.start(handlers![work]).await;
    original.publish("a", [1]).await;
    original.await_count("effects", 1).await;
    let copy = Service::with_broker(original.broker.clone()).await;
    let refused = copy.refusal(handlers![work]).await;
    assert!(
        chain(&refused).contains("is read by a process that is not in this database"),
        "{refused:?}"
    );
    running.stop().await.unwrap();

    // The broker remembers the owner while no process runs.
    let other = Service::with_broker(original.broker.clone()).await;
    let refused = chain(&other.refusal(handlers![work]).await);
    let (_, marker) = refused.split_once("delete the exchange `").expect(&refused);
    let url = shared_rabbitmq().await.url();
    let operator = lapin::Connection::connect(&url, Default::default())
        .await
        .unwrap();
    let channel = operator.create_channel().await.unwrap();
    let deleted = channel.exchange_delete(marker.trim_end_matches('`').into(), Default::default());
    deleted.await.unwrap();
    other.run_freely();
    let running = other.start(handlers![work]).await;
    other.publish("a", [2]).await;
    other.await_count("effects", 1).await;
    running.stop().await.unwrap();

    #[handler(consumer = "cache")]
    async fn evict(_: Job) -> Result<(), HandlerError> {
        Ok(())
    }
    let refused = original.refusal(handlers![evict].on_every_instance()).await;
    assert!(
        chain(&refused).contains("runs on every instance"),
        "{refused:?}"
    );
}
