//! The cost of `publish` in an order's transaction.

use std::time::Instant;

use futures_util::future::try_join_all;
use outbox::{Bus, InTransaction};
use sea_orm::{DatabaseConnection, DbBackend, Statement, TransactionTrait};

use crate::{
    Outcome, Plan,
    event::{PLAIN, Placed},
    report::{Figure, Report},
    world::World,
};

/// The approximate bytes of a row besides its payload.
const HEADERS: usize = 100;
/// The variants take turns this often per round, because the time of a commit drifts.
const TURNS: usize = 10;
/// Transactions of one turn.
const TRANSACTIONS: usize = 64;

#[derive(Debug, Clone, Copy)]
pub(crate) enum How {
    Bare,
    Second,
    /// `Second` in `bus.begin()`: the least that `Begin` can cost.
    Guarded,
    Publish,
    PublishAll(u64),
    Begin,
}

const ALL: [(How, &str); 7] = [
    (How::Bare, "only the order"),
    (How::Second, "and a second `INSERT` of an event's size"),
    (How::Publish, "and `publish`"),
    (How::Begin, "and `publish`, in `bus.begin()`"),
    (How::Guarded, "limit: a second `INSERT`, in `bus.begin()`"),
    (How::PublishAll(10), "and `publish_all` of 10 events"),
    (How::PublishAll(100), "and `publish_all` of 100 events"),
];

async fn transaction(bus: &Bus, db: &DatabaseConnection, how: How) -> Outcome {
    if matches!(how, How::Begin | How::Guarded) {
        let tx = bus.begin().await?;
        write(bus, &tx, how).await?;
        return Ok(tx.commit().await?);
    }
    let tx = db.begin().await?;
    write(bus, &tx, how).await?;
    Ok(tx.commit().await?)
}

async fn write(bus: &Bus, tx: &impl InTransaction, how: How) -> Outcome {
    let backend = tx.get_database_backend();
    let insert = |note: String| {
        let sql = match backend {
            DbBackend::Postgres => "INSERT INTO orders (note) VALUES ($1)",
            _ => "INSERT INTO orders (note) VALUES (?)",
        };
        tx.execute_raw(Statement::from_sql_and_values(backend, sql, [note.into()]))
    };
    let event = |number| Placed::new(number, PLAIN);
    insert("a customer's order".to_owned()).await?;
    match how {
        How::Bare => {}
        How::Second | How::Guarded => {
            insert("x".repeat(PLAIN.size + HEADERS)).await?;
        }
        How::Publish | How::Begin => {
            bus.publish(tx, &event(0)).await?;
        }
        How::PublishAll(events) => {
            let events: Vec<_> = (0..events).map(event).collect();
            bus.publish_all(tx, &events).await?;
        }
    }
    Ok(())
}

/// Microseconds of a transaction, as a writer sees it.
async fn time(world: &World, writers: usize, how: How) -> Outcome<f64> {
    let each = TRANSACTIONS / writers;
    let began = Instant::now();
    let writing = (0..writers).map(|_| {
        let (bus, db) = (world.bus.clone(), world.db.clone());
        // Each in a separate task, as requests are.
        tokio::spawn(async move {
            for _ in 0..each {
                transaction(&bus, &db, how).await?;
            }
            Outcome::Ok(())
        })
    });
    for done in try_join_all(writing).await? {
        done?;
    }
    Ok(began.elapsed().as_secs_f64() * 1e6 / each as f64)
}

/// The mean time of each variant in one round.
pub(crate) async fn round(world: &World, writers: usize, variants: &[How]) -> Outcome<Vec<f64>> {
    let mut times = vec![0.0; variants.len()];
    let mut order: Vec<_> = (0..variants.len()).collect();
    world.empty("outbox_event").await?;
    for _ in 0..TURNS {
        // The background work of one variant must not always slow the same other one down.
        fastrand::shuffle(&mut order);
        for &index in &order {
            times[index] += time(world, writers, variants[index]).await? / TURNS as f64;
        }
    }
    Ok(times)
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    for (writers, scenario) in [(1, "publish, 1 writer"), (8, "publish, 8 writers")] {
        let mut times = ALL.map(|_| Vec::new());
        for _ in 0..plan.rounds {
            let round = round(world, writers, &ALL.map(|(how, _)| how)).await?;
            for (times, time) in times.iter_mut().zip(round) {
                times.push(time);
            }
        }
        let [bare, second, ..] = &times;
        for ((how, name), values) in ALL.iter().zip(&times) {
            let mut figure = Figure::new(world.name(), scenario, name, "µs").of(values.clone());
            if !matches!(how, How::Bare) {
                figure = figure.against("only the order", bare);
            }
            if matches!(how, How::Publish | How::Begin | How::Guarded) {
                figure = figure.against("a second `INSERT`", second);
            }
            report.add(figure);
        }
    }
    Ok(())
}
