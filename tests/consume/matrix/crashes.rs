//! Messages that end their process.

use std::{env, sync::Arc, time::Duration};

use outbox::{Bus, Consumer, IntegrationEvent, Running, handlers};
use outbox_tests::{Child, Database, connect, eventually};

use crate::{
    consume::{
        cell::{Cell, Mode, matrix},
        service::{Mail, Probe, Step, send, sql, third_has},
        source::{Client, with_client},
        world::World,
    },
    support::shop::{DEADLINE, connect_to},
};

matrix!(
    only_the_message_that_crashes_is_blamed,
    a_commit_and_a_crash_lose_nothing,
);

const DATABASE: &str = "CRASHING_DATABASE_URL";
const NATS: &str = "CRASHING_NATS_URL";

/// Runs the current test in another process. The test must begin with [`serve_if_spawned`].
fn spawn(world: &World) -> Child {
    let nats = world
        .nats
        .as_ref()
        .map(|nats| (NATS, nats.server.nats().url()));
    let env: Vec<_> = nats
        .into_iter()
        .chain(world.source.iter().flat_map(|source| source.variables()))
        .chain([(DATABASE, world.db.url.as_str())])
        .collect();
    let (program, test) = (env::current_exe().unwrap(), std::thread::current());
    Child::spawn(
        program.to_str().unwrap(),
        &[test.name().unwrap(), "--exact", "--nocapture"],
        &env,
    )
}

/// The test clock cannot end JetStream's ack wait.
fn impatient(consumer: Consumer) -> Consumer {
    consumer.ack_wait(Duration::from_secs(1))
}

/// In a process from [`spawn`], runs the cell's consumer and a second one, and never returns.
async fn serve_if_spawned(cell: Cell) {
    let Ok(url) = env::var(DATABASE) else { return };
    let runtime = Bus::new("shop", connect(&url, 2).await.unwrap())
        .runtime()
        .without_relay();
    let runtime = runtime
        .state(Arc::<Probe>::default())
        .consumer(impatient(cell.mode.consumer()))
        .consumer(impatient(handlers![send]));
    let _running: Running = match (env::var(NATS), &Client::from_variables(cell.broker).await) {
        (Ok(url), _) => Box::pin(runtime.broker(connect_to(&url).await).start())
            .await
            .unwrap(),
        (_, Some(client)) => {
            with_client!(client, broker, _ => Box::pin(runtime.broker(broker).start()).await.unwrap())
        }
        _ => Box::pin(runtime.start()).await.unwrap(),
    };
    std::future::pending().await
}

/// Its neighbours and the slow message of another consumer die with it, and are handled in the end.
async fn only_the_message_that_crashes_is_blamed(cell: Cell) {
    serve_if_spawned(cell).await;
    let world = World::open(cell).await;
    world.declare("mailer", Mail::SUBJECT).await;
    world.publish(&[Mail(Duration::from_secs(3))]).await;
    world.publish(&third_has(5, &Step::Abort)).await;
    for deaths in 0.. {
        assert!(
            deaths <= 7,
            "up to three before the isolation, three isolated, and a late copy"
        );
        let process = spawn(&world);
        let is_done = eventually("a crash, or the end", DEADLINE, async || {
            let is_done = !world.dead_letters().await.is_empty() && world.is_settled().await;
            (is_done || process.has_exited()).then_some(is_done)
        });
        if is_done.await {
            break;
        }
    }
    assert_eq!(world.count("mails").await, 1);
    world.assert_result([1, 2, 4, 5], &["crashed"]).await;
}

/// The process dies after a handler's own COMMIT, before the handler has published its event.
async fn a_commit_and_a_crash_lose_nothing(cell: Cell) {
    serve_if_spawned(cell).await;
    let world = World::open(cell).await;
    let mut jobs = third_has(6, &sql("COMMIT"));
    jobs[2].steps.push(Step::Abort);
    world.publish(&jobs).await;
    assert!(!spawn(&world).exit(DEADLINE).await.success());
    world.probe.repair();
    // The other process has written its claims with the real clock.
    world.advance(Duration::from_mins(10)).await;
    let running = world.start_consumer(impatient(cell.mode.consumer())).await;
    if cell.database == Database::Postgres {
        // The COMMIT was refused.
        return world.finish(running, 1..=6, &[]).await;
    }
    world
        .until("the end", async || world.is_settled().await)
        .await;
    running.stop().await.unwrap();
    world.assert_ended_transactions(&jobs).await;
    if cell.mode != Mode::Batch {
        assert_eq!(world.count("outbox_held").await, 5, "events");
    }
}
