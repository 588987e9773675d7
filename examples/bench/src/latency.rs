//! How long it takes from a commit to its effect.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use outbox::{Broker, Bus, HandlerError, SeaOrm, State, handler, handlers};
use outbox_tests::{Database, connect};
use sea_orm::{ConnectionTrait, DatabaseTransaction};

use crate::{
    Outcome, Plan,
    event::{PLAIN, Placed},
    replication,
    report::{Figure, Report, quantile},
    world::World,
};

/// How fast orders come.
#[derive(Debug, Clone, Copy)]
struct Load {
    /// Orders a second.
    rate: u32,
    orders: u32,
}

const STEADY: Load = Load {
    rate: 200,
    orders: 2000,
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
    let mut effects = effects.0.0.lock().unwrap_or_else(PoisonError::into_inner);
    effects.push((placed.number, started, Instant::now()));
    Ok(())
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let own = (&world.bus, &world.bus);
    let scenario = "commit to effect through JetStream";
    let broker = world.broker.clone();
    through(world, plan, report, scenario, own, broker, STEADY).await?;
    let scenario = "commit to effect through the database";
    through(
        world,
        plan,
        report,
        scenario,
        own,
        world.bus.broker(),
        STEADY,
    )
    .await
}

/// From a commit in one process to the start of its handler in another one. Here both are parts of this program that share
/// only the database, so that they have the same clock.
pub(crate) async fn between_processes(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let with_hints = SeaOrm::new(connect(&world.url, 10).await?);
    let without = SeaOrm::builder(connect(&world.url, 20).await?);
    let mut readers = vec![
        ("with hints", Bus::new("shop", with_hints)),
        // Such a store does not listen.
        (
            "without hints",
            Bus::new("shop", without.share_connections().build()?),
        ),
    ];
    if world.database == Database::Postgres {
        let receiving = replication::receiving(world).await?;
        readers.push(("with logical replication", receiving));
    }
    for (name, reader) in readers {
        for load in [(1, 30), (100, 1500), (1000, 10_000)] {
            let load = Load {
                rate: load.0,
                orders: load.1,
            };
            let buses = (&world.bus, &reader);
            let scenario = format!("between processes, {name}");
            let broker = world.broker.clone();
            through(world, plan, report, &scenario, buses, broker, load).await?;
        }
    }
    Ok(())
}

/// The first bus publishes, the second one relays and handles.
async fn through<B: Broker>(
    world: &World,
    plan: &Plan,
    report: &mut Report,
    scenario: &str,
    (writer, reader): (&Bus, &Bus),
    broker: B,
    load: Load,
) -> Outcome {
    let Load { rate, orders } = load;
    let mut quantiles = [(0.5, vec![]), (0.99, vec![]), (0.999, vec![])];
    for _ in 0..plan.rounds {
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
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
        for number in 0..u64::from(orders) {
            ticks.tick().await;
            let tx = writer.begin().await?;
            writer.publish(&tx, &Placed::new(number, PLAIN)).await?;
            tx.commit().await?;
            committed.push(Instant::now());
        }
        let all = || {
            effects
                .0
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .len()
        };
        outbox_tests::eventually("all effects", Duration::from_secs(60), async || {
            all() >= committed.len()
        })
        .await;
        running.stop().await?;
        let effects = effects.0.lock().unwrap_or_else(PoisonError::into_inner);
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
        for (part, values) in &mut quantiles {
            values.push(quantile(warm, *part));
        }
    }
    let scenario = format!("{scenario}, {rate} orders a second");
    for (part, values) in quantiles {
        let name = format!("p{}", part * 100.0);
        report.add(Figure::new(world.name(), &scenario, &name, "ms").of(values));
    }
    Ok(())
}
