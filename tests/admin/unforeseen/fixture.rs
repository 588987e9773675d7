//! A running service, and an operator who looks at it with `outbox check`.

use std::{
    future::pending,
    io,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use outbox::{
    Bus, Consumer, HandlerError, IntegrationEvent, JetStream, Runtime, State, admin::Advice,
    handler, handlers,
};
use outbox_tests::{
    Database, NatsServer, Postgres, Proxy, TestDatabase, connect, eventually, unique,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, TransactionTrait};
use tokio::{sync::Notify, task::JoinSet};

use crate::{
    admin::command_line::Cli,
    support::shop::{DEADLINE, OrderPlaced, Running, await_count, connect_to, numbers},
};

const TIMEOUT: Duration = Duration::from_secs(100);
pub(super) const PACE: Duration = Duration::from_secs(2);
pub(super) const POOL_SIZE: u32 = 3;
pub(super) const CONSUMER: &[&str] = &["shipping"];

/// The output must have one word of each group.
pub(super) type Cause<'a> = &'a [&'a [&'a str]];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Broker {
    Nats,
    Database,
}

/// The state of the messages during an incident.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Course {
    Stops,
    Lags,
    /// They are late and move. A notice is enough.
    Moves,
    /// Events stay in the outbox, whether or not they are delivered.
    PilesUp,
    MayHeal,
    /// There are none.
    Idles,
}

/// The fault of the handler.
pub(super) enum Fault {
    Hangs,
    IsSlow,
    Panics,
    /// Tells the supervisor to end the service.
    Crashes(Arc<Notify>),
    /// Waits so long for another service, with its transaction open.
    Waits(Duration),
    /// Locks the stock, and then the table `carriers`.
    LocksStockFirst,
    MeetsAnExpiredCertificate,
}

/// As an HTTP client reports it: only the source tells the cause.
#[derive(Debug, thiserror::Error)]
#[error("error sending request for url (https://carrier.example/labels)")]
struct RequestError(#[source] io::Error);

#[derive(Clone)]
pub(super) struct App {
    pub(super) pool: DatabaseConnection,
    fault: Arc<OnceLock<Fault>>,
}

#[handler(consumer = "shipping")]
async fn ship(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    app: State<App>,
) -> Result<(), HandlerError> {
    app.pool.execute_unprepared("SELECT * FROM stock").await?;
    match app.fault.get() {
        None => {}
        Some(Fault::Hangs) => pending().await,
        Some(Fault::IsSlow) => {
            tx.execute_unprepared("SELECT pg_sleep(2)").await?;
        }
        Some(Fault::Panics) => drop(std::env::var("URL_OF_THE_CARRIER").unwrap()),
        Some(Fault::Crashes(supervisor)) => {
            supervisor.notify_one();
            pending::<()>().await;
        }
        Some(Fault::Waits(time)) => tokio::time::sleep(*time).await,
        Some(Fault::LocksStockFirst) => {
            let sql = "SELECT * FROM stock FOR UPDATE; UPDATE carriers SET parcels = parcels + 1";
            tx.execute_unprepared(sql).await?;
        }
        Some(Fault::MeetsAnExpiredCertificate) => {
            let cause = io::Error::other("invalid peer certificate: Expired");
            return Err(HandlerError::unavailable(RequestError(cause)));
        }
    }
    let sql = format!(
        "UPDATE stock SET items = items - 1; INSERT INTO effects VALUES ({})",
        order.number
    );
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

/// A service that has shipped its first order, and an operator who saw that all is well.
pub(super) struct Fixture {
    pub(super) db: TestDatabase,
    pub(super) role: String,
    /// How the service reaches the database.
    pub(super) url: String,
    pub(super) bus: Bus,
    pub(super) app: App,
    pub(super) service: Option<Running>,
    /// Another process of the service, which only publishes.
    pub(super) producer: Bus,
    pub(super) traffic: JoinSet<()>,
    pub(super) nats: Option<(NatsServer, JetStream)>,
    pub(super) firewall: Option<Proxy>,
    pub(super) cli: Cli,
    _postgres: Postgres,
}

impl Fixture {
    pub(super) async fn open(broker: Broker) -> Self {
        Self::open_with(broker, false).await
    }

    pub(super) async fn open_with(broker: Broker, has_firewall: bool) -> Self {
        // Long transactions would delay the tests that wait for a shared server's oldest one.
        let postgres = Postgres::start().await;
        let db = TestDatabase::on(Database::Postgres, postgres.create_database().await).await;
        let role = unique("shop");
        let sql = format!(
            "CREATE ROLE {role} LOGIN PASSWORD 'tulip'; GRANT ALL ON SCHEMA public TO {role}"
        );
        execute(&db.connection, &sql).await;
        let mut url = db.url.replace("postgres@", &format!("{role}:tulip@"));
        let (mut cli, mut nats, mut firewall) = (Cli::new(&db.url), None, None);
        if broker == Broker::Nats {
            let server = NatsServer::start().await;
            let mut url = server.nats().url().to_owned();
            cli = cli.with("NATS_URL", &url);
            if has_firewall {
                url = firewall.insert(Proxy::start(&url).await).through(&url);
            }
            nats = Some((server, connect_to(&url).await));
        } else if has_firewall {
            url = firewall.insert(Proxy::start(&url).await).through(&url);
        }
        let pool = connect(&url, POOL_SIZE).await.unwrap();
        let tables = "CREATE TABLE orders (number BIGINT); CREATE TABLE effects (number BIGINT); \
                      CREATE TABLE stock AS SELECT 1000 AS items";
        execute(&pool, tables).await;
        let bus = Bus::new("shop", pool.clone());
        bus.migrate().await.unwrap();
        let mut fixture = Self {
            producer: Bus::new("shop", db.connect(1).await),
            app: App {
                pool,
                fault: Arc::default(),
            },
            service: None,
            traffic: JoinSet::new(),
            db,
            role,
            url,
            bus,
            nats,
            firewall,
            cli,
            _postgres: postgres,
        };
        fixture.service = Some(fixture.start(fixture.runtime()));
        order(&fixture.producer, 0).await;
        fixture.await_shipped(1).await;
        fixture.await_well().await;
        fixture
    }

    pub(super) async fn await_shipped(&self, count: i64) {
        await_count("the shipments", count, async || self.count("effects").await).await;
    }

    pub(super) async fn await_well(&self) {
        eventually("all is well", DEADLINE, async || {
            tokio::time::sleep(PACE).await;
            let printed = self.cli.run("check").await;
            (printed.code == 0 && !printed.stdout.contains("\n    "))
                .then_some(())
                .ok_or(printed.text())
        })
        .await;
    }

    pub(super) fn runtime(&self) -> Runtime {
        let runtime = self.bus.runtime().state(self.app.clone());
        runtime.consumer(handlers![ship])
    }

    pub(super) fn start(&self, runtime: Runtime) -> Running {
        match &self.nats {
            Some((_, nats)) => Running::start(runtime.broker(nats.clone())),
            None => Running::start(runtime),
        }
    }

    /// A process of the service with another handler.
    pub(super) fn release(&self, consumer: Consumer) -> Runtime {
        let bus = Bus::new("shop", self.app.pool.clone());
        bus.runtime().state(self.app.clone()).consumer(consumer)
    }

    /// Replaces the running process while nobody orders.
    pub(super) async fn deploy(&mut self, runtime: Runtime) {
        self.service.take().unwrap().stop().await;
        self.service = Some(self.start(runtime));
        self.await_well().await;
    }

    pub(super) fn break_handler(&self, fault: Fault) {
        assert!(self.app.fault.set(fault).is_ok());
    }

    /// Ends the sessions of the service's role, except those of the application `reports`.
    pub(super) async fn disconnect(&self) {
        let sql = format!(
            "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity \
             WHERE usename = '{}' AND application_name <> 'reports'",
            self.role
        );
        execute(&self.db.connection, &sql).await;
    }

    pub(super) async fn count(&self, from: &str) -> i64 {
        let sql = format!("SELECT COUNT(*) AS number FROM {from}");
        numbers(&self.db.connection, &sql).await[0]
    }

    /// An open transaction of somebody's psql, and its process id.
    pub(super) async fn psql(&self) -> (DatabaseTransaction, String) {
        let tx = self.db.connection.begin().await.unwrap();
        execute(&tx, "SET LOCAL application_name = 'psql-of-bob'").await;
        let sql = "SELECT pid::bigint AS number FROM pg_stat_activity WHERE datname = current_database() \
             AND application_name = 'psql-of-bob'";
        (tx, numbers(&self.db.connection, sql).await[0].to_string())
    }

    pub(super) async fn await_blocked_session(&self) {
        let blocked =
            "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        eventually("a blocked session", DEADLINE, async || {
            self.count(blocked).await > 0
        })
        .await;
    }

    /// Customers go on ordering.
    pub(super) async fn keep_ordering(&mut self) {
        order(&self.producer, 1).await;
        let producer = self.producer.clone();
        self.traffic.spawn(async move {
            for number in 2..i64::MAX {
                tokio::time::sleep(PACE).await;
                order(&producer, number).await;
            }
        });
    }

    pub(super) async fn expect(&self, cause: Cause<'_>) {
        self.watch(cause, Course::Stops).await;
    }

    /// Looks until the cause is named, and three times more.
    pub(super) async fn watch(&self, cause: Cause<'_>, course: Course) {
        let (start, mut last, mut looks_since_named) = (Instant::now(), String::new(), 0);
        while looks_since_named <= 3 {
            let began = start.elapsed();
            assert!(
                looks_since_named > 0 || began < TIMEOUT,
                "not named: {cause:?}\n{last}"
            );
            let printed = self.cli.run("check").await;
            let (orders, shipped) = (self.count("orders").await, self.count("effects").await);
            // Not stderr, whose heading always has the words "database" and "broker".
            let text = printed.stdout.to_lowercase();
            let has_one = |words: &&[&str]| words.iter().any(|word| text.contains(word));
            let is_named =
                (printed.code != 0 || course == Course::Moves) && cause.iter().all(has_one);
            println!(
                "@ {began:.0?} to {:.0?}: exit {}, named {is_named}, {shipped} of {orders} shipped",
                start.elapsed(),
                printed.code
            );
            if last != printed.text() {
                last = printed.text();
                println!("{last}");
            }
            match course {
                Course::Stops => assert!(shipped == 1 && orders > 1, "no incident"),
                Course::Lags | Course::Moves => assert!(shipped < orders, "no incident"),
                Course::PilesUp => assert!(self.count("outbox_event").await > 0, "no incident"),
                Course::MayHeal if orders > 3 && shipped == orders => return println!("healed"),
                // The problem can end before the backlog is shipped.
                Course::MayHeal if printed.code == 0 => looks_since_named = 0,
                Course::MayHeal | Course::Idles => {}
            }
            assert!(
                looks_since_named == 0 || printed.code != 0 || is_named,
                "well again"
            );
            looks_since_named += u32::from(is_named || looks_since_named > 0);
            tokio::time::sleep(PACE).await;
        }
    }

    pub(super) async fn publish<E: IntegrationEvent>(&self, events: &[E]) {
        let tx = self.producer.begin().await.unwrap();
        self.producer.publish_all(&tx, events).await.unwrap();
        tx.commit().await.unwrap();
    }

    /// Returns the advice that the notice with `text` gets when it becomes an error, which takes ten minutes or more.
    pub(super) async fn advice_as_error(&self, text: &str) -> String {
        let mut admin = self.producer.admin();
        if let Some((_, nats)) = &self.nats {
            admin = admin.broker(nats.clone());
        }
        let notice = eventually(text, DEADLINE, async || {
            let mut problems = admin.overview().await.problems.into_iter();
            problems.find(|problem| problem.to_string().contains(text))
        })
        .await;
        Advice::of(&notice.notice_if(false)).text
    }

    /// Looks until the output has `text`. No look may fail.
    pub(super) async fn expect_notice(&self, text: &str) {
        eventually(text, TIMEOUT, async || {
            tokio::time::sleep(PACE / 2).await;
            let printed = self.cli.run("check").await;
            assert_eq!(printed.code, 0, "{}", printed.text());
            printed.stdout.contains(text)
        })
        .await;
    }
}

pub(super) async fn execute(db: &impl ConnectionTrait, sql: &str) {
    db.execute_unprepared(sql).await.expect(sql);
}

pub(super) async fn record_shipment(tx: &DatabaseTransaction, number: i64) -> Result<(), DbErr> {
    let sql = format!("INSERT INTO effects VALUES ({number})");
    tx.execute_unprepared(&sql).await.map(drop)
}

pub(super) async fn order(bus: &Bus, number: i64) {
    let tx = bus.begin().await.unwrap();
    execute(&tx, &format!("INSERT INTO orders VALUES ({number})")).await;
    let customer = None;
    let event = OrderPlaced { number, customer };
    bus.publish(&tx, &event).await.unwrap();
    tx.commit().await.unwrap();
}
