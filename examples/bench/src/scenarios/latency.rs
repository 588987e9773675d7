//! How long it takes from a commit to its effect.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use outbox::{Broker, Bus, HandlerError, SeaOrm, State, handler, handlers};
use outbox_tests::{Database, connect};
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};

use super::replication;
use crate::{
    Outcome,
    event::{PLAIN, Placed},
    report::{Figure, Report, quantile},
    world::World,
};

/// How fast orders come.
#[derive(Debug, Clone, Copy)]
struct Load {
    /// Orders per second.
    rate: u32,
    seconds: u32,
    /// The orders wait until the relay receives events by logical replication.
    needs_replication: bool,
    /// The publisher uses `db.begin()`, so the relay is not notified of the commit.
    plain_transaction: bool,
}

const REPLICATION: &str = "with logical replication";
const STEADY: Load = Load {
    rate: 200,
    seconds: 5,
    needs_replication: false,
    plain_transaction: false,
};

/// When the handler of each order has started, and when its effect was written.
#[derive(Debug, Clone, Default)]
struct Effects(Arc<Mutex<Vec<(u64, Instant, Instant)>>>);

#[handler(consumer = "latency")]
async fn effect(
    placed: Placed,
    tx: &DatabaseTransaction,
    effects: State<Effects>,
) -> Result<(), HandlerError> {
    let started = Instant::now();
    tx.execute_unprepared("INSERT INTO effects (number) VALUES (1)")
        .await?;
    let mut effects = effects.0.0.lock();
    effects.push((placed.number, started, Instant::now()));
    Ok(())
}

pub(crate) async fn measure(world: &World, report: &mut Report) -> Outcome {
    let buses = (&world.bus, &world.bus);
    let figure = |name| Figure::new(world.name(), "latency in one process", name, "ms");
    through(
        world,
        report,
        figure("JetStream"),
        buses,
        Broker::new(world.broker.clone()),
        STEADY,
    )
    .await?;
    for rate in [5, 200] {
        let load = Load {
            rate,
            plain_transaction: true,
            ..STEADY
        };
        through(
            world,
            report,
            figure("JetStream, `db.begin()`"),
            buses,
            Broker::new(world.broker.clone()),
            load,
        )
        .await?;
    }
    // A service keeps its broker, so the other broker gets another database.
    let other = World::start(world.database).await?;
    let (buses, figure) = ((&other.bus, &other.bus), figure("broker in the database"));
    through(&other, report, figure, buses, other.bus.broker(), STEADY).await?;
    between_processes(world, report).await
}

/// From a commit in one process to the start of its handler in another one. Here both are parts of this program that share
/// only the database, so that they have the same clock.
async fn between_processes(world: &World, report: &mut Report) -> Outcome {
    let listening = SeaOrm::new(connect(&world.url, 10).await?);
    let without = SeaOrm::builder(connect(&world.url, 20).await?);
    let mut readers = vec![
        ("default", Bus::new("shop", listening)),
        // Such a store does not listen.
        (
            "without notifications",
            Bus::new("shop", without.share_connections().build()?),
        ),
    ];
    if world.database == Database::Postgres {
        let receiving = replication::receiving(world).await?;
        readers.push((REPLICATION, receiving));
    }
    for (name, reader) in readers {
        for (rate, seconds) in [(1, 20), (200, 5)] {
            let figure = Figure::new(world.name(), "latency between processes", name, "ms");
            let (buses, load) = (
                (&world.bus, &reader),
                Load {
                    rate,
                    seconds,
                    needs_replication: name == REPLICATION,
                    ..STEADY
                },
            );
            through(
                world,
                report,
                figure,
                buses,
                Broker::new(world.broker.clone()),
                load,
            )
            .await?;
        }
    }
    Ok(())
}

/// The first bus publishes, the second one relays and handles.
async fn through(
    world: &World,
    report: &mut Report,
    figure: Figure,
    (writer, reader): (&Bus, &Bus),
    broker: Broker,
    load: Load,
) -> Outcome {
    let (rate, orders) = (load.rate, load.rate * load.seconds);
    world.fill(0, PLAIN).await?;
    world.empty("outbox_inbox").await?;
    let effects = Effects::default();
    let runtime = reader.runtime().broker(broker.clone());
    let running = runtime
        .state(effects.clone())
        .consumer(handlers![effect])
        .start()
        .await?;
    let mut committed = Vec::new();
    if load.needs_replication {
        replication::open(world).await?;
    }
    let mut next = tokio::time::Instant::now();
    for number in 0..u64::from(orders) {
        // Random gaps. Regular ones would meet the relay's polls always in the same phase.
        next += Duration::from_secs_f64((0.5 + fastrand::f64()) / f64::from(rate));
        tokio::time::sleep_until(next).await;
        if load.plain_transaction {
            let tx = world.db.begin().await?;
            writer.publish(&tx, &Placed::new(number, PLAIN)).await?;
            tx.commit().await?;
        } else {
            let tx = writer.begin().await?;
            writer.publish(&tx, &Placed::new(number, PLAIN)).await?;
            tx.commit().await?;
        }
        committed.push(Instant::now());
    }
    let all = || effects.0.lock().len();
    outbox_tests::eventually("all effects", Duration::from_secs(60), async || {
        all() >= committed.len()
    })
    .await;
    running.stop().await?;
    let effects = effects.0.lock();
    // The relay and its consumer can be faster than the committer learns of its commit.
    let times: Vec<f64> = effects
        .iter()
        .filter_map(|(number, started, done)| {
            // Within one process, the effect counts.
            let one = std::ptr::eq(writer, reader);
            let at = if one { done } else { started };
            let committed = committed.get(usize::try_from(*number).ok()?)?;
            Some(at.saturating_duration_since(*committed).as_secs_f64() * 1000.0)
        })
        .collect();
    // The first ones are for connections and caches.
    let warm = times.get(orders as usize / 10..).unwrap_or_default();
    let highest = if orders < 100 {
        ("highest", 1.0)
    } else {
        ("99th percentile", 0.99)
    };
    for (what, part) in [("median", 0.5), highest] {
        let name = format!("{}, {rate} per second: {what}", figure.name);
        report.add(
            Figure {
                name,
                ..figure.clone()
            }
            .of(vec![quantile(warm, part)]),
        );
    }
    Ok(())
}
