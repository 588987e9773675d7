//! `awa`, with the settings of its quick start. The effect and the completion are separate commits.

use std::{sync::atomic::Ordering, time::Duration};

use awa::{Client, JobArgs, JobError, JobResult, QueueConfig, migrations, model::insert::params};
use serde::{Deserialize, Serialize};
use sqlx_awa::postgres::{PgPool, PgPoolOptions};

use crate::{BODY, HANDLED, INSERT, Outcome, Run};

#[derive(Serialize, Deserialize, JobArgs)]
struct Placed {
    text: String,
}

fn client(pool: PgPool, queue: &str, workers: u32) -> Outcome<Client> {
    let config = QueueConfig {
        max_workers: workers,
        ..QueueConfig::default()
    };
    let builder = Client::builder(pool).queue(queue, config);
    let builder = builder.register::<Placed, _, _>(|_, context| {
        let pool = context.pool().clone();
        async move {
            let inserted = sqlx_awa::query(INSERT).execute(&pool).await;
            inserted.map_err(JobError::retryable)?;
            HANDLED.fetch_add(1, Ordering::Relaxed);
            Ok(JobResult::Completed)
        }
    });
    Ok(builder.build()?)
}

pub(crate) async fn run(run: &Run) -> Outcome<(usize, f64)> {
    let pool = PgPool::connect(&run.url).await?;
    sqlx_awa::query("DROP SCHEMA IF EXISTS awa CASCADE")
        .execute(&pool)
        .await?;
    migrations::run(&pool).await?;
    // The first start of a worker activates the storage engine, which then gets the jobs.
    let first = client(pool.clone(), "other", 1)?;
    first.start().await?;
    first.shutdown(Duration::from_secs(1)).await;
    let job = params(&Placed {
        text: "x".repeat(BODY),
    })?;
    for page in vec![job; run.messages].chunks(500) {
        awa::insert_many(&pool, page).await?;
    }
    // As autovacuum would have done for the tables that are in use.
    let analyze = "DO $$ DECLARE t regclass; BEGIN \
        FOR t IN SELECT oid FROM pg_class WHERE relnamespace = 'awa'::regnamespace AND relkind = 'r' AND pg_relation_size(oid) > 0 \
        LOOP EXECUTE format('ANALYZE %s', t); END LOOP; END $$";
    sqlx_awa::query(analyze).execute(&pool).await?;

    let pool = PgPoolOptions::new()
        .max_connections(run.connections())
        .connect(&run.worker_url)
        .await?;
    let client = client(pool, "default", run.concurrency.try_into()?)?;
    client.start().await?;
    Ok(run.handled().await)
}
