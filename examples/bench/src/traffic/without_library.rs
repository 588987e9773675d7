//! The service as one writes it with SeaORM and async-nats alone, as a separate process of this program.
//!
//! It keeps no order, has no retries or dead letters, does not check its commits, and cannot repair a loss in NATS.

use std::sync::Arc;

use async_nats::jetstream::{self, Context, Message, consumer::pull, message::PublishMessage};
use futures_util::{TryStreamExt, future::try_join_all};
use outbox::IntegrationEvent;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement, TransactionTrait, Value};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{
    driver::{self, EFFECT, Library, ORDER, Outcome, Run, WRITERS, handled},
    service::pool,
};
use crate::{
    event::Placed,
    world::{STREAM, execute},
};

/// The first argument of the process. [`Settings`] and a [`Run`] follow.
pub(crate) const SERVE: &str = "--serve-without-library";

const TABLES: &str = "CREATE TABLE hand_outbox (id BIGSERIAL PRIMARY KEY, payload BYTEA NOT NULL); \
    CREATE TABLE hand_inbox (id BIGINT PRIMARY KEY, handled_at TIMESTAMPTZ NOT NULL DEFAULT now())";
const PUBLISH: &str = "INSERT INTO hand_outbox (payload) VALUES ($1)";
const TAKE: &str = "DELETE FROM hand_outbox WHERE id IN (SELECT id FROM hand_outbox ORDER BY id LIMIT 1000 FOR UPDATE SKIP LOCKED) \
    RETURNING id, payload";
const RECORD: &str = "INSERT INTO hand_inbox (id) VALUES ($1) ON CONFLICT DO NOTHING";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) nats: String,
    /// Otherwise the service publishes after its commit, and can lose or repeat an effect.
    pub(crate) has_outbox_and_inbox: bool,
}

#[derive(Clone)]
struct ByHand {
    settings: Settings,
    writers: DatabaseConnection,
    jetstream: Context,
    committed: Arc<Notify>,
}

pub(crate) async fn serve(settings: Settings, run: Run) -> Outcome {
    let service = ByHand {
        writers: pool(&run.url, WRITERS).await?,
        jetstream: jetstream::new(async_nats::connect(&settings.nats).await?),
        committed: Arc::default(),
        settings,
    };
    service.writers.execute_unprepared(TABLES).await?;
    driver::drive(service, &run).await
}

fn statement(sql: &str, value: impl Into<Value>) -> Statement {
    Statement::from_sql_and_values(DbBackend::Postgres, sql, [value.into()])
}

impl ByHand {
    async fn relay(self, db: DatabaseConnection) -> Outcome {
        loop {
            let tx = db.begin().await?;
            let rows = tx
                .query_all_raw(Statement::from_string(DbBackend::Postgres, TAKE))
                .await?;
            let mut confirmations = Vec::new();
            for row in &rows {
                let (id, payload): (i64, Vec<u8>) = row.try_get_many_by_index()?;
                let message = PublishMessage::build()
                    .message_id(id.to_string())
                    .payload(payload.into());
                confirmations.push(
                    self.jetstream
                        .send_publish(Placed::SUBJECT, message)
                        .await?
                        .into_future(),
                );
            }
            try_join_all(confirmations).await?;
            tx.commit().await?;
            if rows.is_empty() {
                self.committed.notified().await;
            }
        }
    }

    async fn handle(&self, db: &DatabaseConnection, message: Message) -> Outcome {
        let placed: Placed = serde_json::from_slice(&message.payload)?;
        let tx = db.begin().await?;
        let id = message
            .headers
            .as_ref()
            .and_then(|headers| headers.get("Nats-Msg-Id"));
        let is_new = match id {
            Some(id) => {
                tx.execute_raw(statement(RECORD, id.as_str().parse::<i64>()?))
                    .await?
                    .rows_affected()
                    == 1
            }
            None => true,
        };
        if is_new {
            execute(&tx, EFFECT).await?;
            handled(placed.number);
        }
        tx.commit().await?;
        message.ack().await
    }
}

impl Library for ByHand {
    async fn fill(&self, _: usize) -> Outcome {
        Err("the service without a library has no backlog".into())
    }

    async fn place(&self, planned: u64) -> Outcome {
        let payload = serde_json::to_vec(&Placed::new(planned, 0))?;
        let tx = self.writers.begin().await?;
        execute(&tx, ORDER).await?;
        if self.settings.has_outbox_and_inbox {
            tx.execute_raw(statement(PUBLISH, payload)).await?;
            tx.commit().await?;
            self.committed.notify_one();
        } else {
            tx.commit().await?;
            self.jetstream
                .publish(Placed::SUBJECT, payload.into())
                .await?
                .await?;
        }
        Ok(())
    }

    async fn start(&self, run: &Run) -> Outcome {
        if self.settings.has_outbox_and_inbox {
            driver::spawn(self.clone().relay(pool(&run.url, 1).await?));
        }
        let config = pull::Config {
            durable_name: Some("effects".to_owned()),
            ..Default::default()
        };
        let consumer = self
            .jetstream
            .create_consumer_on_stream(config, STREAM)
            .await?;
        let messages = consumer.messages().await?.err_into();
        let (service, db, workers) = (
            self.clone(),
            pool(&run.url, run.workers).await?,
            run.workers as usize,
        );
        driver::spawn(messages.try_for_each_concurrent(workers, move |message| {
            let (service, db) = (service.clone(), db.clone());
            let task = tokio::spawn(async move { service.handle(&db, message).await });
            async { task.await? }
        }));
        Ok(())
    }
}
