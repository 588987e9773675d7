//! The broker in the database with its default settings, beside `riverqueue` with its best ones. All effects happen exactly once.

use std::time::Duration;

use outbox_tests::{Database, Proxy};

use super::libraries::{delaying, round_trip};
use crate::{
    plan::Plan,
    report::Report,
    traffic::{
        driver::{Load, Outcome},
        process::Process,
        service::{DEFAULT_CONNECTIONS, Mode, Service},
        turns::{self, RUNS, TurnRates, TurnTaker},
    },
    world::World,
};

const WORKERS: [u32; 3] = [16, 100, 500];
/// The turns that only choose the settings of `riverqueue`.
const TRIAL_TURNS: usize = 3;

const MODES: [(&str, Mode); 4] = [
    ("outbox, `&AnyTransaction`", Mode::AnyTransaction),
    ("outbox, `&DatabaseTransaction`", Mode::Inbox),
    ("outbox, sqlx's transaction", Mode::Sqlx),
    ("outbox, 32 messages per transaction", Mode::Shared),
];

struct Distance {
    name: &'static str,
    has_delay: bool,
    /// The connections from which `riverqueue` gets its best number.
    connections: &'static [u32],
    turns_per_round: usize,
}

/// Behind the delay, more connections make each library faster, so all have the same number.
const DISTANCES: [Distance; 2] = [
    Distance {
        name: "nearby",
        has_delay: false,
        connections: &[8, DEFAULT_CONNECTIONS, 36],
        turns_per_round: 2,
    },
    Distance {
        name: "behind the delay",
        has_delay: true,
        connections: &[DEFAULT_CONNECTIONS],
        turns_per_round: 1,
    },
];

#[derive(Clone, Copy)]
enum Entrant {
    River { workers: u32, connections: u32 },
    Outbox(Mode),
}

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    let world = World::start(Database::Postgres).await?;
    report
        .servers
        .extend(world.versions().await?.into_iter().take(1));
    let delayed = format!(
        "Behind the delay, a round trip takes {:.1?}.\n",
        round_trip(world).await?
    );
    report
        .blocks
        .insert("delay beside River".to_owned(), delayed);

    for distance in DISTANCES
        .iter()
        .filter(|distance| plan.includes(distance.name))
    {
        let river = best_river(plan, distance).await?;
        let entrants = Vec::from_iter(
            [river]
                .into_iter()
                .chain(MODES.map(|(_, mode)| Entrant::Outbox(mode))),
        );
        let mut runs = Vec::new();
        for _ in 0..RUNS {
            runs.push(
                run(
                    plan,
                    distance,
                    &entrants,
                    distance.turns_per_round * plan.close_rounds,
                )
                .await?,
            );
        }
        for (index, entrant) in entrants.into_iter().enumerate() {
            let library = match entrant {
                Entrant::River {
                    workers,
                    connections,
                } => format!("riverqueue, {workers} workers, {connections} connections"),
                Entrant::Outbox(_) => MODES[index - 1].0.to_owned(),
            };
            let [rate, relative] = turns::cells(&runs, index);
            report.row(
                "beside River",
                &[
                    ("database", distance.name.to_owned()),
                    ("library", library),
                    rate,
                    relative,
                ],
            );
        }
    }
    Ok(())
}

async fn best_river(plan: &Plan, distance: &Distance) -> Outcome<Entrant> {
    let with_each_workers = |&connections| {
        WORKERS.map(|workers| Entrant::River {
            workers,
            connections,
        })
    };
    let entrants = Vec::from_iter(distance.connections.iter().flat_map(with_each_workers));
    let rates = run(plan, distance, &entrants, TRIAL_TURNS).await?;
    let best =
        (0..entrants.len()).max_by(|&one, &other| rates.ratio(one).total_cmp(&rates.ratio(other)));
    Ok(entrants[best.unwrap_or_default()])
}

async fn run(
    plan: &Plan,
    distance: &Distance,
    entrants: &[Entrant],
    turns: usize,
) -> Outcome<TurnRates> {
    let peers = plan.peers.as_ref().ok_or("`river` needs `--peers`")?;
    let mut proxies: Vec<Proxy> = Vec::new();
    let mut contenders = Vec::new();
    for &entrant in entrants {
        let world = World::start(Database::Postgres).await?;
        let mut run = world.run(Load::Turns, Duration::ZERO);
        if distance.has_delay {
            let proxy = delaying(&world).await;
            run.url = proxy.through(&world.url);
            proxies.push(proxy);
        }
        let process = match entrant {
            Entrant::River {
                workers,
                connections,
            } => {
                (run.workers, run.connections) = (workers, connections);
                Process::start(peers, &["riverqueue-tx"], &run).await?
            }
            Entrant::Outbox(mode) => {
                Process::of_outbox(
                    &Service {
                        mode,
                        ..Service::default()
                    },
                    &run,
                )
                .await?
            }
        };
        contenders.push(TurnTaker { process, world });
    }
    TurnRates::measure(&mut contenders, turns).await
}
