//! A deploy that replaces one process after the other.

use std::time::Duration;

use outbox_tests::{Child, TestDatabase, eventually, on_every_database};

use crate::support::shop::{Shop, numbers};

const NODE: &str = env!("CARGO_BIN_EXE_outbox-release-node");
const LONG: Duration = Duration::from_secs(120);
const PROCESSES: i64 = 6;

fn start(shop: &Shop, release: &str, process: i64) -> Child {
    let first = (process * 1_000_000).to_string();
    let (database, nats) = (shop.db.url.as_str(), shop.nats.nats().url());
    let environment = [("DATABASE_URL", database), ("NATS_URL", nats)];
    Child::spawn(NODE, &[release, &first], &environment)
}

on_every_database! {
    /// Release 2 publishes a newer version of an event and a new event, while processes of release 1 still run. All
    /// events are handled once, and none becomes a dead letter.
    async fn a_rolling_deploy_of_six_processes_loses_and_doubles_nothing(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let mut processes: Vec<Child> = (0..PROCESSES).map(|process| start(&shop, "1", process)).collect();
        for process in &processes {
            process.line_with("ready", LONG).await;
        }
        for process in 0..PROCESSES {
            let new = start(&shop, "2", PROCESSES + process);
            new.line_with("ready", LONG).await;
            let written = format!("orders WHERE number >= {}", (PROCESSES + process) * 1_000_000);
            eventually("events of the new process", LONG, async || shop.count(&written).await > 10).await;
            let old = processes.remove(0);
            old.terminate();
            assert!(old.exit(LONG).await.success(), "{}", old.printed());
            processes.push(new);
        }
        for process in &processes {
            process.write_line("enough");
        }
        eventually("each event handled once", LONG, async || {
            let orders = numbers(&shop.db.connection, "SELECT number FROM orders ORDER BY number").await;
            let effects = shop.effects().await;
            if orders == effects { Ok(()) } else { Err(format!("{} of {}", effects.len(), orders.len())) }
        })
        .await;
        assert!(shop.dead_letters().await.is_empty());
        for process in &processes {
            process.terminate();
            assert!(process.exit(LONG).await.success(), "{}", process.printed());
        }
    }
}
