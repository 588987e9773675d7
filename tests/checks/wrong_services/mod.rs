//! Services with one mistake each, and their corrected twins.
//!
//! Each case is a test as a user would write it. It must fail in each run with the mistake, and pass in each run without it.

mod commits;
mod crashes;
mod order;
mod repeats;
mod time;

use std::sync::{Arc, Mutex};

use outbox::{BoxError, Bus, Consumer, IntegrationEvent, Running, testing::Test};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, DbBackend, DbErr, Statement};
use serde::{Deserialize, Serialize};

/// Whether the user's assertion holds. An error is a fault of the case, and never counts as a found mistake.
type Verdict = Result<bool, BoxError>;

/// Makes a test of each `async fn(Service) -> Verdict`.
macro_rules! cases {
    ($($case:ident),* $(,)?) => {
        mod is_caught {$(
            #[tokio::test]
            async fn $case() {
                super::super::assert_caught(super::$case).await;
            }
        )*}
    };
}
use cases;

async fn assert_caught(case: impl AsyncFn(Service) -> Verdict) {
    for is_wrong in [true, false] {
        let passes = Box::pin(case(Service::new(is_wrong).await)).await.unwrap();
        assert_eq!(passes, !is_wrong, "with the mistake: {is_wrong}");
    }
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = customer)]
struct Placed {
    order: i64,
    customer: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.paid", key = customer)]
struct Paid {
    order: i64,
    customer: i64,
}

const fn placed(order: i64) -> Placed {
    Placed { order, customer: 1 }
}

const fn paid(order: i64) -> Paid {
    Paid { order, customer: 1 }
}

const TABLES: &str = "CREATE TABLE orders (id INTEGER PRIMARY KEY, status INTEGER NOT NULL DEFAULT 0); \
                      CREATE TABLE ledger (number INTEGER NOT NULL, key TEXT UNIQUE)";

/// Another system, such as a payment provider. It ignores a call whose idempotency key it knows.
#[derive(Clone, Default)]
struct Provider(Arc<Mutex<Vec<Call>>>);

type Call = (i64, Option<String>);

impl Provider {
    fn call(&self, order: i64, key: Option<String>) {
        let mut calls = self.0.lock().unwrap();
        if key.is_none() || calls.iter().all(|(_, known)| *known != key) {
            calls.push((order, key));
        }
    }

    fn orders(&self) -> Vec<i64> {
        let mut orders: Vec<_> = self.0.lock().unwrap().iter().map(|it| it.0).collect();
        orders.sort_unstable();
        orders
    }
}

/// A service under test. It is also the state of its handlers.
#[derive(Clone)]
struct Service {
    is_wrong: bool,
    test: Test,
    db: DatabaseConnection,
    provider: Provider,
}

impl Service {
    async fn new(is_wrong: bool) -> Self {
        let db = Database::connect("sqlite::memory:").await.unwrap();
        db.execute_unprepared(TABLES).await.unwrap();
        Self {
            is_wrong,
            test: Test::new(db.clone()).await.unwrap(),
            db,
            provider: Provider::default(),
        }
    }

    fn bus(&self) -> &Bus {
        self.test.bus()
    }

    /// The first value in the wrong service, and the second one in its twin.
    fn either<T>(&self, wrong: T, right: T) -> T {
        if self.is_wrong { wrong } else { right }
    }

    async fn start(&self, consumer: Consumer) -> Result<Running, BoxError> {
        let runtime = self.bus().runtime().state(self.clone()).consumer(consumer);
        Ok(Box::pin(runtime.start()).await?)
    }

    async fn publish<E: IntegrationEvent>(&self, events: &[E]) -> Result<(), BoxError> {
        let tx = self.bus().begin().await?;
        self.bus().publish_all(&tx, events).await?;
        Ok(tx.commit().await?)
    }

    async fn finish(&self, running: Running) -> Result<(), BoxError> {
        self.test.settle().await?;
        running.stop().await?;
        Ok(())
    }

    async fn numbers(&self, sql: &str) -> Result<Vec<i64>, DbErr> {
        numbers(&self.db, sql).await
    }
}

async fn numbers(db: &impl ConnectionTrait, sql: &str) -> Result<Vec<i64>, DbErr> {
    let rows = db
        .query_all_raw(Statement::from_string(DbBackend::Sqlite, sql))
        .await?;
    rows.iter().map(|row| row.try_get_by_index(0)).collect()
}

/// Returns the number of changed rows.
async fn run(db: &impl ConnectionTrait, sql: String) -> Result<u64, DbErr> {
    Ok(db.execute_unprepared(&sql).await?.rows_affected())
}
