//! The consumer's tables return to an earlier state while the service is stopped.

use outbox::StartAt;
use outbox_tests::{Database, eventually};
use sea_orm::{ConnectionTrait, Statement};
use serde_json::Value;

use super::moves::cli;
use crate::{
    consume::{
        cell::{Broker, Cell, Mode, on_servers},
        job_service::{of_one_key, redos},
        world::{World, problems},
    },
    support::shop::DEADLINE,
};

on_servers!(effects_that_a_restore_loses_are_handled_again:
    jetstream = JetStream Plain,
    ordered = JetStream Ordered,
    batch = JetStream Batch,
    #[cfg(feature = "kafka")]
    kafka = Kafka Ordered,
);
on_servers!(a_consumer_waits_for_an_operator_before_it_reads_hours_again:
    jetstream = JetStream Plain,
    ordered = JetStream Ordered,
);
#[cfg(feature = "rabbitmq")]
on_servers!(a_failover_is_reported_if_the_broker_cannot_deliver_again: rabbitmq = RabbitMq Plain);

const TABLES: [&str; 4] = ["effects", "outbox_inbox", "outbox_loss", "outbox_queue"];

async fn handle(world: &World, first: i64, last: i64) {
    let running = world.start_on_real_clock(world.cell.consumer()).await;
    world.publish(&of_one_key(first..=last)).await;
    world.await_effects(last).await;
    eventually("all messages are settled", DEADLINE, async || {
        world.is_settled().await
    })
    .await;
    running.stop().await.unwrap();
}

/// Handles ten jobs, and restores a backup that has the first four.
async fn restored(cell: Cell) -> World {
    let world = World::open(cell).await;
    handle(&world, 1, 4).await;
    for table in TABLES {
        world
            .run(&format!(
                "CREATE TABLE backup_{table} AS SELECT * FROM {table}"
            ))
            .await;
    }
    handle(&world, 5, 10).await;
    for table in TABLES {
        world.run(&format!("DELETE FROM {table}")).await;
        world
            .run(&format!("INSERT INTO {table} SELECT * FROM backup_{table}"))
            .await;
    }
    world
}

async fn until_problem(running: &outbox::Running, text: &str) {
    eventually(text, DEADLINE, async || {
        let problems = problems(running).join("; ");
        problems.contains(text).then_some(()).ok_or(problems)
    })
    .await;
}

async fn assert_one_effect_each(world: &World, running: outbox::Running) {
    world.publish(&of_one_key([11])).await;
    world.await_effects(11).await;
    until_problem(&running, "again").await;
    eventually("all messages are settled", DEADLINE, async || {
        world.is_settled().await
    })
    .await;
    running.stop().await.unwrap();
    let mut effects = world.effects().await;
    if world.cell.mode != Mode::Ordered {
        effects.sort_unstable();
    }
    assert_eq!(effects, Vec::from_iter(1..=11));
}

async fn effects_that_a_restore_loses_are_handled_again(cell: Cell) {
    let world = restored(cell).await;
    let running = world.start_on_real_clock(cell.consumer()).await;
    assert_one_effect_each(&world, running).await;
}

async fn a_consumer_waits_for_an_operator_before_it_reads_hours_again(cell: Cell) {
    // The lost messages span less than the default of an hour.
    outbox_tests::set_periods(|periods| {
        periods.longest_repeat = std::time::Duration::from_micros(1)
    });
    let world = restored(cell).await;
    let db = &world.db.connection;
    let select = Statement::from_string(
        db.get_database_backend(),
        "SELECT checkpoint FROM outbox_loss",
    );
    let json: String = db
        .query_one_raw(select)
        .await
        .unwrap()
        .unwrap()
        .try_get_by_index(0)
        .unwrap();
    let mut checkpoint: Value = serde_json::from_str(&json).unwrap();
    let written_at = &mut checkpoint["position"]["at"];
    *written_at = (written_at.as_i64().unwrap() - 7200).into();
    let mut update = sea_orm::sea_query::Query::update();
    db.execute(
        update
            .table("outbox_loss")
            .value("checkpoint", checkpoint.to_string()),
    )
    .await
    .unwrap();

    let running = world.start_on_real_clock(cell.consumer()).await;
    until_problem(&running, "paused").await;
    cli(&world).says("check", 3, "over an hour").await;
    assert_eq!(world.count("effects").await, 4);
    cli(&world).says("resume worker --yes", 0, "worker").await;
    assert_one_effect_each(&world, running).await;
}

#[cfg(feature = "rabbitmq")]
async fn a_failover_is_reported_if_the_broker_cannot_deliver_again(cell: Cell) {
    let world = World::open(cell).await;
    let running = world.start_on_real_clock(cell.consumer()).await;
    eventually("the record of the server", DEADLINE, async || {
        world
            .count("outbox_loss WHERE server_identity IS NOT NULL")
            .await
            == 1
    })
    .await;
    running.stop().await.unwrap();
    world
        .run("UPDATE outbox_loss SET server_identity = 'the old primary'")
        .await;
    let running = world.start_on_real_clock(cell.consumer()).await;
    until_problem(&running, "failed over").await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_durable_gives_an_added_handler_nothing_from_before_its_start() {
    let world = World::open(Cell {
        broker: Broker::JetStream,
        ..Cell::of(Mode::Plain, Database::Postgres)
    })
    .await;
    let larger = || world.cell.larger_consumer().start_at(StartAt::Now);
    let smaller = world
        .start_on_real_clock(world.cell.consumer().start_at(StartAt::Now))
        .await;
    smaller.stop().await.unwrap();
    world.publish(&redos(1..=3)).await;
    world
        .start_on_real_clock(larger())
        .await
        .stop()
        .await
        .unwrap();
    let jetstream = &world.nats.as_ref().unwrap().jetstream;
    jetstream
        .delete_consumer_from_stream("shop_worker", "SHOP")
        .await
        .unwrap();
    world.publish(&redos([4])).await;
    let running = world.start_on_real_clock(larger()).await;
    world.await_effects(1).await;
    world.finish(running, [4], &[]).await;
}
