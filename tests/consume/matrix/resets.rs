//! An operator resets a consumer, to rebuild its read model.

use outbox_tests::{Database, eventually};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::moves::cli;
use crate::{
    consume::{
        cell::{Broker, Cell, Mode, matrix},
        job_service::{jobs, of_one_key},
        world::{World, problems},
    },
    support::shop::DEADLINE,
};

matrix!(direct: a_reset_consumer_handles_each_message_once_more);

async fn sorted_effects(world: &World) -> Vec<i64> {
    eventually("all messages are settled", DEADLINE, async || {
        world.is_settled().await
    })
    .await;
    let mut effects = world.effects().await;
    effects.sort_unstable();
    effects
}

async fn a_reset_consumer_handles_each_message_once_more(cell: Cell) {
    let world = World::open(cell).await;
    let cli = cli(&world);
    let running = world.start_on_real_clock(cell.consumer()).await;
    world.publish(&of_one_key(1..=5)).await;
    world.await_effects(5).await;
    assert!(
        cli.run("reset worker --yes")
            .await
            .text()
            .contains("outbox pause worker")
    );

    cli.says("pause worker --yes", 0, "worker").await;
    let plan = cli.run("reset worker").await.text();
    for part in ["still has its first message", "run again", "work"] {
        assert!(plan.contains(part), "{plan}");
    }
    cli.says("reset worker --yes", 0, "worker").await;
    world.run("DELETE FROM effects").await;
    world.publish(&of_one_key(6..=7)).await;
    cli.says("resume worker --yes", 0, "worker").await;
    world.await_effects(7).await;
    assert_eq!(sorted_effects(&world).await, Vec::from_iter(1..=7));
    if cell.mode == Mode::Ordered {
        assert!(world.effects().await.is_sorted());
    }
    running.stop().await.unwrap();

    // The next start repeats nothing.
    let running = world.start_on_real_clock(cell.consumer()).await;
    world.publish(&of_one_key(7..=8)).await;
    world.await_effects(8).await;
    assert_eq!(sorted_effects(&world).await, Vec::from_iter(1..=8));
    running.stop().await.unwrap();
}

/// The stream has lost the jobs 1 and 2, and has 3 to 6.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_without_its_beginning_needs_a_time_or_a_flag() {
    let world = World::open(Cell {
        broker: Broker::JetStream,
        ..Cell::of(Mode::Plain, Database::Postgres)
    })
    .await;
    let (cli, jobs) = (cli(&world), jobs(6, |_| Vec::new()));
    let running = world.start_on_real_clock(world.cell.consumer()).await;
    world.publish(&jobs[..4]).await;
    world.await_effects(4).await;
    let time = OffsetDateTime::now_utc().format(&Rfc3339).unwrap();
    world.publish(&jobs[4..]).await;
    world.await_effects(6).await;
    assert_eq!(sorted_effects(&world).await, Vec::from_iter(1..=6));
    let stream = world
        .nats
        .as_ref()
        .unwrap()
        .jetstream
        .get_stream("SHOP")
        .await
        .unwrap();
    stream.purge().sequence(3).await.unwrap();

    cli.says("pause worker --yes", 0, "worker").await;
    let refused = cli.run("reset worker --yes").await;
    assert!(
        refused.code != 0 && refused.text().contains("--allow-gap"),
        "{refused:?}"
    );
    for (arguments, again) in [
        (format!("--since {time}"), 5..=6),
        ("--allow-gap".to_owned(), 3..=6),
    ] {
        cli.says("pause worker --yes", 0, "worker").await;
        let plan = cli.run(&format!("reset worker {arguments}")).await.text();
        assert!(plan.contains("reaches back"), "{plan}");
        cli.says(&format!("reset worker {arguments} --yes"), 0, "worker")
            .await;
        cli.says("reset worker --yes", 1, "--allow-gap").await;
        cli.says("check", 0, "paused").await;
        world.run("DELETE FROM effects").await;
        cli.says("resume worker --yes", 0, "worker").await;
        world.await_effects(again.clone().count() as i64).await;
        assert_eq!(sorted_effects(&world).await, Vec::from_iter(again));
    }
    // A purge of messages that the last observation has counted as unread or in flight may be a loss.
    // The four deliveries distinguish an observation of the last replay from the one that the reset has stored.
    let settled = r#"outbox_loss WHERE checkpoint LIKE '%"deliveries":4,"pending":0,"ack_pending":0}%"position"%'"#;
    eventually("an observation without a backlog", DEADLINE, async || {
        world.count(settled).await == 1
    })
    .await;
    stream.purge().await.unwrap();
    cli.says("pause worker --yes", 0, "worker").await;
    cli.says("reset worker --allow-gap --yes", 0, "worker")
        .await;
    cli.says("resume worker --yes", 0, "worker").await;
    world.publish(&of_one_key([7])).await;
    world.await_effects(5).await;
    cli.says("check", 0, "no problems").await;
    running.stop().await.unwrap();

    let late = world.cell.consumer().named("late").independent_of("worker");
    let late = world.start_on_real_clock(late).await;
    eventually("a notice for the new consumer", DEADLINE, async || {
        let problems = problems(&late);
        let is_notice =
            |it: &String| it.contains("`late`") && it.contains("does not get the first");
        problems
            .iter()
            .any(is_notice)
            .then_some(())
            .ok_or(problems.join("; "))
    })
    .await;
    late.stop().await.unwrap();
}
