//! How fast the relay empties the outbox into JetStream.

use std::time::{Duration, Instant};

use crate::{
    by_hand,
    plan::Plan,
    report::{Report, median, number, ratios, spread},
    traffic::driver::Outcome,
    world::{STREAM, World, name},
};

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    for (label, keys) in [("none", 0), ("1,000", 1000)] {
        let (mut ours, mut by_hand) = (Vec::new(), Vec::new());
        for _ in 0..plan.rounds {
            world.fill(world.rows(), keys).await?;
            by_hand::prepare(world).await?;
            by_hand.push(by_hand::relay(world).await?);
            world.purge().await?;
            ours.push(relay(world).await?);
        }
        report.row(
            "drain",
            &[
                ("database", name(world.database).to_owned()),
                ("ordering keys", label.to_owned()),
                ("events per second", number(median(&ours))),
                (
                    "relative to the hand-written relay",
                    spread(&ratios(&ours, &by_hand)),
                ),
            ],
        );
    }
    Ok(())
}

/// Events per second, from the relay's start to the deletion of the last row.
async fn relay(world: &World) -> Outcome<f64> {
    let stream = world.jetstream().await.get_stream(STREAM).await?;
    let stored = async || Outcome::Ok(stream.get_info().await?.state.messages);
    let (rows, began) = (world.rows() as u64, Instant::now());
    let running = world
        .bus
        .runtime()
        .broker(world.broker.clone())
        .start()
        .await?;
    // The table is read only at the end, because a search among deleted rows is work for the database.
    while stored().await? < rows || world.exists("SELECT 1 FROM outbox_event LIMIT 1").await? {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let rate = rows as f64 / began.elapsed().as_secs_f64();
    running.stop().await?;
    match stored().await? {
        stored if stored == rows => Ok(rate),
        stored => {
            Err(format!("{rows} rows were drained, and the broker has {stored} messages").into())
        }
    }
}
