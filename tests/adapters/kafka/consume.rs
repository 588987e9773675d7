//! The records that a source delivers, and the offsets that it commits.

use std::time::{Duration, SystemTime};

use outbox::{StartAt, broker::StreamPosition};
use outbox_core::{
    broker::{Source, SourceBroker, SourceSpec},
    conformance::{Setup, source},
    foreign,
};
use outbox_tests::{KafkaCluster, eventually};
use rdkafka::{
    message::{Header, OwnedHeaders},
    producer::{FutureProducer, FutureRecord, Producer},
    types::{RDKafkaApiKey::OffsetCommit, RDKafkaRespErr as Error},
};
use tokio::time::timeout;

use super::{DEADLINE, Fixture, message, receive, texts};

/// Reads as the store does, until nothing waits. No message may come.
async fn await_no_backlog(fixture: &Fixture, spec: &SourceSpec, source: &mut Box<dyn Source>) {
    eventually("no backlog", DEADLINE, async || {
        if let Ok(received) = timeout(Duration::from_millis(200), source.receive(9)).await {
            assert_eq!(received.unwrap(), []);
        }
        source.ack().await.unwrap();
        fixture.kafka.backlog(spec).await.unwrap().pending == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_source_keeps_the_rules_of_the_store() {
    let cluster = KafkaCluster::start().await;
    let setup = async || {
        let topic = cluster.unique("orders");
        cluster.create_topic(&topic, 3).await;
        let builder = cluster.builder().topic(&topic, [format!("{topic}.>")]);
        Setup::new(builder.connect(cluster.servers()).await.unwrap(), topic)
    };
    // Together, because they mostly wait for rebalances.
    tokio::join!(
        Box::pin(source::a_message_arrives_unchanged(setup().await)),
        Box::pin(source::only_unacknowledged_messages_come_again(
            setup().await
        )),
        Box::pin(source::a_dropped_receive_loses_nothing(setup().await)),
        Box::pin(source::a_second_source_keeps_the_order(setup().await)),
        Box::pin(source::each_consumer_gets_its_subjects(setup().await)),
        Box::pin(source::the_backlog_is_known(setup().await)),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn records_come_again_with_their_ids_until_a_commit_succeeds() {
    let fixture = Fixture::new(KafkaCluster::mock().await, 1).await;
    fixture.write(&fixture.topic, &["1", "2", "3", "4"]).await;
    let spec = fixture.spec();
    let mut source = fixture.kafka.open(&spec).await.unwrap();
    assert_eq!(texts(&receive(&mut source, 1).await), ["1"]);

    fixture.fail(
        OffsetCommit,
        &[Error::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS],
    );
    source.ack().await.unwrap();
    fixture.await_backlog(&spec, 4).await;
    source.ack().await.unwrap();
    // The client has fetched all four.
    fixture.await_backlog(&spec, 3).await;

    let first = receive(&mut source, 2).await;
    let denied = Error::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED;
    fixture.fail(OffsetCommit, &[denied]);
    let error = source.ack().await.unwrap_err().to_string();
    assert!(
        error.contains(&spec.name) && error.contains("permissions"),
        "{error}"
    );
    source.close().await;

    let mut source = fixture.kafka.open(&spec).await.unwrap();
    let again = receive(&mut source, 3).await;
    assert_eq!(texts(&again), ["2", "3", "4"]);
    assert_eq!(again[..2], first);
    assert_ne!(again[0].id, again[1].id);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_other_subjects_are_skipped_and_committed() {
    let fixture = Fixture::shared(KafkaCluster::start().await, 1).await;
    let [placed, paid] = ["placed", "paid"].map(|it| format!("{}.{it}", fixture.topic));
    let mut spec = fixture.spec();
    spec.subjects = vec![placed.clone()];
    let publisher = fixture.publisher().await;
    for (subject, text) in [(&paid, "1"), (&placed, "2")] {
        let published = publisher.publish(message(subject, "a", text));
        published.await.unwrap();
    }
    let mut source = fixture.kafka.open(&spec).await.unwrap();
    let received = receive(&mut source, 1).await;
    assert_eq!(texts(&received), ["2"]);
    assert_eq!(received[0].subject, placed);
    assert_eq!(received[0].headers.get("outbox-subject"), None);

    publisher.publish(message(&paid, "a", "3")).await.unwrap();
    await_no_backlog(&fixture, &spec, &mut source).await;
    source.close().await;
    let remove = async || fixture.kafka.remove(&spec.name).await;
    eventually("the removal", DEADLINE, remove).await;
}

/// No transaction is aborted, because the mock does not tell its consumers of that.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_marker_is_no_backlog() {
    let fixture = Fixture::new(KafkaCluster::start().await, 1).await;
    let mut config = fixture.client();
    let producer: FutureProducer = config
        .set("transactional.id", &fixture.topic)
        .create()
        .unwrap();
    producer.init_transactions(DEADLINE).unwrap();
    producer.begin_transaction().unwrap();
    let record = FutureRecord::<str, str>::to(&fixture.topic).payload("committed");
    producer.send(record, DEADLINE).await.unwrap();
    producer.commit_transaction(DEADLINE).unwrap();
    let spec = fixture.spec();
    let mut source = fixture.kafka.open(&spec).await.unwrap();
    assert_eq!(texts(&receive(&mut source, 1).await), ["committed"]);
    await_no_backlog(&fixture, &spec, &mut source).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_other_programs_have_their_topic_as_subject_and_their_key_as_ordering_key() {
    let fixture = Fixture::new(KafkaCluster::start().await, 1).await;
    let header = |key, value| Header::<&[u8]> { key, value };
    let odd = OwnedHeaders::new()
        .insert(header("tenant", Some(b"a\n\xff")))
        .insert(header("null", None));
    let event = OwnedHeaders::new()
        .insert(header("ce_specversion", Some(b"1.0")))
        .insert(header("ce_partitionkey", Some(b"own")));
    let structured = r#"{"specversion":"1.0","id":"1","source":"s","type":"t","data":7}"#;
    let record = || FutureRecord::<[u8], str>::to(&fixture.topic);
    let producer = fixture.producer();
    for record in [
        record().key(b"a b\xff").payload("plain").headers(odd),
        record().key(b"other").payload("event").headers(event),
        record().key(b"tombstone"),
        record().key(b"structured").payload(structured),
    ] {
        producer.send(record, DEADLINE).await.unwrap();
    }
    let mut source = fixture.kafka.open(&fixture.spec()).await.unwrap();
    let mut received = receive(&mut source, 4).await;
    let origin = StreamPosition::new("Kafka".to_owned(), 1, SystemTime::now());
    foreign::normalize(&mut received[3], &origin);
    assert_eq!(texts(&received), ["plain", "event", "", "7"]);
    let keys: Vec<_> = received
        .iter()
        .filter_map(|it| outbox_core::wire::ordering_key(it).unwrap())
        .collect();
    assert_eq!(keys, ["a%20b%FF", "own", "tombstone", "structured"]);
    assert!(received.iter().all(|it| it.subject == fixture.topic));
    assert_eq!(received[0].headers.get("tenant"), Some("a%0A%FF"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_starts_now_skips_only_older_records() {
    let fixture = Fixture::new(KafkaCluster::start().await, 2).await;
    let later = fixture.cluster.unique("later");
    let mut spec = fixture.spec();
    spec.subjects = vec![fixture.topic.clone(), later.clone()];
    spec.start = StartAt::Now;
    fixture.write(&fixture.topic, &["old"]).await;
    let declare = async || fixture.kafka.declare(&spec).await;
    eventually("the first offsets", DEADLINE, declare).await;
    fixture.write(&fixture.topic, &["new"]).await;
    fixture.cluster.create_topic(&later, 1).await;
    fixture.write(&later, &["later"]).await;
    fixture.kafka.declare(&spec).await.unwrap();
    fixture.await_backlog(&spec, 2).await;

    let mut source = fixture.kafka.open(&spec).await.unwrap();
    let received = receive(&mut source, 2).await;
    let mut received = texts(&received);
    received.sort_unstable();
    assert_eq!(received, ["later", "new"]);
}

/// Kafka Streams keeps the headers of the record from which it has made a new one, and appends its own.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_header_of_a_record_wins() {
    let fixture = Fixture::new(KafkaCluster::start().await, 1).await;
    let old = [
        ("ce_specversion", "1.0"),
        ("ce_id", "1"),
        ("ce_type", "shop.placed"),
        ("outbox-subject", "shop.placed"),
    ];
    let new = [
        ("ce_specversion", "1.0"),
        ("ce_id", "2"),
        ("ce_type", "fraud.found"),
    ];
    let producer = fixture.producer();
    // Some serializers remove the old attributes. None knows `outbox-subject`.
    for inherited in [&old[..], &old[3..]] {
        let headers =
            inherited
                .iter()
                .chain(&new)
                .fold(OwnedHeaders::new(), |headers, (key, value)| {
                    headers.insert(Header {
                        key,
                        value: Some(*value),
                    })
                });
        let record = FutureRecord::<str, str>::to(&fixture.topic)
            .payload("{}")
            .headers(headers);
        producer.send(record, DEADLINE).await.unwrap();
    }
    let kafka = outbox::Kafka::builder().topic(&fixture.topic, ["fraud.>"]);
    let kafka = kafka.connect(fixture.cluster.servers()).await.unwrap();
    let mut spec = fixture.spec();
    spec.subjects = vec!["fraud.found".to_owned()];
    spec.subjects_by_type
        .insert("fraud.found".to_owned(), "fraud.found".to_owned());
    let mut source = kafka.open(&spec).await.unwrap();
    for message in receive(&mut source, 2).await {
        let attributes = ["ce-type", "ce-id"].map(|name| message.headers.get(name));
        assert_eq!(
            (message.subject.as_str(), attributes),
            ("fraud.found", [Some("fraud.found"), Some("2")])
        );
    }
}
