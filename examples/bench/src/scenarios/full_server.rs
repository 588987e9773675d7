//! A burst on a PostgreSQL server that has too few connections for all processes.
//!
//! Five services have two processes each, and four consumers that each get every order.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use outbox::{Bus, HandlerError, State, handler, handlers};
use outbox_tests::{Postgres, PostgresConfig, connect, eventually};
use sea_orm::{ConnectionTrait, DatabaseTransaction};

use crate::{
    Outcome, Plan,
    event::{PLAIN, Placed},
    handling::Handled,
    report::{Figure, Report},
    world::World,
};

const SERVICES: usize = 5;
const CONSUMERS: usize = 4;
const ORDERS: u8 = 40;
const LIMITS: [&str; 2] = ["300", "100"];

#[handler(consumer = "slow")]
async fn slow(
    _: Placed,
    tx: &DatabaseTransaction,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    tx.execute_unprepared("SELECT pg_sleep(0.3)").await?;
    handled.add(1);
    Ok(())
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let mut times = LIMITS.map(|limit| (limit, Vec::new()));
    for _ in 0..plan.few_rounds() {
        for (limit, times) in &mut times {
            times.push(burst(limit).await?.as_secs_f64());
        }
    }
    for (limit, times) in times {
        report.add(
            Figure::new(
                world.name(),
                "full server",
                &format!("`max_connections` {limit}"),
                "s",
            )
            .of(times),
        );
    }
    Ok(())
}

async fn burst(limit: &str) -> Outcome<Duration> {
    let server = Postgres::start_with(
        PostgresConfig::default()
            .durable()
            .setting("max_connections", limit),
    )
    .await;
    let (url, handled) = (server.create_database().await, Handled::default());
    let mut processes = Vec::new();
    for process in 0..2 * SERVICES {
        let bus = Bus::new(format!("service-{}", process / 2), connect(&url, 10).await?);
        bus.migrate().await?;
        let consumers =
            (0..CONSUMERS).map(|number| handlers![slow].named(format!("slow-{number}")));
        let runtime = consumers.fold(
            bus.runtime().state(handled.clone()),
            outbox::Runtime::consumer,
        );
        processes.push((bus, runtime.start().await?));
    }
    let began = Instant::now();
    let order = async |number: u8| {
        let (bus, _) = &processes[usize::from(number % 2)];
        let tx = bus.begin().await?;
        bus.publish(&tx, &Placed::new(number.into(), PLAIN)).await?;
        Outcome::Ok(tx.commit().await?)
    };
    try_join_all((0..ORDERS).map(order)).await?;
    let all = SERVICES * CONSUMERS * usize::from(ORDERS);
    eventually("all effects", Duration::from_mins(5), async || {
        handled.count() >= all
    })
    .await;
    Ok(began.elapsed())
}
