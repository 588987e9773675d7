//! How fast the relay empties the outbox.

use std::time::{Duration, Instant};

use outbox::Runtime;

use crate::{
    Outcome, Plan, by_hand,
    event::Shape,
    report::{Figure, Report},
    usage::{CpuTime, PROCESSES},
    world::{STREAM, World},
};

const POLL: Duration = Duration::from_millis(5);

/// Messages per second of the relay, from its start to the last row's end.
pub(crate) async fn relay(world: &World, rows: usize) -> Outcome<f64> {
    let stream = world.jetstream().await.get_stream(STREAM).await?;
    let stored = async || Ok(stream.get_info().await?.state.messages);
    let runtime = world.bus.runtime().broker(world.broker.clone());
    relay_of(world, runtime, rows, stored).await
}

/// The same with any broker. `stored` counts the broker's messages.
pub(crate) async fn relay_of(
    world: &World,
    runtime: Runtime,
    rows: usize,
    stored: impl AsyncFn() -> Outcome<u64>,
) -> Outcome<f64> {
    let began = Instant::now();
    let running = runtime.start().await?;
    // The broker is watched, and the table only in the end: to find no row among dead ones is work for
    // the database.
    while stored().await? < rows as u64
        || world.exists("SELECT 1 FROM outbox_event LIMIT 1").await?
    {
        tokio::time::sleep(POLL).await;
    }
    let rate = rows as f64 / began.elapsed().as_secs_f64();
    running.stop().await?;
    let stored = stored().await?;
    if stored != rows as u64 {
        return Err(
            format!("{rows} rows were drained, and the broker has {stored} messages").into(),
        );
    }
    Ok(rate)
}

/// The speed of publishing and deleting, if one follows the other.
pub(crate) fn serial(publish: &[f64], database: &[f64]) -> Vec<f64> {
    let both = publish.iter().zip(database);
    both.map(|(publish, database)| 1.0 / (1.0 / publish + 1.0 / database))
        .collect()
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    for (size, keys) in [(256, 0), (256, 1000), (1024, 0)] {
        one(world, plan, report, Shape { size, keys }).await?;
    }
    Ok(())
}

/// Only drains, for a profiler.
pub(crate) async fn profile(world: &World, plan: &Plan) -> Outcome {
    for keys in [0, 1000] {
        for _ in 0..plan.rounds {
            world.fill(plan.rows, Shape { size: 256, keys }).await?;
            println!("drain begins, {keys} keys");
            let before = CpuTime::now();
            let rate = relay(world, plan.rows).await?;
            let cpu = CpuTime::now().each(&before, plan.rows);
            println!("{rate:.0}/s, µs of this process, the database and the broker: {cpu:.1?}");
        }
    }
    Ok(())
}

async fn one(world: &World, plan: &Plan, report: &mut Report, shape: Shape) -> Outcome {
    let rows = plan.rows * 256 / shape.size.midpoint(256);
    let (mut publish, mut database, mut ours) = (vec![], vec![], vec![]);
    let mut hand = vec![];
    let mut cpu = [vec![], vec![], vec![]];
    for _ in 0..plan.rounds {
        world.fill(rows, shape).await?;
        publish.push(by_hand::publish(world).await?);
        world.purge().await?;
        database.push(by_hand::read_and_delete(world).await?);
        world.fill(rows, shape).await?;
        by_hand::prepare(world).await?;
        hand.push(by_hand::relay(world).await?);
        world.purge().await?;
        let before = CpuTime::now();
        ours.push(relay(world, rows).await?);
        for (all, one) in cpu.iter_mut().zip(CpuTime::now().each(&before, rows)) {
            all.push(one);
        }
    }
    let keys = if shape.keys > 0 {
        "1,000 keys"
    } else {
        "no keys"
    };
    let scenario = format!("drain of {rows} rows, {} B, {keys}", shape.size);
    let figure = |name: &str, unit| Figure::new(world.name(), &scenario, name, unit);
    let limit = serial(&publish, &database);
    report.add(figure("P: only publishing", "/s").of(publish));
    report.add(figure("D: only reading and deleting", "/s").of(database));
    report.add(figure("hand-written relay", "/s").of(hand.clone()));
    let relay = figure("relay", "/s").of(ours);
    report.add(
        relay
            .against("1/(1/P+1/D)", &limit)
            .against("hand-written", &hand),
    );
    for (name, values) in PROCESSES.into_iter().zip(cpu) {
        report.add(figure(&format!("processor time per event: {name}"), "µs").of(values));
    }
    Ok(())
}
