//! `ruststream-sqlx`: its row lock form in transactional mode, with a connection for each worker.

use std::{num::NonZeroUsize, sync::atomic::Ordering};

use ruststream::OutgoingMessage;
use ruststream_sqlx::prelude::*;
use serde::{Deserialize, Serialize};
use sqlx::postgres::{PgConnectOptions, PgConnection, PgPoolOptions, Postgres};

use crate::{BODY, HANDLED, INSERT, Outcome, Run};

#[derive(Inbox, sqlx::FromRow)]
#[inbox(table = "effect_jobs")]
struct Job {
    #[field(id, generated)]
    id: i64,
    #[field(payload)]
    payload: Vec<u8>,
}

impl Publish<Postgres> for Job {
    async fn publish(
        connection: &mut PgConnection,
        message: &OutgoingMessage<'_>,
    ) -> Result<(), sqlx::Error> {
        sqlx::query("INSERT INTO effect_jobs (payload) VALUES ($1)")
            .bind(message.payload())
            .execute(connection)
            .await?;
        Ok(())
    }
}

#[derive(Debug, Serialize, Deserialize, Outgoing)]
#[outgoing(name = "effects")]
struct Placed {
    text: String,
}

#[subscriber(InboxQueue::<Job>::new("effects"))]
async fn insert(_placed: &Placed, Ctx(mut tx): Ctx<keys::Tx<Postgres>>) -> HandlerOutcome {
    match sqlx::query(INSERT).execute(&mut *tx).await {
        Ok(_) => {
            HANDLED.fetch_add(1, Ordering::Relaxed);
            HandlerOutcome::ack()
        }
        Err(_) => HandlerOutcome::retry(),
    }
}

pub(crate) async fn run(run: &Run) -> Outcome<(usize, f64)> {
    let pool = PgPoolOptions::new().connect(&run.url).await?;
    for sql in [
        "CREATE TABLE IF NOT EXISTS effect_jobs (id BIGSERIAL PRIMARY KEY, payload BYTEA NOT NULL)",
        "TRUNCATE effect_jobs",
    ] {
        sqlx::query(sql).execute(&pool).await?;
    }
    let body = serde_json::to_vec(&Placed {
        text: "x".repeat(BODY),
    })?;
    sqlx::query("INSERT INTO effect_jobs (payload) SELECT $1 FROM generate_series(1, $2)")
        .bind(body)
        .bind(i64::try_from(run.messages)?)
        .execute(&pool)
        .await?;
    // As autovacuum would have done for a table that is in use.
    sqlx::query("VACUUM ANALYZE effect_jobs")
        .execute(&pool)
        .await?;
    let options: PgConnectOptions = run.worker_url.parse()?;
    let connections = PgPoolOptions::new().max_connections(run.connections());
    let broker = SqlxBroker::from_connect_options(options, connections);
    let workers = NonZeroUsize::new(run.concurrency).ok_or("no workers")?;
    let app = RustStream::new(AppInfo::new("effects", "0.1.0")).with_broker(
        broker.route::<Job>("effects"),
        |broker| {
            broker.include(insert.transactional().workers(workers));
        },
    );
    tokio::select! {
        ended = app.run() => Err(format!("the service ended: {ended:?}").into()),
        handled = run.handled() => Ok(handled),
    }
}
