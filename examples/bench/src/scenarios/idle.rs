//! The resources of a service in a separate process: while it is idle, and after many messages.

use std::{process::Stdio, time::Duration};

use outbox::{Bus, JetStream, handlers};
use outbox_tests::{connect, eventually};
use tokio::{
    process::{Child, Command},
    time::sleep,
};

use crate::{
    Outcome, Plan,
    counter::Counter,
    event::PLAIN,
    handling::{Handled, insert_batches},
    report::{Figure, Report},
    usage::{cpu_time, memory},
    world::World,
};

/// The first argument of the service's process. The URL of the database follows, and that of NATS if it is the broker.
pub(crate) const SERVE: &str = "--serve";
/// The start's statements and the first round of each background task are not counted.
pub(crate) const WARM_UP: Duration = Duration::from_secs(10);
/// The slowest background tasks run once per minute.
pub(crate) const MEASURED: Duration = Duration::from_mins(1);

/// Runs a relay and a consumer until the process is killed.
pub(crate) async fn serve(database: &str, nats: Option<&str>) -> Outcome {
    let bus = Bus::new("shop", connect(database, 10).await?);
    let runtime = bus.runtime().state(Handled::default());
    let runtime = runtime.consumer(handlers![insert_batches]);
    let _running = match nats {
        Some(url) => {
            runtime
                .broker(JetStream::connect(url).await?)
                .start()
                .await?
        }
        None => runtime.start().await?,
    };
    std::future::pending().await
}

/// A process of the service.
struct Service {
    name: &'static str,
    id: u32,
    counter: Counter,
    _child: Child,
}

impl Service {
    async fn start(name: &'static str, world: &World, nats: Option<&str>) -> Outcome<Self> {
        let counter = Counter::start(&world.url).await?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args([SERVE, &counter.url]).args(nats);
        let child = command.stdin(Stdio::null()).kill_on_drop(true).spawn()?;
        // The process that is started next must find the lease taken.
        let lease = async || {
            world
                .exists("SELECT 1 FROM outbox_lease")
                .await
                .unwrap_or(false)
        };
        eventually("a leader", Duration::from_secs(30), lease).await;
        Ok(Self {
            name,
            id: child.id().ok_or("the service has ended")?,
            counter,
            _child: child,
        })
    }
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    // Creates the stream.
    world.purge().await?;
    let (nats, other) = (world.nats.nats().url(), World::start(world.database).await?);
    let leader = Service::start("leader, JetStream", world, Some(nats)).await?;
    let standby = Service::start("standby, JetStream", world, Some(nats)).await?;
    let in_database = Service::start("leader, broker in the database", &other, None).await?;
    let mut add = |scenario: &str, name: String, unit, value| {
        report.add(Figure::new(world.name(), scenario, &name, unit).of(vec![value]));
    };
    let services = [&leader, &standby, &in_database];
    sleep(WARM_UP).await;
    let mut before = Vec::new();
    for service in services {
        service.counter.take();
        before.push(cpu_time(service.id)?);
    }
    sleep(MEASURED).await;
    for (service, before) in services.into_iter().zip(before) {
        let [_, statements] = service.counter.take();
        let cpu = cpu_time(service.id)?.saturating_sub(before);
        for (what, unit, value) in [
            (
                "statements",
                "/s",
                statements as f64 / MEASURED.as_secs_f64(),
            ),
            ("one processor", "%", cpu.div_duration_f64(MEASURED) * 100.0),
            ("memory", "MiB", memory(service.id, "VmRSS")?),
        ] {
            add("idle", format!("{}: {what}", service.name), unit, value);
        }
    }
    drop((standby, in_database, other));
    let half = plan.rows * 5;
    for messages in [half, 2 * half] {
        world.add(half, PLAIN).await?;
        while usize::try_from(world.count("effects").await?)? < messages {
            sleep(Duration::from_secs(1)).await;
        }
        for (what, field) in [
            ("memory", "VmRSS"),
            ("the part that is not the program's file", "RssAnon"),
        ] {
            let name = format!("after {messages} messages: {what}");
            add(
                "idle, right after a backlog",
                name,
                "MiB",
                memory(leader.id, field)?,
            );
        }
    }
    Ok(())
}
