//! `apalis`, with the settings of its example `basic.rs`. The effect and the acknowledgement are separate commits.

use std::{sync::atomic::Ordering, time::Duration};

use apalis::prelude::*;
use apalis_postgres::{Config, *};
use futures::stream::{self, StreamExt};
use sqlx::postgres::PgPoolOptions;

use crate::{BODY, HANDLED, INSERT, Outcome, Run};

async fn insert(_: String, pool: Data<PgPool>) -> Result<(), BoxDynError> {
    sqlx::query(INSERT).execute(&*pool).await?;
    HANDLED.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

pub(crate) async fn run(run: &Run) -> Outcome<(usize, f64)> {
    let pool = PgPoolOptions::new().connect(&run.url).await?;
    PostgresStorage::setup(&pool).await?;
    sqlx::query("DELETE FROM apalis.jobs")
        .execute(&pool)
        .await?;
    let config = Config::default()
        .queue("effects")
        .batch_size(100)
        .lock_tasks(false)
        .heartbeat_interval(Duration::from_secs(1))
        .missed_heartbeats(10);
    let mut backend = PostgresStorage::new(&pool).with_config(config.clone());
    let mut tasks = stream::repeat_with(|| TaskBuilder::new("x".repeat(BODY)).build())
        .take(run.messages)
        .boxed();
    backend.push_all(&mut tasks).await?;
    sqlx::query("VACUUM ANALYZE apalis.jobs")
        .execute(&pool)
        .await?;
    let pool = PgPoolOptions::new()
        .max_connections(run.connections())
        .connect(&run.worker_url)
        .await?;
    let backend = PostgresStorage::new(&pool)
        .with_config(config)
        .with_pubsub();
    let worker = WorkerBuilder::new("effects")
        .backend(backend)
        .data(pool)
        .concurrency(run.concurrency)
        .parallelize(tokio::spawn)
        .build(insert);
    tokio::select! {
        ended = worker.run() => Err(format!("the worker ended: {ended:?}").into()),
        handled = run.handled() => Ok(handled),
    }
}
