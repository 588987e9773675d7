//! A service with a consumer `mails`, whose effects are rows in the table `mails`.

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use outbox::{
    Bus, Consumer, Context, HandlerError, IntegrationEvent, JetStream, Running, Runtime, SeaOrm,
    StreamSpec,
    admin::{Action, Admin},
    error::RuntimeError,
    handler,
    health::ConsumerState,
};
use outbox_tests::{Database, NatsServer, TestDatabase, chain, eventually};
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, Statement};
use serde::{Deserialize, Serialize};

pub(super) const SOON: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = customer)]
pub(super) struct OrderPlaced {
    pub(super) number: i64,
    customer: String,
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.invoices.sent")]
pub(super) struct InvoiceSent {
    pub(super) number: i64,
}

#[handler(consumer = "mails")]
pub(super) async fn confirm(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    mail(order.number, tx, &cx).await
}

#[handler(consumer = "mails")]
pub(super) async fn remind(
    invoice: InvoiceSent,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    mail(invoice.number, tx, &cx).await
}

/// Rejects the message while the table `closed` has a row.
pub(super) async fn mail(
    number: i64,
    tx: &DatabaseTransaction,
    cx: &Context,
) -> Result<(), HandlerError> {
    if count(tx, "closed").await > 0 {
        return Err(HandlerError::reject("the post office is closed"));
    }
    let key = cx.idempotency_key();
    let (owner, _) = key.split_once(':').unwrap();
    let sql = format!(
        "INSERT INTO mails (owner, number, mail_key, arrival) \
         SELECT '{owner}', {number}, '{key}', {}",
        count(tx, &format!("mails WHERE owner = '{owner}'")).await
    );
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

/// A database with the tables of outbox and of the handlers.
pub(super) async fn database(kind: Database) -> TestDatabase {
    prepare(kind.fresh().await).await
}

pub(super) async fn prepare(db: TestDatabase) -> TestDatabase {
    for sql in [
        "CREATE TABLE mails (owner VARCHAR(80) NOT NULL, number BIGINT NOT NULL, \
         mail_key VARCHAR(200) NOT NULL, arrival BIGINT NOT NULL)",
        "CREATE TABLE closed (number BIGINT)",
    ] {
        execute(&db.connection, sql).await;
    }
    SeaOrm::new(db.connection.clone()).migrate().await.unwrap();
    db
}

pub(super) async fn jetstream(nats: &NatsServer, namespace: Option<&str>) -> JetStream {
    let mut builder = JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.>"]));
    if let Some(namespace) = namespace {
        builder = builder.namespace(namespace);
    }
    builder.connect(nats.nats().url()).await.unwrap()
}

pub(super) async fn execute(db: &impl ConnectionTrait, sql: &str) {
    db.execute_unprepared(sql).await.expect(sql);
}

/// The first column of a query.
pub(super) async fn column<T: sea_orm::TryGetable>(db: &impl ConnectionTrait, sql: &str) -> Vec<T> {
    let statement = Statement::from_string(db.get_database_backend(), sql);
    let rows = db.query_all_raw(statement).await.expect(sql);
    let values = rows.iter().map(|row| row.try_get_by_index(0).expect(sql));
    values.collect()
}

pub(super) async fn count(db: &impl ConnectionTrait, from: &str) -> i64 {
    column(db, &format!("SELECT COUNT(*) FROM {from}")).await[0]
}

/// A service in one database.
pub(super) struct Service {
    pub(super) bus: Bus,
    pub(super) db: DatabaseConnection,
    /// Without it, the database is the broker.
    pub(super) nats: Option<JetStream>,
    pub(super) outside: Outside,
}

/// Another system, which records each call that handlers make to it.
#[derive(Clone, Default)]
pub(super) struct Outside(Arc<Mutex<Vec<String>>>);

impl Outside {
    /// Returns how often this call was made before.
    pub(super) fn call(&self, call: impl Into<String>) -> usize {
        let call = call.into();
        let mut calls = self.0.lock();
        let earlier = calls.iter().filter(|other| **other == call).count();
        calls.push(call);
        earlier
    }

    pub(super) fn calls(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    pub(super) async fn await_calls(&self, count: usize) -> Vec<String> {
        let has_calls = async || {
            Some(self.calls())
                .filter(|calls| calls.len() >= count)
                .ok_or(format!("{:?}", self.calls()))
        };
        eventually("the calls", SOON, has_calls).await
    }
}

impl Service {
    pub(super) async fn new(name: &str, db: &TestDatabase, nats: Option<&JetStream>) -> Self {
        let db = db.connect(5).await;
        Self {
            bus: Bus::new(name, db.clone()),
            db,
            nats: nats.cloned(),
            outside: Outside::default(),
        }
    }

    pub(super) async fn try_start(
        &self,
        consumers: impl IntoIterator<Item = Consumer>,
    ) -> Result<Running, RuntimeError> {
        self.try_run(self.runtime(consumers)).await
    }

    /// Returns a runtime with the service's broker and its [`Outside`].
    pub(super) fn runtime(&self, consumers: impl IntoIterator<Item = Consumer>) -> Runtime {
        let runtime = self.bus.runtime().state(self.outside.clone());
        let runtime = consumers.into_iter().fold(runtime, Runtime::consumer);
        match &self.nats {
            Some(nats) => runtime.broker(nats.clone()),
            None => runtime,
        }
    }

    pub(super) fn admin(&self) -> Admin {
        match &self.nats {
            Some(nats) => self.bus.admin().broker(nats.clone()),
            None => self.bus.admin(),
        }
    }

    pub(super) async fn operate(&self, action: Action) {
        let done = self.admin().run(action, "ann", "a test").await;
        done.unwrap_or_else(|error| panic!("{}", chain(&error)));
    }

    /// Waits until the dead letters have these reasons, in any order.
    pub(super) async fn await_letters(&self, expected: &[&str]) {
        eventually("the dead letters", SOON, async || {
            let select = "SELECT reason FROM outbox_dead_letter WHERE state IN ('dead', 'replaying') ORDER BY reason";
            let reasons: Vec<String> = column(&self.db, select).await;
            (reasons == expected).then_some(()).ok_or(format!("{reasons:?}"))
        })
        .await;
    }

    /// Waits until the outbox is empty, and the consumer has settled each message.
    pub(super) async fn await_drained(&self, consumer: &str) {
        let admin = self.admin();
        eventually("an empty backlog", SOON, async || {
            let unsent = count(&self.db, "outbox_event").await;
            let overview = admin.overview().await;
            let progress = overview
                .consumer(consumer)
                .and_then(|it| it.progress.as_ref());
            let left = (unsent, progress.map(|it| it.pending + it.ack_pending));
            (left == (0, Some(0)))
                .then_some(())
                .ok_or(format!("{left:?}"))
        })
        .await;
    }

    pub(super) async fn try_run(&self, runtime: Runtime) -> Result<Running, RuntimeError> {
        let running = runtime.start().await?;
        // On a busy machine, `start` returns before its checks have ended.
        let health = running.health();
        let started = async {
            let is_up = async || {
                let report = health.report();
                let mut consumers = report.consumers.iter();
                report.ready && consumers.all(|it| it.paused || it.state == ConsumerState::Running)
            };
            eventually("the consumers run", SOON, is_up).await;
        };
        tokio::select! {
            () = started => Ok(running),
            () = running.stopping() => Err(running.stop().await.unwrap_err()),
        }
    }

    pub(super) async fn start(&self, consumer: Consumer) -> Running {
        let started = self.try_start([consumer]).await;
        started.unwrap_or_else(|error| panic!("{}", chain(&error)))
    }

    /// The error of a start that must fail.
    pub(super) async fn refusal(&self, consumer: Consumer) -> RuntimeError {
        self.try_start([consumer])
            .await
            .expect_err("the start is refused")
    }

    /// Publishes orders of one customer.
    pub(super) async fn place(&self, numbers: Range<i64>) {
        let order = |number| OrderPlaced {
            number,
            customer: self.bus.service().to_owned(),
        };
        self.publish(&numbers.map(order).collect::<Vec<_>>()).await;
    }

    pub(super) async fn publish(&self, events: &[impl IntegrationEvent]) {
        let tx = self.bus.begin().await.unwrap();
        self.bus.publish_all(&tx, events).await.unwrap();
        tx.commit().await.unwrap();
    }

    /// The numbers that a consumer of this service has mailed, in the order of the effects.
    pub(super) async fn mailed_by(&self, consumer: &str) -> Vec<i64> {
        let owner = format!("{}.{consumer}", self.bus.service());
        let sql = format!("SELECT number FROM mails WHERE owner = '{owner}' ORDER BY arrival");
        column(&self.db, &sql).await
    }

    /// Waits until the consumer `mails` has exactly one effect for each of these numbers, and no other.
    pub(super) async fn await_mails(&self, numbers: impl IntoIterator<Item = i64>) {
        self.await_mails_of("mails", numbers).await;
    }

    pub(super) async fn await_mails_of(
        &self,
        consumer: &str,
        numbers: impl IntoIterator<Item = i64>,
    ) {
        let expected = Vec::from_iter(BTreeSet::from_iter(numbers));
        let what = format!("the mails of {}.{consumer}", self.bus.service());
        eventually(&what, SOON, async || {
            let mut mailed = self.mailed_by(consumer).await;
            mailed.sort_unstable();
            (mailed == expected)
                .then_some(())
                .ok_or(format!("{mailed:?}"))
        })
        .await;
    }
}

/// The servers that two services share.
#[derive(Debug, Clone, Copy)]
pub(super) enum Sharing {
    /// Each has its own database.
    Nats,
    NatsAndDatabase,
    /// The database is their broker.
    Database,
}

/// The services `shop` and `depot`.
pub(super) struct Pair {
    pub(super) shop: Service,
    pub(super) depot: Service,
    _servers: (TestDatabase, Option<TestDatabase>, Option<NatsServer>),
}

impl Pair {
    pub(super) async fn new(kind: Database, sharing: Sharing) -> Self {
        let first = database(kind).await;
        let (mut second, mut server, mut nats) = (None, None, None);
        if matches!(sharing, Sharing::Nats) {
            second = Some(database(kind).await);
        }
        if !matches!(sharing, Sharing::Database) {
            nats = Some(jetstream(server.insert(NatsServer::start().await), None).await);
        }
        Self {
            shop: Service::new("shop", &first, nats.as_ref()).await,
            depot: Service::new("depot", second.as_ref().unwrap_or(&first), nats.as_ref()).await,
            _servers: (first, second, server),
        }
    }

    pub(super) fn with_clock(mut self, clock: &outbox::store::ManualClock) -> Self {
        for service in [&mut self.shop, &mut self.depot] {
            let store = SeaOrm::builder(service.db.clone())
                .clock(outbox::store::Clock::Manual(clock.clone()))
                .build()
                .unwrap();
            service.bus = Bus::new(service.bus.service(), store);
        }
        self
    }

    /// Waits until JetStream no longer drops the copies of the messages that it has.
    pub(super) async fn forget_duplicates(&self) {
        let Some(server) = &self._servers.2 else {
            return;
        };
        let context = server.nats().jetstream().await;
        let mut config = context
            .get_stream("SHOP")
            .await
            .unwrap()
            .cached_info()
            .config
            .clone();
        config.duplicate_window = Duration::from_millis(100);
        context.update_stream(config).await.unwrap();
        let publish = async || {
            let mut headers = async_nats::HeaderMap::new();
            headers.insert(
                async_nats::header::NATS_MESSAGE_ID,
                "probe".parse::<async_nats::HeaderValue>().unwrap(),
            );
            context
                .publish_with_headers("shop.probes", headers, "".into())
                .await
                .unwrap()
                .await
                .unwrap()
        };
        publish().await;
        eventually("the end of the window", SOON, async || {
            !publish().await.duplicate
        })
        .await;
    }
}

/// Stops gracefully, so that no handler runs afterwards.
pub(super) async fn stop(runtimes: impl IntoIterator<Item = Running>) {
    for running in runtimes {
        running.stop().await.unwrap();
    }
}

/// Makes tests of `async fn name(kind: Database, sharing: Sharing)`: with NATS on PostgreSQL, and with the broker in each of
/// these databases.
macro_rules! test_sharing {
    ($name:ident: $($kind:ident),+) => {
        mod $name {
            use outbox_tests::{Database, test_on};

            use crate::services::support::Sharing;

            async fn two_databases_on_nats(kind: Database) {
                super::$name(kind, Sharing::Nats).await;
            }

            async fn one_database_on_nats(kind: Database) {
                super::$name(kind, Sharing::NatsAndDatabase).await;
            }

            async fn one_database(kind: Database) {
                super::$name(kind, Sharing::Database).await;
            }

            test_on!(two_databases_on_nats: postgres);
            test_on!(one_database_on_nats: postgres);
            test_on!(one_database: $($kind),+);
        }
    };
}

pub(super) use test_sharing;

/// Makes tests of `async fn name(kind: Database, sharing: Sharing)` for services in one database: on JetStream and on the
/// broker in the database, each with these databases.
macro_rules! test_brokers {
    ($name:ident: $($kind:ident),+) => {
        mod $name {
            use outbox_tests::{Database, test_on};

            use crate::services::support::Sharing;

            async fn jetstream(kind: Database) {
                super::$name(kind, Sharing::NatsAndDatabase).await;
            }

            async fn database(kind: Database) {
                super::$name(kind, Sharing::Database).await;
            }

            test_on!(jetstream: $($kind),+);
            test_on!(database: $($kind),+);
        }
    };
}

pub(super) use test_brokers;
