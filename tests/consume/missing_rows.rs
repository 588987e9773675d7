//! Somebody empties the tables of the queues while a consumer runs.

use std::time::Duration;

use outbox::StartAt;
use outbox_tests::{Database, test_on};

use super::{
    cell::{Broker, Cell, Library, Mode},
    job_service::of_one_key,
    world::World,
};

async fn empty(world: &World, tables: &[&str]) {
    for table in tables {
        world.run(&format!("DELETE FROM outbox_{table}")).await;
    }
}

async fn deleted_rows_are_made_again(database: Database) {
    let all = [
        "queue",
        "queue_message",
        "queue_claim",
        "stream",
        "stream_message",
        "lease",
    ];
    for (broker, mode, start) in [
        (Broker::Database, Mode::Plain, StartAt::Beginning),
        (Broker::Database, Mode::Ordered, StartAt::Now),
        (Broker::JetStream, Mode::Ordered, StartAt::Beginning),
    ] {
        let world = World::open(Cell {
            library: Library::SeaOrm,
            broker,
            mode,
            database,
        })
        .await;
        let running = world.start_consumer(mode.consumer().start_at(start)).await;
        let damages: [&[&str]; 5] = [&[], &["queue"], &["stream"], &["queue", "stream"], &all];
        for (number, tables) in (1..).zip(damages) {
            // A consumer that starts now recognises its position by the time of its inbox rows.
            world.advance(Duration::from_secs(1)).await;
            empty(&world, tables).await;
            world.publish(&of_one_key([number])).await;
            // Without notifications, the consumer looks only every few seconds.
            world.bus.store().wake_consumers();
            world.until_effects(number).await;
            world.settle(&running).await;
        }
        world.finish(running, 1..=5, &[]).await;
    }
}

test_on!(deleted_rows_are_made_again: postgres, mariadb, mysql, sqlite);

async fn messages_whose_claims_were_deleted_are_delivered(database: Database) {
    let world = World::open(Cell::of(Mode::Ordered, database)).await;
    world.start().await.stop().await.unwrap();
    world.publish(&of_one_key(1..=3)).await;
    // As if they had been delivered.
    world
        .run("UPDATE outbox_queue SET delivered_seq = last_seq")
        .await;
    world.finish(world.start().await, 1..=3, &[]).await;
    assert_eq!(world.effects().await, [1, 2, 3]);
}

test_on!(messages_whose_claims_were_deleted_are_delivered: postgres, mariadb, mysql, sqlite);
