//! Random histories of three services with the default settings. The seed reproduces plan and faults.

use std::time::Duration;

use outbox_tests::{
    Database,
    history::{Chain, ChainFault, Fault, Restart, Settings, Storm, Transport, World},
    test_on,
};

use super::crash_points::PROGRAM;
use crate::support::server::Server;

const RAGE: Duration = Duration::from_secs(12);
/// So short a storm has few faults. These follow each storm, while the messages of a killed node wait for their time-out.
const ALWAYS: [Fault; 13] = [
    Fault::KillInJob,
    Fault::LockTable,
    Fault::FillDatabase,
    Fault::RepeatMessage,
    Fault::KillPooler,
    Fault::DiscardAll,
    Fault::RollBack,
    Fault::Replay,
    Fault::DropOldMessages,
    Fault::Replay,
    Fault::RemoveLimits,
    Fault::LoseHostInHandler,
    Fault::TurnReadOnly,
];

fn seed() -> u64 {
    let seed = std::env::var("HISTORY_SEED").ok();
    seed.and_then(|seed| seed.parse().ok())
        .unwrap_or_else(|| outbox_tests::seed() as u64)
}

fn settings(transport: Transport) -> Settings {
    Settings {
        program: PROGRAM.into(),
        seed: seed(),
        slots: 2,
        orders: None,
        pace: 600,
        transport,
        three_services: true,
    }
}

async fn rage(mut storm: Storm<'_>, world: &World) {
    let seed = world.settings.seed;
    println!("HISTORY_SEED={seed}");
    storm.rage(RAGE).await;
    for fault in ALWAYS {
        storm.strike(fault).await;
    }
    let (findings, faults) = storm.end().await;
    println!("{findings}; {faults:?}");
    assert!(
        findings.violations.is_empty(),
        "HISTORY_SEED={seed}: {findings}"
    );
    assert!(
        findings.replayed_in_order > 0,
        "HISTORY_SEED={seed}: the history has replayed no dead letter of an ordered consumer"
    );
    let jobs = findings.jobs.expect("three services have jobs");
    assert!(
        jobs.cases.values().all(|count| *count > 0),
        "HISTORY_SEED={seed}: the history lacks a case: {jobs:?}"
    );
    let sagas = findings.sagas.expect("three services have sagas");
    assert!(
        sagas.cases.values().all(|count| *count > 0),
        "HISTORY_SEED={seed}: the history lacks a case: {sagas:?}"
    );
}

async fn run(kind: Database, transport: Transport) {
    if kind == Database::Sqlite {
        let world = World::open(settings(transport), kind.fresh().await).await;
        return rage(Storm::begin(&world, 0, None).await, &world).await;
    }
    let (server, db) = Server::start(kind).await;
    let world = World::open(settings(transport), db).await;
    let restart: Box<Restart<'_>> = Box::new(|| Box::pin(server.restart()));
    rage(Storm::begin(&world, 0, Some(restart)).await, &world).await;
}

/// A history takes minutes. So each database runs with only one broker, and only in `.ci/full`.
/// `outbox-soak` runs every combination.
mod random_faults {
    use super::*;

    async fn nats(kind: Database) {
        run(kind, Transport::Nats).await;
    }

    test_on!(nats: postgres, mysql);

    async fn database(kind: Database) {
        run(kind, Transport::Database).await;
    }

    test_on!(database: mariadb, sqlite);
}

async fn run_chain(faults: &[ChainFault]) {
    let seed = seed();
    let mut chain = Box::pin(Chain::open(PROGRAM.into(), seed)).await;
    chain.only(faults);
    Box::pin(chain.rage(Duration::ZERO)).await;
    let findings = Box::pin(chain.check()).await;
    println!("HISTORY_SEED={seed}: {findings}");
    assert!(
        findings.violations.is_empty(),
        "HISTORY_SEED={seed}: {findings}\n{}",
        chain.log()
    );
}

/// NATS loses writes, a database fails over, a durable is deleted, a handler moves and returns, and a process is killed.
#[tokio::test(flavor = "multi_thread")]
async fn a_chain_of_services_has_one_effect_per_order() {
    use ChainFault::{DeleteDurable, FailOver, Kill, LoseWrites, Move};
    run_chain(&[LoseWrites, FailOver, DeleteDurable, Move, Kill]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_of_services_shows_nothing_of_routine_events() {
    run_chain(&ChainFault::ROUTINE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_and_a_kill_replace_no_durable_of_a_chain() {
    run_chain(&[ChainFault::FailOver, ChainFault::Kill, ChainFault::Deploy]).await;
}
