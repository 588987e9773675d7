//! `riverqueue`. With `job_complete_tx`, the effect and the completion are one commit.
//!
//! Its documentation says that the fetch cooldown limits the throughput. So the cooldown is the shortest, and not the default of 100 ms.

use std::sync::atomic::Ordering;

use riverqueue::{
    BoxError, Client, FETCH_COOLDOWN_MIN, Job, JobArgs, QueueConfig, WorkContext, WorkOutcome,
    Workers, database::begin_postgres, migrate::PostgresMigrator,
};
use serde::{Deserialize, Serialize};
use sqlx::postgres::{PgPool, PgPoolOptions};

use crate::{BODY, HANDLED, INSERT, Outcome, Run};

#[derive(Clone, Debug, Deserialize, JobArgs, Serialize)]
#[river(kind = "placed")]
struct Placed {
    text: String,
}

async fn insert(
    context: WorkContext,
    pool: PgPool,
    in_transaction: bool,
) -> Result<WorkOutcome, BoxError> {
    if in_transaction {
        let mut tx = begin_postgres(&pool).await?;
        sqlx::query(INSERT).execute(&mut *tx).await?;
        context.job_complete_tx(&mut tx).await?;
        tx.commit().await?;
    } else {
        sqlx::query(INSERT).execute(&pool).await?;
    }
    HANDLED.fetch_add(1, Ordering::Relaxed);
    Ok(WorkOutcome::Complete)
}

pub(crate) async fn run(run: &Run, in_transaction: bool) -> Outcome<(usize, f64)> {
    let pool = PgPool::connect(&run.url).await?;
    PostgresMigrator::new(pool.clone()).migrate_up().await?;
    sqlx::query("TRUNCATE river_job, river_leader")
        .execute(&pool)
        .await?;
    let job = Placed {
        text: "x".repeat(BODY),
    };
    Client::builder(pool.clone())
        .build()?
        .insert_many::<Placed, _>(vec![job; run.messages])
        .await?;
    sqlx::query("VACUUM ANALYZE river_job")
        .execute(&pool)
        .await?;

    let pool = PgPoolOptions::new()
        .max_connections(run.connections())
        .connect(&run.worker_url)
        .await?;
    let (mut workers, for_jobs) = (Workers::new(), pool.clone());
    workers
        .add_fn(move |context, _: Job<Placed>| insert(context, for_jobs.clone(), in_transaction))?;
    let queue = QueueConfig::new(run.concurrency).with_fetch_cooldown(FETCH_COOLDOWN_MIN);
    let client = Client::builder(pool)
        .workers(workers)
        .queue("default", queue)
        .build()?;
    client.start()?.detach();
    Ok(run.handled().await)
}
