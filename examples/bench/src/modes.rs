//! Each mode of a consumer on each broker, with the database nearby and behind a network delay.

use std::time::Duration;

use outbox::{Bus, Consumer, handlers};
use outbox_tests::{Database, Proxy, connect};

use crate::{
    Outcome, Plan,
    consume::{fill, fill_log, in_database, in_database_of, insert, insert_batches, nothing, ours},
    event::Shape,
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

const PLAIN: Mode = ("handler with one insert", || handlers![insert], 8);
const EMPTY: Mode = ("empty handler without `tx`", || handlers![nothing], 8);
const MODES: [Mode; 5] = [
    PLAIN,
    ("ordered", || handlers![insert].ordered(), 8),
    (
        "32 messages per transaction",
        || handlers![insert].messages_per_transaction(32),
        2,
    ),
    ("batches of 100", || handlers![insert_batches], 1),
    EMPTY,
];

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    fill_log(world, plan.rows, KEYS).await?;
    fill(world, plan.rows, KEYS).await?;
    for concurrency in [1, 16] {
        let scenario = format!("modes, {concurrency} at once");
        for (name, consumer, divisor) in MODES {
            let messages = plan.rows / divisor / if concurrency == 1 { 2 } else { 1 };
            let consumer = || consumer().concurrency(concurrency);
            let (mut jetstream, mut database) = (vec![], vec![]);
            for _ in 0..plan.rounds {
                jetstream.push(ours(world, consumer(), messages).await?);
                database.push(in_database(world, consumer(), messages).await?);
            }
            for (broker, rates) in [("JetStream", jetstream), ("database", database)] {
                let name = format!("{name}, {broker}");
                report.add(Figure::new(world.name(), &scenario, &name, "/s").of(rates));
            }
        }
    }
    if world.database != Database::Sqlite {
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
        in_database_of(&bus, world, consumer().concurrency(16), plan.rows / 32).await
    };
    let (mut round_trips, mut plain, mut empty) = (vec![], vec![], vec![]);
    for _ in 0..plan.rounds {
        round_trips.push(round_trip(&db).await?.as_secs_f64() * 1000.0);
        plain.push(rate(PLAIN).await?);
        empty.push(rate(EMPTY).await?);
    }
    let scenario = "modes, 16 at once, behind a network delay";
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
