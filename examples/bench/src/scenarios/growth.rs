//! Whether a drain costs more when much has happened, or much is waiting.

use std::time::{Duration, Instant};

use outbox::PublishOptions;
use outbox_tests::{Database, connect};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};

use super::drain;
use crate::{
    Outcome, Plan,
    event::{PLAIN, Placed},
    report::{Figure, Report},
    world::World,
};

const ORDER: &str = "INSERT INTO orders (note) VALUES ('an order')";

/// The state of the database during a drain.
#[derive(Debug, Clone, Copy)]
enum Case {
    Held,
    OldSnapshot,
    OpenWriter,
    RolledBack,
    Passed,
}

const CASES: [(Case, &str); 5] = [
    (Case::Held, "as many events are held"),
    (
        Case::OldSnapshot,
        "an old snapshot still sees as many deleted rows",
    ),
    (Case::OpenWriter, "a transaction that has written is open"),
    (Case::RolledBack, "a tenth of the rows was rolled back"),
    (
        Case::Passed,
        "five times as many rows were published just before",
    ),
];

/// Rows that wait for an hour.
async fn hold(world: &World, rows: usize) -> Outcome {
    let mut left = rows;
    while left > 0 {
        let tx = world.db.begin().await?;
        for number in 0..left.min(1000) {
            let options = PublishOptions::new().delay(Duration::from_secs(3600));
            let event = Placed::new(number as u64, PLAIN);
            world.bus.publish_with(&tx, &event, options).await?;
        }
        tx.commit().await?;
        left -= left.min(1000);
    }
    Ok(())
}

/// A transaction that sees the present for as long as it lives.
pub(crate) async fn snapshot(world: &World) -> Outcome<DatabaseTransaction> {
    let db = connect(&world.url, 1).await?;
    let level = sea_orm::IsolationLevel::RepeatableRead;
    let tx = match world.database {
        Database::Sqlite => db.begin().await?,
        _ => db.begin_with_config(Some(level), None).await?,
    };
    tx.query_one_raw(sea_orm::Statement::from_string(
        tx.get_database_backend(),
        "SELECT COUNT(*) FROM outbox_event",
    ))
    .await?;
    Ok(tx)
}

/// Rows with gaps between them.
async fn add_with_gaps(world: &World, rows: usize) -> Outcome {
    let events: Vec<_> = (0..9).map(|number| Placed::new(number, PLAIN)).collect();
    for _ in 0..rows / 900 {
        let tx = world.db.begin().await?;
        world.bus.publish(&tx, &events[0]).await?;
        tx.rollback().await?;
        let tx = world.db.begin().await?;
        for _ in 0..100 {
            world.bus.publish_all(&tx, &events).await?;
        }
        tx.commit().await?;
        let tx = world.db.begin().await?;
        for _ in 0..11 {
            world.bus.publish_all(&tx, &events).await?;
        }
        tx.rollback().await?;
    }
    Ok(())
}

/// Rows per second.
async fn drain_in(world: &World, case: Case, rows: usize) -> Outcome<f64> {
    world.fill(0, PLAIN).await?;
    let (mut rows, mut old) = (rows, None);
    match case {
        Case::Held => {
            hold(world, rows).await?;
            world.fill(rows, PLAIN).await?;
        }
        Case::OldSnapshot => {
            old = Some(snapshot(world).await?);
            after_drains(world, 1, rows).await?;
        }
        Case::OpenWriter => {
            let writer = old.insert(snapshot(world).await?);
            writer.execute_unprepared(ORDER).await?;
            // The relay deletes the rows itself. On average, there are as many deleted rows as in the case before.
            rows *= 2;
            world.add(rows, PLAIN).await?;
        }
        Case::RolledBack => {
            rows = rows / 900 * 900;
            add_with_gaps(world, rows).await?;
            world.vacuum().await?;
        }
        Case::Passed => after_drains(world, 5, rows).await?,
    }
    let rate = drain::relay(world, rows).await?;
    if let Some(old) = old {
        old.rollback().await?;
    }
    world.empty("outbox_held").await?;
    Ok(rate)
}

/// Adds `rows` behind the deleted rows of earlier drains.
async fn after_drains(world: &World, drains: usize, rows: usize) -> Outcome {
    for _ in 0..drains {
        world.add(rows, PLAIN).await?;
        drain::relay(world, rows).await?;
        world.purge().await?;
    }
    world.add(rows, PLAIN).await
}

/// Transactions per second of eight writers. If `relay` is set, a relay drains `rows` and their events meanwhile.
async fn writers(world: &World, rows: usize, relay: bool) -> Outcome<f64> {
    const WRITERS: usize = 8;
    const WHILE: Duration = Duration::from_secs(1);
    world.fill(rows, PLAIN).await?;
    let running = if relay {
        let runtime = world.bus.runtime().broker(world.broker.clone());
        Some(runtime.start().await?)
    } else {
        None
    };
    let end = Instant::now() + WHILE;
    let writing = (0..WRITERS).map(async |_| {
        let mut written = 0_usize;
        while Instant::now() < end {
            let tx = world.db.begin().await?;
            tx.execute_unprepared(ORDER).await?;
            world.bus.publish(&tx, &Placed::new(0, PLAIN)).await?;
            tx.commit().await?;
            written += 1;
        }
        Outcome::Ok(written)
    });
    let written = futures_util::future::try_join_all(writing).await?;
    if let Some(running) = running {
        running.stop().await?;
    }
    Ok(written.iter().sum::<usize>() as f64 / WHILE.as_secs_f64())
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let rows = plan.rows / 2;
    let scenario = format!("growth, drain of {rows} rows");
    let figure = |name: &str| Figure::new(world.name(), &scenario, name, "/s");
    let (mut plain, mut rates) = (Vec::new(), CASES.map(|_| Vec::new()));
    for _ in 0..plan.few_rounds() {
        world.fill(rows, PLAIN).await?;
        plain.push(drain::relay(world, rows).await?);
        for ((case, _), rates) in CASES.iter().zip(&mut rates) {
            rates.push(drain_in(world, *case, rows).await?);
        }
    }
    for ((_, name), rates) in CASES.iter().zip(rates) {
        report.add(figure(name).of(rates).against("a plain drain", &plain));
    }
    let (mut without, mut with) = (vec![], vec![]);
    for _ in 0..plan.few_rounds() {
        without.push(writers(world, rows, false).await?);
        with.push(writers(world, rows, true).await?);
    }
    let name = "transactions of 8 writers during the drain";
    report.add(figure(name).of(with).against("without a relay", &without));
    Ok(())
}
