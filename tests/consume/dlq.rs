//! The DLQ stream follows the dead letters in the database. These tests read it with a plain NATS client.

use std::{future::poll_fn, pin::pin, task::Poll, time::SystemTime};

use outbox::{
    admin::{Action, DeadLetterId},
    broker::StreamPosition,
};
use outbox_core::{
    broker::{DeadLetter, DeadReason},
    store::QueueStore,
};
use outbox_tests::{Database, Operate, eventually, read_stream, test_on};

use super::{
    cell::{Broker, Cell, Mode},
    publish::message,
    service::{Job, Step, jobs},
    world::World,
};
use crate::support::shop::DEADLINE;

const DLQ: &str = "OUTBOX_DLQ_shop";

async fn open(database: Database) -> World {
    World::open(Cell {
        broker: Broker::JetStream,
        mode: Mode::Plain,
        database,
    })
    .await
}

/// The ordering keys of the copies, which are the numbers of their jobs.
async fn copies(world: &World) -> Vec<String> {
    let copies = read_stream(&world.nats.as_ref().unwrap().jetstream, DLQ).await;
    let mut keys: Vec<_> = copies
        .iter()
        .map(|it| it.headers.get("ce-partitionkey").unwrap().to_string())
        .collect();
    keys.sort();
    keys
}

async fn until_dead(world: &World, count: usize) -> Vec<DeadLetterId> {
    world
        .until("the dead letters", async || {
            world.dead_letters().await.len() == count && world.is_settled().await
        })
        .await;
    let mut letters = world.dead_letters().await;
    letters.sort_by_key(|it| it.key.clone());
    letters.iter().map(|it| it.id).collect()
}

test_on!(the_dlq_follows_each_action: postgres, mariadb, mysql, sqlite);
async fn the_dlq_follows_each_action(database: Database) {
    let world = open(database).await;
    let (running, admin) = (world.start().await, world.admin());
    world.publish(&jobs(4, |_| vec![Step::Reject])).await;
    let ids = until_dead(&world, 4).await;
    assert_eq!(copies(&world).await, ["1", "2", "3", "4"]);
    let copy = read_stream(&world.nats.as_ref().unwrap().jetstream, DLQ)
        .await
        .remove(0);
    let header = |name| copy.headers.get(name).unwrap().as_str();
    assert_eq!(
        ["outbox-reason", "outbox-deliveries", "outbox-subject"].map(header),
        ["rejected", "1", "shop.jobs.added"]
    );
    assert_eq!(
        serde_json::from_slice::<Job>(&copy.payload).unwrap().steps,
        [Step::Reject]
    );

    world.probe.repair();
    assert!(admin.replay(ids[0]).await.unwrap());
    assert!(admin.discard(ids[1]).await.unwrap());
    assert!(admin.act(Action::Erase(ids[2].into())).await.unwrap());
    assert_eq!(copies(&world).await, ["4"]);
    assert!(admin.act(Action::Restore(ids[1].into())).await.unwrap());
    assert_eq!(copies(&world).await, ["2", "4"]);

    // This operator has no connection to NATS.
    assert!(
        world
            .bus
            .admin()
            .act(Action::Erase(ids[3].into()))
            .await
            .unwrap()
    );
    world
        .until("only one row", async || {
            world.count("outbox_dead_letter").await == 1
        })
        .await;
    assert_eq!(copies(&world).await, ["2"]);
    world.finish(running, [1], &["rejected"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_survive_an_empty_nats() {
    let mut world = open(Database::Postgres).await;
    world.recreates_stream = true;
    let (running, jobs) = (world.start().await, jobs(4, |_| vec![Step::Reject]));
    world.publish(&jobs[..2]).await;
    until_dead(&world, 2).await;
    running.stop().await.unwrap();
    for stream in ["SHOP", DLQ] {
        world
            .nats
            .as_ref()
            .unwrap()
            .jetstream
            .delete_stream(stream)
            .await
            .unwrap();
    }

    // The new copies get the sequences of the lost ones.
    let running = world.start().await;
    world.publish(&jobs[2..]).await;
    let ids = until_dead(&world, 4).await;
    assert_eq!(copies(&world).await, ["3", "4"]);
    world.probe.repair();
    assert!(world.admin().replay(ids[0]).await.unwrap());
    assert!(world.admin().discard(ids[1]).await.unwrap());
    world.finish(running, [1], &["rejected"; 2]).await;
    assert_eq!(copies(&world).await, ["3", "4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_dlq_gets_its_copies_later() {
    let world = open(Database::Sqlite).await;
    let (running, jetstream) = (world.start().await, &world.nats.as_ref().unwrap().jetstream);
    let mut config = jetstream
        .get_stream(DLQ)
        .await
        .unwrap()
        .cached_info()
        .config
        .clone();
    config.max_bytes = 1;
    jetstream.update_stream(&config).await.unwrap();
    world.publish(&jobs(1, |_| vec![Step::Reject])).await;
    until_dead(&world, 1).await;
    assert!(copies(&world).await.is_empty());
    config.max_bytes = -1;
    jetstream.update_stream(config).await.unwrap();
    world
        .until("the copy", async || copies(&world).await == ["1"])
        .await;
    world.finish(running, [], &["rejected"]).await;
}

/// Drops `work` when it waits for the `step`th time, as a crash would. Returns whether it has ended before.
async fn crash_at(mut step: usize, work: impl Future) -> bool {
    let mut work = pin!(work);
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(_) => Poll::Ready(true),
        Poll::Pending if step == 0 => Poll::Ready(false),
        Poll::Pending => {
            step -= 1;
            Poll::Pending
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dlq_follows_after_a_crash_at_each_step() {
    let world = open(Database::Sqlite).await;
    world.start().await.stop().await.unwrap();
    let (store, broker, admin) = (world.bus.store(), world.broker(), world.admin());
    let recovers = async |what: &str| {
        eventually(what, DEADLINE, async || {
            store.update_copies(&broker).await.unwrap();
            let rows: Vec<_> = world
                .dead_letters()
                .await
                .into_iter()
                .filter_map(|it| it.key)
                .collect();
            copies(&world).await == rows
        })
        .await;
    };
    for action in [Action::Replay, Action::Discard, Action::Erase] {
        for step in 0.. {
            let now = SystemTime::now();
            let letter = DeadLetter {
                consumer: "worker".to_owned(),
                origin: StreamPosition::new("SHOP".to_owned(), 1, now),
                message: message(&jobs(1, |_| Vec::new())[0]),
                reason: DeadReason::Rejected,
                error: String::new(),
                first_error: None,
                attempts: 1,
                deliveries: 1,
                replays: 0,
                first_failed_at: None,
                dead_at: now,
            };
            let is_stored = crash_at(step, store.dead_letter(&broker, &letter, None, None)).await;
            recovers("a copy of the row").await;
            let id = DeadLetterId::Consumer(
                store
                    .dead_letter(&broker, &letter, None, None)
                    .await
                    .unwrap(),
            );
            assert_eq!(copies(&world).await, ["1"]);

            let plan = admin.plan(action(id.into())).await.unwrap();
            let is_applied = crash_at(step, admin.apply(&plan, "ann", "")).await;
            recovers("no copy without a dead letter").await;
            admin.apply(&plan, "ann", "").await.unwrap();
            assert!(copies(&world).await.is_empty());
            if is_stored && is_applied {
                break;
            }
        }
    }
}
