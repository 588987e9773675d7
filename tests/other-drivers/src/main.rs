//! Kills processes that run both shops, and checks that each order is shipped once and billed once.

mod events;
mod with_diesel;
mod with_sqlx;

use std::{
    env,
    process::Command,
    time::{Duration, Instant},
};

use diesel_async::pooled_connection::AsyncDieselConnectionManager;
use outbox::{BoxError, Bus, Running, Runtime};
use sqlx::PgPool;
use tokio::time::sleep;

const KILLS: usize = 30;
/// Each process is killed when this many further effects have committed, so a slow machine does as much work.
const EFFECTS_PER_KILL: i64 = 40;
const PATIENCE: Duration = Duration::from_secs(300);

/// Waits for a moment, so that kills also meet this crash point.
async fn linger() {
    sleep(Duration::from_millis(fastrand::u64(0..20))).await;
}

async fn start(bus: &Bus, diesel: &with_diesel::Pool) -> Result<Running, BoxError> {
    let consumers = with_diesel::consumers()
        .into_iter()
        .chain(with_sqlx::consumers());
    // The kills are no fault of a message.
    let consumers = consumers.map(|consumer| consumer.options(|options| options.max_crashes(100)));
    let runtime = consumers.fold(bus.runtime().state(diesel.clone()), Runtime::consumer);
    Ok(runtime.start().await?)
}

async fn count(pool: &PgPool, sql: &'static str) -> sqlx::Result<i64> {
    sqlx::query_scalar(sql).fetch_one(pool).await
}

async fn wait_until(condition: impl AsyncFn() -> sqlx::Result<bool>) -> Result<(), BoxError> {
    let began = Instant::now();
    while !condition().await? {
        if began.elapsed() > PATIENCE {
            return Err("the shops make no progress".into());
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    const EFFECTS: &str = "SELECT COUNT(*) FROM effects";
    let url = env::var("DATABASE_URL")?;
    let pool = PgPool::connect(&url).await?;
    let diesel = with_diesel::Pool::builder(AsyncDieselConnectionManager::new(url))
        .max_size(8)
        .build()?;
    let bus = Bus::new("shop", pool.clone());
    if env::args().any(|argument| argument == "child") {
        let _running = start(&bus, &diesel).await?;
        loop {
            with_diesel::place_order(&bus, &diesel).await?;
            with_sqlx::place_order(&bus).await?;
        }
    }

    bus.migrate().await?;
    // This process keeps the relay's lease, so that no child waits for the lease of a killed one.
    let relay = bus.runtime().start().await?;
    for _ in 0..KILLS {
        let enough = count(&pool, EFFECTS).await? + EFFECTS_PER_KILL;
        let mut child = Command::new(env::current_exe()?).arg("child").spawn()?;
        let waited = wait_until(async || Ok(count(&pool, EFFECTS).await? >= enough)).await;
        child.kill()?;
        child.wait()?;
        waited?;
    }

    let consumers = start(&bus, &diesel).await?;
    let unfinished =
        "SELECT (SELECT COUNT(*) FROM outbox_event) + (SELECT COUNT(*) FROM outbox_queue_message)";
    wait_until(async || Ok(count(&pool, unfinished).await? == 0)).await?;
    consumers.stop().await?;
    relay.stop().await?;

    let orders = count(&pool, "SELECT COUNT(*) FROM orders").await?;
    let right = "SELECT COUNT(*) FROM (SELECT 1 FROM effects JOIN orders ON id = order_id GROUP BY order_id \
        HAVING COUNT(*) = 2 AND COUNT(DISTINCT consumer) = 2 AND COUNT(DISTINCT correlation_id) = 1) AS orders";
    let right = count(&pool, right).await?;
    let effects = count(&pool, EFFECTS).await?;
    println!(
        "{KILLS} kills, {orders} orders, {effects} effects. {right} orders are shipped once and billed once."
    );
    assert!(right == orders && effects == 2 * orders);
    Ok(())
}
