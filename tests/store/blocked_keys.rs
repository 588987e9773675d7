//! A dead message blocks its key in two steps: its dead letter is stored, and its delivery is terminated.

use std::time::{Duration, SystemTime};

use outbox::{Bus, DeadKeyPolicy, IntegrationEvent, StartAt, admin::DeadLetterId, relay::Relay};
use outbox_core::{
    broker::{ConsumerSpec, DeadLetter, DeadReason, DeliveryHandle, History, RecordedStart},
    store::QueueStore,
};
use outbox_tests::{Operate, TestDatabase, on_every_database};
use serde::{Deserialize, Serialize};

use super::support::{MINUTE, store};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.steps.taken", key = key)]
struct StepTaken {
    key: String,
}

fn spec() -> ConsumerSpec {
    ConsumerSpec {
        name: "following".to_owned(),
        subjects: vec![StepTaken::SUBJECT.to_owned()],
        ack_wait: Duration::from_hours(1),
        start: StartAt::Beginning,
        order: Some(DeadKeyPolicy::Block),
        history: History::Unknown,
        recorded: RecordedStart::default(),
        keys: Default::default(),
        sagas: Default::default(),
        limits: Default::default(),
    }
}

/// Runs `before` for the first of two messages of a key, and terminates its delivery. Returns the next deliveries.
async fn next_after_termination(
    db: &TestDatabase,
    before: impl AsyncFnOnce(&Bus, DeadLetter, &dyn DeliveryHandle),
) -> Vec<u64> {
    let bus = Bus::new("shop", store(db).await);
    let broker = bus.broker();
    let spec = spec();
    let tx = bus.begin().await.unwrap();
    let step = StepTaken {
        key: "a".to_owned(),
    };
    bus.publish_all(&tx, [&step, &step]).await.unwrap();
    tx.commit().await.unwrap();
    let relay = Relay::new(bus.clone(), broker.clone());
    while bus.admin().backlog().await.unwrap().pending > 0 {
        relay.dispatch_batch().await.unwrap();
    }
    let mut subscription = bus.store().subscribe(&broker, &spec).await.unwrap();
    let first = subscription.pull_within(2, MINUTE).await.unwrap().remove(0);
    let letter = DeadLetter {
        consumer: spec.name.clone(),
        origin: first.origin.clone(),
        message: first.message,
        reason: DeadReason::Rejected,
        error: String::new(),
        first_error: None,
        attempts: 1,
        deliveries: 1,
        replays: 0,
        first_failed_at: None,
        dead_at: SystemTime::now(),
    };
    before(&bus, letter, first.handle.as_ref()).await;
    first.handle.terminate("rejected").await.unwrap();
    let mut next = subscription.pull_waiting(2).await.unwrap();
    if next.is_empty() {
        let mut replays = bus.store().subscribe_replays(&spec);
        next = tokio::select! {
            pulled = subscription.pull_within(2, MINUTE) => pulled.unwrap(),
            _ = replays.pull(2) => panic!("a replay has gone round the queue"),
        };
        next[0].handle.ack().await.unwrap();
        next.extend(subscription.pull_within(2, MINUTE).await.unwrap());
    }
    next.iter().map(|next| next.origin.sequence).collect()
}

on_every_database! {
    async fn an_early_replay_keeps_the_order_of_its_key(db: TestDatabase) {
        let next = next_after_termination(&db, async |bus, letter, _| {
            let number = bus.store().dead_letter(&bus.broker(), &letter, None, None, None).await.unwrap();
            assert!(bus.admin().replay(DeadLetterId::Consumer(number)).await.unwrap());
        });
        assert_eq!(next.await, [1, 2]);
    }

    /// Two processes had the message, because one was frozen beyond the ack wait.
    async fn a_late_termination_does_not_delete_a_replayed_message(db: TestDatabase) {
        let next = next_after_termination(&db, async |bus, letter, delivery| {
            let number = bus.store().dead_letter(&bus.broker(), &letter, None, None, None).await.unwrap();
            delivery.terminate("rejected").await.unwrap();
            assert!(bus.admin().replay(DeadLetterId::Consumer(number)).await.unwrap());
        });
        assert_eq!(next.await, [1, 2]);
    }

    /// The replay has taken the place of the original in the queue.
    async fn a_late_acknowledgement_does_not_lose_a_replayed_message(db: TestDatabase) {
        let next = next_after_termination(&db, async |bus, letter, delivery| {
            let number = bus.store().dead_letter(&bus.broker(), &letter, None, None, None).await.unwrap();
            assert!(bus.admin().replay(DeadLetterId::Consumer(number)).await.unwrap());
            let queued = "UPDATE outbox_dead_letter SET replay_at = NULL";
            sea_orm::ConnectionTrait::execute_unprepared(&db.connection, queued).await.unwrap();
            delivery.ack().await.unwrap();
        });
        assert_eq!(next.await, [2]);
        let bus = Bus::new("shop", db.connection.clone());
        let subscription = bus.store().subscribe(&bus.broker(), &spec()).await.unwrap();
        let mut replays = bus.store().subscribe_replays(&spec());
        let is_queued = async || subscription.pending().await.unwrap().pending == 1;
        tokio::select! {
            () = outbox_tests::eventually("the replay is in the queue again", MINUTE, is_queued) => {}
            _ = replays.pull(1) => panic!("a replay has gone round the queue"),
        }
    }

    /// The original has died before, and an operator has released its key. The copy has another id in the broker.
    async fn a_copy_of_a_dead_message_does_not_return(db: TestDatabase) {
        let next = next_after_termination(&db, async |bus, mut letter, _| {
            letter.origin.sequence = 100;
            letter.message.id = Default::default();
            bus.store().dead_letter(&bus.broker(), &letter, None, None, None).await.unwrap();
        });
        assert_eq!(next.await, [2]);
    }
}
