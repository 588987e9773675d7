//! The broker in the database against other libraries with queues in PostgreSQL, nearby and behind a network delay.

use std::time::{Duration, Instant};

use outbox_tests::{Database, Proxy, connect, eventually};
use sea_orm::{ConnectionTrait, TransactionTrait};

use self::Program::{Outbox, Peer};
use crate::{
    plan::Plan,
    report::{Bar, Report, median, number, ratios, spread},
    traffic::{
        driver::{Load, Outcome, Run},
        process::{Process, Sample},
        service::{Mode, Service},
    },
    world::World,
};

const WORKERS: [u32; 4] = [16, 100, 500, 2_000];
/// The connections of each library, including those of its handlers.
const CONNECTIONS: u32 = 36;
/// The length of a run that only chooses the number of workers.
const SHORT_RUN: Duration = Duration::from_secs(2);
/// Orders per second while latency is measured. Each library must keep up with them.
const FIXED_RATE: u32 = 100;
/// Per direction. Timers round it up to a millisecond or more, so the round trip is measured.
const DELAY: Duration = Duration::from_micros(400);

#[derive(Clone, Copy)]
enum Program {
    Outbox(Mode),
    /// The library's name in the program of the peers.
    Peer(&'static str),
}

/// A promise, with the names and programs of the libraries that make it.
type Promise = (&'static str, &'static [(&'static str, Program)]);

/// outbox is the first library of each promise.
const PROMISES: [Promise; 2] = [
    (
        "exactly once",
        &[
            ("outbox", Outbox(Mode::Inbox)),
            ("riverqueue", Peer("riverqueue-tx")),
            ("ruststream-sqlx", Peer("ruststream-sqlx")),
        ],
    ),
    (
        "at least once",
        &[
            ("outbox", Outbox(Mode::WithoutInbox)),
            ("riverqueue", Peer("riverqueue")),
            ("apalis", Peer("apalis")),
            ("awa", Peer("awa")),
        ],
    ),
];

#[derive(Clone, Copy)]
struct Network {
    name: &'static str,
    has_delay: bool,
    /// The messages of a backlog.
    backlog: usize,
}

const NETWORKS: [Network; 2] = [
    Network {
        name: "nearby",
        has_delay: false,
        backlog: 8_000,
    },
    Network {
        name: "behind the delay",
        has_delay: true,
        backlog: 4_000,
    },
];

/// A library on one network.
struct Contender {
    name: &'static str,
    promise: &'static str,
    program: Program,
    network: Network,
    workers: u32,
    /// Messages per second in each round.
    rates: Vec<f64>,
}

pub(crate) async fn steady(plan: &Plan, report: &mut Report) -> Outcome {
    let world = World::start(Database::Postgres).await?;
    report.servers.extend(world.versions().await?);
    report.blocks.insert(
        "delay".to_owned(),
        format!(
            "Behind the delay, a round trip to the database takes {:.1?}.\n",
            round_trip(world).await?
        ),
    );
    for network in NETWORKS {
        let table = format!("steady traffic, {}", network.name);
        let all = compare(plan, &PROMISES, network, Load::Highest, report).await?;
        for contender in &all {
            let latency = contender.latency(plan).await?;
            let mut cells = contender.cells(&all, &table, report);
            cells.extend([
                ("median latency", format!("{} ms", number(latency.median))),
                ("99th percentile", format!("{} ms", number(latency.p99))),
            ]);
            report.row(&table, &cells);
        }
    }
    Ok(())
}

pub(crate) async fn backlog(plan: &Plan, report: &mut Report) -> Outcome {
    for network in NETWORKS {
        let all = compare(
            plan,
            &PROMISES,
            network,
            Load::Backlog(network.backlog),
            report,
        )
        .await?;
        for contender in &all {
            let mut cells = vec![("database", network.name.to_owned())];
            cells.extend(contender.cells(&all, &format!("backlog, {}", network.name), report));
            report.row("backlog", &cells);
        }
    }
    Ok(())
}

/// Measures the speed of each library, with its best number of workers.
async fn compare(
    plan: &Plan,
    promises: &[Promise],
    network: Network,
    load: Load,
    report: &mut Report,
) -> Outcome<Vec<Contender>> {
    let (rounds, period) = match load {
        Load::Highest => (
            plan.close_rounds,
            plan.length / u32::try_from(plan.close_rounds)?,
        ),
        _ => (plan.rounds, plan.length),
    };
    let mut all = Vec::new();
    for &(promise, libraries) in promises {
        let mut group = Vec::new();
        for &(name, program) in libraries {
            if plan.includes(&format!("{name} {promise} {}", network.name))
                && (plan.peers.is_some() || matches!(program, Outbox(_)))
            {
                let mut contender = Contender {
                    name,
                    promise,
                    program,
                    network,
                    workers: 0,
                    rates: Vec::new(),
                };
                contender.workers = match plan.workers {
                    Some(workers) => workers,
                    None => contender.best_workers(plan, load, report).await?,
                };
                group.push(contender);
            }
        }
        let mut order = Vec::from_iter(&mut group);
        for _ in 0..rounds {
            for contender in &mut order {
                let sample = contender.run(plan, load, period).await?;
                contender.rates.push(sample.rate);
            }
            // A drift in the machine's speed must not favour one library.
            order.reverse();
        }
        all.extend(group);
    }
    Ok(all)
}

impl Contender {
    async fn latency(&self, plan: &Plan) -> Outcome<Sample> {
        self.run(plan, Load::Fixed(FIXED_RATE), plan.length / 3)
            .await
    }

    async fn best_workers(&mut self, plan: &Plan, load: Load, report: &mut Report) -> Outcome<u32> {
        let kind = if matches!(load, Load::Highest) {
            "steady traffic"
        } else {
            "backlog"
        };
        let mut cells = vec![
            ("load", format!("{kind}, {}", self.network.name)),
            ("library", format!("{}, {}", self.name, self.promise)),
        ];
        let (headings, mut best) = (
            WORKERS.map(|workers| format!("{workers} workers")),
            (0.0, WORKERS[0]),
        );
        for (workers, heading) in WORKERS.into_iter().zip(&headings) {
            self.workers = workers;
            let rate = self.run(plan, load, SHORT_RUN).await?.rate;
            cells.push((heading, number(rate)));
            if rate > best.0 {
                best = (rate, workers);
            }
        }
        report.row("workers", &cells);
        Ok(best.1)
    }

    /// Each run has a new server, so that no library pays for the vacuum of another one.
    async fn run(&self, plan: &Plan, load: Load, period: Duration) -> Outcome<Sample> {
        let world = World::start(Database::Postgres).await?;
        let proxy = delaying(&world).await;
        let url = if self.network.has_delay {
            proxy.through(&world.url)
        } else {
            world.url.clone()
        };
        let run = Run {
            url,
            workers: self.workers,
            connections: CONNECTIONS,
            ..world.run(load, period)
        };
        let mut process = match self.program {
            Outbox(mode) => {
                Process::of_outbox(
                    &Service {
                        mode,

                        ..Service::default()
                    },
                    &run,
                )
                .await?
            }
            Peer(name) => {
                Process::start(
                    plan.peers.as_ref().ok_or("`--peers` is missing")?,
                    &[name],
                    &run,
                )
                .await?
            }
        };
        let sample = process.sample().await?;
        let committed = async || {
            world
                .count("effects")
                .await
                .is_ok_and(|effects| effects as f64 >= sample.handled)
        };
        eventually(
            "an effect for each handled message",
            Duration::from_secs(10),
            committed,
        )
        .await;
        Ok(sample)
    }

    /// The first cells of its row. Also adds its bar to the plot.
    fn cells(&self, all: &[Self], group: &str, report: &mut Report) -> Vec<(&'static str, String)> {
        let ours = all.iter().find(|it| {
            it.promise == self.promise && matches!((it.program, self.program), (Outbox(_), Peer(_)))
        });
        let lead = ours.map(|ours| ratios(&ours.rates, &self.rates));
        report.bars.extend(lead.iter().map(|lead| Bar {
            group: group.to_owned(),
            peer: format!("{}, {}", self.name, self.promise),
            ratio: median(lead),
        }));
        vec![
            ("effect", self.promise.to_owned()),
            ("library", self.name.to_owned()),
            ("workers", self.workers.to_string()),
            ("messages per second", number(median(&self.rates))),
            (
                "relative speed of outbox",
                lead.as_deref().map(spread).unwrap_or_default(),
            ),
        ]
    }
}

pub(super) async fn delaying(world: &World) -> Proxy {
    let proxy = Proxy::start(&world.url).await;
    proxy.delay(DELAY);
    proxy
}

pub(super) async fn round_trip(world: World) -> Outcome<Duration> {
    const STATEMENTS: u32 = 50;
    let proxy = delaying(&world).await;
    let tx = connect(&proxy.through(&world.url), 1)
        .await?
        .begin()
        .await?;
    let began = Instant::now();
    for _ in 0..STATEMENTS {
        tx.execute_unprepared("SELECT 1").await?;
    }
    Ok(began.elapsed() / STATEMENTS)
}
