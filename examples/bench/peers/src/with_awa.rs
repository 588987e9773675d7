//! `awa`, with the settings of its quick start, and shards for concurrent writers. The effect and the completion are separate commits.

use std::{sync::OnceLock, time::Duration};

use awa::{
    AwaError, Client, JobArgs, JobError, JobResult, QueueConfig, migrations, model::insert::params,
};
use serde::{Deserialize, Serialize};
use sqlx_awa::postgres::{PgPool, PgPoolOptions};

use crate::driver::{ANALYZE, BODY, EFFECT, Library, ORDER, Outcome, Run, WRITERS, handled};
use crate::pools::POLL;

/// With one shard, each writer waits for the commit of the previous one.
const SHARDS: u32 = 8;

#[derive(Serialize, Deserialize, JobArgs)]
struct Placed {
    planned: u64,
    body: String,
}

fn placed(planned: u64) -> Placed {
    Placed {
        planned,
        body: "x".repeat(BODY),
    }
}

fn client(pool: PgPool, queue: &str, workers: u32) -> Outcome<Client> {
    let config = QueueConfig {
        max_workers: workers,
        poll_interval: POLL,
        ..QueueConfig::default()
    };
    let builder = Client::builder(pool).queue(queue, config);
    let builder = builder.register::<Placed, _, _>(|placed, context| {
        let pool = context.pool().clone();
        async move {
            let inserted = sqlx_awa::query(EFFECT).execute(&pool).await;
            inserted.map_err(JobError::retryable)?;
            handled(placed.planned);
            Ok(JobResult::Completed)
        }
    });
    Ok(builder.build()?)
}

/// awa has an older sqlx, so it cannot use the pools of the other libraries.
fn pool(url: &str, size: u32) -> Outcome<PgPool> {
    Ok(PgPoolOptions::new()
        .max_connections(size)
        .test_before_acquire(false)
        .connect_lazy(url)?)
}

struct Awa {
    setup: PgPool,
    writers: PgPool,
    client: OnceLock<Client>,
}

pub(crate) async fn open(run: &Run) -> Outcome<impl Library> {
    let setup = pool(&run.setup_url, 10)?;
    migrations::run(&setup).await?;
    // The first start of a worker activates the storage engine, which then gets the jobs.
    let first = client(setup.clone(), "other", 1)?;
    first.start().await?;
    first.shutdown(Duration::from_secs(1)).await;
    let insert =
        format!("INSERT INTO awa.queue_meta (queue, enqueue_shards) VALUES ('default', {SHARDS})");
    sqlx_awa::query(&insert).execute(&setup).await?;
    Ok(Awa {
        setup,
        writers: pool(&run.url, WRITERS)?,
        client: OnceLock::new(),
    })
}

impl Library for Awa {
    async fn fill(&self, messages: usize) -> Outcome {
        for page in vec![params(&placed(0))?; messages].chunks(500) {
            awa::insert_many(&self.setup, page).await?;
        }
        sqlx_awa::query(ANALYZE).execute(&self.setup).await?;
        Ok(())
    }

    async fn place(&self, planned: u64) -> Outcome {
        loop {
            let mut tx = self.writers.begin().await?;
            sqlx_awa::query(ORDER).execute(&mut *tx).await?;
            match awa::insert(&mut *tx, &placed(planned)).await {
                Ok(_) => return Ok(tx.commit().await?),
                // Two writers can insert the first job of a shard at once.
                Err(AwaError::UniqueConflict { .. }) => tx.rollback().await?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn start(&self, run: &Run) -> Outcome {
        let client = client(pool(&run.url, run.connections)?, "default", run.workers)?;
        Ok(self.client.get_or_init(|| client).start().await?)
    }
}
