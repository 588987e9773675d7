//! An ordered consumer keeps its order through the procedures of the documentation, and reports what a plain one reports.

use std::{sync::Arc, time::Duration};

use outbox::{DeadKeyPolicy, Running};
use outbox_core::store::RelayStore;
use outbox_tests::{Database, eventually, test_on};
use sea_orm::{ConnectionTrait, TransactionTrait};
use uuid::Uuid;

use super::{
    cell::{Broker, Cell, Library, Mode},
    job_service::{Step, of_one_key},
    world::{World, problems},
};
use crate::support::shop::DEADLINE;

async fn on_nats(database: Database) -> World {
    World::open(Cell {
        library: Library::SeaOrm,
        broker: Broker::JetStream,
        mode: Mode::Ordered,
        database,
    })
    .await
}

/// The runtime `rest` is slower than the relay, because its first transfer waits for the lease of a killed process.
async fn the_change_from_nats_to_the_database_keeps_the_order(database: Database) {
    let world = on_nats(database).await;
    world.publish(&of_one_key(1..=3)).await;
    let tx = world.bus.begin().await.unwrap();
    world
        .bus
        .publish_all(&tx, &of_one_key(4..=6))
        .await
        .unwrap();
    tx.commit().await.unwrap();
    let (hour, store) = (Duration::from_secs(3600), world.bus.store());
    let killed = store.acquire("default", Uuid::now_v7(), hour);
    assert!(killed.await.unwrap());
    world
        .run("UPDATE outbox_lease SET name = 'transfer shop.worker' WHERE name = 'default'")
        .await;

    let rest = world.start().await;
    let runtime = world
        .bus
        .runtime()
        .replaces_broker("nats")
        .state(Arc::clone(&world.probe));
    let running = runtime
        .consumer(Mode::Ordered.consumer())
        .start()
        .await
        .unwrap();
    until_problem(&running, "first gets the earlier events").await;
    world
        .run("UPDATE outbox_lease SET owner = NULL WHERE name LIKE 'transfer %'")
        .await;
    eventually("the effects", DEADLINE, async || {
        // The relay's held events become due by the test's clock.
        world.advance(Duration::from_millis(20)).await;
        world.count("effects").await == 6
    })
    .await;
    assert_eq!(world.effects().await, [1, 2, 3, 4, 5, 6]);
    rest.stop().await.unwrap();
    running.stop().await.unwrap();
}

test_on!(the_change_from_nats_to_the_database_keeps_the_order: postgres, mariadb, mysql, sqlite);

/// A lock delays the statement that takes the lease until after the stop. The test's clock stands still, so the lease never expires.
#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_that_stops_while_it_takes_its_lease_releases_it() {
    let world = on_nats(Database::Postgres).await;
    world.publish(&of_one_key([1])).await;
    world.finish(world.start().await, [1], &[]).await;
    eventually("a free lease", DEADLINE, async || {
        world.count("outbox_lease WHERE owner IS NULL").await == 1
    })
    .await;

    let tx = world.db.connection.begin().await.unwrap();
    let lock = tx.execute_unprepared("SELECT 1 FROM outbox_lease FOR UPDATE");
    lock.await.unwrap();
    let running = world.start().await;
    let waiting =
        "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
    eventually("the statement waits", DEADLINE, async || {
        world.count(waiting).await == 1
    })
    .await;
    running.stop().await.unwrap();
    tx.commit().await.unwrap();

    world.publish(&of_one_key([2])).await;
    world.finish(world.start().await, 1..=2, &[]).await;
}

/// A consumer whose durable is deleted reads the stream again. The operator can discard before that, or afterwards.
async fn a_discarded_message_has_no_effect_when_the_stream_is_read_again(database: Database) {
    for (policy, discards_first) in [
        (DeadKeyPolicy::Block, true),
        (DeadKeyPolicy::Block, false),
        (DeadKeyPolicy::Skip, true),
    ] {
        let mut world = on_nats(database).await;
        let consumer = || Mode::Ordered.consumer().on_dead_event(policy);
        let mut jobs = of_one_key(1..=3);
        jobs[0].steps.push(Step::Reject);
        world.publish(&jobs).await;
        let running = world.start_consumer(consumer()).await;
        let letter = world.until_dead().await;
        if discards_first {
            until_blocked_or_settled(&world).await;
            world.discard(&letter).await;
            world.settle(&running).await;
        } else {
            // The first job can be dead before the others are in the queue.
            world
                .until("the originals", async || {
                    world.count("outbox_queue_message").await == 3
                })
                .await;
        }
        until_blocked_or_settled(&world).await;
        running.stop().await.unwrap();
        world.probe.repair();
        let stream = world
            .nats
            .as_ref()
            .unwrap()
            .jetstream
            .get_stream("SHOP")
            .await
            .unwrap();
        stream.delete_consumer("shop_worker").await.unwrap();
        // Without a recorded or remembered position, the consumer reads the whole stream.
        world.run("DELETE FROM outbox_loss").await;
        let nats = world.nats.as_mut().unwrap();
        nats.broker = crate::support::shop::connect(&nats.server).await;
        let running = world.start_consumer(consumer()).await;
        if !discards_first {
            world
                .until("the copies", async || {
                    world.count("outbox_queue_message").await == 6
                })
                .await;
            world.discard(&letter).await;
        }
        world.finish(running, [2, 3], &[]).await;
        assert_eq!(world.effects().await, [2, 3]);
    }
}

test_on!(a_discarded_message_has_no_effect_when_the_stream_is_read_again: postgres, mariadb, mysql, sqlite);

async fn until_blocked_or_settled(world: &World) {
    world
        .until("the end of the delivery", async || {
            world.count("outbox_queue_claim WHERE state = 'dead'").await == 1
                || world.is_settled().await
        })
        .await;
}

async fn until_problem(running: &Running, text: &str) {
    eventually(text, DEADLINE, async || match problems(running) {
        problems if problems.iter().any(|problem| problem.contains(text)) => Ok(()),
        problems => Err(problems.join("; ")),
    })
    .await;
}

/// Only one of the ordered processes has the lease of the transfer.
#[tokio::test(flavor = "multi_thread")]
async fn each_process_of_a_consumer_reports_a_lost_broker() {
    let world = on_nats(Database::Postgres).await;
    let plain = Mode::Plain
        .consumer()
        .named("plain")
        .independent_of("worker");
    let processes = [
        world.start().await,
        world.start().await,
        world.start_consumer(plain).await,
    ];
    world.nats.as_ref().unwrap().server.kill();
    for running in &processes {
        until_problem(running, "cannot count its messages in the broker").await;
    }
    for running in processes {
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_without_a_process_is_reported() {
    let runs = [Broker::Database, Broker::JetStream].map(|broker| {
        Box::pin(async move {
            let (mode, database) = (Mode::Plain, Database::Sqlite);
            let world = World::open(Cell {
                library: Library::SeaOrm,
                broker,
                mode,
                database,
            })
            .await;
            world.start().await.stop().await.unwrap();
            world.publish(&of_one_key(1..=2)).await;
            world
                .run("UPDATE outbox_process SET heartbeat_at = heartbeat_at - 20000000")
                .await;
            let running = world.start_runtime(world.bus.runtime()).await;
            until_problem(
                &running,
                "no process runs consumer `worker`, which has 2 messages to handle",
            )
            .await;
            running.stop().await.unwrap();
        })
    });
    futures_util::future::join_all(runs).await;
}
