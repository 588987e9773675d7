//! Measures the workspace on separate servers, in one run, several rounds of each thing interleaved.
//!
//! `cargo run --release -p outbox-bench -- --help` says how. Ratios are what counts: database, broker
//! and framework share one machine, and what a figure is compared with was measured in the same round.

mod backfill;
mod baseline;
mod consume;
mod counter;
mod drain;
mod event;
mod growth;
mod idle;
mod latency;
mod libraries;
mod modes;
mod operators;
mod ordered;
mod page;
mod peers;
mod plot;
mod publish;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
mod replication;
mod report;
mod steady;
mod traces;
mod usage;
mod world;

use std::{error::Error, os::unix::process::CommandExt, path::PathBuf, process::Command};

use lexopt::{Arg, ValueExt};
use outbox_tests::{DATA_DIR, Database};

use crate::{report::Report, world::World};

/// The result of any step.
pub(crate) type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

const HELP: &str = "\
outbox-bench [SCENARIO..] [--database postgres|mariadb|sqlite] [--rounds N] [--rows N]
             [--peers PROGRAM] [--baseline PROGRAM] [--json FILE] [--plot FILE] [--page FILE]

Scenarios, all by default: publish drain growth consume queue ordered latency processes replication steady
           modes backfill idle operators traces
           with --peers: libraries (a sixteenth of --rows)
           with `--features rabbitmq`: rabbitmq rabbitmq-backlog (five times --rows messages wait)
           for a profiler: relay (nothing but drains), handler (nothing but handlers)
--database  where the tables are; may be given several times (default: postgres)
--rounds    how often each thing is measured (default: 7)
--rows      rows of a drain, and messages of a consumer (default: 100000)
--peers     compares the broker in the database with other libraries, on PostgreSQL. PROGRAM is the one
            that examples/bench/peers builds
--baseline  compares each figure with that of PROGRAM, another build of this benchmark
--json      writes every value of every round
--plot      draws the ratios
--page      replaces the marked tables of a page, such as docs/benchmarks.md";

/// The scenarios and their sizes.
#[derive(Debug)]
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
            rounds: 7,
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
        let needs_rabbitmq = |name: &String| name.starts_with("rabbitmq");
        if !cfg!(feature = "rabbitmq") && plan.scenarios.iter().any(needs_rabbitmq) {
            return Err("the scenarios of RabbitMQ need `--features rabbitmq`".into());
        }
        if plan.peers.is_none() && plan.scenarios.iter().any(|name| name == "libraries") {
            return Err("the scenario `libraries` needs `--peers`".into());
        }
        if plan.databases.is_empty() {
            plan.databases.push(Database::Postgres);
        }
        Ok(Some(plan))
    }

    fn wants(&self, scenario: &str) -> bool {
        self.scenarios.is_empty() || self.scenarios.iter().any(|name| name == scenario)
    }
}

/// Begins anew with the servers' data on a disk, unless the environment says where it is to be: the
/// harness would keep it in memory, where a commit costs next to nothing.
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
    let Some(plan) = Plan::parse()? else {
        println!("{HELP}");
        return Ok(());
    };
    on_disk()?;
    let report = match &plan.baseline {
        Some(program) => baseline::compare(program, &plan)?,
        // Everything measured is spawned: what `block_on` drives itself pays for its wake-ups.
        None => tokio::runtime::Runtime::new()?.block_on(run(&plan))?,
    };
    if let Some(path) = &plan.json {
        std::fs::write(path, report.json()?)?;
    }
    if let Some(path) = &plan.plot {
        std::fs::write(path, plot::draw(&report))?;
    }
    if let Some(path) = &plan.page {
        std::fs::write(path, page::fill(&std::fs::read_to_string(path)?, &report)?)?;
    }
    Ok(())
}

async fn run(plan: &Plan) -> Outcome<Report> {
    let mut report = Report::default();
    for &database in &plan.databases {
        let world = World::start(database).await?;
        if plan.wants("publish") {
            publish::measure(&world, plan, &mut report).await?;
        }
        if plan.wants("drain") {
            drain::measure(&world, plan, &mut report).await?;
        }
        if plan.scenarios.iter().any(|name| name == "relay") {
            drain::alone(&world, plan).await?;
        }
        if plan.scenarios.iter().any(|name| name == "handler") {
            consume::alone(&world, plan).await?;
        }
        if plan.wants("growth") {
            growth::measure(&world, plan, &mut report).await?;
        }
        if plan.wants("consume") {
            consume::measure(&world, plan, &mut report).await?;
        }
        if plan.wants("modes") {
            modes::measure(&world, plan, &mut report).await?;
        }
        if plan.wants("queue") && database == Database::Postgres {
            consume::beside(&world, plan, &mut report).await?;
        }
        if let Some(program) = &plan.peers
            && plan.wants("libraries")
            && database == Database::Postgres
        {
            libraries::measure(&world, plan, program, &mut report).await?;
        }
        if plan.wants("ordered") {
            ordered::measure(&world, plan, &mut report).await?;
        }
        if plan.wants("latency") {
            latency::measure(&world, plan, &mut report).await?;
        }
        if plan.wants("processes") {
            latency::between_processes(&world, plan, &mut report).await?;
        }
        if plan.wants("replication") {
            replication::measure(&world, plan, &mut report).await?;
        }
        if plan.wants("steady") {
            steady::measure(&world, plan, &mut report).await?;
        }
        if plan.wants("backfill") {
            backfill::measure(&world, plan, &mut report).await?;
        }
        #[cfg(feature = "rabbitmq")]
        rabbitmq::measure(&world, plan, &mut report).await?;
        if plan.wants("idle") {
            idle::measure(&world, &mut report).await?;
        }
        if plan.wants("operators") {
            operators::measure(&world, plan, &mut report).await?;
        }
        // Once, since a process has one subscriber.
        if plan.wants("traces") && plan.databases.first() == Some(&database) {
            traces::measure(&world, plan, &mut report).await?;
        }
    }
    Ok(report)
}
