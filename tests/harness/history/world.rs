//! The servers and processes of one history.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use outbox::{Bus, JetStream, SeaOrm, admin::Admin};
use outbox_core::BoxError;
use parking_lot::Mutex;
use sea_orm::ConnectionTrait;

use super::{
    build::Build,
    failover,
    jobs::{self, Excuses, JOURNAL, Journal},
    node::{DEFAULTS, ORDERS, PACE, SEED, SUBSCRIBED, reports_stream},
    notes,
    operator::{Action, Operator, Rejected},
    sagas,
    service::Service,
    shop::{OF_THREE_SERVICES, create_tables},
};
use crate::{
    Child, Database, NatsServer, PgBouncer, Postgres, Proxy, RabbitMqServer, TestDatabase, WorkDir,
};

/// A connection limit that no node reaches. MySQL only counts the connections of a user that has a limit.
pub(super) const NO_LIMIT: u32 = 1000;

/// The broker of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// Events stay in the database.
    Database,
    /// JetStream.
    Nats,
    /// RabbitMQ. The nodes need the feature `rabbitmq`.
    RabbitMq,
}

/// The settings of one history.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The program of a node.
    pub program: PathBuf,
    /// Seed of the plan and of the faults.
    pub seed: u64,
    /// Processes of each service that place orders, one per slot.
    pub slots: i64,
    /// Orders a slot; no end without.
    pub orders: Option<i64>,
    /// Milliseconds between two orders of a slot.
    pub pace: u64,
    /// The broker that events go through.
    pub transport: Transport,
    /// Whether three services run with the default settings. Otherwise one service runs with short time-outs.
    ///
    /// Two of the three share the world's database. The third has a PostgreSQL database behind PgBouncer. With a broker,
    /// each service gets the events of all. Otherwise each gets the events of its database.
    pub three_services: bool,
}

/// A shop on separate servers.
#[derive(Debug)]
pub struct World {
    /// The settings.
    pub settings: Settings,
    /// The database.
    pub db: TestDatabase,
    /// The way to the database; none for a file.
    pub to_database: Option<Proxy>,
    /// The server and the way to it, with [`Transport::Nats`].
    pub nats: Option<(NatsServer, Proxy)>,
    /// The same with [`Transport::RabbitMq`].
    pub(super) rabbitmq: Option<(RabbitMqServer, Proxy)>,
    pub(super) branch: Option<Branch>,
    /// The buses of the operators, in the order of the services.
    buses: Vec<Bus>,
    pub(super) journal: Journal,
    /// They are kept for all storms, as the journal is.
    pub(super) excuses: Mutex<Excuses>,
    _journal_dir: WorkDir,
}

/// The database of the third service.
#[derive(Debug)]
pub(super) struct Branch {
    /// Without the pooler.
    db: TestDatabase,
    /// The URL of the database at the pooler.
    pooled: String,
    to_pooler: Proxy,
    pub(super) pooler: PgBouncer,
    _server: Postgres,
}

impl Branch {
    async fn open() -> Self {
        let server = Postgres::start().await;
        let pooler = PgBouncer::start(server.port()).await;
        let url = server.create_database().await;
        let name = url.rsplit('/').next().unwrap_or_default();
        let pooled = pooler.server().database_url(name);
        let db = TestDatabase::on(Database::Postgres, url).await;
        prepare(&db).await;
        Self {
            db,
            to_pooler: Proxy::start(&pooled).await,
            pooled,
            pooler,
            _server: server,
        }
    }
}

async fn prepare(db: &TestDatabase) {
    create_tables(&db.connection)
        .await
        .expect("create the shop's tables");
    SeaOrm::new(db.connection.clone())
        .migrate()
        .await
        .expect("create the tables of the outbox");
}

impl World {
    /// An empty shop.
    ///
    /// # Panics
    ///
    /// When it cannot be set up.
    pub async fn open(settings: Settings, mut db: TestDatabase) -> Self {
        if settings.three_services {
            failover::exempt(&mut db).await;
        }
        prepare(&db).await;
        let rabbitmq = if settings.transport == Transport::RabbitMq {
            let server = Box::pin(RabbitMqServer::start()).await;
            let proxy = Proxy::start(&server.url()).await;
            Some((server, proxy))
        } else {
            None
        };
        let nats = if settings.transport == Transport::Nats {
            let server = NatsServer::start().await;
            let jetstream = server.nats().jetstream().await;
            let reports = jetstream.create_stream(reports_stream(1)).await;
            reports.expect("create the stream of the reports");
            let notes = jetstream.create_stream(notes::stream()).await;
            notes.expect("create the stream of the notes");
            let proxy = Proxy::start(server.nats().url()).await;
            Some((server, proxy))
        } else {
            None
        };
        let to_database = if db.url.starts_with("sqlite") {
            None
        } else {
            Some(Proxy::start(&db.url).await)
        };
        let branch = if settings.three_services {
            Some(Box::pin(Branch::open()).await)
        } else {
            None
        };
        let journal_dir = WorkDir::new("journal");
        let mut world = Self {
            settings,
            db,
            to_database,
            nats,
            rabbitmq,
            branch,
            buses: Vec::new(),
            journal: Journal::open(journal_dir.path().join("calls")),
            excuses: Mutex::default(),
            _journal_dir: journal_dir,
        };
        for &service in world.services() {
            let db = world.db_of(service).connection.clone();
            world.buses.push(Bus::new(service.name(), db));
        }
        for slot in world.slots_with_user() {
            let sql = match world.db.kind {
                Database::Postgres => {
                    format!("CREATE ROLE node{slot} LOGIN REPLICATION IN ROLE postgres")
                }
                _ => format!("CREATE USER node{slot}; GRANT ALL ON * TO node{slot}"),
            };
            world
                .db
                .connection
                .execute_unprepared(&sql)
                .await
                .expect("create the user of a node");
        }
        world.limit_connections(NO_LIMIT).await;
        if world.settings.three_services {
            world.create_job_and_saga_tables().await;
            world.subscribe_all().await;
        }
        world
    }

    async fn create_job_and_saga_tables(&self) {
        for sql in jobs::TABLES.into_iter().chain(sagas::TABLES) {
            let created = self.db.connection.execute_unprepared(sql).await;
            created.expect("create the tables of the jobs and sagas");
        }
    }

    /// Runs the complete build of each service once, before the first event. Some consumers get no earlier events.
    async fn subscribe_all(&self) {
        const TIMEOUT: Duration = Duration::from_secs(90);
        let roles = Build::COMPLETE.with_roles("consumer");
        for service in self.services() {
            let node = self.node(service.slots(1).start, &roles, &[]);
            node.line_with(SUBSCRIBED, TIMEOUT).await;
            node.terminate();
            node.exit(TIMEOUT).await;
        }
    }

    /// Whether the shop has the consumers of the jobs, and a worker.
    pub(super) const fn has_jobs(&self) -> bool {
        self.settings.three_services
    }

    /// Whether the shop and the depot have the consumers of the sagas.
    pub(super) const fn has_sagas(&self) -> bool {
        self.settings.three_services
    }

    /// Whether the nodes have the consumer of the notes.
    pub(super) const fn has_notes(&self) -> bool {
        self.settings.three_services && self.nats.is_some()
    }

    /// The slots whose nodes connect as the database user `node<slot>`.
    pub(super) fn slots_with_user(&self) -> impl Iterator<Item = i64> {
        let has_users = self.settings.three_services && self.db.kind != Database::Sqlite;
        let services = self
            .services()
            .iter()
            .filter(move |it| has_users && **it != Service::Branch);
        services.flat_map(|service| service.slots(self.settings.slots))
    }

    /// Lets the world's database refuse a node's connections beyond `limit`. Open ones stay.
    pub(super) async fn limit_connections(&self, limit: u32) {
        for slot in self.slots_with_user() {
            let sql = match self.db.kind {
                Database::Postgres => format!("ALTER ROLE node{slot} CONNECTION LIMIT {limit}"),
                _ => format!("ALTER USER node{slot} WITH MAX_USER_CONNECTIONS {limit}"),
            };
            self.db
                .connection
                .execute_unprepared(&sql)
                .await
                .expect("limit the connections of a node");
        }
    }

    /// Starts a node, which is reached by faults of the network.
    #[must_use]
    pub fn node(&self, slot: i64, roles: &str, more: &[(&str, &str)]) -> Child {
        let mut database = match (self.branch_of(Service::of_slot(slot)), &self.to_database) {
            (Some(branch), _) => branch.to_pooler.through(&branch.pooled),
            (None, Some(proxy)) => proxy.through(&self.db.url),
            (None, None) => self.db.url.clone(),
        };
        if self.slots_with_user().any(|it| it == slot)
            && let Some((scheme, at)) = database.find("//").zip(database.find('@'))
        {
            database.replace_range(scheme + 2..at, &format!("node{slot}"));
        }
        let nats = self.nats.as_ref();
        let nats = nats.map(|(server, proxy)| proxy.through(server.nats().url()));
        let (seed, pace) = (
            self.settings.seed.to_string(),
            self.settings.pace.to_string(),
        );
        let rabbitmq = self.rabbitmq.as_ref();
        let rabbitmq = rabbitmq.map(|(server, proxy)| proxy.through(&server.url()));
        let orders = self.settings.orders.map(|orders| orders.to_string());
        let mut envs = vec![
            ("DATABASE_URL", database.as_str()),
            (SEED, seed.as_str()),
            (PACE, pace.as_str()),
            ("RUST_LOG", "warn"),
        ];
        envs.extend(nats.as_deref().map(|nats| ("NATS_URL", nats)));
        envs.extend(rabbitmq.as_deref().map(|url| ("AMQP_URL", url)));
        envs.extend(orders.as_deref().map(|orders| (ORDERS, orders)));
        envs.extend(self.settings.three_services.then_some((DEFAULTS, "1")));
        let journal = self.journal.path().to_string_lossy();
        if self.has_jobs() && Service::of_slot(slot) == Service::Shop {
            envs.push((JOURNAL, &journal));
        }
        envs.extend(more);
        Child::spawn(&self.settings.program, &[&slot.to_string(), roles], &envs)
    }

    pub(super) fn services(&self) -> &'static [Service] {
        if self.settings.three_services {
            &Service::ALL
        } else {
            &[Service::Shop]
        }
    }

    /// The services whose events a service gets, itself included.
    pub(super) fn publishers_for(&self, service: Service) -> impl Iterator<Item = Service> {
        let all = self.services().iter().copied();
        let has_broker = self.settings.transport != Transport::Database;
        all.filter(move |other| has_broker || service.shares_database_with(*other))
    }

    /// One service of each database.
    pub(super) fn databases(&self) -> impl Iterator<Item = Service> {
        let all = self.services().iter().copied();
        all.filter(|service| *service != Service::Depot)
    }

    /// Those of the tables that a handler of this world writes.
    pub(super) fn written(&self, tables: &'static [&str]) -> impl Iterator<Item = &'static str> {
        let has_all = self.settings.three_services;
        let tables = tables.iter().copied();
        tables.filter(move |table| has_all || !OF_THREE_SERVICES.contains(table))
    }

    fn branch_of(&self, service: Service) -> Option<&Branch> {
        self.branch.as_ref().filter(|_| service == Service::Branch)
    }

    pub(super) fn db_of(&self, service: Service) -> &TestDatabase {
        self.branch_of(service)
            .map_or(&self.db, |branch| &branch.db)
    }

    /// The way from a service to its database; none for a file.
    pub(super) fn way_of(&self, service: Service) -> Option<&Proxy> {
        let to_pooler = self.branch_of(service).map(|branch| &branch.to_pooler);
        to_pooler.or(self.to_database.as_ref())
    }

    pub(super) fn bus_of(&self, service: Service) -> &Bus {
        &self.buses[service as usize]
    }

    /// Acts as the operator of a service, and returns its planned dead letters.
    pub(super) async fn operate(
        &self,
        service: Service,
        action: Action,
    ) -> Result<BTreeSet<Rejected>, BoxError> {
        let operator = Operator {
            service,
            admin: self.admin(service).await?,
            db: &self.db_of(service).connection,
        };
        Box::pin(operator.act(action)).await
    }

    /// The administration API of a service. Like the command, it connects to NATS and not to RabbitMQ.
    pub(super) async fn admin(&self, service: Service) -> Result<Admin, BoxError> {
        let admin = self.bus_of(service).admin();
        Ok(match &self.nats {
            Some((server, _)) => admin.broker(JetStream::connect(server.nats().url()).await?),
            None => admin,
        })
    }
}
