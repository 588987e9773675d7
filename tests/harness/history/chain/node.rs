//! A process of one service of the chain.

use std::{env, error::Error, time::Duration};

use outbox::{Bus, HandlerError, JetStream, StreamSpec};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use tokio::time::sleep;

use super::services::{Build, KEYS, Placed, STREAM};
use crate::{
    connect,
    history::{
        node::{SEED, cancelled_by_sigterm},
        shop::numbers,
    },
};

/// The start of the line that a node prints after its start. [`READY`] or the error follows.
pub(super) const START: &str = "start: ";
pub(super) const READY: &str = "ready";

/// The pause between two orders.
const PACE: Duration = Duration::from_millis(100);

/// Runs a build on `DATABASE_URL` and `NATS_URL` until SIGTERM. `build` is the build's name as JSON.
///
/// # Errors
///
/// When the process cannot start, or its runtime fails.
pub async fn run_chain_node(build: &str) -> Result<(), Box<dyn Error>> {
    let build: Build = serde_json::from_str(build)?;
    let seed = env::var(SEED)?.parse()?;
    let stop = cancelled_by_sigterm()?;
    let db = connect(&env::var("DATABASE_URL")?, 10).await?;
    let bus = Bus::new(build.service().name(), db.clone());
    let mut broker = JetStream::builder().stream(StreamSpec::new(STREAM, ["chain.>"]));
    if let Some(domain) = env::var("NATS_DOMAIN")
        .ok()
        .filter(|domain| !domain.is_empty())
    {
        broker = broker.domain(domain);
    }
    let broker = broker.connect(env::var("NATS_URL")?).await?;
    let mut runtime = bus.runtime().broker(broker);
    for consumer in build.consumers() {
        runtime = runtime.consumer(consumer);
    }
    let running = runtime.start().await;
    let running = running.inspect_err(|error| println!("{START}{}", crate::chain(error)))?;
    println!("{START}{READY}");
    let placing = async {
        while build == Build::Placing && !stop.is_cancelled() {
            if let Err(error) = place_next(&bus, &db, seed).await {
                tracing::info!(%error, "the order is not placed");
            }
            sleep(PACE).await;
        }
        stop.cancelled().await;
    };
    running.until(Box::pin(placing)).await?;
    Ok(())
}

/// Commits one order. The seed chooses the numbers before it whose transactions roll back.
async fn place_next(bus: &Bus, db: &DatabaseConnection, seed: u64) -> Result<(), HandlerError> {
    let last = numbers(db, "SELECT COALESCE(MAX(number), 0) AS number FROM orders").await?;
    let mut number = last[0];
    loop {
        number += 1;
        let tx = bus.begin().await?;
        let insert = format!("INSERT INTO orders VALUES ({number})");
        tx.execute_unprepared(&insert).await?;
        let customer = number % KEYS;
        bus.publish(&tx, &Placed { number, customer }).await?;
        if fastrand::Rng::with_seed(seed ^ number.unsigned_abs()).u8(..10) > 0 {
            return Ok(tx.commit().await?);
        }
        tx.rollback().await?;
    }
}
