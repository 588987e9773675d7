//! `riverqueue`. With `job_complete_tx`, the effect and the completion are one commit.
//!
//! Its documentation says that the fetch cooldown limits the throughput. So the cooldown is the shortest, and not the default of 100 ms.

use riverqueue::{
    BoxError, Client, FETCH_COOLDOWN_MIN, Job, JobArgs, QueueConfig, WorkContext, WorkOutcome,
    Workers, database::begin_postgres, migrate::PostgresMigrator,
};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;

use crate::{
    driver::{BODY, EFFECT, Library, Outcome, Run, handled},
    pools::{POLL, Pools},
};

#[derive(Clone, Debug, Deserialize, JobArgs, Serialize)]
#[river(kind = "placed")]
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

async fn insert(context: WorkContext, planned: u64, pool: PgPool) -> Result<WorkOutcome, BoxError> {
    let mut tx = begin_postgres(&pool).await?;
    sqlx::query(EFFECT).execute(&mut *tx).await?;
    handled(planned);
    context.job_complete_tx(&mut tx).await?;
    tx.commit().await?;
    Ok(WorkOutcome::Complete)
}

struct River {
    pools: Pools,
    client: Client,
}

pub(crate) async fn open(run: &Run) -> Outcome<impl Library> {
    let pools = Pools::new(run)?;
    PostgresMigrator::new(pools.setup.clone())
        .migrate_up()
        .await?;
    let (mut workers, pool) = (Workers::new(), pools.workers.clone());
    workers
        .add_fn(move |context, job: Job<Placed>| insert(context, job.args.planned, pool.clone()))?;
    let queue = QueueConfig::new(run.workers as usize)
        .with_fetch_cooldown(FETCH_COOLDOWN_MIN)
        .with_fetch_poll_interval(POLL);
    let builder = Client::builder(pools.workers.clone());
    let client = builder.workers(workers).queue("default", queue).build()?;
    Ok(River { pools, client })
}

impl Library for River {
    async fn fill(&self, messages: usize) -> Outcome {
        Client::builder(self.pools.setup.clone())
            .build()?
            .insert_many::<Placed, _>(vec![placed(0); messages])
            .await?;
        self.pools.analyze().await
    }

    async fn place(&self, planned: u64) -> Outcome {
        let mut tx = self.pools.begin_order().await?;
        self.client.insert(placed(planned)).tx(&mut tx).await?;
        Ok(tx.commit().await?)
    }

    async fn start(&self, _: &Run) -> Outcome {
        self.client.start()?.detach();
        Ok(())
    }
}
