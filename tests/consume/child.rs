//! Runs the consumers of a cell in another process, which a test can kill or freeze.
//!
//! The process is this program, and runs the same test. The test calls [`serve_if_spawned`] first.

use std::{env, sync::Arc, time::Duration};

use outbox::{Bus, Consumer, Running};
use outbox_tests::{Child, connect};

use super::{
    cell::Cell,
    job_service::Probe,
    source::{Client, with_client},
    world::World,
};
use crate::support::shop::connect_to;

const DATABASE: &str = "CHILD_DATABASE_URL";
const NATS: &str = "CHILD_NATS_URL";

/// Starts the process. It prints `N running` whenever the number of its running handlers changes.
pub(super) fn spawn(world: &World) -> Child {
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

/// The URL of the test's database, in the spawned process.
pub(super) fn database_if_spawned() -> Option<String> {
    env::var(DATABASE).ok()
}

/// In the spawned process, runs the consumers for ever. Otherwise returns at once.
pub(super) async fn serve_if_spawned(cell: Cell, consumers: impl IntoIterator<Item = Consumer>) {
    let Some(url) = database_if_spawned() else {
        return;
    };
    let probe = Arc::<Probe>::default();
    let bus = Bus::new("shop", connect(&url, 2).await.unwrap());
    let mut runtime = bus.runtime().without_relay().state(Arc::clone(&probe));
    for consumer in consumers {
        runtime = runtime.consumer(consumer);
    }
    let _running: Running = match (env::var(NATS), &Client::from_variables(cell.broker).await) {
        (Ok(url), _) => Box::pin(runtime.broker(connect_to(&url).await).start())
            .await
            .unwrap(),
        (_, Some(client)) => {
            with_client!(client, broker, _ => Box::pin(runtime.broker(broker).start()).await.unwrap())
        }
        _ => Box::pin(runtime.start()).await.unwrap(),
    };
    let mut printed = 0;
    loop {
        tokio::time::sleep(Duration::from_millis(20)).await;
        if std::mem::replace(&mut printed, probe.running()) != printed {
            println!("{printed} running");
        }
    }
}
