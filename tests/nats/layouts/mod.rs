//! Leaf nodes, domains, clusters with TLS, shared accounts and slow links.

mod accounts;
mod domains;
mod links;
mod rights;
mod tls;

use std::ops::Range;

use outbox::{Bus, Consumer, JetStream, Running, error::RuntimeError, health::Health};
use outbox_tests::{Database, NatsSystem, TestDatabase, eventually};

use crate::{
    admin::command_line::Cli,
    guide::procedures::{order, with_effects},
    support::shop::{DEADLINE, Script, numbers},
};

/// An installation of the service `shop`, with its own database.
struct Site {
    db: TestDatabase,
    bus: Bus,
}

impl Site {
    async fn open() -> Self {
        let db = with_effects(Database::Sqlite).await;
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.unwrap();
        Self { db, bus }
    }

    async fn start(
        &self,
        broker: JetStream,
        script: Script,
        consumer: Consumer,
    ) -> Result<Running, RuntimeError> {
        let runtime = self.bus.runtime().broker(broker).state(script);
        runtime.consumer(consumer).start().await
    }

    async fn order(&self, numbers: Range<i64>) {
        order(&self.bus, numbers).await;
    }

    /// Waits until each of `expected` has one effect. Other numbers do not count.
    async fn await_effects(&self, expected: Range<i64>) {
        let Range { start, end } = expected;
        let sql = format!(
            "SELECT number FROM effects WHERE number >= {start} AND number < {end} ORDER BY number"
        );
        eventually("the effects", DEADLINE, async || {
            let found = numbers(&self.db.connection, &sql).await;
            found
                .iter()
                .copied()
                .eq(start..end)
                .then_some(())
                .ok_or(format!("{found:?}"))
        })
        .await;
    }

    fn cli(&self) -> Cli {
        Cli::new(&self.db.url)
    }
}

/// Connects with the stream `SHOP`.
async fn connect(system: &NatsSystem) -> JetStream {
    let builder = system.builder().stream(system.stream("SHOP", "shop.>"));
    builder.connect(system.url()).await.unwrap()
}

async fn await_problem(health: &Health, text: &str) {
    eventually(text, DEADLINE, async || {
        let report = format!("{:?}", health.report());
        report.contains(text).then_some(()).ok_or(report)
    })
    .await;
}
