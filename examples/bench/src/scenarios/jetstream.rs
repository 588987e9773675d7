//! The whole path through JetStream with the default settings, beside a hand-written outbox and beside no outbox.
//!
//! A machine's speed drifts within seconds. So all contenders run at the same time, and take short turns at the processors.

use std::time::Duration;

use outbox_tests::{Database, eventually};

use crate::{
    brokers::Broker,
    plan::Plan,
    report::{Report, median, number, ratios},
    traffic::{
        driver::{Load, Outcome},
        process::Process,
        service::{Mode, Service},
        without_library::{SERVE, Settings},
    },
    world::World,
};

/// Each run has new servers and processes.
const RUNS: usize = 3;
const TURNS_PER_ROUND: usize = 3;

#[derive(Clone, Copy)]
enum Path {
    Direct,
    HandWritten,
    Outbox(Mode),
}

/// The others are compared with the first.
const PATHS: [(&str, Path); 5] = [
    ("a hand-written outbox and inbox", Path::HandWritten),
    ("no outbox and no inbox", Path::Direct),
    (
        "outbox, `&AnyTransaction`",
        Path::Outbox(Mode::AnyTransaction),
    ),
    ("outbox, `&DatabaseTransaction`", Path::Outbox(Mode::Inbox)),
    (
        "outbox, 32 messages per transaction",
        Path::Outbox(Mode::Shared),
    ),
];

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        runs.push(run(plan, report).await?);
    }
    for (index, (name, _)) in PATHS.into_iter().enumerate() {
        let rates = Vec::from_iter(runs.iter().map(|run| median(&run[index])));
        let relative = runs
            .iter()
            .map(|run| number(median(&ratios(&run[index], &run[0]))));
        let cells = [
            ("program", name.to_owned()),
            ("messages per second", number(median(&rates))),
            (
                "relative speed in each run",
                Vec::from_iter(relative).join(", "),
            ),
        ];
        report.row("through JetStream", &cells);
    }
    Ok(())
}

/// Returns the rate of each path in each turn.
async fn run(plan: &Plan, report: &mut Report) -> Outcome<Vec<Vec<f64>>> {
    let mut contenders = Vec::new();
    for (_, path) in PATHS {
        let world = World::start(Database::Postgres).await?;
        report.servers.extend(world.versions().await?);
        contenders.push((start(path, &world).await?, world));
    }
    let mut rates = vec![Vec::new(); PATHS.len()];
    for turn in 0..TURNS_PER_ROUND * plan.close_rounds {
        for index in (turn..turn + PATHS.len()).map(|index| index % PATHS.len()) {
            let (process, world) = &mut contenders[index];
            let sample = process.turn().await?;
            rates[index].push(sample.rate);
            eventually(
                "one effect per message",
                Duration::from_secs(10),
                async || {
                    world
                        .count("effects")
                        .await
                        .is_ok_and(|effects| effects as f64 == sample.handled)
                },
            )
            .await;
        }
    }
    Ok(rates)
}

async fn start(path: Path, world: &World) -> Outcome<Process> {
    let broker = Broker::JetStream.start(world).await?;
    let run = world.run(Load::Turns, Duration::ZERO);
    if let Path::Outbox(mode) = path {
        return Process::of_outbox(
            &Service {
                mode,
                broker,
                ..Service::default()
            },
            &run,
        )
        .await;
    }
    let settings = Settings {
        nats: broker.unwrap_or_default(),
        has_outbox_and_inbox: matches!(path, Path::HandWritten),
    };
    Process::start(
        &std::env::current_exe()?,
        &[SERVE, &serde_json::to_string(&settings)?],
        &run,
    )
    .await
}
