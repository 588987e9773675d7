//! Each kind of outbox's transactions against `riverqueue`, in steady traffic with exactly-once effects.
//!
//! Single runs have shown leads that did not reproduce. So this scenario has three runs, and each chooses its workers anew.

use outbox_tests::Database;

use super::libraries::{
    NETWORKS,
    Program::{Outbox, Peer},
    Promise, compare, round_trip,
};
use crate::{
    plan::Plan,
    report::{Report, median, number, ratios},
    traffic::{
        driver::{Load, Outcome},
        process::Sample,
        service::Mode,
    },
    world::World,
};

const RUNS: usize = 3;
const ROUNDS_PER_RUN: usize = 3;
/// A smaller difference is within the noise of a run.
const NOISE: f64 = 0.05;

/// The others are compared with the first.
const CONTENDERS: Promise = (
    "exactly once",
    &[
        ("riverqueue", Peer("riverqueue-tx")),
        ("outbox, sqlx's transaction", Outbox(Mode::Sqlx)),
        ("outbox, SeaORM's transaction", Outbox(Mode::Inbox)),
        ("outbox, 32 messages per transaction", Outbox(Mode::Shared)),
    ],
);

/// One contender on one network, in one run.
struct Measurement {
    network: &'static str,
    name: &'static str,
    workers: u32,
    rate: f64,
    /// The median of the rounds' ratios to `riverqueue`.
    ratio: f64,
    latency: Sample,
}

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    plan.peers.as_ref().ok_or("`river` needs `--peers`")?;
    let world = World::start(Database::Postgres).await?;
    report.servers.extend(world.versions().await?);
    let delayed = format!(
        "Behind the delay, a round trip takes {:.1?}.\n",
        round_trip(world).await?
    );
    report
        .blocks
        .insert("delay beside River".to_owned(), delayed);

    let mut plan = plan.clone();
    plan.length /= u32::try_from(RUNS)?;
    plan.close_rounds = plan.close_rounds.min(ROUNDS_PER_RUN);
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        runs.push(run(&plan).await?);
    }
    for row in 0..runs[0].len() {
        report.row(
            "beside River",
            &cells(&Vec::from_iter(runs.iter().map(|run| &run[row]))),
        );
    }
    Ok(())
}

async fn run(plan: &Plan) -> Outcome<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for network in NETWORKS {
        // The table of workers belongs to the comparison with all libraries.
        let all = compare(
            plan,
            &[CONTENDERS],
            network,
            Load::Highest,
            &mut Report::default(),
        )
        .await?;
        for contender in &all {
            let ratio = median(&ratios(&contender.rates, &all[0].rates));
            println!("{}, {}: {ratio:.2}", contender.name, network.name);
            measurements.push(Measurement {
                network: network.name,
                name: contender.name,
                workers: contender.workers,
                rate: median(&contender.rates),
                ratio,
                latency: contender.latency(plan).await?,
            });
        }
    }
    Ok(measurements)
}

fn cells(runs: &[&Measurement]) -> Vec<(&'static str, String)> {
    let middle = |value: fn(&Measurement) -> f64| {
        number(median(&Vec::from_iter(runs.iter().copied().map(value))))
    };
    let each = |text: fn(&Measurement) -> String| {
        Vec::from_iter(runs.iter().copied().map(text)).join(", ")
    };
    let comparison = match runs[0].name {
        "riverqueue" => String::new(),
        _ => format!(
            "**{}**: {}",
            verdict(runs),
            each(|run| format!("{:.2}", run.ratio))
        ),
    };
    vec![
        ("database", runs[0].network.to_owned()),
        ("library", runs[0].name.to_owned()),
        ("workers", each(|run| run.workers.to_string())),
        ("messages per second", middle(|run| run.rate)),
        ("relative to riverqueue", comparison),
        ("median latency", middle(|run| run.latency.median) + " ms"),
        ("99th percentile", middle(|run| run.latency.p99) + " ms"),
    ]
}

fn verdict(runs: &[&Measurement]) -> &'static str {
    if runs.iter().all(|run| run.ratio > 1.0 + NOISE) {
        "ahead"
    } else if runs.iter().all(|run| run.ratio < 1.0 - NOISE) {
        "behind"
    } else {
        "level"
    }
}
