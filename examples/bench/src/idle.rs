//! The resources that an idle process uses.

use std::time::Duration;

use outbox::{Broker, Bus, HandlerError, StartAt, handler, handlers};
use outbox_tests::{Database, connect};
use sea_orm::{ConnectionTrait, DbBackend, Statement};

use crate::{
    Outcome,
    event::{PLAIN, Placed},
    replication,
    report::{Figure, Report},
    usage::{CpuTime, memory},
    world::World,
};

const WHILE: Duration = Duration::from_secs(60);
/// Recurring statements are prepared at their first use, and PostgreSQL counts those of an idle connection up to 10 s late.
const WARM_UP: Duration = Duration::from_secs(35);

#[handler(consumer = "idle")]
async fn nothing(_: Placed) -> Result<(), HandlerError> {
    Ok(())
}

/// How many transactions PostgreSQL has counted. Each statement outside a transaction is one.
async fn transactions(world: &World) -> Outcome<f64> {
    if world.database != Database::Postgres {
        return Ok(0.0);
    }
    // Each connection reports about once a second.
    let sql = "SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = current_database()";
    let counted = world
        .db
        .query_one_raw(Statement::from_string(DbBackend::Postgres, sql));
    let row = counted.await?.ok_or("no statistics")?;
    Ok(row.try_get_by_index::<i64>(0)? as f64)
}

pub(crate) async fn measure(world: &World, report: &mut Report) -> Outcome {
    with(world, report, "JetStream", world.broker.clone()).await?;
    with(
        world,
        report,
        "the broker in the database",
        world.bus.broker(),
    )
    .await?;
    standby(world, report).await?;
    if world.database == Database::Postgres {
        let bus = replication::receiving(world).await?;
        let runtime = bus.runtime().broker(world.broker.clone());
        let running = runtime.start().await?;
        replication::open(world).await?;
        tokio::time::sleep(WARM_UP).await;
        let before = transactions(world).await?;
        tokio::time::sleep(WHILE).await;
        let each = (transactions(world).await? - before) / WHILE.as_secs_f64();
        running.stop().await?;
        let name = "transactions for one with logical replication";
        report.add(Figure::new(world.name(), "idle relays", name, "/s").of(vec![each]));
    }
    Ok(())
}

/// The statements of a standby relay.
async fn standby(world: &World, report: &mut Report) -> Outcome {
    let mut transactions = Vec::new();
    let mut running = Vec::new();
    for _ in 0..2 {
        let bus = Bus::new("shop", connect(&world.url, 10).await?);
        let runtime = bus.runtime().broker(world.broker.clone());
        running.push(runtime.start().await?);
        tokio::time::sleep(WARM_UP).await;
        let before = self::transactions(world).await?;
        tokio::time::sleep(WHILE).await;
        transactions.push((self::transactions(world).await? - before) / WHILE.as_secs_f64());
    }
    for running in running {
        running.stop().await?;
    }
    if let [active, both] = transactions[..] {
        let figure = |name: &str| Figure::new(world.name(), "idle relays", name, "/s");
        report.add(figure("transactions for the active one").of(vec![active]));
        report.add(figure("transactions for a standby").of(vec![both - active]));
    }
    Ok(())
}

async fn with<B: Broker>(world: &World, report: &mut Report, name: &str, broker: B) -> Outcome {
    world.fill(0, PLAIN).await?;
    let runtime = world.bus.runtime().broker(broker);
    let running = runtime
        .consumer(handlers![nothing].start_at(StartAt::Now))
        .start()
        .await?;
    tokio::time::sleep(WARM_UP).await;
    let (before, transactions) = (CpuTime::now(), transactions(world).await?);
    tokio::time::sleep(WHILE).await;
    let after = CpuTime::now();
    let transactions = self::transactions(world).await? - transactions;
    running.stop().await?;
    let share = |now: Duration, then: Duration| {
        now.saturating_sub(then).as_secs_f64() / WHILE.as_secs_f64() * 100.0
    };
    let scenario = format!("idle, relay and consumer, {name}");
    let figure = |name: &str, unit| Figure::new(world.name(), &scenario, name, unit);
    if world.database == Database::Postgres {
        let each = transactions / WHILE.as_secs_f64();
        report.add(figure("transactions of the database", "/s").of(vec![each]));
    }
    for (name, value) in [
        ("own CPU, of one processor", share(after.own, before.own)),
        ("database", share(after.database, before.database)),
        ("broker", share(after.broker, before.broker)),
    ] {
        report.add(figure(name, "%").of(vec![value]));
    }
    let (now, most) = memory();
    report.add(figure("memory of this program, now", "MiB").of(vec![now]));
    report.add(figure("memory of this program, at its highest", "MiB").of(vec![most]));
    Ok(())
}
