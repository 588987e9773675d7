//! The time from a commit in one process to the start of its handler in another one.
//!
//! Buses with separate pools stand for the processes, so that all have one clock.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use outbox::{Bus, HandlerError, SeaOrm, State, handler, handlers};
use outbox_tests::{Database, connect};
use sea_orm::DatabaseTransaction;
use tokio::{
    sync::mpsc::{UnboundedSender, unbounded_channel},
    time::sleep,
};

use crate::{
    event::Placed,
    report::{Report, spread},
    traffic::driver::Outcome,
    world::World,
};

const EVENTS: u64 = 20;
/// Logical replication begins a few seconds after the start.
const WARM_UP: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, PartialEq)]
enum Wake {
    Notification,
    Poll,
    Replication,
    /// On MariaDB, with the broker in the database. The handler runs in a third process, which polls as well.
    TwoPolls,
}

const CASES: [(&str, Wake); 4] = [
    (
        "PostgreSQL, JetStream: a notification (default)",
        Wake::Notification,
    ),
    ("PostgreSQL, JetStream: polling", Wake::Poll),
    (
        "PostgreSQL, JetStream: logical replication",
        Wake::Replication,
    ),
    (
        "MariaDB, broker in the database: the relay polls, and so does a third process",
        Wake::TwoPolls,
    ),
];

#[handler(consumer = "latency")]
async fn started(
    _: Placed,
    _: &DatabaseTransaction,
    times: State<UnboundedSender<Instant>>,
) -> Result<(), HandlerError> {
    Ok(times.send(Instant::now())?)
}

pub(crate) async fn measure(report: &mut Report) -> Outcome {
    let all = try_join_all(CASES.map(|(_, wake)| latencies(wake))).await?;
    for ((name, _), latencies) in CASES.into_iter().zip(all) {
        report.row(
            "latency",
            &[
                ("how the event is found", name.to_owned()),
                ("milliseconds", spread(&latencies)),
            ],
        );
    }
    Ok(())
}

async fn latencies(wake: Wake) -> Outcome<Vec<f64>> {
    let database = if wake == Wake::TwoPolls {
        Database::MariaDb
    } else {
        Database::Postgres
    };
    let world = World::start(database).await?;
    let store = SeaOrm::builder(connect(&world.url, 20).await?);
    let store = match wake {
        Wake::Notification | Wake::TwoPolls => store,
        Wake::Poll => store.share_connections(),
        Wake::Replication => store.replication(&world.url),
    };
    let (times, mut handled) = unbounded_channel::<Instant>();
    let runtime = Bus::new("shop", store.build()?).runtime();
    let (runtime, _leader) = if wake == Wake::TwoPolls {
        let leader = Bus::new("shop", connect(&world.url, 5).await?).runtime();
        (runtime.without_relay(), Some(leader.start().await?))
    } else {
        (runtime.broker(world.broker.clone()), None)
    };
    let running = runtime
        .state(times)
        .consumer(handlers![started])
        .start()
        .await?;
    sleep(WARM_UP).await;
    if wake == Wake::Replication
        && !world
            .exists("SELECT 1 FROM pg_replication_slots WHERE active")
            .await?
    {
        return Err("logical replication has not begun".into());
    }
    let mut latencies = Vec::new();
    for number in 0..=EVENTS {
        // Equal gaps would meet the relay's polls always in the same phase.
        sleep(Duration::from_millis(fastrand::u64(500..1500))).await;
        let tx = world.bus.begin().await?;
        world.bus.publish(&tx, &Placed::new(number, 0)).await?;
        tx.commit().await?;
        let committed = Instant::now();
        let latency = handled.recv().await.ok_or("the runtime has ended")? - committed;
        latencies.push(latency.as_secs_f64() * 1000.0);
    }
    running.stop().await?;
    // The first event opens connections, and makes the polls frequent.
    Ok(latencies.split_off(1))
}
