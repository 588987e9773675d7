//! A service with a database, whose broker is Kafka.

use std::{collections::BTreeMap, ops::Range};

use outbox::{
    Bus, Envelope, HandlerError, IntegrationEvent, Json, PublishOptions, Running, StartAt,
    admin::{Action, MessageFilter, MessageState},
    handler, handlers,
};
use outbox_core::store::RuntimeStore;
use outbox_tests::{Database, KafkaCluster, Operate, TestDatabase, chain, eventually};
use rdkafka::{
    Message, Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer, StreamConsumer},
    message::{Header, Headers, OwnedHeaders},
    mocking::MockCoordinator,
    producer::FutureRecord,
    types::{RDKafkaApiKey::OffsetCommit, RDKafkaRespErr as Error},
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, Statement};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{DEADLINE, Fixture};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = customer)]
pub(super) struct Placed {
    number: i64,
    customer: String,
}

/// The keys of Kafka's own test of its partitioner, and their partitions in a topic that has 7.
const CUSTOMERS: [(&str, i32); 4] = [
    ("21", (-973_932_308 & i32::MAX) % 7),
    ("foobar", (-790_332_482 & i32::MAX) % 7),
    ("a-little-bit-long-string", (-985_981_536 & i32::MAX) % 7),
    ("abc", 479_470_107 % 7),
];

async fn save(tx: &DatabaseTransaction, number: i64) -> Result<(), HandlerError> {
    let sql = format!("INSERT INTO seen (number) VALUES ({number})");
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

#[handler(consumer = "mails")]
pub(super) async fn placed(event: Placed, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    save(tx, event.number).await
}

#[handler(consumer = "mails", subject = "legacy.orders")]
pub(super) async fn legacy(
    order: Envelope<Json<i64>>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    save(tx, order.payload.0).await
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.paid")]
struct Paid {
    number: i64,
}

#[handler(consumer = "mails")]
async fn paid(event: Paid, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    save(tx, event.number).await
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "legacy.imported")]
struct Imported;

pub(super) struct Shop {
    pub(super) fixture: Fixture,
    pub(super) db: TestDatabase,
    pub(super) bus: Bus,
    /// It is not created.
    pub(super) legacy_topic: String,
}

impl Shop {
    pub(super) async fn open(cluster: KafkaCluster) -> Self {
        let (legacy_topic, mut fixture) =
            (cluster.unique("legacy"), Fixture::new(cluster, 7).await);
        let builder = fixture.cluster.builder().topic(&fixture.topic, ["shop.>"]);
        let builder = builder.topic(&legacy_topic, ["legacy.>"]);
        fixture.kafka = builder.connect(fixture.cluster.servers()).await.unwrap();
        let db = Database::Postgres.fresh().await;
        let table = "CREATE TABLE seen (id serial PRIMARY KEY, number bigint NOT NULL)";
        db.connection.execute_unprepared(table).await.unwrap();
        let bus = Bus::new(&fixture.topic, db.connection.clone());
        bus.migrate().await.unwrap();
        Self {
            fixture,
            db,
            bus,
            legacy_topic,
        }
    }

    pub(super) async fn start(&self, consumer: outbox::Consumer) -> Running {
        let runtime = self.bus.runtime().broker(self.fixture.kafka.clone());
        Box::pin(runtime.consumer(consumer).start()).await.unwrap()
    }

    async fn publish(&self, number: i64, customer: &str, options: PublishOptions) {
        let (tx, customer) = (self.bus.begin().await.unwrap(), customer.to_owned());
        let event = Placed { number, customer };
        self.bus.publish_with(&tx, &event, options).await.unwrap();
        tx.commit().await.unwrap();
    }

    pub(super) async fn place(&self, numbers: Range<i64>) {
        for number in numbers {
            let (customer, _) = CUSTOMERS[number as usize % CUSTOMERS.len()];
            Box::pin(self.publish(number, customer, PublishOptions::default())).await;
        }
    }

    pub(super) async fn write_legacy(&self, payload: &str) {
        let subject = Header {
            key: "outbox-subject",
            value: Some("legacy.orders"),
        };
        let record = FutureRecord::<str, str>::to(&self.legacy_topic).payload(payload);
        let record = record.headers(OwnedHeaders::new().insert(subject));
        self.fixture
            .producer()
            .send(record, DEADLINE)
            .await
            .unwrap();
    }

    /// Waits until each number has had exactly one effect. Returns the numbers in the order of their effects.
    pub(super) async fn await_effects(&self, numbers: Range<i64>) -> Vec<i64> {
        eventually("the effects", DEADLINE, async || {
            let sql = "SELECT number FROM seen ORDER BY id";
            let statement = Statement::from_string(DbBackend::Postgres, sql);
            let rows = self.db.connection.query_all_raw(statement).await.unwrap();
            let seen = Vec::from_iter(rows.iter().map(|it| it.try_get_by_index(0).unwrap()));
            let mut sorted: Vec<i64> = seen.clone();
            sorted.sort_unstable();
            match sorted.into_iter().eq(numbers.clone()) {
                true => Ok(seen),
                false => Err(format!("{seen:?}")),
            }
        })
        .await
    }

    pub(super) async fn await_committed(&self) {
        let mut spec = self.fixture.spec();
        spec.subjects = vec!["shop.>".to_owned()];
        self.fixture.await_backlog(&spec, 0).await;
    }

    pub(super) async fn await_checkpoint(&self, text: &str) {
        eventually("a checkpoint", DEADLINE, async || {
            self.bus
                .store()
                .losses()
                .await
                .unwrap()
                .iter()
                .any(|it| it.checkpoint.contains(text))
        })
        .await;
    }

    pub(super) async fn acknowledge(&self, running: &Running, loss: &str) {
        await_problem(running, loss, true).await;
        assert_eq!(
            self.bus.admin().overview().await.problems[0].code(),
            "messages-lost"
        );
        self.bus
            .admin()
            .act(Action::AcknowledgeLoss("mails".to_owned()))
            .await
            .unwrap();
        await_problem(running, loss, false).await;
    }
}

pub(super) async fn await_refusal(
    bus: &Bus,
    fixture: &Fixture,
    consumer: outbox::Consumer,
    text: &str,
) {
    let runtime = bus.runtime().broker(fixture.kafka.clone());
    match Box::pin(runtime.consumer(consumer).start()).await {
        // On a busy machine, the start does not wait for the broker's answer.
        Ok(running) => {
            await_problem(&running, text, true).await;
            drop(running.stop().await);
        }
        Err(error) => assert!(chain(&error).contains(text), "{error:?}"),
    }
}

pub(super) async fn await_problem(running: &Running, text: &str, is_expected: bool) {
    eventually(text, DEADLINE, async || {
        let problems = running.health().report().problems;
        let is_reported = problems.iter().any(|it| it.to_string().contains(text));
        (is_reported == is_expected)
            .then_some(())
            .ok_or(format!("{problems:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_travel_as_cloud_events_and_a_large_one_is_held() {
    let shop = Shop::open(KafkaCluster::start().await).await;
    let running = shop.start(handlers![placed]).await;
    shop.place(0..20).await;
    shop.await_effects(0..20).await;
    shop.await_committed().await;

    let records = shop.fixture.records().await;
    assert!(records.len() >= 20);
    for record in records {
        let event: Placed = serde_json::from_slice(record.payload().unwrap()).unwrap();
        assert_eq!(record.key(), Some(event.customer.as_bytes()));
        assert!(CUSTOMERS.contains(&(event.customer.as_str(), record.partition())));
        let headers = record.headers().unwrap().iter();
        let headers: BTreeMap<_, _> = headers
            .map(|it| (it.key, str::from_utf8(it.value.unwrap()).unwrap()))
            .collect();
        for (name, value) in [
            ("ce_specversion", "1.0"),
            ("ce_type", "shop.orders.placed"),
            ("ce_partitionkey", &event.customer),
            ("content-type", "application/json"),
            ("outbox-subject", "shop.orders.placed"),
        ] {
            assert_eq!(headers.get(name), Some(&value), "{headers:?}");
        }
        assert!(headers.contains_key("ce_id") && headers.contains_key("ce_source"));
    }

    let builder = shop
        .fixture
        .cluster
        .builder()
        .set("message.max.bytes", "1000");
    let builder = builder.topic(&shop.fixture.topic, ["shop.>"]);
    let strict = builder
        .connect(shop.fixture.cluster.servers())
        .await
        .unwrap();
    running.stop().await.unwrap();
    let runtime = shop.bus.runtime().broker(strict.clone());
    let running = Box::pin(runtime.start()).await.unwrap();
    let options = PublishOptions::default().header("note", "x".repeat(2000));
    shop.publish(99, "large", options).await;
    let admin = shop.bus.admin().broker(strict);
    eventually("the reason", DEADLINE, async || {
        let filter = MessageFilter::default();
        let held = admin.messages(MessageState::Retrying, &filter).await;
        let held = format!("{held:?}");
        held.contains("too large").then_some(()).ok_or(held)
    })
    .await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_topic_is_reported_and_read_from_its_beginning_when_it_exists() {
    let shop = Shop::open(KafkaCluster::start().await).await;
    let running = shop.start(handlers![placed, legacy]).await;
    shop.place(0..2).await;
    shop.await_effects(0..2).await;
    await_problem(&running, &shop.legacy_topic, true).await;

    shop.fixture
        .cluster
        .create_topic(&shop.legacy_topic, 1)
        .await;
    shop.write_legacy("2").await;
    shop.await_effects(0..3).await;
    await_problem(&running, &shop.legacy_topic, false).await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_says_that_it_has_not_read_kafka() {
    let shop = Shop::open(KafkaCluster::mock().await).await;
    let running = shop.start(handlers![placed]).await;

    let found = shop.bus.admin().with_key("ann").await.unwrap();
    let [gap] = &found.gaps[..] else {
        panic!("{found:?}");
    };
    assert!(gap.starts_with("messages in Kafka at "), "{gap}");
    assert!(gap.ends_with("cannot be searched"), "{gap}");
    running.stop().await.unwrap();
}

/// Kafka has no offsets of the consumer, as after their expiry.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_has_started_now_skips_nothing_at_a_restart() {
    let shop = Shop::open(KafkaCluster::start().await).await;
    let consumer = || handlers![legacy].start_at(StartAt::Now);
    shop.start(consumer()).await.stop().await.unwrap();
    shop.fixture
        .cluster
        .create_topic(&shop.legacy_topic, 1)
        .await;
    shop.write_legacy("0").await;
    let running = shop.start(consumer()).await;
    shop.await_effects(0..1).await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_for_an_unknown_topic_is_held_with_its_reason() {
    let shop = Shop::open(KafkaCluster::start().await).await;
    let running = shop.start(handlers![placed]).await;
    let tx = shop.bus.begin().await.unwrap();
    shop.bus.publish(&tx, &Imported).await.unwrap();
    tx.commit().await.unwrap();
    shop.place(0..4).await;
    shop.await_effects(0..4).await;
    let (admin, all) = (
        shop.bus.admin().broker(shop.fixture.kafka.clone()),
        MessageFilter::default(),
    );
    eventually("the reason", DEADLINE, async || {
        let held = format!("{:?}", admin.messages(MessageState::Blocked, &all).await);
        held.contains("Kafka has no topic")
            .then_some(())
            .ok_or(held)
    })
    .await;
    shop.fixture
        .cluster
        .create_topic(&shop.legacy_topic, 1)
        .await;
    let mut spec = shop.fixture.spec();
    spec.subjects = vec![Imported::SUBJECT.to_owned()];
    shop.fixture.await_backlog(&spec, 1).await;
    await_problem(&running, "", false).await;
    running.stop().await.unwrap();
}

/// No commit succeeds, as below. The newest inbox row is of this moment, as after the first messages of a resumed queue.
#[tokio::test(flavor = "multi_thread")]
async fn offsets_that_expire_during_a_pause_are_refused() {
    use outbox::admin::{Action, Component};
    use outbox_tests::Operate;

    let shop = Shop::open(KafkaCluster::mock().await).await;
    let fixture = &shop.fixture;
    outbox_tests::set_periods(|periods| {
        periods.position_expiry = std::time::Duration::from_millis(500)
    });
    fixture.cluster.create_topic(&shop.legacy_topic, 1).await;
    fixture.fail(
        OffsetCommit,
        &[Error::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS; 1000],
    );
    let running = shop.start(handlers![legacy]).await;
    for number in 0..2 {
        shop.write_legacy(&number.to_string()).await;
        shop.await_effects(0..number + 1).await;
    }
    let name = running.health().report().consumers.remove(0).name;
    let admin = shop.bus.admin().broker(fixture.kafka.clone());
    admin
        .act(Action::Pause(Component::Consumer(name.clone())))
        .await
        .unwrap();
    eventually("the pause", DEADLINE, async || {
        running.health().report().consumers[0].paused
    })
    .await;

    let age = "UPDATE outbox_inbox SET processed_at = CASE WHEN processed_at = (SELECT MIN(processed_at) FROM outbox_inbox) \
               THEN now() - INTERVAL '8 days' ELSE now() + INTERVAL '1 hour' END";
    shop.db.connection.execute_unprepared(age).await.unwrap();
    admin
        .act(Action::Resume(Component::Consumer(name)))
        .await
        .unwrap();
    await_problem(&running, "has forgotten the offsets", true).await;
    running.stop().await.unwrap();

    // A new process sees only the recent inbox row.
    outbox_tests::set_periods(|periods| {
        periods.position_expiry = outbox_tests::Periods::DEFAULT.position_expiry;
    });
    let refusal = "has forgotten the offsets";
    await_refusal(&shop.bus, fixture, handlers![legacy], refusal).await;
    shop.await_effects(0..2).await;
}

/// No commit succeeds, so Kafka has no offsets, as after their expiry.
#[tokio::test(flavor = "multi_thread")]
async fn expired_offsets_are_refused_until_an_operator_sets_them() {
    let shop = Shop::open(KafkaCluster::mock().await).await;
    let fixture = &shop.fixture;
    fixture.cluster.create_topic(&shop.legacy_topic, 1).await;
    fixture.fail(
        OffsetCommit,
        &[Error::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS; 1000],
    );
    let running = shop.start(handlers![legacy]).await;
    for number in 0..2 {
        shop.write_legacy(&number.to_string()).await;
        shop.await_effects(0..number + 1).await;
    }
    running.stop().await.unwrap();
    // The inbox has forgotten the first record, and the service was stopped for eight days.
    let age = "DELETE FROM outbox_inbox WHERE processed_at = (SELECT MIN(processed_at) FROM outbox_inbox); \
               UPDATE outbox_inbox SET processed_at = processed_at - INTERVAL '8 days'; DELETE FROM outbox_queue_message";
    shop.db.connection.execute_unprepared(age).await.unwrap();
    shop.write_legacy("2").await;
    await_refusal(
        &shop.bus,
        fixture,
        handlers![legacy],
        "has forgotten the offsets",
    )
    .await;

    fixture
        .cluster
        .with_mock(|mock| mock.clear_request_errors(OffsetCommit));
    // The mock takes commits only from members.
    let mut config = fixture.client();
    config
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false");
    config.set("session.timeout.ms", "10000");
    let operator: StreamConsumer = config
        .set("group.id", fixture.spec().name)
        .create()
        .unwrap();
    operator.subscribe(&[&shop.legacy_topic]).unwrap();
    drop(timeout(DEADLINE, operator.recv()).await.unwrap().unwrap());
    let mut offsets = TopicPartitionList::new();
    offsets
        .add_partition_offset(&shop.legacy_topic, 0, Offset::Offset(2))
        .unwrap();
    let commit = async || operator.commit(&offsets, CommitMode::Sync);
    eventually("the reset", DEADLINE, commit).await;
    drop(operator);
    let running = shop.start(handlers![legacy]).await;
    shop.await_effects(0..3).await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_is_reported_and_only_delays_events() {
    let shop = Shop::open(KafkaCluster::mock().await).await;
    shop.fixture.cluster.stop();
    let running = shop.start(handlers![placed]).await;
    for numbers in [0..5, 5..10] {
        shop.fixture.cluster.stop();
        shop.place(numbers.clone()).await;
        eventually("the outage", DEADLINE, async || {
            let report = running.health().report();
            let is_down = report.relay.is_some_and(|it| !it.broker_connected);
            is_down
                && report
                    .problems
                    .iter()
                    .any(|it| it.to_string().contains("metadata of Kafka"))
        })
        .await;
        assert_eq!(shop.bus.admin().backlog().await.unwrap().pending, 5);
        shop.fixture.cluster.restart();
        shop.await_effects(0..numbers.end).await;
    }
    await_problem(&running, "", false).await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_keep_their_order_across_rebalances_and_a_dead_broker() {
    let shop = Shop::open(KafkaCluster::mock().await).await;
    let (fixture, group) = (&shop.fixture, shop.fixture.spec().name);
    let lead = |broker| {
        let (topic, group) = (fixture.topic.clone(), MockCoordinator::Group(group.clone()));
        fixture.cluster.with_mock(move |mock| {
            mock.coordinator(group, 3).unwrap();
            (0..7).for_each(|it| mock.partition_leader(&topic, it, Some(broker)).unwrap());
        });
    };
    lead(1);
    // Without commits, each rebalance delivers the records again.
    let rebalancing = Error::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS;
    fixture.fail(OffsetCommit, &[rebalancing; 1000]);
    let running = shop.start(handlers![placed].ordered()).await;
    shop.place(0..20).await;
    shop.await_effects(0..20).await;

    // A reader that has lost its lease takes records, and commits none.
    let mut config = fixture.client();
    config
        .set("group.id", &group)
        .set("enable.auto.commit", "false");
    config.set("auto.offset.reset", "earliest");
    config.set("session.timeout.ms", "10000");
    let other: StreamConsumer = config.create().unwrap();
    other.subscribe(&[&fixture.topic]).unwrap();
    shop.place(20..40).await;
    let taken = timeout(DEADLINE, other.recv()).await;
    drop(taken.expect("a record for the second member").unwrap());
    shop.place(40..60).await;
    drop(other);

    fixture
        .cluster
        .with_mock(|mock| mock.broker_down(1).unwrap());
    shop.place(60..80).await;
    lead(2);
    let cluster = &fixture.cluster;
    cluster.with_mock(|mock| mock.clear_request_errors(OffsetCommit));
    shop.await_effects(0..80).await;
    shop.await_committed().await;
    running.stop().await.unwrap();

    let seen = shop.await_effects(0..80).await;
    for customer in 0..4 {
        let own = seen.iter().filter(|number| *number % 4 == customer);
        assert!(own.is_sorted(), "{seen:?}");
    }
}

/// The old build reads the topic, and skips the subjects that it does not know.
#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_a_deploy_adds_gets_all_later_events() {
    let shop = Shop::open(KafkaCluster::start().await).await;
    let old = shop.start(handlers![placed]).await;
    shop.place(0..1).await;
    shop.await_effects(0..1).await;
    let new = shop.start(handlers![placed, paid]).await;
    let tx = shop.bus.begin().await.unwrap();
    shop.bus.publish(&tx, &Paid { number: 1 }).await.unwrap();
    tx.commit().await.unwrap();
    shop.place(2..3).await;
    eventually("an empty outbox", DEADLINE, async || {
        shop.bus.admin().backlog().await.unwrap().pending == 0
    })
    .await;
    shop.await_committed().await;
    old.stop().await.unwrap();
    shop.await_effects(0..3).await;
    await_problem(&new, "skipped records", false).await;
    new.stop().await.unwrap();
}

impl Shop {
    /// Writes a CloudEvent as another program does: in binary mode, without the header `outbox-subject`.
    async fn write_binary(&self, event_type: &str, number: i64) {
        let id = number.to_string();
        let attributes = [
            ("ce_specversion", "1.0"),
            ("ce_id", &id),
            ("ce_source", "python"),
            ("ce_type", event_type),
            ("content-type", "application/json"),
        ];
        self.write_foreign(&attributes, json!({ "number": number, "customer": "ann" }))
            .await;
    }

    async fn write_structured(&self, event_type: &str, number: i64) {
        let event = json!({
            "specversion": "1.0",
            "id": number.to_string(),
            "source": "python",
            "type": event_type,
            "data": { "number": number, "customer": "ann" },
        });
        self.write_foreign(&[("content-type", "application/cloudevents+json")], event)
            .await;
    }

    async fn write_foreign(&self, pairs: &[(&str, &str)], value: Value) {
        let mut headers = OwnedHeaders::new();
        for &(key, value) in pairs {
            let value = Some(value);
            headers = headers.insert(Header { key, value });
        }
        let payload = value.to_string();
        let record = FutureRecord::<str, str>::to(&self.fixture.topic).payload(&payload);
        let producer = self.fixture.producer();
        producer
            .send(record.headers(headers), DEADLINE)
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cloud_event_of_another_program_finds_its_handler_by_its_type() {
    let shop = Shop::open(KafkaCluster::start().await).await;
    let running = shop.start(handlers![placed]).await;
    shop.write_binary("shop.orders.placed", 0).await;
    shop.write_structured("shop.orders.placed", 1).await;
    shop.write_binary("shop.orders.paid", 2).await;
    shop.await_effects(0..2).await;
    shop.await_checkpoint("shop.orders.paid").await;
    shop.await_committed().await;
    assert_eq!(shop.bus.admin().overview().await.dead_messages, Some(0));
    running.stop().await.unwrap();

    let running = shop.start(handlers![placed, paid]).await;
    shop.acknowledge(&running, "skipped records of type `shop.orders.paid`")
        .await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_precede_their_handler_are_reported_as_missed() {
    let shop = Shop::open(KafkaCluster::start().await).await;
    let old = shop.start(handlers![placed]).await;
    let pay = async |number| {
        let tx = shop.bus.begin().await.unwrap();
        shop.bus.publish(&tx, &Paid { number }).await.unwrap();
        tx.commit().await.unwrap();
    };
    pay(99).await;
    shop.await_checkpoint("shop.orders.paid").await;
    shop.await_committed().await;
    old.stop().await.unwrap();

    let new = shop.start(handlers![placed, paid]).await;
    shop.acknowledge(&new, "skipped records of subject `shop.orders.paid`")
        .await;
    pay(0).await;
    shop.await_effects(0..1).await;
    new.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_consumer_of_two_topics_does_not_start() {
    let shop = Shop::open(KafkaCluster::start().await).await;
    let runtime = shop.bus.runtime().broker(shop.fixture.kafka.clone());
    let started = Box::pin(
        runtime
            .consumer(handlers![placed, legacy].ordered())
            .start(),
    )
    .await;
    let error = chain(&started.unwrap_err());
    assert!(error.contains(".topic("), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_database_does_not_read_the_group() {
    let shop = Shop::open(KafkaCluster::start().await).await;
    let running = shop.start(handlers![placed]).await;
    shop.place(0..3).await;
    shop.await_effects(0..3).await;
    shop.await_committed().await;
    running.stop().await.unwrap();

    let other = Database::Postgres.fresh().await;
    let bus = Bus::new(&shop.fixture.topic, other.connection.clone());
    bus.migrate().await.unwrap();
    await_refusal(
        &bus,
        &shop.fixture,
        handlers![placed],
        "belongs to another database",
    )
    .await;
}

/// The group has never committed an offset.
#[tokio::test(flavor = "multi_thread")]
async fn records_that_the_retention_deleted_unread_are_reported() {
    let shop = Shop::open(KafkaCluster::mock().await).await;
    let running = shop.start(handlers![placed]).await;
    shop.await_checkpoint(&shop.fixture.topic).await;
    running.stop().await.unwrap();
    // The mock keeps 5 MiB.
    shop.fixture
        .write(&shop.fixture.topic, &["x".repeat(900_000).as_str(); 7])
        .await;
    let running = shop.start(handlers![placed]).await;
    shop.acknowledge(&running, "Kafka has deleted 2 records")
        .await;
    shop.await_committed().await;
    await_problem(&running, "lost", false).await;
    running.stop().await.unwrap();
}

/// Each new source works until it has joined its group.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_right_is_one_lasting_problem() {
    outbox_tests::set_periods(|periods| periods.recovery = outbox_tests::Periods::DEFAULT.recovery);
    let shop = Shop::open(KafkaCluster::mock().await).await;
    shop.fixture.fail(
        rdkafka::types::RDKafkaApiKey::JoinGroup,
        &[Error::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 1000],
    );
    let running = shop.start(handlers![placed]).await;
    assert_lasting(&running, "authorization failed").await;
    running.stop().await.unwrap();
}

/// Waits for an error, and looks again during more than one try of the consumer.
pub(super) async fn assert_lasting(running: &Running, text: &str) {
    let is_reported = || {
        running
            .health()
            .report()
            .problems
            .iter()
            .any(|it| !it.is_notice() && it.to_string().contains(text))
    };
    eventually(text, DEADLINE, async || is_reported()).await;
    let began = std::time::Instant::now();
    eventually("further tries", DEADLINE, async || {
        assert!(is_reported(), "{:?}", running.health().report());
        began.elapsed().as_secs() > 15
    })
    .await;
}
