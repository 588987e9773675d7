//! Each mode of a consumer on each broker, with the database nearby and behind a network delay.

use std::time::Duration;

use outbox::{Bus, Consumer, handlers};
use outbox_tests::{Database, Proxy, connect};

use super::limits::Limit;
use crate::{
    Outcome, Plan,
    event::Shape,
    handling::{
        fill, fill_log, in_database, in_database_of, in_jetstream, insert, insert_batches, nothing,
    },
    report::{Figure, Report},
    world::World,
};

const KEYS: Shape = Shape {
    size: 256,
    keys: 1000,
};
/// Per direction. Timers round it up to a millisecond or more, so the round trip is measured.
pub(crate) const DELAY: Duration = Duration::from_micros(400);

/// A name, the consumer, and the divisor of `--rows` that lets each mode run for about the same time.
type Mode = (&'static str, fn() -> Consumer, usize);

const PLAIN: Mode = ("default", || handlers![insert], 24);
const EMPTY: Mode = ("empty handler without `tx`", || handlers![nothing], 24);
const MODES: [Mode; 4] = [
    PLAIN,
    (
        "32 messages per transaction",
        || handlers![insert].messages_per_transaction(32),
        8,
    ),
    ("batches of 100", || handlers![insert_batches], 2),
    EMPTY,
];
const BARE: &str = "a transaction with the `INSERT`";

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    fill_log(world, plan.rows / 2, KEYS).await?;
    fill(world, plan.rows / 2, KEYS).await?;
    for concurrency in [1, 16] {
        let mut bare = Vec::new();
        let mut rates = MODES.map(|_| [vec![], vec![]]);
        for _ in 0..plan.few_rounds() {
            // On SQLite, more workers would only wait for the write lock.
            let workers = if world.database == Database::Sqlite {
                1
            } else {
                concurrency
            };
            let limit = Limit::Transaction.run(&world.db, workers, Duration::from_secs(1));
            bare.push(limit.await?.1);
            for ((_, consumer, divisor), [jetstream, database]) in MODES.iter().zip(&mut rates) {
                let messages = plan.rows / divisor / if concurrency == 1 { 3 } else { 1 };
                let consumer = || consumer().concurrency(concurrency);
                jetstream.push(in_jetstream(world, consumer(), messages).await?);
                database.push(in_database(world, consumer(), messages).await?);
            }
        }
        let scenario = format!("consume, {concurrency} at once");
        let figure = |name: &str| Figure::new(world.name(), &scenario, name, "/s");
        report.add(figure(&format!("{BARE}, no broker")).of(bare.clone()));
        for ((name, ..), rates) in MODES.iter().zip(rates) {
            for (broker, rates) in ["JetStream", "database"].into_iter().zip(rates) {
                let figure = figure(&format!("{name}, {broker}")).of(rates);
                report.add(figure.against("no broker", &bare));
            }
        }
    }
    if world.database == Database::Postgres {
        behind_a_delay(world, plan, report).await?;
    }
    Ok(())
}

async fn behind_a_delay(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let proxy = Proxy::start(&world.url).await;
    proxy.delay(DELAY);
    let db = connect(&proxy.through(&world.url), 10).await?;
    let bus = Bus::new("shop", db.clone());
    let rate = async |(_, consumer, _): Mode| {
        in_database_of(&bus, world, consumer().concurrency(16), plan.rows / 100).await
    };
    let (mut round_trips, mut plain, mut empty) = (vec![], vec![], vec![]);
    for _ in 0..plan.few_rounds() {
        round_trips.push(round_trip(&db).await?.as_secs_f64() * 1000.0);
        plain.push(rate(PLAIN).await?);
        empty.push(rate(EMPTY).await?);
    }
    let scenario = "consume, 16 at once, behind a network delay";
    let figure = |name, unit| Figure::new(world.name(), scenario, name, unit);
    report.add(figure("round trip", "ms").of(round_trips));
    report.add(figure(EMPTY.0, "/s").of(empty).against(PLAIN.0, &plain));
    report.add(figure(PLAIN.0, "/s").of(plain));
    Ok(())
}

pub(crate) async fn round_trip(db: &sea_orm::DatabaseConnection) -> Outcome<Duration> {
    use sea_orm::{ConnectionTrait, TransactionTrait};
    const STATEMENTS: u32 = 50;
    let tx = db.begin().await?;
    let began = std::time::Instant::now();
    for _ in 0..STATEMENTS {
        tx.execute_unprepared("SELECT 1").await?;
    }
    Ok(began.elapsed() / STATEMENTS)
}
