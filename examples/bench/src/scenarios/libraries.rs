//! The broker in the database with its default settings, beside other libraries with their best ones.

use std::time::{Duration, Instant};

use outbox_tests::{Database, Proxy, connect};
use sea_orm::{ConnectionTrait, TransactionTrait};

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
/// Per direction. Timers round it up to a millisecond or more, so the round trip is measured.
const DELAY: Duration = Duration::from_micros(400);
const BACKLOG: usize = 8_000;

#[derive(Clone, Copy)]
struct Peer {
    name: &'static str,
    /// The library's name in the program of the peers.
    program: &'static str,
}

const RIVER: Peer = Peer {
    name: "riverqueue",
    program: "riverqueue-tx",
};
const OTHERS: [Peer; 3] = [
    Peer {
        name: "ruststream-sqlx, exactly once",
        program: "ruststream-sqlx",
    },
    Peer {
        name: "apalis, at least once",
        program: "apalis",
    },
    Peer {
        name: "awa, at least once",
        program: "awa",
    },
];

#[derive(Clone, Copy)]
enum Entrant {
    Peer {
        peer: Peer,
        workers: u32,
        connections: u32,
    },
    Outbox(&'static str, Mode),
}

const FAST: Entrant = Entrant::Outbox("outbox, `&AnyTransaction`", Mode::AnyTransaction);
const BESIDE_RIVER: [Entrant; 3] = [
    FAST,
    Entrant::Outbox("outbox, `&DatabaseTransaction`", Mode::Inbox),
    Entrant::Outbox("outbox, 32 messages per transaction", Mode::Shared),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Traffic {
    Steady,
    BehindDelay,
    Backlog,
}

impl Traffic {
    const fn name(self) -> &'static str {
        match self {
            Self::Steady => "steady, nearby",
            Self::BehindDelay => "steady, behind the delay",
            Self::Backlog => "backlog, nearby",
        }
    }

    /// The connections from which a peer gets its best number. Behind the delay, more connections make each library
    /// faster, so all have the same number.
    const fn connections(self) -> &'static [u32] {
        match self {
            Self::Steady => &[8, DEFAULT_CONNECTIONS, 36],
            Self::BehindDelay => &[DEFAULT_CONNECTIONS],
            Self::Backlog => &[DEFAULT_CONNECTIONS, 36],
        }
    }

    /// The turns of one run.
    const fn turns(self, plan: &Plan) -> usize {
        match self {
            Self::Steady => 2 * plan.close_rounds,
            Self::BehindDelay | Self::Backlog => plan.rounds,
        }
    }
}

/// Measures outbox beside `riverqueue`. All effects happen exactly once.
pub(crate) async fn river(plan: &Plan, report: &mut Report) -> Outcome {
    let world = World::start(Database::Postgres).await?;
    report
        .servers
        .extend(world.versions().await?.into_iter().take(1));
    let delayed = format!(
        "Behind the delay, a round trip takes {:.1?}.\n",
        round_trip(world).await?
    );
    report.blocks.insert("delay".to_owned(), delayed);
    for traffic in [Traffic::Steady, Traffic::BehindDelay, Traffic::Backlog] {
        if plan.includes(traffic.name()) {
            let river = best(plan, traffic, RIVER, traffic.connections()).await?;
            let entrants = [&[river][..], &BESIDE_RIVER].concat();
            let rows = compare(plan, traffic, &entrants, traffic.turns(plan)).await?;
            for cells in rows {
                let first = [("traffic", traffic.name().to_owned())];
                report.row("beside River", &[&first[..], &cells].concat());
            }
        }
    }
    Ok(())
}

/// Measures the other libraries beside outbox, in steady traffic.
pub(crate) async fn others(plan: &Plan, report: &mut Report) -> Outcome {
    let versions = World::start(Database::Postgres).await?.versions().await?;
    report.servers.extend(versions.into_iter().take(1));
    let mut entrants = vec![FAST];
    for peer in OTHERS.into_iter().filter(|peer| plan.includes(peer.name)) {
        entrants.push(best(plan, Traffic::Steady, peer, &[DEFAULT_CONNECTIONS]).await?);
    }
    for cells in compare(plan, Traffic::Steady, &entrants, plan.rounds).await? {
        report.row("other libraries", &cells);
    }
    Ok(())
}

/// Returns the cells of each entrant's row. The others are compared with the first.
async fn compare(
    plan: &Plan,
    traffic: Traffic,
    entrants: &[Entrant],
    turns: usize,
) -> Outcome<Vec<[(&'static str, String); 3]>> {
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        runs.push(run(plan, traffic, entrants, turns).await?);
    }
    let row = |(index, entrant): (usize, &Entrant)| {
        let library = match entrant {
            Entrant::Peer {
                peer,
                workers,
                connections,
            } => format!(
                "{}, {workers} workers, {connections} connections",
                peer.name
            ),
            Entrant::Outbox(name, _) => (*name).to_owned(),
        };
        let [rate, relative] = turns::cells(&runs, index);
        [("library", library), rate, relative]
    };
    Ok(entrants.iter().enumerate().map(row).collect())
}

/// Returns `peer` with the settings that are fastest in a short trial.
async fn best(plan: &Plan, traffic: Traffic, peer: Peer, connections: &[u32]) -> Outcome<Entrant> {
    let with_each_workers = |&connections| {
        WORKERS.map(|workers| Entrant::Peer {
            peer,
            workers,
            connections,
        })
    };
    let entrants = Vec::from_iter(connections.iter().flat_map(with_each_workers));
    let turns = match traffic {
        Traffic::Steady => plan.rounds,
        Traffic::BehindDelay | Traffic::Backlog => 1,
    };
    let rates = run(plan, traffic, &entrants, turns).await?;
    let best =
        (0..entrants.len()).max_by(|&one, &other| rates.ratio(one).total_cmp(&rates.ratio(other)));
    Ok(entrants[best.unwrap_or_default()])
}

async fn run(
    plan: &Plan,
    traffic: Traffic,
    entrants: &[Entrant],
    turns: usize,
) -> Outcome<TurnRates> {
    if traffic == Traffic::Backlog {
        // A backlog must be committed before its handlers start, so each turn has a new process.
        let drain = async |index: usize| {
            let mut contender = start(plan, traffic, entrants[index]).await?;
            let sample = contender.process.sample().await?;
            contender.checked_rate(sample).await
        };
        return TurnRates::of(entrants.len(), turns, drain).await;
    }
    let mut contenders = Vec::new();
    for &entrant in entrants {
        contenders.push(start(plan, traffic, entrant).await?);
    }
    TurnRates::measure(&mut contenders, turns).await
}

async fn start(plan: &Plan, traffic: Traffic, entrant: Entrant) -> Outcome<TurnTaker> {
    let world = World::start(Database::Postgres).await?;
    let mut run = match traffic {
        Traffic::Backlog => world.run(Load::Backlog(BACKLOG), plan.length),
        Traffic::Steady | Traffic::BehindDelay => world.run(Load::Turns, Duration::ZERO),
    };
    let mut proxy = None;
    if traffic == Traffic::BehindDelay {
        run.url = proxy.insert(delaying(&world).await).through(&world.url);
    }
    let process = match entrant {
        Entrant::Peer {
            peer,
            workers,
            connections,
        } => {
            run.workers = workers;
            run.connections = connections;
            let peers = plan.peers.as_ref().ok_or("`--peers` is missing")?;
            Process::start(peers, &[peer.program], &run).await?
        }
        Entrant::Outbox(_, mode) => {
            let service = Service {
                mode,
                ..Service::default()
            };
            Process::of_outbox(&service, &run).await?
        }
    };
    Ok(TurnTaker {
        process,
        _proxy: proxy,
        world,
    })
}

async fn delaying(world: &World) -> Proxy {
    let proxy = Proxy::start(&world.url).await;
    proxy.delay(DELAY);
    proxy
}

async fn round_trip(world: World) -> Outcome<Duration> {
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
