//! `ruststream-sqlx`: its row lock form in transactional mode.
//!
//! The application inserts the row of a message. Polling gives a higher rate than a `pg_notify` beside it.

use std::num::NonZeroUsize;

use ruststream_sqlx::prelude::*;
use serde::{Deserialize, Serialize};
use sqlx::Postgres;

use crate::{
    driver::{self, BODY, EFFECT, Library, Outcome, Run, handled},
    pools::{POLL, Pools},
};

#[derive(Inbox, sqlx::FromRow)]
#[inbox(table = "effect_jobs")]
struct Job {
    #[field(id, generated)]
    id: i64,
    #[field(payload)]
    payload: Vec<u8>,
}

#[derive(Debug, Serialize, Deserialize)]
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

#[subscriber(InboxQueue::<Job>::new("effects"))]
async fn insert(placed: &Placed, Ctx(mut tx): Ctx<keys::Tx<Postgres>>) -> HandlerOutcome {
    match sqlx::query(EFFECT).execute(&mut *tx).await {
        Ok(_) => {
            handled(placed.planned);
            HandlerOutcome::ack()
        }
        Err(_) => HandlerOutcome::retry(),
    }
}

struct Service {
    pools: Pools,
}

pub(crate) async fn open(run: &Run) -> Outcome<impl Library> {
    let pools = Pools::new(run)?;
    sqlx::query("CREATE TABLE effect_jobs (id BIGSERIAL PRIMARY KEY, payload BYTEA NOT NULL)")
        .execute(&pools.setup)
        .await?;
    Ok(Service { pools })
}

impl Library for Service {
    async fn fill(&self, messages: usize) -> Outcome {
        sqlx::query("INSERT INTO effect_jobs (payload) SELECT $1 FROM generate_series(1, $2)")
            .bind(serde_json::to_vec(&placed(0))?)
            .bind(i64::try_from(messages)?)
            .execute(&self.pools.setup)
            .await?;
        self.pools.analyze().await
    }

    async fn place(&self, planned: u64) -> Outcome {
        let mut tx = self.pools.begin_order().await?;
        sqlx::query("INSERT INTO effect_jobs (payload) VALUES ($1)")
            .bind(serde_json::to_vec(&placed(planned))?)
            .execute(&mut *tx)
            .await?;
        Ok(tx.commit().await?)
    }

    async fn start(&self, run: &Run) -> Outcome {
        let broker = SqlxBroker::new(self.pools.workers.clone()).poll_interval(POLL);
        let workers = NonZeroUsize::new(run.workers as usize).ok_or("no workers")?;
        let app = RustStream::new(AppInfo::new("effects", "0.1.0")).with_broker(broker, |broker| {
            broker.include(insert.transactional().workers(workers));
        });
        driver::spawn(async { Ok(app.run().await?) });
        Ok(())
    }
}
