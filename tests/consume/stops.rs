//! A deploy stops a process at a bad moment.

use std::{sync::Arc, time::Duration};

use outbox::{Bus, Context, HandlerError, handler, handlers};
use outbox_tests::{Database, connect};

use super::{
    cell::{Cell, Mode},
    child::{database_if_spawned, spawn},
    job_service::{Job, Probe, jobs},
    world::World,
};
use crate::support::shop::DEADLINE;

#[handler(consumer = "worker")]
async fn render(_: Job, cx: Context) -> Result<(), HandlerError> {
    println!("rendering");
    Ok(cx.run_blocking(std::thread::park).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_during_blocking_work_is_no_crash() {
    if let Some(url) = database_if_spawned() {
        outbox::listen_for_signals();
        let runtime = Bus::new("shop", connect(&url, 2).await.unwrap())
            .runtime()
            .without_relay();
        let runtime = runtime.consumer(handlers![render].ack_wait(Duration::from_secs(1)));
        let running = runtime
            .stop_timeout(Duration::from_secs(4))
            .start()
            .await
            .unwrap();
        running.until_signal().await.unwrap();
        std::process::exit(0);
    }
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    world.publish(&jobs(1, |_| Vec::new())).await;
    for _ in 0..2 {
        let process = spawn(&world);
        process.line_with("rendering", DEADLINE).await;
        process.terminate();
        assert!(process.exit(DEADLINE).await.success());
        assert_eq!(
            world
                .count("outbox_attempt WHERE open_starts = 0 AND attempts = 0")
                .await,
            1
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_before_the_start_stops_the_runtime() {
    if let Some(url) = database_if_spawned() {
        outbox::listen_for_signals();
        println!("listening");
        std::io::stdin().read_line(&mut String::new()).unwrap();
        let runtime = Bus::new("shop", connect(&url, 2).await.unwrap()).runtime();
        let runtime = runtime
            .state(Arc::<Probe>::default())
            .consumer(Mode::Plain.consumer());
        let running = runtime.start().await.unwrap();
        // The runtime stops before the program waits for a signal.
        running.stopping().await;
        running.until_signal().await.unwrap();
        return;
    }
    let world = World::open(Cell::of(Mode::Plain, Database::Sqlite)).await;
    world.publish(&jobs(1, |_| Vec::new())).await;
    let process = spawn(&world);
    process.line_with("listening", DEADLINE).await;
    process.terminate();
    process.write_line("go on");
    assert!(
        process.exit(DEADLINE).await.success(),
        "{}",
        process.printed()
    );
    assert_eq!(world.effects().await, [0; 0]);
}
