//! The connections of a service.

use std::time::Duration;

use sqlx::{PgPool, Postgres, Transaction, postgres::PgPoolOptions};

use crate::driver::{ANALYZE, ORDER, Outcome, Run, WRITERS};

/// How often a library polls the database. With their defaults, some would idle while the writers wait for them.
pub(crate) const POLL: Duration = Duration::from_millis(50);

pub(crate) struct Pools {
    pub(crate) setup: PgPool,
    pub(crate) writers: PgPool,
    pub(crate) workers: PgPool,
}

impl Pools {
    pub(crate) fn new(run: &Run) -> Outcome<Self> {
        // outbox does not ping a connection before each use either.
        let pool = |url, size| {
            PgPoolOptions::new()
                .max_connections(size)
                .test_before_acquire(false)
                .connect_lazy(url)
        };
        Ok(Self {
            setup: pool(&run.setup_url, 4)?,
            writers: pool(&run.url, WRITERS)?,
            workers: pool(&run.url, run.connections)?,
        })
    }

    pub(crate) async fn begin_order(&self) -> Outcome<Transaction<'static, Postgres>> {
        let mut tx = self.writers.begin().await?;
        sqlx::query(ORDER).execute(&mut *tx).await?;
        Ok(tx)
    }

    pub(crate) async fn analyze(&self) -> Outcome {
        sqlx::query(ANALYZE).execute(&self.setup).await?;
        Ok(())
    }
}
