//! Breaking a world at random, as a seed says.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    ops::Range,
    pin::Pin,
    time::Duration,
};

use async_nats::HeaderMap;
use outbox::admin::Component;
use sea_orm::{ConnectionTrait, DbBackend, TransactionTrait};
use tokio::time::{Instant, sleep};

use super::{
    check::Findings,
    connections::ConnectionWatch,
    node::PLACED,
    operator::{Action, Rejected},
    service::Service,
    shop::{CONSUMERS, OF_PLACED, has, insert_for},
    world::{NO_LIMIT, World},
};
use crate::{Child, Database, Direction, NatsServer, Proxy, TestDatabase, eventually};

/// How long a node may take to start or stop, and an operator's action to succeed.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Something that breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A node is killed and started again.
    KillNode,
    /// A node is asked to stop, stops, and is started again.
    StopNode,
    /// A node is frozen, sometimes beyond its lease and its messages' ack wait, and goes on.
    FreezeNode,
    /// NATS is killed and started again.
    KillNats,
    /// NATS is frozen for a while.
    FreezeNats,
    /// All connections to NATS are reset.
    ResetNats,
    /// The network to NATS forwards nothing for a while.
    PauseNats,
    /// The network to NATS loses what goes one way for a while.
    LoseOneWayToNats,
    /// The network to NATS is slow for a while.
    SlowNats,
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
    /// A rolling deploy adds two handlers to a service, or removes them.
    Deploy,
    /// The same for one node, so that both builds run side by side.
    DeployOneNode,
    /// An operator pauses a consumer of a service, and resumes it some faults later.
    PauseConsumer,
    /// The same for a relay.
    PauseRelay,
    /// An operator replays the dead letters of a service.
    Replay,
    /// An operator discards all dead letters of a service.
    DiscardAll,
}

const EVERYWHERE: [Fault; 10] = [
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
const WITH_NATS: [Fault; 8] = [
    Fault::KillNats,
    Fault::FreezeNats,
    Fault::ResetNats,
    Fault::PauseNats,
    Fault::LoseOneWayToNats,
    Fault::SlowNats,
    Fault::DeleteDurable,
    Fault::RepeatMessage,
];
const OF_DATABASES: [Fault; 6] = [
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
    /// Whether it has the handlers that deploys add and remove.
    extras: bool,
    process: Child,
}

impl Node {
    fn start(world: &World, slot: i64, extras: bool) -> Self {
        let roles = if extras {
            "orders,relay,consumer,extras"
        } else {
            "orders,relay,consumer"
        };
        let process = world.node(slot, roles, &[]);
        Self {
            slot,
            extras,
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
    /// Starts a node for each slot; `restart_database` kills the database's server and starts it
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
            paused: Vec::new(),
            calm: Instant::now(),
            connections: ConnectionWatch::default(),
            violations: Vec::new(),
            restart_database,
            faults: BTreeMap::new(),
        };
        for service in world.services() {
            let extras = storm.random.bool();
            let slots = service.slots(world.settings.slots);
            storm
                .nodes
                .extend(slots.map(|slot| Node::start(world, slot, extras)));
        }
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
        possible.extend(OF_DATABASES);
        if self.restart_database.is_none() {
            possible.retain(|fault| *fault != Fault::KillDatabase);
        }
        // A new durable delivers the whole stream again: not all the time.
        if self.random.u8(..4) > 0 {
            possible.retain(|fault| *fault != Fault::DeleteDurable);
        }
        possible[self.random.usize(..possible.len())]
    }

    /// Causes one fault, at a random node or its service.
    ///
    /// # Panics
    ///
    /// When a node does not stop, or an operator's action keeps failing.
    pub async fn strike(&mut self, fault: Fault) {
        let (world, mut connections) = (self.world, std::mem::take(&mut self.connections));
        tokio::select! {
            () = Box::pin(self.cause(fault)) => {}
            never = connections.run(world) => match never {},
        }
        self.connections = connections;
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
        let Node { slot, extras, .. } = self.nodes[index];
        let service = Service::of_slot(slot);
        let consumer = CONSUMERS[self.random.usize(..CONSUMERS.len())];
        let moment = Duration::from_millis(self.random.u64(300..4000));
        println!(
            "{}: {fault:?}: {service}, slot {slot}, extras {extras}, {consumer}",
            now()
        );
        match fault {
            Fault::KillNode => {
                self.nodes[index].process.kill();
                self.nodes[index] = Node::start(world, slot, extras);
            }
            Fault::StopNode => self.replace(index, extras).await,
            Fault::FreezeNode => {
                let time = self.sometimes_long(moment, 4, 11..36);
                self.nodes[index].process.freeze();
                sleep(time).await;
                self.nodes[index].process.thaw();
            }
            Fault::DeployOneNode => self.replace(index, !extras).await,
            Fault::Deploy => {
                for index in 0..self.nodes.len() {
                    if self.nodes[index].service() == service {
                        self.replace(index, !extras).await;
                        sleep(moment / 4).await;
                    }
                }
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
            _ => {
                if let Some((server, proxy)) = &world.nats {
                    let durable = format!("{service}_{consumer}");
                    self.strike_nats(fault, &durable, server, proxy, moment)
                        .await;
                }
            }
        }
    }

    /// Stops a node gracefully, and starts this build in its place.
    async fn replace(&mut self, index: usize, extras: bool) {
        let node = &mut self.nodes[index];
        node.process.terminate();
        node.process.exit(TIMEOUT).await;
        *node = Node::start(self.world, node.slot, extras);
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
                *node = Node::start(self.world, node.slot, node.extras);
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
            Fault::KillNats => server.restart().await,
            Fault::FreezeNats => {
                server.freeze();
                sleep(moment).await;
                server.thaw();
            }
            Fault::ResetNats => proxy.reset().await,
            Fault::DeleteDurable => {
                let jetstream = server.nats().jetstream().await;
                if let Ok(stream) = jetstream.get_stream("SHOP").await {
                    let _ = stream.delete_consumer(durable).await;
                }
            }
            Fault::RepeatMessage => self.repeat_message(server).await,
            _ => {
                match fault {
                    Fault::PauseNats => proxy.pause(),
                    Fault::SlowNats => proxy.delay(moment / 10),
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
        self.replace_failed_nodes();
        for index in 0..self.nodes.len() {
            if !self.nodes[index].extras {
                self.replace(index, true).await;
            }
            self.nodes[index].process.write_line("no more orders");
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
        (findings, self.faults)
    }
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
