//! The speed of each mode of a consumer, with a backlog and the default concurrency.

use outbox::{Broker, Consumer, handlers};

use crate::{
    handling::{fill, in_database, in_jetstream, insert, insert_batches},
    plan::Plan,
    report::{Report, median, number, ratios, spread},
    traffic::driver::Outcome,
    world::{World, name},
};

/// A name, the consumer, and the divisor of the rows that lets each mode run for about the same time.
type Mode = (&'static str, fn() -> Consumer, usize);

const MODES: [Mode; 4] = [
    ("default", || handlers![insert], 24),
    ("ordered, 1,000 keys", || handlers![insert].ordered(), 24),
    (
        "32 messages per transaction",
        || handlers![insert].messages_per_transaction(32),
        8,
    ),
    ("batches of 100", || handlers![insert_batches], 2),
];

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    // In this order, because an ordered consumer of JetStream would first get the messages of the broker in the database.
    for is_jetstream in [true, false] {
        let broker = if is_jetstream {
            Broker::new(world.broker.clone())
        } else {
            world.bus.broker()
        };
        fill(world, broker, world.rows() / 2).await?;
        let mut rates = MODES.map(|_| Vec::new());
        for _ in 0..plan.rounds {
            for ((_, consumer, divisor), rates) in MODES.iter().zip(&mut rates) {
                rates.push(match is_jetstream {
                    true => in_jetstream(world, consumer(), world.rows() / divisor).await?,
                    false => in_database(world, consumer(), world.rows() / divisor).await?,
                });
            }
        }
        for ((mode, ..), own) in MODES.into_iter().zip(&rates) {
            report.row(
                "consume",
                &[
                    ("database", name(world.database).to_owned()),
                    (
                        "broker",
                        if is_jetstream {
                            "JetStream"
                        } else {
                            "the database"
                        }
                        .to_owned(),
                    ),
                    ("consumer", mode.to_owned()),
                    ("messages per second", number(median(own))),
                    ("relative to the default", spread(&ratios(own, &rates[0]))),
                ],
            );
        }
    }
    Ok(())
}
