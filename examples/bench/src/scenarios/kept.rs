//! What it costs that the relay keeps confirmed events, on the whole path through JetStream.

use std::time::Duration;

use outbox_tests::Database;

use crate::{
    brokers::Broker,
    plan::Plan,
    report::{Report, median, number, ratios, spread},
    traffic::{
        driver::{Load, Outcome},
        process::Process,
        service::Service,
    },
    world::World,
};

/// A service that has run for five minutes also deletes as many rows as it keeps. The last case does that at once.
const CASES: [(&str, Option<Duration>); 3] = [
    ("off", Some(Duration::ZERO)),
    ("the default, before its first deletion", None),
    (
        "one second, so that rows are deleted",
        Some(Duration::from_secs(1)),
    ),
];

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    let mut rates = CASES.map(|_| Vec::new());
    // A machine's speed drifts by more than the cases differ. So the rounds are many and short, and their order turns.
    for round in 0..3 * plan.close_rounds {
        for case in (round..round + CASES.len()).map(|turn| turn % CASES.len()) {
            let ((_, keep_confirmed), rates) = (CASES[case], &mut rates[case]);
            let world = World::start(Database::Postgres).await?;
            let service = Service {
                broker: Broker::JetStream.start(&world).await?,
                keep_confirmed,
                ..Service::default()
            };
            let run = world.run(Load::Highest, plan.length / 10);
            let mut process = Process::of_outbox(&service, &run).await?;
            rates.push(process.sample().await?.rate);
            report.servers.extend(world.versions().await?);
        }
    }
    for ((name, _), own) in CASES.into_iter().zip(&rates) {
        let cells = [
            ("`keep_confirmed`", name.to_owned()),
            ("messages per second", number(median(own))),
            ("relative speed", spread(&ratios(own, &rates[0]))),
        ];
        report.row("kept events", &cells);
    }
    Ok(())
}
