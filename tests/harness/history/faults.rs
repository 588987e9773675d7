//! Breaking a world at random, as a seed says.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    ops::Range,
    pin::Pin,
    time::{Duration, SystemTime},
};

use async_nats::HeaderMap;
use outbox::admin::Component;
use sea_orm::{ConnectionTrait, DbBackend, TransactionTrait};
use tokio::time::{Instant, sleep};

use super::{
    build::Build,
    check::Findings,
    connections::ConnectionWatch,
    failover,
    jobs::{self, Disturbance, WORKER_SLOT},
    node::{PLACED, STOP_AT, SUBSCRIBED},
    notes,
    operator::{Action, Rejected},
    recovery::{OVERLAP, RECOVERY, Recovery},
    sagas::{self, SagaBuild},
    service::Service,
    shop::{CONSUMERS, OF_PLACED, has, insert_for},
    world::{NO_LIMIT, World},
};
use crate::{
    Child, Database, Direction, NatsServer, Periods, Proxy, RabbitMqServer, TestDatabase,
    eventually,
};

/// How long a node may take to start or stop, and an operator's action to succeed.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The environment variable that limits a storm to some faults, such as `RollBack,Replay`.
const FAULTS: &str = "HISTORY_FAULTS";

/// Something that breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A node is killed and started again.
    KillNode,
    /// A process of the shop is killed while it runs a job, and is started again.
    KillInJob,
    /// A node is asked to stop, stops, and is started again.
    StopNode,
    /// A node is frozen, sometimes beyond its lease and its messages' ack wait, and goes on.
    FreezeNode,
    /// A further node freezes for ever, in the transaction of a handler.
    LoseHostInHandler,
    /// A further node freezes for ever, after a random statement.
    LoseHost,
    /// The broker is killed and started again.
    KillBroker,
    /// NATS is frozen for a while.
    FreezeNats,
    /// All connections to the broker are reset.
    ResetBroker,
    /// The network to the broker forwards nothing for a while.
    PauseBroker,
    /// The network to NATS loses what goes one way for a while.
    LoseOneWayToNats,
    /// The network to the broker is slow for a while.
    SlowBroker,
    /// A stream drops old messages while their consumer is paused, and while publishing continues.
    DropOldMessages,
    /// The open connections to the database can only read from now on. New connections can write.
    TurnReadOnly,
    /// All connections to the database are reset.
    ResetDatabase,
    /// The network to the database forwards nothing for a while.
    PauseDatabase,
    /// The database server is killed and started again.
    KillDatabase,
    /// An old snapshot is held for a while.
    HoldSnapshot,
    /// A table is locked, sometimes beyond the time-outs of statements and handlers.
    LockTable,
    /// The database refuses further connections for a while. Sometimes it has lost the open ones.
    FillDatabase,
    /// A consumer is deleted by hand.
    DeleteDurable,
    /// A message of the stream is sent again by hand.
    RepeatMessage,
    /// PgBouncer is killed and started again.
    KillPooler,
    /// A rolling deploy gives a service a build with more or fewer handlers and subjects.
    Deploy,
    /// The same for one node, so that both builds run side by side.
    DeployOneNode,
    /// A service is rolled back to its smallest build. Sometimes its other messages become dead letters before the next deploy.
    RollBack,
    /// The worker runs for a moment without the limits of the jobs, beside processes that have them.
    RemoveLimits,
    /// An operator pauses a consumer of a service, and resumes it some faults later.
    PauseConsumer,
    /// The same for a relay.
    PauseRelay,
    /// An operator replays the dead letters of a service.
    Replay,
    /// An operator discards all dead letters of a service.
    DiscardAll,
}

const EVERYWHERE: [Fault; 13] = [
    Fault::KillInJob,
    Fault::RemoveLimits,
    Fault::RollBack,
    Fault::KillNode,
    Fault::StopNode,
    Fault::FreezeNode,
    Fault::KillPooler,
    Fault::Deploy,
    Fault::DeployOneNode,
    Fault::PauseConsumer,
    Fault::PauseRelay,
    Fault::Replay,
    Fault::DiscardAll,
];
const OF_BROKERS: [Fault; 4] = [
    Fault::KillBroker,
    Fault::ResetBroker,
    Fault::PauseBroker,
    Fault::SlowBroker,
];

const WITH_NATS: [Fault; 5] = [
    Fault::FreezeNats,
    Fault::LoseOneWayToNats,
    Fault::DropOldMessages,
    Fault::DeleteDurable,
    Fault::RepeatMessage,
];
/// A storm loses at most so many hosts, because each keeps its connections.
const LOST_HOSTS: usize = 3;

const OF_DATABASES: [Fault; 9] = [
    Fault::LoseHost,
    Fault::LoseHostInHandler,
    Fault::TurnReadOnly,
    Fault::LockTable,
    Fault::FillDatabase,
    Fault::ResetDatabase,
    Fault::PauseDatabase,
    Fault::KillDatabase,
    Fault::HoldSnapshot,
];

const LOCKED: [&str; 6] = [
    OF_PLACED[0],
    "steps",
    "outbox_event",
    "outbox_inbox",
    "outbox_lease",
    "outbox_queue",
];

/// Kills a server and starts it again.
pub type Restart<'a> = dyn Fn() -> Pin<Box<dyn Future<Output = ()> + 'a>> + 'a;

/// A process, and its build.
struct Node {
    slot: i64,
    build: Build,
    process: Child,
}

impl Node {
    fn start(world: &World, slot: i64, mut build: Build) -> Self {
        // The other services have no meals. Their nodes would otherwise restart at the end, for no difference.
        if Service::of_slot(slot) != Service::Shop {
            build.sagas = SagaBuild::COMPLETE;
        }
        let roles = match slot {
            WORKER_SLOT => "worker",
            _ => "orders,relay,consumer",
        };
        let process = world.node(slot, &build.with_roles(roles), &[]);
        Self {
            slot,
            build,
            process,
        }
    }

    const fn service(&self) -> Service {
        Service::of_slot(self.slot)
    }
}

/// Breaks a world of three services.
pub struct Storm<'a> {
    world: &'a World,
    random: fastrand::Rng,
    nodes: Vec<Node>,
    /// The nodes that are frozen for ever.
    lost: Vec<Child>,
    /// The oldest fault from which a service has not recovered.
    recovery: Option<Recovery>,
    /// The paused parts, and when they are resumed.
    paused: Vec<(Service, Component, Instant)>,
    /// When the random faults end.
    calm: Instant,
    /// Kills the database's server and starts it again; the world's own server only.
    restart_database: Option<Box<Restart<'a>>>,
    faults: BTreeMap<Fault, u32>,
    connections: ConnectionWatch,
    violations: Vec<String>,
}

impl std::fmt::Debug for Storm<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Storm")
            .field("faults", &self.faults)
            .finish_non_exhaustive()
    }
}

impl<'a> Storm<'a> {
    /// Starts a node for each slot, and the worker; `restart_database` kills the database's server and starts it
    /// again, if it may be broken. Each round of one world has other faults.
    ///
    /// # Panics
    ///
    /// When a node does not start.
    pub async fn begin(
        world: &'a World,
        round: u64,
        restart_database: Option<Box<Restart<'a>>>,
    ) -> Self {
        let mut storm = Self {
            world,
            random: fastrand::Rng::with_seed(world.settings.seed.wrapping_add(round)),
            nodes: Vec::new(),
            lost: Vec::new(),
            recovery: None,
            paused: Vec::new(),
            calm: Instant::now(),
            connections: ConnectionWatch::default(),
            violations: Vec::new(),
            restart_database,
            faults: BTreeMap::new(),
        };
        for service in world.services() {
            let build = Build::random(&mut storm.random);
            // Two builds of the sagas run side by side from the start, because a short storm can lack a deploy of the shop.
            let of_sagas = [SagaBuild::COMPLETE, SagaBuild::MOVED].into_iter().cycle();
            for (slot, sagas) in service.slots(world.settings.slots).zip(of_sagas) {
                let node = Node::start(world, slot, Build { sagas, ..build });
                storm.nodes.push(node);
            }
        }
        let worker = Node::start(world, WORKER_SLOT, Build::COMPLETE);
        storm.nodes.push(worker);
        for node in &storm.nodes {
            node.process.line_with("ready", TIMEOUT).await;
        }
        storm
    }

    /// Breaks things for so long.
    pub async fn rage(&mut self, time: Duration) {
        self.calm = Instant::now() + time;
        while Instant::now() < self.calm {
            let pause = self.random.u64(200..1500);
            sleep(Duration::from_millis(pause)).await;
            let fault = self.choose();
            self.strike(fault).await;
        }
    }

    fn choose(&mut self) -> Fault {
        let mut possible = EVERYWHERE.to_vec();
        if self.world.nats.is_some() {
            possible.extend(WITH_NATS);
        }
        if self.world.nats.is_some() || self.world.rabbitmq.is_some() {
            possible.extend(OF_BROKERS);
        }
        possible.extend(OF_DATABASES);
        if self.restart_database.is_none() {
            possible.retain(|fault| *fault != Fault::KillDatabase);
        }
        if let Ok(names) = std::env::var(FAULTS) {
            possible.retain(|fault| names.split(',').any(|name| name == format!("{fault:?}")));
            assert!(
                !possible.is_empty(),
                "{FAULTS} names no fault of this world"
            );
            return possible[self.random.usize(..possible.len())];
        }
        // These faults are long, or cause much work.
        if self.random.u8(..4) > 0 {
            possible
                .retain(|fault| ![Fault::DeleteDurable, Fault::DropOldMessages].contains(fault));
        }
        possible[self.random.usize(..possible.len())]
    }

    /// Causes one fault, at a random node or its service.
    ///
    /// # Panics
    ///
    /// When a node does not stop, or an operator's action keeps failing.
    pub async fn strike(&mut self, fault: Fault) {
        let world = self.world;
        let mut connections = std::mem::take(&mut self.connections);
        // The fault can lose one more host.
        connections.further_nodes = self.lost.len() + 1;
        tokio::select! {
                    () = Box::pin(self.cause(fault)) => {}
                    never = connections.run(world) => never,
        }
        self.connections = connections;
        let recovery = || Recovery::after(format!("{fault:?}"), world);
        self.recovery.get_or_insert_with(recovery);
        self.await_recovery(OVERLAP).await;
    }

    /// Waits until all services handle new orders again, unless the fault is younger than `overlap`.
    async fn await_recovery(&mut self, overlap: Duration) {
        let began = Instant::now();
        while let Some(mut recovery) = self.recovery.take() {
            if recovery.is_complete(self.world).await {
                return;
            }
            if recovery.since.elapsed() < overlap {
                self.recovery = Some(recovery);
                return;
            }
            if began.elapsed() > RECOVERY {
                return self.violations.push(recovery.violation());
            }
            self.recovery = Some(recovery);
            self.resume(false).await;
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// `moment`, or in one of so many cases a number of seconds. A long fault ends with the random faults.
    fn sometimes_long(&mut self, moment: Duration, cases: u8, seconds: Range<u64>) -> Duration {
        let long = Duration::from_secs(self.random.u64(seconds));
        let long = long.min(self.calm.saturating_duration_since(Instant::now()));
        if self.random.u8(..cases) == 0 {
            long.max(moment)
        } else {
            moment
        }
    }

    async fn cause(&mut self, fault: Fault) {
        let world = self.world;
        *self.faults.entry(fault).or_default() += 1;
        self.resume(false).await;
        self.replace_failed_nodes();
        let index = self.random.usize(..self.nodes.len());
        let Node { slot, build, .. } = self.nodes[index];
        let service = Service::of_slot(slot);
        let consumer = self.choose_consumer(service);
        let began = SystemTime::now();
        let moment = Duration::from_millis(self.random.u64(300..4000));
        println!(
            "{}: {fault:?}: {service}, slot {slot}, {build:?}, {consumer}",
            now()
        );
        match fault {
            Fault::KillNode => {
                self.nodes[index].process.kill();
                self.nodes[index] = Node::start(world, slot, build);
            }
            Fault::KillInJob => self.kill_in_job().await,
            Fault::RemoveLimits => self.remove_limits(moment).await,
            Fault::StopNode => self.replace(index, build).await,
            Fault::LoseHostInHandler => {
                let point = "1, consumer `shipping` handles `shop.orders.placed`: RETURN";
                self.lose_host(service, build, point).await;
            }
            Fault::LoseHost => {
                let point = format!("{}, anywhere", self.random.u32(1..200));
                self.lose_host(service, build, &point).await;
            }
            // It lasts until the end of the storm.
            Fault::TurnReadOnly
                if self.faults[&fault] == 1 && world.db.kind != Database::Sqlite =>
            {
                failover::begin(world).await
            }
            Fault::DropOldMessages if world.has_notes() => self.drop_old_messages(service).await,
            Fault::FreezeNode => {
                let time = self.sometimes_long(moment, 4, 11..36);
                self.nodes[index].process.freeze();
                sleep(time).await;
                self.nodes[index].process.thaw();
            }
            Fault::DeployOneNode => {
                let build = Build::random(&mut self.random);
                self.replace(index, build).await;
            }
            Fault::Deploy => {
                let build = Build::random(&mut self.random);
                self.deploy(service, build, moment / 4).await;
            }
            Fault::RollBack => {
                self.deploy(service, Build::SMALLEST, moment / 4).await;
                sleep(self.sometimes_long(moment * 2, 2, 65..80)).await;
                self.deploy(service, Build::COMPLETE, moment / 4).await;
            }
            Fault::PauseConsumer => {
                self.pause(service, Component::Consumer(consumer.to_owned()))
                    .await
            }
            Fault::PauseRelay => {
                let target = world.bus_of(service).target().to_owned();
                self.pause(service, Component::Relay(target)).await;
            }
            Fault::Replay => drop(operate(world, service, Action::Replay).await),
            Fault::DiscardAll => self.discard_all(service).await,
            Fault::KillPooler => {
                if let Some(branch) = &world.branch {
                    branch.pooler.restart().await;
                }
            }
            Fault::ResetDatabase => {
                if let Some(proxy) = world.way_of(service) {
                    proxy.reset().await;
                }
            }
            Fault::PauseDatabase => {
                if let Some(proxy) = world.way_of(service) {
                    proxy.pause();
                    sleep(moment).await;
                    proxy.restore().await;
                }
            }
            Fault::KillDatabase => {
                if let Some(restart) = &self.restart_database {
                    restart().await;
                }
            }
            Fault::LockTable => {
                let table = LOCKED[self.random.usize(..LOCKED.len())];
                lock_table(
                    world.db_of(service),
                    table,
                    self.sometimes_long(moment, 2, 35..100),
                )
                .await;
            }
            Fault::FillDatabase => {
                world.limit_connections(self.random.u32(2..7)).await;
                if let Some(proxy) = world.to_database.as_ref().filter(|_| self.random.bool()) {
                    proxy.reset().await;
                }
                sleep(self.sometimes_long(moment, 3, 10..45)).await;
                world.limit_connections(NO_LIMIT).await;
            }
            Fault::HoldSnapshot => hold_snapshot(world.db_of(service), moment).await,
            // No backfill restores a deleted durable of this consumer.
            Fault::DeleteDurable if consumer == "billing" => {}
            Fault::TurnReadOnly | Fault::DropOldMessages => {}
            _ => {
                if let Some((server, proxy)) = &world.rabbitmq {
                    strike_rabbitmq(fault, server, proxy, moment).await;
                }
                if let Some((server, proxy)) = &world.nats {
                    let durable = format!("{service}_{consumer}");
                    self.strike_nats(fault, &durable, server, proxy, moment)
                        .await;
                }
            }
        }
        if let Some(disturbance) = disturbance(fault, slot, world.db.kind) {
            world.excuses.lock().note(disturbance, began);
        }
    }

    fn choose_consumer(&mut self, service: Service) -> &'static str {
        let mut all = CONSUMERS.to_vec();
        if service == Service::Shop {
            all.extend(jobs::CONSUMERS);
        }
        all.extend(sagas::consumer_names(service));
        all[self.random.usize(..all.len())]
    }

    /// Kills the next process that starts a job. Earlier faults can keep all jobs from running, so the wait is short.
    async fn kill_in_job(&mut self) {
        let deadline = Instant::now() + Duration::from_secs(5);
        while Instant::now() < deadline {
            let busy = self.world.journal.busy_slot();
            if let Some(node) = self.nodes.iter_mut().find(|node| Some(node.slot) == busy) {
                node.process.kill();
                println!("{}: slot {} is killed", now(), node.slot);
                *node = Node::start(self.world, node.slot, node.build);
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn remove_limits(&mut self, time: Duration) {
        let worker = self.nodes.iter().position(|node| node.slot == WORKER_SLOT);
        let worker = worker.expect("a storm has a worker");
        self.replace(worker, Build::SMALLEST).await;
        let process = &self.nodes[worker].process;
        process.line_with(SUBSCRIBED, TIMEOUT).await;
        sleep(time).await;
        self.replace(worker, Build::COMPLETE).await;
    }

    /// Replaces the nodes of a service, with a pause after each.
    async fn deploy(&mut self, service: Service, build: Build, pause: Duration) {
        for index in 0..self.nodes.len() {
            if self.nodes[index].service() == service {
                self.replace(index, build).await;
                sleep(pause).await;
            }
        }
    }

    /// Starts a node that freezes at `point`, and never continues it.
    ///
    /// The node places no orders. The locks of an application's own transactions are a known limit, and so is SQLite's writer.
    async fn lose_host(&mut self, service: Service, build: Build, point: &str) {
        if self.world.db.kind == Database::Sqlite || self.lost.len() == LOST_HOSTS {
            return;
        }
        let slot = service.slots(self.world.settings.slots).end + self.random.i64(0..2);
        let node = self.world.node(
            slot,
            &build.with_roles("relay,consumer"),
            &[(STOP_AT, point)],
        );
        let deadline = Instant::now() + Duration::from_secs(10);
        while !node.printed().contains("reached:") && Instant::now() < deadline {
            sleep(Duration::from_millis(100)).await;
        }
        node.freeze();
        println!(
            "{}: slot {slot} is frozen: {}",
            now(),
            node.printed().contains("reached:")
        );

        self.lost.push(node);
    }

    async fn drop_old_messages(&mut self, service: Service) {
        self.pause(service, Component::Consumer(notes::CONSUMER.to_owned()))
            .await;
        sleep(Periods::current().operator_requests).await;
        notes::overflow(self.world, service).await;
        self.resume(true).await;
    }

    /// Stops a node gracefully, and starts this build in its place.
    async fn replace(&mut self, index: usize, build: Build) {
        let node = &mut self.nodes[index];
        node.process.terminate();
        node.process.exit(TIMEOUT).await;
        *node = Node::start(self.world, node.slot, build);
    }

    /// No fault may end a process or refuse its start.
    fn replace_failed_nodes(&mut self) {
        for node in &mut self.nodes {
            if node.process.has_exited() {
                let printed = node.process.printed();
                let last = printed.lines().last().unwrap_or_default();
                let service = node.service();
                self.violations
                    .push(format!("{service}: a node has ended: {last}"));
                *node = Node::start(self.world, node.slot, node.build);
            }
        }
    }

    async fn pause(&mut self, service: Service, part: Component) {
        let bus = self.world.bus_of(service);
        let pause = async || {
            bus.admin()
                .run(
                    outbox::admin::Action::Pause(part.clone()),
                    "storm",
                    "maintenance",
                )
                .await
        };
        eventually("the pause", TIMEOUT, pause).await;
        // Processes notice a pause within five seconds.
        let time = Duration::from_secs(self.random.u64(4..15));
        self.paused.push((service, part, Instant::now() + time));
    }

    /// Ends the pauses that are due, or all.
    async fn resume(&mut self, all: bool) {
        let now = Instant::now();
        let due = self.paused.extract_if(.., |(.., due)| all || *due <= now);
        for (service, part, _) in due.collect::<Vec<_>>() {
            let bus = self.world.bus_of(service);
            let resume = async || {
                bus.admin()
                    .run(outbox::admin::Action::Resume(part.clone()), "storm", "done")
                    .await
            };
            eventually("the end of the pause", TIMEOUT, resume).await;
        }
    }

    /// Discards the dead letters of one service. The other services must keep theirs.
    async fn discard_all(&mut self, service: Service) {
        let world = self.world;
        let mut others = Vec::new();
        for &other in world.services().iter().filter(|other| **other != service) {
            others.push((other, operate(world, other, Action::List).await));
        }
        operate(world, service, Action::DiscardAll).await;
        for (other, before) in others {
            let after = operate(world, other, Action::List).await;
            for &Rejected { table, number } in before.difference(&after) {
                let handled = has(&world.db_of(other).connection, table, other.name(), number);
                if !handled.await.expect("read the effects") {
                    self.violations.push(format!(
                        "{other}: {table}: the dead letter of {number} is gone after a discard in {service}"
                    ));
                }
            }
        }
    }

    async fn strike_nats(
        &mut self,
        fault: Fault,
        durable: &str,
        server: &NatsServer,
        proxy: &Proxy,
        moment: Duration,
    ) {
        match fault {
            Fault::KillBroker => server.restart().await,
            Fault::FreezeNats => {
                server.freeze();
                sleep(moment).await;
                server.thaw();
            }
            Fault::ResetBroker => proxy.reset().await,
            Fault::DeleteDurable => {
                let jetstream = server.nats().jetstream().await;
                if let Ok(stream) = jetstream.get_stream("SHOP").await {
                    let _ = stream.delete_consumer(durable).await;
                }
            }
            Fault::RepeatMessage => self.repeat_message(server).await,
            _ => {
                match fault {
                    Fault::PauseBroker => proxy.pause(),
                    Fault::SlowBroker => proxy.delay(moment / 10),
                    _ if self.random.bool() => proxy.drop_direction(Direction::Upstream),
                    _ => proxy.drop_direction(Direction::Downstream),
                }
                sleep(moment).await;
                proxy.restore().await;
            }
        }
    }

    /// Sends a message again as it is, without the id that JetStream would know it by.
    async fn repeat_message(&mut self, server: &NatsServer) {
        let jetstream = server.nats().jetstream().await;
        let Ok(stream) = jetstream.get_stream("SHOP").await else {
            return;
        };
        let last = stream.cached_info().state.last_sequence;
        let Ok(message) = stream
            .get_raw_message(self.random.u64(1..=last.max(1)))
            .await
        else {
            return;
        };
        let mut headers = HeaderMap::new();
        for (name, values) in message.headers.iter() {
            if name.to_string() != "Nats-Msg-Id" {
                for value in values {
                    headers.append(name.clone(), value.clone());
                }
            }
        }
        let sent = jetstream.publish_with_headers(message.subject, headers, message.payload);
        if let Ok(sent) = sent.await {
            let _ = sent.await;
        }
    }

    /// Ends the faults and the orders, deploys all handlers everywhere, waits until all is quiet, and checks. Also returns
    /// how often each fault has happened.
    ///
    /// A node that has all handlers keeps running, because a restart could free a message that is stuck.
    ///
    /// # Panics
    ///
    /// When a node does not start or stop.
    pub async fn end(mut self) -> (Findings, BTreeMap<Fault, u32>) {
        self.resume(true).await;
        self.await_recovery(Duration::ZERO).await;
        self.replace_failed_nodes();
        for index in 0..self.nodes.len() {
            if self.nodes[index].build != Build::COMPLETE {
                self.replace(index, Build::COMPLETE).await;
            }
        }
        if self.world.settings.three_services {
            tokio::join!(
                jobs::await_cases(self.world),
                sagas::await_cases(self.world)
            );
        }
        for node in &self.nodes {
            node.process.write_line("no more orders");
        }
        for node in &self.nodes {
            node.process.line_with(PLACED, TIMEOUT).await;
        }
        let nodes = self.nodes.iter();
        let nodes: Vec<_> = nodes.map(|node| (node.service(), &node.process)).collect();
        let mut findings = self.world.come_to_rest_with(&nodes, true).await;
        self.replace_failed_nodes();
        println!("most connections: {:?}", self.connections.peaks);
        assert!(
            !self.connections.peaks.is_empty(),
            "no count of the connections has succeeded"
        );
        self.violations.extend(self.connections.violations);
        findings.violations.splice(..0, self.violations);
        for node in &self.nodes {
            if !findings.violations.is_empty() {
                println!("slot {}: {}", node.slot, node.process.printed());
            }
            node.process.terminate();
        }
        for node in &self.nodes {
            node.process.exit(TIMEOUT).await;
        }
        if self.faults.contains_key(&Fault::TurnReadOnly) && self.world.db.kind != Database::Sqlite
        {
            failover::end(self.world).await;
        }
        (findings, self.faults)
    }
}

/// What a fault at the node in `slot`, or at its service, does to the jobs. `kind` is the database of the shop.
fn disturbance(fault: Fault, slot: i64, kind: Database) -> Option<Disturbance> {
    let service = Service::of_slot(slot);
    let shares_database = service.shares_database_with(Service::Shop);
    Some(match fault {
        Fault::RemoveLimits => Disturbance::UnlimitedProcess,
        Fault::RollBack if service == Service::Shop => Disturbance::UnlimitedProcess,
        // Only on PostgreSQL does outbox commit without waiting for the log.
        Fault::KillDatabase if kind == Database::Postgres => Disturbance::LostCommits,
        // The frozen process can be SQLite's one writer.
        Fault::FreezeNode if shares_database && kind == Database::Sqlite => Disturbance::Outage,
        Fault::FreezeNode if service == Service::Shop => Disturbance::Frozen(slot),
        // The other faults of a database do nothing to a file.
        _ if kind == Database::Sqlite => return None,
        Fault::KillDatabase | Fault::FillDatabase => Disturbance::Outage,
        // MariaDB and MySQL wait for the transaction of a lost host before they turn read-only. Each write waits meanwhile.
        Fault::TurnReadOnly if kind != Database::Postgres => Disturbance::Outage,
        Fault::PauseDatabase | Fault::LockTable if shares_database => Disturbance::Outage,
        _ => return None,
    })
}

async fn strike_rabbitmq(fault: Fault, server: &RabbitMqServer, proxy: &Proxy, moment: Duration) {
    match fault {
        Fault::KillBroker => return server.restart().await,
        Fault::ResetBroker => return proxy.reset().await,
        Fault::PauseBroker => proxy.pause(),
        Fault::SlowBroker => proxy.delay(moment / 10),
        _ => return,
    }
    sleep(moment).await;
    proxy.restore().await;
}

/// The time of day, as in the logs of the nodes.
fn now() -> time::Time {
    time::OffsetDateTime::now_utc().time()
}

/// An operator tries again while a server comes back.
async fn operate(world: &World, service: Service, action: Action) -> BTreeSet<Rejected> {
    let act = async || world.operate(service, action).await;
    eventually(&format!("{action:?} in {service}"), TIMEOUT, act).await
}

async fn hold_snapshot(db: &TestDatabase, moment: Duration) {
    let Ok(tx) = db.connection.begin().await else {
        return;
    };
    if tx.get_database_backend() == DbBackend::Postgres {
        let level = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ";
        let _ = tx.execute_unprepared(level).await;
    }
    let _ = insert_for(&tx, "repaired", "", 0).await;
    sleep(moment).await;
    let _ = tx.rollback().await;
}

/// As an `ALTER TABLE` in a forgotten transaction does. SQLite has no locks on tables.
async fn lock_table(db: &TestDatabase, table: &str, time: Duration) {
    let sql = match db.kind {
        Database::Sqlite => return,
        Database::Postgres => format!("BEGIN; LOCK TABLE {table}"),
        _ => format!("LOCK TABLES {table} WRITE"),
    };
    let connection = db.connect(1).await;
    // The server can end a deadlock by refusing the lock.
    let locked = connection.execute_unprepared(&sql).await.map(drop);
    println!("{}: {table} is locked for {time:?}: {locked:?}", now());
    sleep(time).await;
    connection.close().await.expect("release the lock");
}
