//! The messages of one key in a queue, while another process has locked the queue's row, or is frozen.

use std::time::Duration;

use outbox::{Bus, DeadKeyPolicy, IntegrationEvent, StartAt, relay::Relay};
use outbox_core::{
    broker::{ConsumerSpec, History, KeyLimit, RecordedStart},
    store::QueueStore,
};
use outbox_tests::{Database, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, TransactionTrait};
use serde::{Deserialize, Serialize};

use super::support::{MINUTE, number, store};
use crate::nats::spec;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.parcels.scanned", key = parcel)]
struct Scanned {
    parcel: i64,
}

/// The process with the lock could block a further message behind the last one.
#[tokio::test]
async fn only_the_last_message_of_a_key_waits_for_the_lock() {
    let db = Database::Postgres.fresh().await;
    let bus = Bus::new("shop", store(&db).await);
    let spec = ConsumerSpec {
        name: "tracking".to_owned(),
        subjects: vec![Scanned::SUBJECT.to_owned()],
        ack_wait: Duration::from_hours(1),
        start: StartAt::Beginning,
        order: Some(DeadKeyPolicy::default()),
        history: History::Empty,
        recorded: RecordedStart::default(),
        keys: Default::default(),
        sagas: Default::default(),
        limits: Default::default(),
    };
    let mut subscription = bus.store().subscribe(&bus.broker(), &spec).await.unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish_all(&tx, [&Scanned { parcel: 1 }; 3])
        .await
        .unwrap();
    tx.commit().await.unwrap();
    Relay::new(bus.clone(), bus.broker())
        .dispatch_batch()
        .await
        .unwrap();
    let mut next = async || {
        subscription
            .pull_within(3, MINUTE)
            .await
            .unwrap()
            .remove(0)
            .handle
    };
    next().await.ack().await.unwrap();

    let lock = db.connection.begin().await.unwrap();
    lock.execute_unprepared("SELECT * FROM outbox_queue FOR UPDATE")
        .await
        .unwrap();
    next().await.ack().await.unwrap();
    let last = next().await;
    let settling = tokio::spawn(async move { last.ack().await });
    let waiting = "SELECT COUNT(*) FROM pg_stat_activity \
        WHERE datname = current_database() AND wait_event_type = 'Lock' AND query LIKE '%FOR UPDATE'";
    eventually("a wait for the lock", MINUTE, async || {
        assert!(
            !settling.is_finished(),
            "the chain has ended without the lock"
        );
        number(&db.connection, waiting).await > 0
    })
    .await;
    lock.commit().await.unwrap();
    settling.await.unwrap().unwrap();
    assert_eq!(
        number(&db.connection, "SELECT COUNT(*) FROM outbox_queue_claim").await,
        0
    );
}

on_every_database! {
    async fn a_thawed_process_changes_no_claim_that_another_process_has(db: TestDatabase) {
        let bus = Bus::new("shop", store(&db).await);
        let limits: [fn(&mut ConsumerSpec); 3] = [
            |spec| spec.limits.key_limit = Some(KeyLimit::PerKey(1)),
            |spec| spec.limits.global_concurrency = Some(1),
            |spec| spec.order = Some(DeadKeyPolicy::default()),
        ];
        let tx = bus.begin().await.unwrap();
        bus.publish(&tx, &Scanned { parcel: 1 }).await.unwrap();
        tx.commit().await.unwrap();
        Relay::new(bus.clone(), bus.broker()).dispatch_batch().await.unwrap();
        for (limit, name) in limits.into_iter().zip(["keys", "slots", "order"]) {
            let mut spec = spec(name, &[Scanned::SUBJECT]);
            limit(&mut spec);
            let take_first = async |ack_wait| {
                let spec = ConsumerSpec { ack_wait, ..spec.clone() };
                let mut subscription = bus.store().subscribe(&bus.broker(), &spec).await.unwrap();
                let delivered = subscription.pull(1).await.unwrap().remove(0);
                assert!(subscription.close().await.is_empty());
                delivered
            };
            let frozen = take_first(Duration::from_secs(1)).await;
            let running = take_first(Duration::from_hours(1)).await;
            assert_eq!((running.origin.sequence, running.deliveries), (frozen.origin.sequence, 2), "{name}");

            frozen.handle.in_progress().await.unwrap();
            frozen.handle.nak(MINUTE).await.unwrap();
            frozen.handle.terminate("rejected").await.unwrap();
            frozen.handle.ack().await.unwrap();
            let messages = format!("SELECT COUNT(*) FROM outbox_queue_message WHERE queue = 'shop.{name}'");
            assert_eq!(number(&db.connection, &messages).await, 1, "{name}");
            running.handle.ack().await.unwrap();
            assert_eq!(number(&db.connection, &messages).await, 0, "{name}");
        }
    }
}
