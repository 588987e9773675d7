//! `apalis`, with notifications, a poll, and the settings of its example `basic.rs`. The effect and the acknowledgement are separate commits.

use std::time::Duration;

use apalis::prelude::*;
use apalis_postgres::{Config, PgPool, PgTask, PostgresStorage, queries::push_tasks};
use tokio::{runtime::Handle, task::spawn_blocking};

use crate::{
    driver::{BODY, EFFECT, Library, Outcome, Run, handled},
    pools::Pools,
};

const QUEUE: &str = "effects";
/// Without a poll, some tasks wait for the next heartbeat.
const POLL: Duration = Duration::from_millis(50);

async fn insert((planned, _): (u64, String), pool: Data<PgPool>) -> Result<(), BoxDynError> {
    sqlx::query(EFFECT).execute(&*pool).await?;
    handled(planned);
    Ok(())
}

fn task(planned: u64) -> Outcome<PgTask> {
    Ok(TaskBuilder::new(serde_json::to_vec(&(planned, "x".repeat(BODY)))?).build())
}

struct Apalis(Pools);

pub(crate) async fn open(run: &Run) -> Outcome<impl Library> {
    let pools = Pools::new(run)?;
    PostgresStorage::setup(&pools.setup).await?;
    Ok(Apalis(pools))
}

impl Library for Apalis {
    async fn fill(&self, messages: usize) -> Outcome {
        let tasks = (0..messages).map(|_| task(0)).collect::<Outcome<_>>()?;
        push_tasks(&mut *self.0.setup.acquire().await?, QUEUE, tasks).await?;
        self.0.analyze().await
    }

    async fn place(&self, planned: u64) -> Outcome {
        let mut tx = self.0.begin_order().await?;
        push_tasks(&mut *tx, QUEUE, vec![task(planned)?]).await?;
        Ok(tx.commit().await?)
    }

    async fn start(&self, run: &Run) -> Outcome {
        let (pool, workers) = (self.0.workers.clone(), run.workers as usize);
        let config = Config::default()
            .queue(QUEUE)
            .batch_size(workers.max(100))
            .lock_tasks(false)
            .heartbeat_interval(Duration::from_secs(1))
            .missed_heartbeats(10);
        let backend = PostgresStorage::new(&pool)
            .with_config(config)
            .with_pubsub()
            .poll_with_interval(POLL);
        let worker = WorkerBuilder::new(QUEUE)
            .backend(backend)
            .data(pool)
            .concurrency(workers)
            .parallelize(tokio::spawn)
            .build(insert);
        // The compiler cannot prove that this future is `Send`. The examples of apalis also run it with `block_on`.
        spawn_blocking(|| {
            eprintln!(
                "apalis has ended: {:?}",
                Handle::current().block_on(worker.run())
            )
        });
        Ok(())
    }
}
