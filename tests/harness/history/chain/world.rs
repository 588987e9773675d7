//! The servers and the processes of one history of the chain.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use outbox::Bus;
use sea_orm::{ConnectionTrait, DatabaseConnection};
use tokio::time::Instant;

use super::{
    faults::ChainFault,
    node::{READY, START},
    services::{Build, Service, TABLES},
};
use crate::{
    Child, Database, NatsLayout, NatsServer, NatsSystem, Proxy, ReplicatedPostgres, TestDatabase,
    eventually,
    history::{node::SEED, shop::numbers},
};

/// The patience with one step, such as the start of a process.
pub(super) const STEP: Duration = Duration::from_secs(90);

/// The first build of each slot. The warehouse has two processes, so that its deploys can roll.
const SLOTS: [Build; 4] = [
    Build::Delivery,
    Build::Warehouse,
    Build::Warehouse,
    Build::Relaying,
];
pub(super) const ORDERS_SLOT: usize = 3;

/// The place of one process.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) build: Build,
    process: Option<Child>,
}

/// How a process ends.
#[derive(Debug, Clone, Copy)]
pub(super) enum End {
    Kill,
    Stop,
}

/// The three services with their servers.
#[derive(Debug)]
pub struct Chain {
    pub(super) slots: Vec<Slot>,
    pub(super) nats: NatsServer,
    /// The leaf node through which the services reach `nats`, and its link.
    pub(super) leaf: Option<(NatsServer, Proxy)>,
    pub(super) warehouse_server: ReplicatedPostgres,
    orders: TestDatabase,
    warehouse: TestDatabase,
    delivery: TestDatabase,
    program: PathBuf,
    pub(super) seed: u64,
    pub(super) random: fastrand::Rng,
    pub(super) allowed: Vec<ChainFault>,
    pub(super) faults: BTreeMap<ChainFault, u32>,
    /// The lines in which ended processes have reported a repair.
    repairs: Vec<String>,
    /// The broken promises that were seen before the final check.
    pub(super) violations: Vec<String>,
    /// The last time at which an inbox has forgotten messages.
    pub(super) forgot_at: Option<Instant>,
    /// The faults, and the warnings of the processes that have ended.
    pub(super) log: Vec<String>,
}

impl Chain {
    /// Starts the servers and the processes. `program` is `outbox-history-node`.
    ///
    /// # Panics
    ///
    /// When a server does not start, or the tables cannot be created.
    pub async fn open(program: PathBuf, seed: u64) -> Self {
        Self::on(NatsServer::start().await, None, program, seed).await
    }

    /// Works like [`open`](Self::open), and connects the services to a leaf node.
    pub async fn behind_leaf(program: PathBuf, seed: u64) -> Self {
        let (hub, leaf, link) = NatsSystem::start(NatsLayout::Leaf)
            .await
            .into_hub_and_leaf();
        Self::on(hub, Some((leaf, link)), program, seed).await
    }

    async fn on(
        nats: NatsServer,
        leaf: Option<(NatsServer, Proxy)>,
        program: PathBuf,
        seed: u64,
    ) -> Self {
        let warehouse_server = ReplicatedPostgres::start().await;
        let url = warehouse_server.url().to_owned();
        let slots = SLOTS.map(|build| Slot {
            build,
            process: None,
        });
        let mut chain = Self {
            slots: slots.into(),
            nats,
            leaf,
            warehouse_server,
            orders: Database::Postgres.fresh().await,
            warehouse: TestDatabase::on(Database::Postgres, url).await,
            delivery: Database::Postgres.fresh().await,
            program,
            seed,
            random: fastrand::Rng::with_seed(seed),
            allowed: ChainFault::chosen(&ChainFault::all()),
            faults: BTreeMap::new(),
            repairs: Vec::new(),
            violations: Vec::new(),
            forgot_at: None,
            log: Vec::new(),
        };
        for service in Service::ALL {
            let db = chain.connection(service);
            db.execute_unprepared(TABLES).await.expect("create tables");
            let bus = Bus::new(service.name(), db.clone());
            bus.migrate().await.expect("migrate");
        }
        chain.start_missing().await;
        chain
    }

    const fn database(&self, service: Service) -> &TestDatabase {
        match service {
            Service::Orders => &self.orders,
            Service::Warehouse => &self.warehouse,
            Service::Delivery => &self.delivery,
        }
    }

    pub(super) const fn connection(&self, service: Service) -> &DatabaseConnection {
        &self.database(service).connection
    }

    /// The column `number` of a query. After a failover, the pool first has to replace its connections.
    pub(super) async fn numbers(&self, service: Service, sql: &str) -> Vec<i64> {
        let db = self.connection(service);
        Box::pin(eventually(sql, STEP, async || numbers(db, sql).await)).await
    }

    pub(super) async fn last_order(&self) -> i64 {
        let sql = "SELECT COALESCE(MAX(number), 0) AS number FROM orders";
        self.numbers(Service::Orders, sql).await[0]
    }

    pub(super) fn slots_of(&self, service: Service) -> Vec<usize> {
        let all = 0..self.slots.len();
        all.filter(|slot| self.slots[*slot].build.service() == service)
            .collect()
    }

    /// Starts the process of a slot. Returns `false` if the start is refused, which is a violation.
    async fn start(&mut self, slot: usize) -> bool {
        let build = self.slots[slot].build;
        let name = serde_json::to_string(&build).expect("a build's name");
        let seed = self.seed.to_string();
        let (nats, domain) = match &self.leaf {
            Some((leaf, _)) => (leaf, "hub"),
            None => (&self.nats, ""),
        };
        let envs = [
            ("DATABASE_URL", self.database(build.service()).url.as_str()),
            ("NATS_URL", nats.nats().url()),
            ("NATS_DOMAIN", domain),
            (SEED, &seed),
        ];
        let process = Child::spawn(&self.program, &["chain", &name], &envs);
        let line = process.line_with(START, STEP).await;
        let is_ready = line == format!("{START}{READY}");
        if is_ready {
            self.slots[slot].process = Some(process);
        } else {
            self.violations.push(format!("{build:?} fails to {line}"));
        }
        is_ready
    }

    /// Starts a process in each slot that has none, as a supervisor does. A process must not end unasked.
    pub(super) async fn start_missing(&mut self) {
        for slot in 0..self.slots.len() {
            let Slot { build, process } = &self.slots[slot];
            if process.as_ref().is_some_and(Child::has_exited) {
                self.violations.push(format!("{build:?} has exited"));
                self.end(slot, End::Kill).await;
            }
            if self.slots[slot].process.is_none() {
                self.start(slot).await;
            }
        }
    }

    pub(super) async fn end(&mut self, slot: usize, end: End) {
        let Some(process) = self.slots[slot].process.take() else {
            return;
        };
        match end {
            End::Kill => process.kill(),
            End::Stop => {
                process.terminate();
                process.exit(STEP).await;
            }
        }
        self.log.extend(warnings(&self.slots[slot], &process));
        self.repairs.extend(repairs(&process));
    }

    /// The lines in which a process has said that it repeats messages, pauses a consumer, or replaces a durable.
    pub(super) fn repairs(&self) -> Vec<String> {
        let running = self
            .slots
            .iter()
            .flat_map(|slot| &slot.process)
            .flat_map(repairs);
        self.repairs.iter().cloned().chain(running).collect()
    }

    /// Stops the process of a slot, and starts another build there. Returns whether that build runs.
    pub(super) async fn deploy(&mut self, slot: usize, build: Build) -> bool {
        self.end(slot, End::Stop).await;
        self.slots[slot].build = build;
        self.start(slot).await
    }

    /// The faults so far, and the last warnings of each process.
    #[must_use]
    pub fn log(&self) -> String {
        let mut lines = self.log.clone();
        for slot in &self.slots {
            lines.extend(slot.process.iter().flat_map(|it| warnings(slot, it)));
        }
        lines.join("\n")
    }
}

/// What a process logs when it replaces a durable.
pub(super) const REPLACED: &str = "is created again";

fn repairs(process: &Child) -> Vec<String> {
    let is_repair = |line: &&str| {
        [
            REPLACED,
            "again, because the",
            "the consumer is paused, because",
        ]
        .iter()
        .any(|text| line.contains(text))
    };
    process
        .printed()
        .lines()
        .filter(is_repair)
        .map(str::to_owned)
        .collect()
}

fn warnings(slot: &Slot, process: &Child) -> Vec<String> {
    const MOST: usize = 15;
    let printed = process.printed();
    let all: Vec<_> = printed
        .lines()
        .filter(|line| {
            ["WARN", "ERROR", "Error:", "panicked"]
                .iter()
                .any(|word| line.contains(word))
        })
        .filter(|line| !line.contains("outbox's feature") && !line.contains("sqlx_core::pool"))
        .map(|line| format!("{:?}: {line}", slot.build))
        .collect();
    all[all.len().saturating_sub(MOST)..].to_vec()
}
