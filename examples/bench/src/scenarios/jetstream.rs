//! The whole path through JetStream with the default settings, beside a hand-written outbox and beside no outbox.

use std::time::Duration;

use outbox_tests::Database;

use crate::{
    brokers::Broker,
    plan::Plan,
    report::Report,
    traffic::{
        driver::{Load, Outcome},
        process::Process,
        service::{Mode, Service},
        turns::{self, RUNS, TurnRates, TurnTaker},
        without_library::{SERVE, Settings},
    },
    world::World,
};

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
        let [rate, relative] = turns::cells(&runs, index);
        report.row(
            "through JetStream",
            &[("program", name.to_owned()), rate, relative],
        );
    }
    Ok(())
}

async fn run(plan: &Plan, report: &mut Report) -> Outcome<TurnRates> {
    let mut contenders = Vec::new();
    for (_, path) in PATHS {
        let world = World::start(Database::Postgres).await?;
        report.servers.extend(world.versions().await?);
        contenders.push(TurnTaker {
            process: start(path, &world).await?,
            _proxy: None,
            world,
        });
    }
    TurnRates::measure(&mut contenders, TURNS_PER_ROUND * plan.close_rounds).await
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
