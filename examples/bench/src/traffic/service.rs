//! A service with outbox, as a separate process of this program.

use std::{sync::OnceLock, time::Duration};

use outbox::{
    AnyTransaction, Bus, HandlerError, JetStream, RelayOptions, Running, SeaOrm, handler, handlers,
};
use sea_orm::{ConnectOptions, ConnectionTrait, DatabaseConnection, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use super::driver::{self, ANALYZE, EFFECT, Library, ORDER, Outcome, Run, WRITERS, handled};
use crate::{
    event::{Placed, publish_many},
    world::execute,
};

/// The first argument of the process. A [`Service`] and a [`Run`] follow.
pub(crate) const SERVE: &str = "--serve";
/// The connections that outbox has without a setting.
pub(crate) const DEFAULT_CONNECTIONS: u32 = 14;
const SHARED: u32 = 32;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Service {
    pub(crate) mode: Mode,
    /// The URL of NATS or RabbitMQ.
    pub(crate) broker: Option<String>,
    pub(crate) ordered: bool,

    /// Of the inbox, and of the broker in the database.
    pub(crate) retention: Option<Duration>,
    pub(crate) keep_confirmed: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) enum Mode {
    #[default]
    Inbox,
    /// The handler runs SeaORM's statement in an `AnyTransaction`.
    AnyTransaction,
    /// The handlers of up to [`SHARED`] messages have one `AnyTransaction`.
    Shared,
    /// The handler waits for 50 ms in its transaction.
    Slow,
}

#[handler(consumer = "effects")]
async fn insert(placed: Placed, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    execute(tx, EFFECT).await?;
    handled(placed.number);
    Ok(())
}

#[handler(consumer = "effects")]
async fn insert_in_any(placed: Placed, tx: &AnyTransaction) -> Result<(), HandlerError> {
    execute(tx, EFFECT).await?;
    handled(placed.number);
    Ok(())
}

#[handler(consumer = "effects")]
async fn slow(_: Placed, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    tokio::time::sleep(Duration::from_millis(50)).await;
    Ok(execute(tx, EFFECT).await?)
}

struct Outbox {
    service: Service,
    setup_url: String,
    bus: Bus,
    running: OnceLock<Running>,
}

pub(crate) async fn serve(service: Service, run: Run) -> Outcome {
    let mut store = SeaOrm::builder(pool(&run.url, WRITERS).await?);
    if let Some(retention) = service.retention {
        store = store.message_retention(retention);
    }
    let outbox = Outbox {
        service,
        setup_url: run.setup_url.clone(),
        bus: Bus::new("shop", store.build()?),
        running: OnceLock::new(),
    };
    driver::drive(outbox, &run).await
}

/// A pool with the settings that the peers have.
pub(super) async fn pool(url: &str, connections: u32) -> Outcome<DatabaseConnection> {
    let mut options = ConnectOptions::new(url);
    options
        .max_connections(connections)
        .test_before_acquire(false);
    Ok(sea_orm::Database::connect(options).await?)
}

impl Library for Outbox {
    /// The messages wait in the outbox, so the relay's work is measured, too.
    async fn fill(&self, messages: usize) -> Outcome {
        let db = pool(&self.setup_url, 1).await?;
        publish_many(&Bus::new("shop", db.clone()), messages, 0).await?;
        db.execute_unprepared(ANALYZE).await?;
        Ok(db.close().await?)
    }

    async fn place(&self, planned: u64) -> Outcome {
        let tx = self.bus.begin().await?;
        execute(&tx, ORDER).await?;
        self.bus.publish(&tx, &Placed::new(planned, 0)).await?;
        Ok(tx.commit().await?)
    }

    async fn start(&self, run: &Run) -> Outcome {
        let mut runtime = self.bus.runtime();
        let mut consumer = match self.service.mode {
            Mode::Inbox => handlers![insert],
            Mode::AnyTransaction => handlers![insert_in_any],
            Mode::Shared => handlers![insert_in_any].messages_per_transaction(SHARED),
            Mode::Slow => handlers![slow],
        };
        if self.service.ordered {
            consumer = consumer.ordered();
        }
        if let Some(retention) = self.service.retention {
            runtime = runtime.inbox_retention(retention);
        }
        if let Some(time) = self.service.keep_confirmed {
            runtime = runtime.relay(RelayOptions::default().keep_confirmed(time));
        }
        runtime = match &self.service.broker {
            #[cfg(feature = "rabbitmq")]
            Some(url) if url.starts_with("amqp") => {
                runtime.broker(outbox::RabbitMq::connect(url).await?)
            }
            Some(url) => runtime.broker(JetStream::connect(url).await?),
            None => runtime,
        };
        let running = runtime
            .consumer(consumer.concurrency(run.workers))
            .start()
            .await?;
        self.running.get_or_init(|| running);
        Ok(())
    }
}
