//! How long other consumers wait while a new consumer of the broker in the database copies the stream.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use outbox::{HandlerError, IntegrationEvent, State, handler, handlers};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::{
    Outcome, Plan,
    event::{PLAIN, Placed},
    report::{Figure, Report, median, quantile},
    world::World,
};

const PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "bench.pinged")]
struct Pinged {}

#[handler(consumer = "other")]
async fn pong(_: Pinged, handled: State<Arc<Notify>>) -> Result<(), HandlerError> {
    handled.notify_one();
    Ok(())
}

#[handler(consumer = "added")]
async fn count(placed: Vec<Placed>, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    let sql = format!("INSERT INTO effects (number) VALUES ({})", placed.len());
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    world.fill(plan.rows, PLAIN).await?;
    world.empty("effects").await?;
    let handled = Arc::new(Notify::new());
    let runtime = world.bus.runtime().state(Arc::clone(&handled));
    let other = runtime.consumer(handlers![pong]).start().await?;
    while world.exists("SELECT 1 FROM outbox_event LIMIT 1").await? {
        tokio::time::sleep(PAUSE).await;
    }
    let mut before = Vec::new();
    for _ in 0..30 {
        before.push(ping(world, &handled).await?);
    }

    let starting = tokio::spawn(world.bus.runtime().consumer(handlers![count]).start());
    let all_handled = format!(
        "SELECT 1 FROM (SELECT SUM(number) AS total FROM effects) AS t WHERE total >= {}",
        plan.rows
    );
    let mut meanwhile = vec![ping(world, &handled).await?];
    while !world.exists(&all_handled).await? {
        meanwhile.push(ping(world, &handled).await?);
    }
    starting.await??.stop().await?;
    other.stop().await?;

    let scenario = format!("backfill of {} messages", plan.rows);
    for (name, times) in [("before", before), ("meanwhile", meanwhile)] {
        for (kind, value) in [
            ("median", median(&times)),
            ("highest", quantile(&times, 1.0)),
        ] {
            let figure = Figure::new(world.name(), &scenario, &format!("{name}, {kind}"), "ms");
            report.add(figure.of(vec![value]));
        }
    }
    Ok(())
}

/// Publishes one event, and returns the milliseconds until its handler runs.
async fn ping(world: &World, handled: &Notify) -> Outcome<f64> {
    tokio::time::sleep(PAUSE).await;
    let began = Instant::now();
    let tx = world.bus.begin().await?;
    world.bus.publish(&tx, &Pinged {}).await?;
    tx.commit().await?;
    handled.notified().await;
    Ok(began.elapsed().as_secs_f64() * 1000.0)
}
