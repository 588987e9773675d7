//! How the speed of a consumer grows with its processes, if its handlers mostly wait.

use std::time::Instant;

use futures_util::future::try_join_all;
use outbox_tests::Database;

use crate::{
    brokers::{BROKERS, Broker},
    event::publish_many,
    plan::Plan,
    report::{Report, number},
    traffic::{
        driver::{Load, Outcome, Run},
        process::Process,
        service::{Mode, Service},
    },
    usage::busy_during,
    world::World,
};

const PROCESSES: [(&str, usize); 4] = [
    ("1 process", 1),
    ("2 processes", 2),
    ("4 processes", 4),
    ("8 processes", 8),
];
/// Each with its ordering keys. With few keys, one process could keep all of them from the others.
const CONSUMERS: [(&str, usize); 3] = [
    ("plain", 0),
    ("ordered, 1,000 keys", 1000),
    ("ordered, 100 keys", 100),
];

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    for &(name, broker) in BROKERS {
        for (consumer, keys) in CONSUMERS {
            if !plan.includes(&format!("{name} {consumer}")) {
                continue;
            }
            let (rates, busy) = rates(broker, keys, plan).await?;
            let mut cells = vec![
                ("broker", name.to_owned()),
                ("consumer", consumer.to_owned()),
            ];
            for ((heading, processes), rate) in PROCESSES.into_iter().zip(&rates) {
                cells.push(match processes {
                    1 => (heading, format!("{} per second", number(*rate))),
                    _ => (heading, format!("{} times", number(rate / rates[0]))),
                });
            }
            cells.push(("busy processors with 8", format!("{:.0} %", busy * 100.0)));
            report.row("processes", &cells);
        }
    }
    Ok(())
}

/// Committed effects per second, and the busy share of the processors at the end. Processes are added while the earlier ones run.
async fn rates(broker: Broker, keys: usize, plan: &Plan) -> Outcome<(Vec<f64>, f64)> {
    let world = World::start(Database::Postgres).await?;
    let service = Service {
        mode: Mode::Slow,
        broker: broker.start(&world).await?,
        ordered: keys > 0,
        ..Service::default()
    };
    let run = Run {
        workers: 4,
        ..world.run(Load::None, plan.length / 10)
    };
    // Eight processes handle at most 640 messages per second.
    publish_many(
        &world.bus,
        5000 + 300 * usize::try_from(plan.length.as_secs())?,
        keys,
    )
    .await?;
    let (mut running, mut rates, mut busy) = (Vec::new(), Vec::new(), 0.0);
    for (_, processes) in PROCESSES {
        running.extend(
            try_join_all((running.len()..processes).map(|_| Process::of_outbox(&service, &run)))
                .await?,
        );
        let (before, began) = (world.count("effects").await?, Instant::now());
        busy = busy_during(run.period).await?;
        rates.push((world.count("effects").await? - before) as f64 / began.elapsed().as_secs_f64());
    }
    Ok((rates, busy))
}
