//! What the mock cannot show. These tests need Apache Kafka with three brokers, and run only on request: see tests/README.md.

use outbox::handlers;
use outbox_core::broker::SourceBroker;
use outbox_tests::{Database, KafkaCluster, chain, eventually};
use rdkafka::{
    consumer::{Consumer, StreamConsumer},
    producer::{FutureProducer, FutureRecord, Producer},
};
use sea_orm::ConnectionTrait;

use super::{
    DEADLINE,
    service::{Shop, assert_lasting, await_problem, legacy, placed},
};

async fn open() -> Shop {
    std::env::var("OUTBOX_TEST_KAFKA_SERVERS")
        .expect("OUTBOX_TEST_KAFKA_SERVERS names Apache Kafka");
    Shop::open(KafkaCluster::start().await).await
}

async fn shell(line: &str) -> String {
    let output = tokio::process::Command::new("bash")
        .args(["-uc", line])
        .output()
        .await
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success() && !text.contains("Error"),
        "{line}: {output:?}"
    );
    text
}

async fn control(action: &str, broker: i32) {
    shell(&format!("$OUTBOX_TEST_KAFKA_CONTROL {action} {broker}")).await;
}

impl Shop {
    /// Runs one of Kafka's tools. `TOPIC` stands for the topic of the events.
    async fn tool(&self, name: &str, arguments: &str) -> String {
        let arguments = arguments.replace("TOPIC", &self.fixture.topic);
        shell(&format!(
            "kafka-{name}.sh --bootstrap-server {} {arguments}",
            self.fixture.cluster.servers()
        ))
        .await
    }

    async fn recreate_topic(&self, replicas: &str) {
        self.tool("topics", "--delete --topic TOPIC").await;
        self.tool(
            "topics",
            &format!("--create --topic TOPIC --replica-assignment {replicas}"),
        )
        .await;
    }

    async fn await_empty_group(&self) {
        eventually("an empty group", DEADLINE, async || {
            self.fixture
                .kafka
                .backlog(&self.fixture.spec())
                .await
                .is_ok_and(|it| it.readers == Some(0))
        })
        .await;
    }

    /// Handles these orders, and stops.
    async fn run(&self, numbers: std::ops::Range<i64>) {
        let running = self.start(handlers![placed]).await;
        self.place(numbers.clone()).await;
        self.await_effects(0..numbers.end).await;
        self.await_committed().await;
        running.stop().await.unwrap();
        self.await_empty_group().await;
    }

    async fn refusal(&self, bus: &outbox::Bus) -> String {
        let started = bus
            .runtime()
            .broker(self.fixture.kafka.clone())
            .consumer(handlers![placed])
            .start()
            .await;
        match started {
            Ok(running) => chain(
                &running
                    .until(tokio::time::sleep(DEADLINE))
                    .await
                    .unwrap_err(),
            ),
            Err(error) => chain(&error),
        }
    }

    /// Another program in the consumer's group. Returns when it has got a record.
    async fn intruder(&self, protocol: &str) -> StreamConsumer {
        let mut config = self.fixture.client();
        config
            .set("group.id", self.fixture.spec().name)
            .set("group.protocol", protocol)
            .set("auto.offset.reset", "earliest");
        let other: StreamConsumer = config.create().unwrap();
        other.subscribe(&[&self.fixture.topic]).unwrap();
        let producer = self.fixture.producer();
        eventually("a record for the intruder", DEADLINE, async || {
            producer
                .send(
                    FutureRecord::<str, str>::to(&self.fixture.topic).payload("other"),
                    DEADLINE,
                )
                .await
                .unwrap();
            tokio::time::timeout(std::time::Duration::from_millis(200), other.recv())
                .await
                .is_ok_and(|it| it.is_ok())
        })
        .await;
        other
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster of Apache Kafka: see tests/README.md"]
async fn a_compacted_topic_gets_events_only_if_that_is_allowed() {
    let mut shop = open().await;
    shop.tool(
        "configs",
        "--alter --topic TOPIC --add-config cleanup.policy=[compact,delete]",
    )
    .await;
    let running = shop.start(handlers![placed]).await;
    shop.place(0..8).await;
    await_problem(&running, "is compacted", true).await;
    running.stop().await.unwrap();
    assert!(shop.fixture.records().await.is_empty());
    let fixture = &mut shop.fixture;
    let builder = fixture
        .cluster
        .builder()
        .topic(&fixture.topic, ["shop.>"])
        .allow_compaction(&fixture.topic);
    fixture.kafka = builder.connect(fixture.cluster.servers()).await.unwrap();
    shop.run(8..9).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster of Apache Kafka: see tests/README.md"]
async fn a_topic_that_is_created_again_on_another_broker_continues() {
    let shop = open().await;
    shop.recreate_topic("1:2").await;
    let running = shop.start(handlers![placed]).await;
    shop.place(0..4).await;
    shop.await_effects(0..4).await;
    let moved = r#"{"version":1,"partitions":[{"topic":"TOPIC","partition":0,"replicas":[2]}]}"#;
    shop.tool(
        "reassign-partitions",
        &format!("--execute --reassignment-json-file <(echo '{moved}')"),
    )
    .await;
    shop.place(4..8).await;
    shop.await_effects(0..8).await;
    shop.await_committed().await;
    shop.recreate_topic("3").await;
    shop.place(8..12).await;
    shop.await_effects(0..12).await;
    shop.acknowledge(&running, "may have lost messages").await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster of Apache Kafka: see tests/README.md"]
async fn another_program_in_the_group_refuses_the_start() {
    for protocol in ["classic", "consumer"] {
        let shop = open().await;
        let other = shop.intruder(protocol).await;
        let error = shop.refusal(&shop.bus).await;
        assert!(
            error.contains(&shop.fixture.spec().name) && !error.contains("JetStream"),
            "{error}"
        );
        drop(other);
        let mut spec = shop.fixture.spec();
        spec.subjects = vec!["shop.>".to_owned()];
        eventually("its end", DEADLINE, async || {
            shop.fixture.kafka.backlog(&spec).await.unwrap().readers == Some(0)
        })
        .await;
        shop.run(0..4).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster of Apache Kafka: see tests/README.md"]
async fn another_program_that_joins_later_is_a_problem_and_a_loss() {
    for protocol in ["classic", "consumer"] {
        let shop = open().await;
        let running = shop.start(handlers![placed]).await;
        shop.place(0..4).await;
        shop.await_effects(0..4).await;
        let other = shop.intruder(protocol).await;
        await_problem(&running, "all its messages: another program", true).await;
        await_problem(&running, "has moved the group's offset", true).await;
        drop(other);
        await_problem(&running, "all its messages", false).await;
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster of Apache Kafka: see tests/README.md"]
async fn deleted_records_and_a_refilled_topic_are_losses() {
    let shop = open().await;
    shop.run(0..0).await;
    shop.fixture
        .write(&shop.fixture.topic, &["unread"; 20])
        .await;
    let offsets = r#"{"version":1,"partitions":[{"topic":"TOPIC","partition":0,"offset":18}]}"#;
    shop.tool(
        "delete-records",
        &format!("--offset-json-file <(echo '{offsets}')"),
    )
    .await;
    let running = shop.start(handlers![placed]).await;
    shop.acknowledge(&running, "Kafka has deleted 18 records")
        .await;
    shop.await_checkpoint(r#""committed":20"#).await;
    running.stop().await.unwrap();

    shop.recreate_topic("1").await;
    shop.fixture.write(&shop.fixture.topic, &["new"; 30]).await;
    let running = shop.start(handlers![placed]).await;
    shop.acknowledge(&running, "no longer has the group's offset")
        .await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster of Apache Kafka: see tests/README.md"]
async fn the_commands_of_the_errors_work() {
    let shop = open().await;
    let follow = async |error: String| {
        let command = error
            .split('`')
            .find(|it| it.starts_with("kafka-"))
            .expect(&error);
        shell(&command.replace("TIME", "2020-01-31T12:00:00.000")).await;
    };
    shop.run(0..4).await;
    shop.tool("consumer-groups", "--delete --group TOPIC.mails")
        .await;
    let age = "UPDATE outbox_inbox SET processed_at = processed_at - INTERVAL '2 days'";
    shop.db.connection.execute_unprepared(age).await.unwrap();
    follow(shop.refusal(&shop.bus).await).await;
    shop.run(4..8).await;

    let db = Database::Postgres.fresh().await;
    db.connection
        .execute_unprepared("CREATE TABLE seen (id serial, number bigint)")
        .await
        .unwrap();
    let bus = outbox::Bus::new(&shop.fixture.topic, db.connection.clone());
    bus.migrate().await.unwrap();
    follow(shop.refusal(&bus).await).await;
    Shop { db, bus, ..shop }.run(0..2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster of Apache Kafka: see tests/README.md"]
async fn records_behind_an_open_transaction_are_counted_and_reported() {
    let shop = open().await;
    shop.fixture
        .cluster
        .create_topic(&shop.legacy_topic, 1)
        .await;
    let running = shop.start(handlers![legacy]).await;
    let producer: FutureProducer = shop
        .fixture
        .client()
        .set("transactional.id", &shop.fixture.topic)
        .set("transaction.timeout.ms", "300000")
        .create()
        .unwrap();
    producer.init_transactions(DEADLINE).unwrap();
    producer.begin_transaction().unwrap();
    producer
        .send(
            FutureRecord::<str, str>::to(&shop.legacy_topic).payload("9"),
            DEADLINE,
        )
        .await
        .unwrap();
    shop.write_legacy("0").await;
    assert_lasting(&running, "open transaction").await;
    assert_eq!(
        running.health().report().consumers[0]
            .backlog
            .unwrap()
            .pending,
        2
    );
    producer.abort_transaction(DEADLINE).unwrap();
    shop.await_effects(0..1).await;
    eventually("no backlog", DEADLINE, async || {
        running.health().report().consumers[0]
            .backlog
            .is_some_and(|it| it.pending == 0)
    })
    .await;
    await_problem(&running, "", false).await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster of Apache Kafka: see tests/README.md"]
async fn a_topic_without_the_right_to_read_is_one_lasting_problem() {
    outbox_tests::set_periods(|periods| *periods = outbox_tests::Periods::DEFAULT);
    let shop = open().await;
    shop.tool(
        "acls",
        "--add --allow-principal 'User:*' --operation Write --operation Delete --topic TOPIC",
    )
    .await;
    let running = shop.start(handlers![placed]).await;
    shop.place(0..4).await;
    assert_lasting(&running, "authorization failed").await;
    // The user still lacks DescribeConfigs.
    shop.tool(
        "acls",
        "--add --allow-principal 'User:*' --operation Read --topic TOPIC",
    )
    .await;
    shop.await_effects(0..4).await;
    running.stop().await.unwrap();
    shop.tool("acls", "--remove --force --topic TOPIC").await;
}

/// Each broker dies once, so the group's coordinator does, too.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster of Apache Kafka: see tests/README.md"]
async fn a_failover_only_delays_and_has_the_errors_of_kafka() {
    let shop = open().await;
    shop.recreate_topic("1:2:3,2:3:1,3:1:2").await;
    shop.tool(
        "configs",
        "--alter --topic TOPIC --add-config min.insync.replicas=2",
    )
    .await;
    let running = shop.start(handlers![placed].ordered()).await;
    for broker in 1..=3 {
        let end = i64::from(broker) * 200;
        shop.place(end - 200..end - 100).await;
        tokio::join!(shop.place(end - 100..end), control("kill", broker));
        let failed = await_problem(&running, "AllBrokersDown", true);
        tokio::select! { _ = shop.await_effects(0..end) => {}, () = failed => panic!("two brokers are up") }
        if broker < 3 {
            control("start", broker).await;
            eventually("all replicas", DEADLINE, async || {
                shop.tool("topics", "--describe --under-replicated-partitions")
                    .await
                    .is_empty()
            })
            .await;
        }
    }
    shop.tool(
        "configs",
        "--alter --topic TOPIC --add-config min.insync.replicas=3",
    )
    .await;
    shop.place(600..620).await;
    await_problem(&running, "Not enough in-sync replicas", true).await;
    control("start", 3).await;
    let seen = shop.await_effects(0..620).await;
    assert!(
        (0..4).all(|customer| seen.iter().filter(|it| *it % 4 == customer).is_sorted()),
        "{seen:?}"
    );
    await_problem(&running, "", false).await;
    running.stop().await.unwrap();
}
