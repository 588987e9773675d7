//! Random faults for as long as asked: `outbox-soak postgres|mariadb|mysql|sqlite nats|rabbitmq|database MINUTES [SEED]`. The second argument
//! says which broker the events go through.
//!
//! Three services run with the default settings. Two share the named database, and the third has a PostgreSQL
//! database behind PgBouncer. They publish up to ten events per second together.
//!
//! In rounds of two minutes: processes place orders, relay and ship while things break, then nothing
//! breaks until all is quiet, and every promise is checked. Ends with an error at the first round
//! that broke one; the seed that it prints reproduces plan and faults.
//!
//! `outbox-soak chain nats MINUTES [SEED]` runs the chain of services instead. Its servers return to earlier states, and
//! its handlers move. With `leaf` in place of `nats`, the services connect to a leaf node whose link is cut at random.

use std::{
    collections::BTreeMap,
    process::ExitCode,
    time::{Duration, Instant},
};

use outbox_tests::{
    Database, MySql, Postgres, TestDatabase,
    history::{Chain, Fault, Findings, Restart, Settings, Storm, Transport, World},
};

const ROUND: Duration = Duration::from_secs(120);

enum Server {
    Postgres(Postgres),
    MySql(MySql),
    File,
}

impl Server {
    async fn restart(&self) {
        match self {
            Self::Postgres(server) => server.restart().await,
            Self::MySql(server) => server.restart().await,
            Self::File => {}
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let transport = match args.get(1).map(String::as_str) {
        Some("nats") => Transport::Nats,
        Some("rabbitmq") => Transport::RabbitMq,
        _ => Transport::Database,
    };
    let minutes = args.get(2).and_then(|minutes| minutes.parse::<f64>().ok());
    let (Some(kind), Some(minutes)) = (args.first(), minutes) else {
        eprintln!(
            "usage: outbox-soak postgres|mariadb|mysql|sqlite nats|rabbitmq|database MINUTES [SEED]\n       outbox-soak chain nats|leaf MINUTES [SEED]"
        );
        return ExitCode::from(2);
    };
    let seed = args.get(3).and_then(|seed| seed.parse().ok());
    let program = std::env::current_exe()
        .expect("this program has a path")
        .with_file_name("outbox-history-node");
    let seed = seed.unwrap_or_else(|| fastrand::u64(..));
    let time = Duration::from_secs_f64(minutes * 60.0);
    println!("{kind}, {minutes} minutes, seed {seed}");
    if kind == "chain" {
        let chain = match args[1].as_str() {
            "leaf" => Box::pin(Chain::behind_leaf(program, seed)).await,
            _ => Box::pin(Chain::open(program, seed)).await,
        };
        return Box::pin(soak_chain(chain, time)).await;
    }
    let (server, db) = match kind.as_str() {
        "postgres" => {
            let server = Postgres::start().await;
            let url = server.create_database().await;
            let db = TestDatabase::on(Database::Postgres, url).await;
            (Server::Postgres(server), db)
        }
        name @ ("mariadb" | "mysql") => {
            let kind = if name == "mysql" {
                Database::MySql
            } else {
                Database::MariaDb
            };
            let server = MySql::start(kind).await;
            let url = server.create_database().await;
            let db = TestDatabase::on(kind, url).await;
            (Server::MySql(server), db)
        }
        _ => (Server::File, Database::Sqlite.fresh().await),
    };
    let settings = Settings {
        program,
        seed,
        slots: 2,
        orders: None,
        pace: 1000,
        transport,
        three_services: true,
    };
    let world = World::open(settings, db).await;
    soak(&world, &server, time).await
}

async fn soak_chain(mut chain: Chain, time: Duration) -> ExitCode {
    let began = Instant::now();
    while began.elapsed() < time {
        chain
            .rage(ROUND.min(time.saturating_sub(began.elapsed())))
            .await;
        let findings = chain.check().await;
        println!("after {:?}: {findings}", began.elapsed());
        if !findings.violations.is_empty() {
            eprintln!("{}", chain.log());
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

async fn soak(world: &World, server: &Server, time: Duration) -> ExitCode {
    let began = Instant::now();
    let mut all: BTreeMap<Fault, u32> = BTreeMap::new();
    let mut findings = Findings::default();
    let mut round = 0;
    while began.elapsed() < time {
        round += 1;
        let restart: Box<Restart<'_>> = Box::new(|| Box::pin(server.restart()));
        let may_restart = !matches!(server, Server::File);
        let mut storm = Storm::begin(world, round, may_restart.then_some(restart)).await;
        storm.rage(ROUND.min(time)).await;
        let faults;
        (findings, faults) = storm.end().await;
        for (fault, count) in faults {
            *all.entry(fault).or_default() += count;
        }
        println!("after {:?}: {findings}", began.elapsed());
        if !findings.violations.is_empty() {
            break;
        }
    }
    let count: u32 = all.values().sum();
    println!("{count} faults: {all:?}");
    if findings.violations.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
