//! The time from a commit in one process to the start of its handler in another one, through JetStream.
//!
//! Two buses with separate pools stand for the processes, so that both have one clock.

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
}

const CASES: [(&str, Wake); 3] = [
    ("a notification (default)", Wake::Notification),
    ("polling", Wake::Poll),
    ("logical replication", Wake::Replication),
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
                ("the relay finds the event by", name.to_owned()),
                ("milliseconds", spread(&latencies)),
            ],
        );
    }
    Ok(())
}

async fn latencies(wake: Wake) -> Outcome<Vec<f64>> {
    let world = World::start(Database::Postgres).await?;
    let store = SeaOrm::builder(connect(&world.url, 20).await?);
    let store = match wake {
        Wake::Notification => store,
        Wake::Poll => store.share_connections(),
        Wake::Replication => store.replication(&world.url),
    };
    let (times, mut handled) = unbounded_channel::<Instant>();
    let runtime = Bus::new("shop", store.build()?)
        .runtime()
        .broker(world.broker.clone());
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
    // The first event opens connections.
    Ok(latencies.split_off(1))
}
