//! Incidents in the service's own code.

use std::{sync::Arc, time::Duration};

use outbox_tests::Periods;
use sea_orm::TransactionTrait;
use tokio::sync::Notify;

use super::fixture::{Broker, CONSUMER, Course, Fault, Fixture, PACE, POOL_SIZE, execute, order};
use crate::support::shop::OrderPlaced;

pub(super) async fn the_application_leaks_its_pool(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let mut leaked = Vec::new();
    for _ in 0..POOL_SIZE {
        leaked.push(fixture.app.pool.begin().await.unwrap());
    }
    fixture.keep_ordering().await;
    let empty = ["exhausted", "timed out", "no free", "in use"];
    fixture.expect(&[&["pool"], &empty]).await;
}

pub(super) async fn a_third_party_never_answers(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    fixture.break_handler(Fault::Hangs);
    fixture.keep_ordering().await;
    let hangs = [
        "hang",
        "stuck",
        "timed out",
        "timeout",
        "running for",
        "not finish",
    ];
    fixture.expect(&[CONSUMER, &["handler"], &hangs]).await;
}

pub(super) async fn the_handler_panics_without_its_setting(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    fixture.break_handler(Fault::Panics);
    fixture.keep_ordering().await;
    fixture.expect(&[CONSUMER, &["panic"]]).await;
}

/// Each message takes two seconds, and twenty arrive per second.
pub(super) async fn the_handler_becomes_too_slow(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    fixture.break_handler(Fault::IsSlow);
    order(&fixture.producer, 1).await;
    let producer = fixture.producer.clone();
    fixture.traffic.spawn(async move {
        let mut seconds = tokio::time::interval(PACE / 2);
        for first in (2..).step_by(20) {
            seconds.tick().await;
            let (tx, last) = (producer.begin().await.unwrap(), first + 19);
            execute(
                &tx,
                &format!("INSERT INTO orders SELECT generate_series({first}, {last})"),
            )
            .await;
            let event = |number| OrderPlaced {
                number,
                customer: None,
            };
            let events: Vec<_> = (first..=last).map(event).collect();
            producer.publish_all(&tx, &events).await.unwrap();
            tx.commit().await.unwrap();
        }
    });
    let behind = [
        "slow",
        "behind",
        "keep up",
        "backlog",
        "growing",
        "faster than",
    ];
    fixture.watch(&[CONSUMER, &behind], Course::Moves).await;
}

pub(super) async fn a_message_crashes_the_service_again_and_again(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let (mut service, crash) = (fixture.service.take().unwrap(), Arc::new(Notify::new()));
    fixture.break_handler(Fault::Crashes(Arc::clone(&crash)));
    order(&fixture.producer, 1).await;
    let supervisor = async {
        loop {
            crash.notified().await;
            service.abort().await;
            println!("crashed");
            tokio::time::sleep(PACE).await;
            service = fixture.start(fixture.runtime());
        }
    };
    let cause = [CONSUMER, &["crash", "restart", "died", "dies", "killed"]];
    tokio::select! {
        () = supervisor => {}
        () = fixture.expect(&cause) => {}
    }
}

pub(super) async fn the_certificate_of_a_third_party_expires(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    fixture.break_handler(Fault::MeetsAnExpiredCertificate);
    fixture.keep_ordering().await;
    fixture
        .expect(&[&["certificate", "tls"], &["expired"]])
        .await;
}

/// The handler takes its usual two seconds, so new orders wait for minutes.
///
/// The backlog must shrink by a tenth per minute. With a faster handler and more events, a busy machine misses that rate.
pub(super) async fn a_backfill_floods_the_consumer(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    fixture.break_handler(Fault::Waits(Duration::from_secs(2)));
    let tx = fixture.producer.begin().await.unwrap();
    // The consumer handles at most eight messages per second. The flood lasts 40 s beyond the report.
    let last = 1000 + 8 * (Periods::current().late.as_secs().cast_signed() + 40);
    let insert = format!("INSERT INTO orders SELECT generate_series(1001, {last})");
    execute(&tx, &insert).await;
    let event = |number| OrderPlaced {
        number,
        customer: None,
    };
    let events: Vec<_> = (1001..=last).map(event).collect();
    fixture.producer.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
    fixture.keep_ordering().await;
    fixture.expect_notice("is catching up").await;
}

/// No handler needs the pool. The requests of the application give up before the pool's time-out.
pub(super) async fn the_application_cannot_begin(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let bus = fixture.bus.clone();
    fixture.traffic.spawn(async move {
        let mut leaked = Vec::new();
        loop {
            leaked.extend(tokio::time::timeout(PACE, bus.begin()).await);
        }
    });
    fixture
        .watch(
            &[&["the application's `begin` has failed"], &["gave up"]],
            Course::Idles,
        )
        .await;
}

pub(super) async fn a_blocking_call_freezes_the_worker(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    // For the database, a frozen runtime and a cancelled one are the same.
    fixture.service.take().unwrap().abort().await;
    fixture.keep_ordering().await;
    fixture.expect(&[&["sends no heartbeat"]]).await;
    let text = fixture.cli.run("check").await.stdout;
    assert!(
        ["password", "network", "crashed"]
            .iter()
            .all(|cause| !text.contains(cause)),
        "{text}"
    );
}
