//! The cost of `publish` in an order's transaction.

use std::time::Instant;

use outbox::{Bus, InTransaction};
use sea_orm::{DatabaseConnection, DbBackend, Statement, TransactionTrait};

use crate::{
    event::Placed,
    plan::Plan,
    report::{Report, median, number, ratios, spread},
    traffic::driver::Outcome,
    world::{World, name},
};

/// The approximate bytes of an event's row.
const ROW: usize = 356;
/// The variants alternate this often per round, because the time of a commit drifts.
const ITERATIONS: usize = 10;
/// Transactions of one iteration.
const TRANSACTIONS: usize = 32;

#[derive(Debug, Clone, Copy)]
enum How {
    Bare,
    Second,

    Publish,
    PublishAll(u64),
    Begin,
}

const ALL: [(How, &str); 5] = [
    (How::Bare, "only the order"),
    (How::Second, "and a second `INSERT` of an event's size"),
    (How::Publish, "and `publish`, in `db.begin()`"),
    (How::Begin, "and `publish`, in `bus.begin()`"),
    (
        How::PublishAll(100),
        "and `publish_all` of 100 events, in `db.begin()`",
    ),
];

async fn transaction(bus: &Bus, db: &DatabaseConnection, how: How) -> Outcome {
    if matches!(how, How::Begin) {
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
    let event = |number| Placed::new(number, 0);
    insert("a customer's order".to_owned()).await?;
    match how {
        How::Bare => {}
        How::Second => {
            insert("x".repeat(ROW)).await?;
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

/// The mean microseconds of a transaction.
async fn time(world: &World, how: How) -> Outcome<f64> {
    let (bus, db, began) = (world.bus.clone(), world.db.clone(), Instant::now());
    // In a task, as a request is. The future of `main` wakes up more slowly.
    let writing = tokio::spawn(async move {
        for _ in 0..TRANSACTIONS {
            transaction(&bus, &db, how).await?;
        }
        Outcome::Ok(())
    });
    writing.await??;
    Ok(began.elapsed().as_secs_f64() * 1e6 / TRANSACTIONS as f64)
}

/// The mean time of each variant in one round.
async fn round(world: &World, variants: &[How]) -> Outcome<Vec<f64>> {
    let mut times = vec![0.0; variants.len()];
    let mut order: Vec<_> = (0..variants.len()).collect();
    world.empty("outbox_event").await?;
    for _ in 0..ITERATIONS {
        // The background work of one variant must not always slow the same other one down.
        fastrand::shuffle(&mut order);
        for &index in &order {
            times[index] += time(world, variants[index]).await? / ITERATIONS as f64;
        }
    }
    Ok(times)
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let mut times = ALL.map(|_| Vec::new());
    for _ in 0..plan.rounds {
        let round = round(world, &ALL.map(|(how, _)| how)).await?;
        for (times, time) in times.iter_mut().zip(round) {
            times.push(time);
        }
    }
    for ((_, variant), own) in ALL.into_iter().zip(&times) {
        report.row(
            "publish",
            &[
                ("database", name(world.database).to_owned()),
                ("transaction", variant.to_owned()),
                ("microseconds", number(median(own))),
                (
                    "relative to only the order",
                    spread(&ratios(own, &times[0])),
                ),
            ],
        );
    }
    Ok(())
}
