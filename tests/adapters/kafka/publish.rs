//! The publisher's confirmations and failures.

use std::sync::Arc;

use futures_util::{FutureExt, future::join_all};
use outbox_core::{
    broker::{FailureKind, Publisher},
    conformance::{Setup, publishing},
};
use outbox_tests::{KafkaCluster, eventually};
use rdkafka::{
    Message,
    types::{RDKafkaApiKey::Produce, RDKafkaRespErr as Error},
};

use super::{DEADLINE, Fixture, message};

async fn stored(fixture: &Fixture) -> Vec<String> {
    let records = fixture.records().await;
    let payloads = records.iter().map(|it| it.payload().unwrap().to_vec());
    payloads.map(|it| String::from_utf8(it).unwrap()).collect()
}

/// Repeats a publish as the relay does. No failure may blame the message.
async fn publish_when_able(publisher: &Arc<dyn Publisher>, subject: &str, text: &str) {
    eventually(text, DEADLINE, async || {
        let published = publisher.publish(message(subject, "a", text)).await;
        published.inspect_err(|it| assert_ne!(it.kind(), FailureKind::Rejected, "{it}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_publisher_keeps_the_rules_of_a_relay() {
    let fixture = Fixture::shared(KafkaCluster::start().await, 3).await;
    let setup = || Setup::new(fixture.kafka.clone(), &fixture.topic);
    publishing::a_confirmation_names_the_position(setup()).await;
    publishing::a_bad_subject_is_rejected_alone(setup()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_topic_fails_alone_until_it_is_created() {
    let fixture = Fixture::new(KafkaCluster::start().await, 1).await;
    let (publisher, missing) = (fixture.publisher().await, fixture.cluster.unique("missing"));
    let failure = eventually("the reason", DEADLINE, async || {
        let published = publisher.publish(message(&missing, "a", "1")).await;
        Some(published.unwrap_err()).filter(|it| it.kind() == FailureKind::Unroutable)
    })
    .await;
    assert!(failure.to_string().contains(&missing), "{failure}");
    publish_when_able(&publisher, &fixture.topic, "other").await;

    let illegal = publisher.publish(message("a/b", "a", "1")).await;
    let illegal = illegal.unwrap_err();
    assert_eq!(illegal.kind(), FailureKind::Rejected);
    assert!(illegal.to_string().contains(".topic("), "{illegal}");

    fixture.cluster.create_topic(&missing, 1).await;
    publish_when_able(&publisher, &missing, "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_record_that_the_broker_refuses_alone_is_too_large() {
    let fixture = Fixture::new(KafkaCluster::mock().await, 1).await;
    let publisher = fixture.publisher().await;
    let publish = |text: &str| publisher.publish(message(&fixture.topic, text, text));
    let too_large = Error::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE;

    fixture.fail(Produce, &[too_large]);
    for published in join_all(["1", "2", "3"].map(publish)).await {
        published.unwrap();
    }
    fixture.fail(Produce, &[too_large; 2]);
    let failure = publish("4").await.unwrap_err();
    assert_eq!(failure.kind(), FailureKind::Rejected);
    assert!(failure.to_string().contains("too large"), "{failure}");

    let mut stored = stored(&fixture).await;
    stored.sort();
    assert_eq!(stored, ["1", "2", "3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_continues_in_order_after_errors_of_the_broker() {
    let fixture = Fixture::new(KafkaCluster::mock().await, 1).await;
    let publisher = fixture.publisher().await;
    let temporary = [
        Error::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS,
        Error::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION,
        Error::RD_KAFKA_RESP_ERR__TRANSPORT,
    ];
    fixture.fail(Produce, &temporary);
    publish_when_able(&publisher, &fixture.topic, "1").await;

    // This error is fatal for an idempotent producer.
    let before = publisher.connection();
    let fatal = Error::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER;
    fixture.fail(Produce, &[fatal]);
    publish_when_able(&publisher, &fixture.topic, "2").await;
    assert_ne!(publisher.connection(), before);

    let mut stored = stored(&fixture).await;
    stored.dedup();
    assert_eq!(stored, ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_timed_out_or_lost_its_publisher_is_not_sent_later() {
    let fixture = Fixture::new(KafkaCluster::mock().await, 1).await;
    let set_leader = |leader| {
        let topic = fixture.topic.clone();
        let cluster = &fixture.cluster;
        cluster.with_mock(move |mock| mock.partition_leader(&topic, 0, leader).unwrap());
    };
    set_leader(None);
    let (publisher, dropped) = (fixture.publisher().await, fixture.publisher().await);
    let late = publisher
        .publish(message(&fixture.topic, "a", "late"))
        .await;
    assert_eq!(late.unwrap_err().kind(), FailureKind::Unavailable);

    let mut queued = Box::pin(dropped.publish(message(&fixture.topic, "a", "dropped")));
    assert!((&mut queued).now_or_never().is_none());
    drop(dropped);
    set_leader(Some(1));
    queued.await.unwrap_err();

    publish_when_able(&publisher, &fixture.topic, "next").await;
    assert_eq!(stored(&fixture).await, ["next"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_publisher_notices_an_outage_and_its_end() {
    let fixture = Fixture::new(KafkaCluster::mock().await, 1).await;
    let publisher = fixture.publisher().await;
    let before = publisher.connection();

    fixture.cluster.stop();
    let is_down = async || publisher.connection().is_none();
    eventually("the outage", DEADLINE, is_down).await;
    let failure = publisher.publish(message(&fixture.topic, "a", "1")).await;
    assert_eq!(failure.unwrap_err().kind(), FailureKind::Disconnected);

    fixture.cluster.restart();
    let after = eventually("its end", DEADLINE, async || publisher.connection()).await;
    assert_ne!(Some(after), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_that_do_not_answer_are_an_outage() {
    let fixture = Fixture::new(KafkaCluster::mock().await, 1).await;
    let publisher = fixture.publisher().await;
    fixture.cluster.with_mock(|mock| {
        (1..=3).for_each(|id| mock.broker_round_trip_time(id, DEADLINE * 2).unwrap());
    });
    eventually("the outage", DEADLINE, async || {
        let failure = publisher.publish(message(&fixture.topic, "a", "1")).await;
        let kind = failure.unwrap_err().kind();
        assert_ne!(kind, FailureKind::Rejected);
        kind == FailureKind::Disconnected && publisher.connection().is_none()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lasting_refusal_has_the_words_of_the_broker() {
    let fixture = Fixture::new(KafkaCluster::mock().await, 1).await;
    let publisher = fixture.publisher().await;
    fixture.fail(
        Produce,
        &[Error::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS; 1000],
    );
    eventually("the reason", DEADLINE, async || {
        let failure = publisher
            .publish(message(&fixture.topic, "a", "1"))
            .await
            .unwrap_err()
            .to_string();
        failure
            .contains("Not enough in-sync replicas")
            .then_some(())
            .ok_or(failure)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_whose_records_keep_timing_out_is_replaced() {
    let fixture = Fixture::new(KafkaCluster::mock().await, 1).await;
    let topic = fixture.topic.clone();
    fixture
        .cluster
        .with_mock(move |mock| mock.partition_leader(&topic, 0, None).unwrap());
    let publisher = fixture.publisher().await;
    let first = publisher.connection();
    eventually("another producer", DEADLINE, async || {
        publisher
            .publish(message(&fixture.topic, "a", "1"))
            .await
            .unwrap_err();
        publisher.connection() > first
    })
    .await;
}
