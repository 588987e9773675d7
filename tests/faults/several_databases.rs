//! Three databases divide the tenants of one service, as `docs/production/scaling.md` describes. They share a NATS cluster.

use std::{env, time::Duration};

use outbox::{BoxError, Bus, Context, IntegrationEvent, JetStream, StreamSpec, handler, handlers};
use outbox_tests::{Child, Database, NatsServer, TestDatabase, connect, eventually, nats_cluster};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use crate::support::shop::numbers;

const DATABASES: i64 = 3;
const TENANTS: i64 = 6;
/// Per tenant and round.
const ORDERS: i64 = 12;
const DEADLINE: Duration = Duration::from_mins(3);
/// In a child process: the number of its database, that database's URL, and the URLs of NATS.
const SETTINGS: &str = "SHARD_SETTINGS";

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.placed", key = tenant)]
struct Placed {
    tenant: i64,
    number: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.billed", key = tenant)]
struct Billed {
    tenant: i64,
    number: i64,
}

async fn record(
    tx: &DatabaseTransaction,
    kind: &str,
    tenant: i64,
    number: i64,
) -> Result<(), BoxError> {
    tx.execute_unprepared(&format!(
        "INSERT INTO effects (kind, tenant, number) VALUES ('{kind}', {tenant}, {number})"
    ))
    .await?;
    Ok(())
}

/// Bills the next tenant, whose data is in another database.
#[handler(consumer = "orders")]
async fn place(
    Placed { tenant, number }: Placed,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), BoxError> {
    cx.publish(
        tx,
        &Billed {
            tenant: (tenant + 1) % TENANTS,
            number,
        },
    )
    .await?;
    record(tx, "order", tenant, number).await
}

#[handler(consumer = "bills")]
async fn bill(billed: Billed, tx: &DatabaseTransaction) -> Result<(), BoxError> {
    record(tx, "bill", billed.tenant, billed.number).await
}

#[handler(consumer = "mails")]
async fn mail(billed: Billed, tx: &DatabaseTransaction) -> Result<(), BoxError> {
    record(tx, "mail", billed.tenant, billed.number).await
}

fn tenants(database: i64) -> impl Iterator<Item = i64> {
    (0..TENANTS).filter(move |tenant| tenant % DATABASES == database)
}

#[rustfmt::skip]
mod page {
    use outbox::{BoxError, Bus, Consumer, JetStream, Running};
    use sea_orm::DatabaseConnection;

    /// `name`, such as "shop-1", and `tenants` come from the configuration.
    pub(super) async fn start(name: &str, tenants: &[String], db: DatabaseConnection, broker: JetStream, consumers: Vec<Consumer>) -> Result<Running, BoxError> {
        let mut runtime = Bus::new(name, db).runtime().broker(broker);
        for consumer in consumers {
            runtime = runtime.consumer(consumer.subjects(tenants.iter().map(|tenant| format!("shop.{tenant}.>"))));
        }
        Ok(runtime.start().await?)
    }
}

async fn serve(settings: &str) {
    let (database, url, nats): (i64, String, String) = serde_json::from_str(settings).unwrap();
    let broker = JetStream::builder()
        .stream(StreamSpec::new("SHOP", ["shop.>"]).replicas(3))
        .dead_letter_replicas(3);
    let (db, broker) = (
        connect(&url, 2).await.unwrap(),
        broker.connect(&nats).await.unwrap(),
    );
    let mut consumers = [
        handlers![place].ordered(),
        handlers![bill].ordered(),
        handlers![mail],
    ];
    if env::var(outbox_tests::PERIODS).as_deref() == Ok("short") {
        consumers = consumers.map(|consumer| consumer.ack_wait(Duration::from_secs(3)));
    }
    let tenants = Vec::from_iter(tenants(database).map(|tenant| tenant.to_string()));
    let _running = page::start(
        &format!("shop-{database}"),
        &tenants,
        db,
        broker,
        consumers.into(),
    )
    .await
    .unwrap();
    std::future::pending().await
}

struct Shard {
    number: i64,
    db: TestDatabase,
    bus: Bus,
    settings: String,
    process: Child,
}

fn spawn(settings: &str) -> Child {
    let test = std::thread::current();
    Child::spawn(
        env::current_exe().unwrap(),
        &[test.name().unwrap(), "--exact", "--nocapture"],
        &[(SETTINGS, settings)],
    )
}

impl Shard {
    async fn start(number: i64, servers: &[NatsServer]) -> Self {
        let db = Database::Postgres.fresh().await;
        let bus = Bus::new(format!("shop-{number}"), db.connection.clone());
        bus.migrate().await.unwrap();
        let table = "CREATE TABLE effects (id BIGSERIAL, kind TEXT, tenant BIGINT, number BIGINT)";
        db.connection.execute_unprepared(table).await.unwrap();
        let nats = Vec::from_iter(servers.iter().map(|server| server.nats().url())).join(",");
        let settings = serde_json::to_string(&(number, &db.url, nats)).unwrap();
        Self {
            process: spawn(&settings),
            number,
            db,
            bus,
            settings,
        }
    }

    /// Publishes orders for the tenants of the next database.
    async fn publish(&self, round: i64) {
        let tx = self.bus.begin().await.unwrap();
        for tenant in tenants((self.number + 1) % DATABASES) {
            let orders =
                (round * ORDERS..(round + 1) * ORDERS).map(|number| Placed { tenant, number });
            self.bus
                .publish_all(&tx, &Vec::from_iter(orders))
                .await
                .unwrap();
        }
        tx.commit().await.unwrap();
    }

    async fn count(&self, from: &str) -> i64 {
        numbers(
            &self.db.connection,
            &format!("SELECT COUNT(*) AS number FROM {from}"),
        )
        .await[0]
    }

    async fn until(&self, from: &str, condition: impl Fn(i64) -> bool) {
        eventually(
            &format!("{from} in database {}", self.number),
            DEADLINE,
            async || {
                assert!(!self.process.has_exited(), "{}", self.process.printed());
                let rows = self.count(from).await;
                condition(rows)
                    .then_some(())
                    .ok_or_else(|| format!("{rows} rows; {}", self.process.printed()))
            },
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_database_handles_its_tenants_once_and_in_order() {
    if let Ok(settings) = env::var(SETTINGS) {
        return serve(&settings).await;
    }
    let (servers, mut shards) = (nats_cluster().await, Vec::new());
    for number in 0..DATABASES {
        shards.push(Shard::start(number, &servers).await);
    }
    for (round, server) in (0..).zip(&servers) {
        for shard in &shards {
            shard.publish(round).await;
        }
        // A process and a server die in the middle of the round.
        let shard = &mut shards[round as usize];
        shard
            .until(
                &format!(
                    "effects WHERE kind = 'order' AND number >= {}",
                    round * ORDERS
                ),
                |rows| rows > 0,
            )
            .await;
        shard.process.kill();
        server.kill();
        shard.process = spawn(&shard.settings);
        let last = format!(
            "effects WHERE kind = 'order' AND number = {}",
            (round + 1) * ORDERS - 1
        );
        shard.until(&last, |rows| rows > 0).await;
        server.restart().await;
    }

    let orders = Vec::from_iter(0..DATABASES * ORDERS);
    let kinds = [("order", "id"), ("bill", "id"), ("mail", "number")];
    let effects = (orders.len() * kinds.len()) as i64 * TENANTS / DATABASES;
    for shard in &shards {
        shard.until("effects", |rows| rows >= effects).await;
        shard.until("outbox_event", |rows| rows == 0).await;
    }
    for shard in &shards {
        shard.until("outbox_queue_message", |rows| rows == 0).await;
        for tenant in tenants(shard.number) {
            for (kind, order) in kinds {
                let sql = format!(
                    "SELECT number FROM effects WHERE kind = '{kind}' AND tenant = {tenant} ORDER BY {order}"
                );
                assert_eq!(
                    numbers(&shard.db.connection, &sql).await,
                    orders,
                    "{kind}s of tenant {tenant}"
                );
            }
        }
        for (table, rows) in [
            ("effects", effects),
            ("outbox_inbox", effects),
            ("outbox_dead_letter", 0),
        ] {
            assert_eq!(
                shard.count(table).await,
                rows,
                "{table} in database {}",
                shard.number
            );
        }
    }
}
