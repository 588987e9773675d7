//! How fast the relay empties the outbox, with and without ordering keys.

use std::time::{Duration, Instant};

use crate::{
    by_hand,
    plan::Plan,
    report::{Report, median, number, ratios, spread},
    traffic::driver::Outcome,
    world::{STREAM, World, name},
};

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let mut rounds = Vec::new();
    for _ in 0..plan.close_rounds {
        rounds.push(Round::measure(world).await?);
    }
    let rates = |rate: fn(&Round) -> f64| Vec::from_iter(rounds.iter().map(rate));
    let by_hand = rates(|round| round.by_hand);
    let jetstream = rates(|round| round.jetstream);
    let with_keys = rates(|round| round.jetstream_with_keys);
    let database = rates(|round| round.database);
    let with_one_key = rates(|round| round.database_with_one_key);
    for (broker, keys, ours, other, other_name) in [
        (
            "JetStream",
            "none",
            &jetstream,
            &by_hand,
            "the hand-written relay",
        ),
        ("JetStream", "1,000", &with_keys, &jetstream, "no keys"),
        ("the database", "none", &database, &jetstream, "JetStream"),
        ("the database", "one", &with_one_key, &database, "no keys"),
    ] {
        report.row(
            "drain",
            &[
                ("database", name(world.database).to_owned()),
                ("broker", broker.to_owned()),
                ("ordering keys", keys.to_owned()),
                ("events per second", number(median(ours))),
                ("relative speed", spread(&ratios(ours, other))),
                ("compared with", other_name.to_owned()),
            ],
        );
    }
    Ok(())
}

/// Events per second.
struct Round {
    by_hand: f64,
    jetstream: f64,
    jetstream_with_keys: f64,
    database: f64,
    database_with_one_key: f64,
}

impl Round {
    async fn measure(world: &World) -> Outcome<Self> {
        world.fill(world.rows(), 0).await?;
        by_hand::prepare(world).await?;
        let by_hand = by_hand::relay(world).await?;
        world.purge().await?;
        let jetstream = into_jetstream(world).await?;
        world.fill(world.rows(), 1000).await?;
        Ok(Self {
            by_hand,
            jetstream,
            jetstream_with_keys: into_jetstream(world).await?,
            database: into_database(world, 0).await?,
            database_with_one_key: into_database(world, 1).await?,
        })
    }
}

/// Fills the outbox, and returns the events per second with which the relay moves it into the stream of the database.
async fn into_database(world: &World, keys: usize) -> Outcome<f64> {
    /// This broker is slower, so it gets fewer events.
    const ROWS: usize = 10_000;
    world.fill(ROWS, keys).await?;
    let began = Instant::now();
    let running = world.bus.runtime().start().await?;
    while world.exists("SELECT 1 FROM outbox_event LIMIT 1").await? {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let rate = ROWS as f64 / began.elapsed().as_secs_f64();
    running.stop().await?;
    let stored = world.count("outbox_stream_message").await?;
    world.empty("outbox_stream_message").await?;
    match usize::try_from(stored)? {
        ROWS => Ok(rate),
        _ => Err(format!("{ROWS} rows were drained, and the stream has {stored} messages").into()),
    }
}

/// Events per second, from the relay's start to the deletion of the last row.
async fn into_jetstream(world: &World) -> Outcome<f64> {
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
