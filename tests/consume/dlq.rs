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
    cell::{Broker, Cell, Library, Mode},
    job_service::{Job, Step, jobs},
    publish::message,
    world::World,
};
use crate::support::shop::DEADLINE;

const DLQ: &str = "OUTBOX_DLQ_shop";

/// Follows the steps of `recovery.md` for a copy whose message the stream no longer has.
async fn publish_again(world: &World, copy: &outbox_tests::StoredMessage) {
    let jetstream = &world.nats.as_ref().unwrap().jetstream;
    let all = read_stream(jetstream, DLQ).await;
    let body = copy
        .header("outbox-body")
        .map(|sequence| sequence.parse().unwrap());
    let content = all
        .iter()
        .find(|it| Some(it.sequence) == body)
        .unwrap_or(copy);
    let mut headers = async_nats::HeaderMap::new();
    for (name, values) in content
        .headers
        .iter()
        .filter(|(name, _)| !name.to_string().starts_with("outbox-"))
    {
        headers.insert(name.clone(), values[0].clone());
    }
    if let Some(id) = copy.header("outbox-nats-msg-id") {
        headers.insert("Nats-Msg-Id", id);
    }
    let subject = copy.header("outbox-subject").unwrap().to_owned();
    let sent = jetstream.publish_with_headers(subject, headers, content.payload.clone());
    sent.await.unwrap().await.unwrap();
    let stream = jetstream.get_stream(DLQ).await.unwrap();
    for sequence in body.into_iter().chain([copy.sequence]) {
        stream.delete_message(sequence).await.unwrap();
    }
}

#[outbox::handler(consumer = "sizes", subject = "shop.files")]
async fn measure(
    file: outbox::Bytes,
    tx: &sea_orm::DatabaseTransaction,
    rejects: outbox::State<bool>,
) -> Result<(), outbox::HandlerError> {
    if *rejects {
        return Err(outbox::HandlerError::reject("no scale"));
    }
    let insert = format!("INSERT INTO effects (number) VALUES ({})", file.len());
    sea_orm::ConnectionTrait::execute_unprepared(tx, &insert).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_is_published_again_is_whole_and_keeps_its_id() {
    /// Fits into the stream, and not into one message of the DLQ.
    const LARGE: usize = (1 << 20) - 100;

    let world = open(Database::Sqlite).await;
    let start = async |name, rejects: bool| {
        let runtime = world.bus.runtime().state(rejects);
        world
            .start_runtime(
                runtime.consumer(
                    outbox::handlers![measure]
                        .named(name)
                        .independent_of(if name == "other" { "restored" } else { "other" }),
                ),
            )
            .await
    };
    let other = start("other", false).await;
    let restored = start("restored", true).await;
    world
        .send("shop.files", &[("Nats-Msg-Id", "small")], vec![0; 3])
        .await;
    world
        .send("shop.files", &[("Nats-Msg-Id", "large")], vec![0; LARGE])
        .await;
    let jetstream = &world.nats.as_ref().unwrap().jetstream;
    world
        .until("the copies", async || {
            read_stream(jetstream, DLQ).await.len() == 3
        })
        .await;
    world.until_effects(2).await;
    restored.stop().await.unwrap();

    // The backup has no dead letters. The stream has forgotten the messages and their ids.
    world.run("DELETE FROM outbox_dead_letter").await;
    let config = jetstream
        .get_stream("SHOP")
        .await
        .unwrap()
        .cached_info()
        .config
        .clone();
    other.stop().await.unwrap();
    jetstream.delete_stream("SHOP").await.unwrap();
    jetstream.create_stream(config).await.unwrap();
    let other = start("other", false).await;

    let restored = start("restored", false).await;
    for copy in read_stream(jetstream, DLQ).await {
        if copy.header("outbox-subject").is_some() {
            publish_again(&world, &copy).await;
        }
    }
    world.until_effects(4).await;
    world
        .until("the end", async || world.is_settled().await)
        .await;
    let mut sizes = world.effects().await;
    sizes.sort_unstable();
    assert_eq!(sizes, [3, 3, LARGE as i64, LARGE as i64]);
    assert!(read_stream(jetstream, DLQ).await.is_empty());
    other.stop().await.unwrap();
    restored.stop().await.unwrap();
}

async fn open(database: Database) -> World {
    World::open(Cell {
        library: Library::SeaOrm,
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
            let is_stored =
                crash_at(step, store.dead_letter(&broker, &letter, None, None, None)).await;
            recovers("a copy of the row").await;
            let id = DeadLetterId::Consumer(
                store
                    .dead_letter(&broker, &letter, None, None, None)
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
