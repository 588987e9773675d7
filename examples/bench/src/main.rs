//! Measures outbox on servers that this program starts. `cargo run --release -p outbox-bench -- --help` shows the options.
//!
//! Database, broker and outbox share one machine. So each figure is compared with others of the same round.

mod baseline;
mod by_hand;
mod counter;
mod event;
mod handling;
mod page;
mod plot;
mod report;
mod scenarios;
mod usage;
mod world;

use std::{error::Error, os::unix::process::CommandExt, path::PathBuf, process::Command};

use lexopt::{Arg, ValueExt};
use outbox_tests::{DATA_DIR, Database};

use self::{
    report::Report,
    scenarios::{
        backfill, consume, crowded_queue, dashboard, drain, full_server, growth, idle, latency,
        libraries, ordered, publish, replication, statements, stop, traces,
    },
    world::World,
};

/// The result of any step.
pub(crate) type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

const HELP: &str = "\
outbox-bench [SCENARIO..] [--database postgres|mariadb|sqlite] [--rounds N] [--rows N]
             [--peers PROGRAM] [--baseline PROGRAM] [--json FILE] [--plot FILE] [--page FILE]

Scenarios, all by default:
    rabbitmq (needs `--features rabbitmq`) publish drain consume ordered crowded-queue backfill
    libraries (needs --peers) latency stop idle statements full-server replication growth dashboard traces
For a profiler: profile-relay profile-handlers

--database  may be given several times. By default, all scenarios run on PostgreSQL, and publish, drain
            and consume also on MariaDB and SQLite with a quarter of the rows
--rounds    how often each figure is measured (default: 5). Slow scenarios have at most 3 rounds
--rows      the rows of a drain (default: 100000). The other sizes are derived from it
--peers     the program that examples/bench/peers builds
--baseline  compares each figure with that of PROGRAM, another build of this benchmark
--json      writes every value of every round
--plot      draws the comparisons with other programs
--page      replaces all tables of a page such as docs/benchmarks.md. Needs all scenarios";

/// The first one measures the memory of this process. The last one installs a `tracing` subscriber.
const SCENARIOS: [&str; 17] = [
    "rabbitmq",
    "publish",
    "drain",
    "consume",
    "ordered",
    "crowded-queue",
    "backfill",
    "libraries",
    "latency",
    "stop",
    "idle",
    "statements",
    "full-server",
    "replication",
    "growth",
    "dashboard",
    "traces",
];
const ON_EVERY_DATABASE: [&str; 3] = ["publish", "drain", "consume"];

/// The scenarios and their sizes.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    scenarios: Vec<String>,
    databases: Vec<Database>,
    pub(crate) rounds: usize,
    pub(crate) rows: usize,
    pub(crate) peers: Option<PathBuf>,
    baseline: Option<PathBuf>,
    json: Option<PathBuf>,
    plot: Option<PathBuf>,
    page: Option<PathBuf>,
}

impl Plan {
    fn parse() -> Outcome<Option<Self>> {
        let mut plan = Self {
            scenarios: Vec::new(),
            databases: Vec::new(),
            rounds: 5,
            rows: 100_000,
            peers: None,
            baseline: None,
            json: None,
            plot: None,
            page: None,
        };
        let mut arguments = lexopt::Parser::from_env();
        while let Some(argument) = arguments.next()? {
            match argument {
                Arg::Long("help") | Arg::Short('h') => return Ok(None),
                Arg::Long("database") => {
                    let name = arguments.value()?.string()?;
                    plan.databases.push(match name.as_str() {
                        "postgres" => Database::Postgres,
                        "mariadb" => Database::MariaDb,
                        "sqlite" => Database::Sqlite,
                        _ => return Err(format!("no database is called `{name}`\n\n{HELP}").into()),
                    });
                }
                Arg::Long("rounds") => plan.rounds = arguments.value()?.parse()?,
                Arg::Long("rows") => plan.rows = arguments.value()?.parse()?,
                Arg::Long("peers") => plan.peers = Some(arguments.value()?.into()),
                Arg::Long("baseline") => {
                    let program = arguments.value()?;
                    plan.baseline = (!program.is_empty()).then(|| program.into());
                }
                Arg::Long("json") => plan.json = Some(arguments.value()?.into()),
                Arg::Long("plot") => plan.plot = Some(arguments.value()?.into()),
                Arg::Long("page") => plan.page = Some(arguments.value()?.into()),
                Arg::Value(name) => plan.scenarios.push(name.string()?),
                other => return Err(format!("{}\n\n{HELP}", other.unexpected()).into()),
            }
        }
        let is_available = |name: &&str| match *name {
            "rabbitmq" => cfg!(feature = "rabbitmq"),
            "libraries" => plan.peers.is_some(),
            _ => true,
        };
        let is_complete = plan.scenarios.is_empty()
            && plan.databases.is_empty()
            && SCENARIOS.iter().all(is_available);
        if plan.page.is_some() && !is_complete {
            return Err("`--page` needs `--peers` and `--features rabbitmq`, and neither a scenario nor `--database`".into());
        }
        if plan.scenarios.is_empty() {
            plan.scenarios = SCENARIOS
                .into_iter()
                .filter(is_available)
                .map(String::from)
                .collect();
        }
        Ok(Some(plan))
    }

    /// The rounds of a slow scenario.
    pub(crate) fn few_rounds(&self) -> usize {
        self.rounds.min(3)
    }
}

/// Restarts this program with the servers' data on a disk, unless the environment names a directory. The harness would
/// keep the data in memory, where a commit costs almost nothing.
fn on_disk() -> Outcome {
    if std::env::var_os(DATA_DIR).is_some() {
        return Ok(());
    }
    let data = std::env::current_dir()?.join("target/bench-data");
    std::fs::create_dir_all(&data)?;
    let failed = Command::new(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .env(DATA_DIR, data)
        .exec();
    Err(failed.into())
}

fn main() -> Outcome {
    let arguments: Vec<_> = std::env::args().collect();
    if let [_, first, database, nats @ ..] = arguments.as_slice()
        && first == idle::SERVE
    {
        let serve = idle::serve(database, nats.first().map(String::as_str));
        return tokio::runtime::Runtime::new()?.block_on(serve);
    }
    let Some(plan) = Plan::parse()? else {
        println!("{HELP}");
        return Ok(());
    };
    on_disk()?;
    let report = match &plan.baseline {
        Some(program) => baseline::compare(program, &plan)?,
        // Everything measured is spawned: a future in `block_on` wakes up more slowly.
        None => tokio::runtime::Runtime::new()?.block_on(run(&plan))?,
    };
    if let Some(path) = &plan.json {
        std::fs::write(path, report.json()?)?;
    }
    if let Some(path) = &plan.page {
        std::fs::write(path, page::fill(&std::fs::read_to_string(path)?, &report)?)?;
    }
    // After the page, which says whether the repository has changed files.
    if let Some(path) = &plan.plot {
        std::fs::write(path, plot::draw(&report))?;
    }
    Ok(())
}

async fn run(plan: &Plan) -> Outcome<Report> {
    let mut report = Report::default();
    let smaller = Plan {
        rows: plan.rows / 4,
        rounds: plan.few_rounds(),
        ..plan.clone()
    };
    let by_default = [
        (Database::Postgres, plan),
        (Database::MariaDb, &smaller),
        (Database::Sqlite, &smaller),
    ];
    let databases: Vec<_> = match plan.databases.is_empty() {
        true => by_default.into(),
        false => plan
            .databases
            .iter()
            .map(|database| (*database, plan))
            .collect(),
    };
    for (database, plan) in databases {
        for scenario in &plan.scenarios {
            if database == Database::Postgres || ON_EVERY_DATABASE.contains(&scenario.as_str()) {
                // New servers, so that the rows of one scenario do not slow the next one down.
                let world = World::start(database).await?;
                report.servers.extend(world.versions().await?);
                measure(scenario, &world, plan, &mut report).await?;
            }
        }
    }
    Ok(report)
}

async fn measure(scenario: &str, world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    match scenario {
        #[cfg(feature = "rabbitmq")]
        "rabbitmq" => scenarios::rabbitmq::measure(world, plan, report).await,
        "publish" => publish::measure(world, plan, report).await,
        "drain" => drain::measure(world, plan, report).await,
        "consume" => consume::measure(world, plan, report).await,
        "ordered" => ordered::measure(world, plan, report).await,
        "crowded-queue" => crowded_queue::measure(world, plan, report).await,
        "backfill" => backfill::measure(world, plan, report).await,
        "libraries" => libraries::measure(world, plan, report).await,
        "latency" => latency::measure(world, report).await,
        "stop" => stop::measure(world, plan, report).await,
        "idle" => idle::measure(world, plan, report).await,
        "statements" => statements::measure(world, report).await,
        "full-server" => full_server::measure(world, plan, report).await,
        "replication" => replication::measure(world, plan, report).await,
        "growth" => growth::measure(world, plan, report).await,
        "dashboard" => dashboard::measure(world, plan, report).await,
        "traces" => traces::measure(world, plan, report).await,
        "profile-relay" => drain::profile(world, plan).await,
        "profile-handlers" => handling::profile(world, plan).await,
        _ => Err(format!("this build has no scenario `{scenario}`\n\n{HELP}").into()),
    }
}
