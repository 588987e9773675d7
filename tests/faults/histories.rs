//! Random histories: the seed is printed on failure, and reproduces plan and faults.

use std::time::Duration;

use outbox_tests::{
    Database,
    history::{Restart, Settings, Storm, World},
    test_on,
};

use super::crash_points::PROGRAM;
use crate::guarantees::server::Server;

const RAGE: Duration = Duration::from_secs(12);

fn settings(nats: bool) -> Settings {
    let seed = std::env::var("HISTORY_SEED").ok();
    Settings {
        program: PROGRAM.into(),
        seed: seed
            .and_then(|seed| seed.parse().ok())
            .unwrap_or_else(|| fastrand::u64(..)),
        slots: 2,
        orders: None,
        pace: 20,
        nats,
    }
}

async fn rage(mut storm: Storm<'_>, world: &World) {
    let seed = world.settings.seed;
    println!("HISTORY_SEED={seed}");
    storm.rage(RAGE).await;
    let (_nodes, faults) = storm.end().await;
    let findings = world.come_to_rest(true).await;
    println!("{findings}; {faults:?}");
    assert!(
        findings.violations.is_empty(),
        "HISTORY_SEED={seed}: {findings}"
    );
}

async fn run(kind: Database, nats: bool) {
    if kind == Database::Sqlite {
        let world = World::open(settings(nats), kind.fresh().await).await;
        return rage(Storm::begin(&world, 0, None), &world).await;
    }
    let (server, db) = Server::start(kind).await;
    let world = World::open(settings(nats), db).await;
    let restart: Box<Restart<'_>> = Box::new(|| Box::pin(server.restart()));
    rage(Storm::begin(&world, 0, Some(restart)), &world).await;
}

async fn random_faults(kind: Database) {
    run(kind, true).await;
}

test_on!(random_faults: postgres, mariadb, mysql, sqlite);

async fn random_faults_without_nats(kind: Database) {
    run(kind, false).await;
}

test_on!(random_faults_without_nats: postgres, mariadb, mysql, sqlite);
