//! A process of the shop. It is told by its environment what to do and where to die.

use std::{collections::HashMap, error::Error, time::Duration};

use async_nats::jetstream::stream::Config;
use outbox::{
    Backoff, Broker, Bus, Consumer, DeadKeyPolicy, JetStream, RelayOptions, SeaOrm, StartAt,
    StreamSpec, handlers,
    health::{ConsumerState, Health},
};
use outbox_core::{
    failpoint,
    store::{HeldFilter, HeldReason, HeldRow},
};
use parking_lot::Mutex;
use rustix::process::{Signal, getpid, kill_process};
use sea_orm::DatabaseConnection;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    build::Build,
    failover,
    jobs::{self, JOURNAL, Journal, MessageState, Worker},
    notes::note,
    operator::{Action, Operator},
    plan::{Plan, SLOT},
    sagas::{self, Waiter},
    service::Service,
    shop::{self, bill, book, confirm, count, follow, numbers, quote, ship},
    sqlx_shop,
};
use crate::{connect, sentences};

/// The environment variable with the plan's seed.
pub const SEED: &str = "HISTORY_SEED";
/// The environment variable that says how many orders to place; no end without it.
pub const ORDERS: &str = "HISTORY_ORDERS";
/// The environment variable with the milliseconds between two orders.
pub const PACE: &str = "HISTORY_PACE_MS";
/// The environment variable that names the crash point to die at: `how often it is passed, its name`.
pub const KILL_AT: &str = "HISTORY_KILL_AT";
/// As [`KILL_AT`], to be frozen there instead. With the name `anywhere`, all crash points count.
pub const STOP_AT: &str = "HISTORY_STOP_AT";
/// The environment variable that makes the node print `point: ..` for each crash point that it passes.
pub const LISTING: &str = "HISTORY_LISTING";

/// The environment variable that makes the relay delete what it has published at once.
pub const KEEP_NONE: &str = "HISTORY_KEEP_NONE";

/// The environment variable that gives the consumers `shipping` and `following` sqlx's transaction.
pub const SQLX: &str = "HISTORY_SQLX";

/// The environment variable that makes the node keep the default settings.
pub(super) const DEFAULTS: &str = "HISTORY_DEFAULTS";

/// The start of a line with the problems of the node's health. Nothing follows if it has none.
pub(super) const HEALTH: &str = "health:";

/// The line that a node prints when all its consumers have subscribed.
pub(super) const SUBSCRIBED: &str = "all consumers run";

/// The line that a node prints when all its orders are placed. No name of a crash point, or of a subject, contains it.
pub const PLACED: &str = "all orders are placed";

/// Reports to write, which their stream does not take at first.
const REPORTS: i64 = 3;
const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs a node with the roles that `args` names: `orders`, `relay`, `consumer`, `operator`, `worker`.
/// Further roles, such as `extras` and `narrow`, choose its build. The slot says to which service the node belongs.
/// In odd slots, the messages of `shipping` share transactions.
///
/// It works on `DATABASE_URL` until SIGTERM. Its events go through `NATS_URL` or `AMQP_URL`, or else stay in the database.
/// It prints `ready` when it has started and
/// [`PLACED`] when all its orders are placed. A line on its standard input ends its orders. It prints its health
/// after each change.
///
/// # Errors
///
/// When it cannot start.
pub async fn run_node(slot: i64, roles: &str) -> Result<(), Box<dyn Error>> {
    observe_points();
    let url = std::env::var("DATABASE_URL")?;
    let service = Service::of_slot(slot);
    let db = connected(async || connect(&url, 10).await).await?;
    // Relays that receive their events take turns with those that read the table.
    let bus = if url.starts_with("postgres") && slot % 2 == 1 && service != Service::Branch {
        Bus::new(
            service.name(),
            SeaOrm::builder(db.clone()).replication(&url).build()?,
        )
    } else {
        Bus::new(service.name(), db.clone())
    };
    #[cfg(feature = "rabbitmq")]
    if let Ok(url) = std::env::var("AMQP_URL") {
        let broker =
            connected(async || outbox::rabbitmq::RabbitMq::builder().connect(&url).await).await?;
        return run(slot, roles, &bus, &db, Broker::new(broker), None).await;
    }
    match std::env::var("NATS_URL") {
        Ok(nats) => {
            let broker = connected(async || {
                let mut broker = JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.>"]));
                broker = broker.stream(super::notes::spec());
                if !has_defaults() {
                    broker = broker.request_timeout(Duration::from_secs(1));
                }
                broker.connect(&nats).await
            })
            .await?;
            run(slot, roles, &bus, &db, Broker::new(broker), Some(&nats)).await
        }
        Err(_) => run(slot, roles, &bus, &db, bus.broker(), None).await,
    }
}

/// A server can be broken while a node starts. The node then connects again, as after a restart by its supervisor.
async fn connected<T, E>(connect: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
    let began = Instant::now();
    loop {
        match connect().await {
            Err(_) if began.elapsed() < 3 * TIMEOUT => sleep(Duration::from_millis(200)).await,
            result => return result,
        }
    }
}

fn has_defaults() -> bool {
    std::env::var_os(DEFAULTS).is_some()
}

async fn run(
    slot: i64,
    roles: &str,
    bus: &Bus,
    db: &DatabaseConnection,
    broker: Broker,
    nats: Option<&str>,
) -> Result<(), Box<dyn Error>> {
    let mut runtime = bus.runtime().broker(broker.clone()).without_relay();
    if roles.contains("relay") {
        runtime = runtime.relay(relay());
    }
    if roles.contains("consumer") {
        let build = Build::of_roles(roles);
        let mut consumers = consumers(slot, build, db);
        if has_defaults() {
            consumers.extend(sagas::consumers(Service::of_slot(slot), build.sagas));
        }
        if has_defaults() && nats.is_some() {
            consumers.push(handlers![note]);
        }
        for mut consumer in consumers {
            // The services have consumers of the same names, and one can be stopped when another one first starts.
            for other in Service::ALL {
                let namesake = format!("{}.{}", other.name(), consumer.name());
                consumer = consumer.independent_of(namesake);
            }
            runtime = runtime.consumer(if has_defaults() {
                consumer
            } else {
                impatient(consumer)
            });
        }
    }
    let seed = variable(SEED).unwrap_or_default();
    if let Some(path) = std::env::var_os(JOURNAL) {
        runtime = runtime.state(MessageState {
            slot,
            db: db.clone(),
            journal: Journal::open(path.into()),
        });
        for consumer in jobs::consumers(seed, Build::of_roles(roles).job_limits) {
            runtime = runtime.consumer(consumer);
        }
        // A chunk is the application's own transaction. Its locks stay if this node freezes for ever, which is a known limit.
        if std::env::var_os(STOP_AT).is_none() {
            runtime = runtime.consumer(jobs::importing());
        }
    }
    let stop = cancelled_by_sigterm()?;
    let enough = cancelled_by_input(&stop);
    let worker = Worker {
        seed,
        bus,
        db,
        admin: bus.admin().broker(broker.clone()),
    };
    let waiter = Waiter {
        seed,
        bus,
        db,
        admin: bus.admin().broker(broker.clone()),
    };
    let placing = async {
        if roles.contains("orders") {
            orders(bus, db, Plan::new(seed), slot, &enough).await;
        } else if roles.contains("worker") {
            tokio::join!(
                Box::pin(worker.publish_until(&enough)),
                Box::pin(waiter.order_until(&enough))
            );
        }
        if enough.is_cancelled() && !stop.is_cancelled() {
            println!("{PLACED}");
        }
    };
    let operating = async {
        if roles.contains("operator") {
            let operator = Operator {
                service: Service::of_slot(slot),
                admin: bus.admin().broker(broker),
                db,
            };
            operate(&operator, bus, nats, &stop).await;
        } else if roles.contains("worker") {
            tokio::join!(
                Box::pin(worker.replay_until(&stop)),
                Box::pin(waiter.attend_until(&stop))
            );
        }
    };
    let running = runtime.start().await?;
    println!("ready");
    tokio::spawn(print_health(running.health()));
    tokio::spawn(print_subscribed(running.health()));
    let stopped = async {
        let stopped = running.until(stop.cancelled()).await;
        // A runtime that has failed ends the process.
        stop.cancel();
        stopped
    };
    let (report, (), ()) = tokio::join!(stopped, placing, operating);
    println!("stopped {:?}", report?);
    Ok(())
}

pub(super) fn cancelled_by_sigterm() -> std::io::Result<CancellationToken> {
    let stop = CancellationToken::new();
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::spawn({
        let stop = stop.clone();
        async move {
            terminate.recv().await;
            stop.cancel();
        }
    });
    Ok(stop)
}

/// Returns a child of `stop` that a line on the standard input cancels.
fn cancelled_by_input(stop: &CancellationToken) -> CancellationToken {
    let enough = stop.child_token();
    std::thread::spawn({
        let enough = enough.clone();
        move || {
            if std::io::stdin().lines().next().is_some() {
                enough.cancel();
            }
        }
    });
    enough
}

async fn print_subscribed(health: Health) {
    let is_running = || {
        let mut consumers = health.report().consumers.into_iter();
        consumers.all(|consumer| consumer.state == ConsumerState::Running)
    };
    while !is_running() {
        sleep(Duration::from_millis(50)).await;
    }
    println!("{SUBSCRIBED}");
}

async fn print_health(health: Health) {
    let mut last = None;
    loop {
        let problems = sentences(&health.report()).join("; ").replace('\n', " ");
        if last.as_ref() != Some(&problems) {
            println!("{HEALTH} {problems}");
        }
        last = Some(problems);
        sleep(Duration::from_secs(1)).await;
    }
}

fn consumers(slot: i64, build: Build, db: &DatabaseConnection) -> Vec<Consumer> {
    let (shipping, following) = match db.get_database_backend() {
        _ if std::env::var_os(SQLX).is_none() => (handlers![ship], handlers![follow]),
        sea_orm::DbBackend::Postgres => sqlx_shop::postgres::consumers(),
        #[cfg(feature = "all")]
        sea_orm::DbBackend::MySql => sqlx_shop::mysql::consumers(),
        _ => sqlx_shop::sqlite::consumers(),
    };
    let mut shipping = shipping.concurrency(8);
    if slot % 2 == 1 {
        shipping = shipping.messages_per_transaction(8);
    }
    let (billing, following) = if build.has_extras {
        (handlers![bill, quote], handlers![follow, confirm])
    } else {
        (handlers![bill], following)
    };
    let following = following.ordered();
    let mut booking = handlers![book].batch_size(10);
    if build.is_narrow {
        booking = booking.subjects(["shop.orders.shipped.0"]);
    }
    let billing = billing.concurrency(2).messages_per_transaction(8);
    let mut all = vec![shipping, booking, following.concurrency(4)];
    if has_defaults() {
        // No backfill can bring back a message that this consumer has lost.
        all.push(billing.start_at(StartAt::Now));
        let counting = handlers![count].ordered();
        all.push(counting.on_dead_event(DeadKeyPolicy::Skip));
    } else {
        all.push(billing);
    }
    all
}

fn impatient(consumer: Consumer) -> Consumer {
    let backoff = Backoff::fixed(Duration::from_millis(100));
    let consumer = consumer.options(move |options| {
        let timeout = options.timeout.min(Duration::from_secs(2));
        options.backoff(backoff).timeout(timeout)
    });
    consumer.ack_wait(Duration::from_secs(1))
}

fn relay() -> RelayOptions {
    if has_defaults() {
        return RelayOptions::default();
    }
    let options = match std::env::var_os(KEEP_NONE) {
        Some(_) => RelayOptions::default().keep_confirmed(Duration::ZERO),
        None => RelayOptions::default(),
    };
    options
        .lease_duration(Duration::from_secs(1))
        .idle_poll(Duration::from_millis(200))
        .standby_poll(Duration::from_millis(100))
        .backoff(Backoff::fixed(Duration::from_millis(200)))
        .max_attempts(u32::MAX)
}

fn variable<T: std::str::FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok()?.parse().ok()
}

/// Lists the crash points passed, or ends this process at one of them, as the environment says.
fn observe_points() {
    if [KILL_AT, STOP_AT, LISTING]
        .iter()
        .all(|name| std::env::var_os(name).is_none())
    {
        return;
    }
    static PASSED: Mutex<Option<HashMap<String, u32>>> = Mutex::new(None);
    failpoint::observe(|point| {
        let mut passed = PASSED.lock();
        let mut pass = |point: &str| {
            let times = passed
                .get_or_insert_default()
                .entry(point.to_owned())
                .or_default();
            *times += 1;
            format!("{times}, {point}")
        };
        let here = pass(point);
        let anywhere = pass("anywhere");
        if std::env::var_os(LISTING).is_some() {
            println!("point: {point}");
        }
        let signal = match () {
            () if std::env::var(KILL_AT).is_ok_and(|wanted| wanted == here) => Signal::KILL,
            () if std::env::var(STOP_AT)
                .is_ok_and(|wanted| wanted == here || wanted == anywhere) =>
            {
                Signal::STOP
            }
            () => return,
        };
        println!("reached: {here}");
        let _ = kill_process(getpid(), signal);
        // It goes to another thread, and until that one runs, this one would go on.
        while is_pending(signal) {
            std::thread::sleep(Duration::from_millis(1));
        }
    });
}

/// Whether no thread of this process has taken the signal yet.
fn is_pending(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"));
    let pending = pending.and_then(|signals| u64::from_str_radix(signals.trim(), 16).ok());
    pending.is_some_and(|signals| signals & (1 << (signal.as_raw() - 1)) != 0)
}

/// Places the slot's orders, one after the other, each until it is there; then the reports.
async fn orders(
    bus: &Bus,
    db: &DatabaseConnection,
    plan: Plan,
    slot: i64,
    stop: &CancellationToken,
) {
    let first = slot * SLOT;
    let end = first + variable(ORDERS).unwrap_or(SLOT);
    let pace = Duration::from_millis(variable(PACE).unwrap_or_default());
    let highest = format!(
        "SELECT COALESCE(MAX(number) + 1, {first}) AS number FROM orders \
         WHERE number >= {first} AND number < {end}"
    );
    let mut number = until_done(stop, async || numbers(db, &highest).await.ok()?.pop()).await;
    while let Some(order) = number.filter(|number| *number < end) {
        let planned = plan.of(order);
        let there = format!("SELECT number FROM orders WHERE number = {order}");
        number = until_done(stop, async || {
            // Whether an attempt whose commit nobody saw was one is asked, as a client does.
            let found = numbers(db, &there).await.ok()?;
            let placed = !found.is_empty() || shop::place(bus, db, &planned).await.is_ok();
            if !placed {
                failover::renew_pool(db);
            }
            placed.then_some(order + 1)
        })
        .await;
        sleep(pace).await;
    }
    if slot == 0 && number.is_some() {
        for number in 0..REPORTS {
            let there = format!("SELECT number FROM reports WHERE number = {number}");
            until_done(stop, async || {
                let found = numbers(db, &there).await.ok()?;
                let made = !found.is_empty() || shop::report(bus, number).await.is_ok();
                made.then_some(())
            })
            .await;
        }
    }
    if number.is_some() {
        println!("{PLACED}");
    }
}

/// Tries until it worked; `None` if the process is to stop.
async fn until_done<T>(
    stop: &CancellationToken,
    mut work: impl AsyncFnMut() -> Option<T>,
) -> Option<T> {
    while !stop.is_cancelled() {
        // Neither a broken connection nor a busy database may hold the shop for ever.
        if let Ok(Some(done)) = tokio::time::timeout(TIMEOUT, work()).await {
            return Some(done);
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = sleep(Duration::from_millis(50)) => {}
        }
    }
    None
}

/// Repairs the shop once messages are dead and replays them, and lets the stream of the reports take
/// them once they wait for that.
async fn operate(operator: &Operator<'_>, bus: &Bus, nats: Option<&str>, stop: &CancellationToken) {
    while !stop.is_cancelled() {
        sleep(Duration::from_millis(400)).await;
        // An order may fail as well, on a busy machine.
        let failing = HeldFilter {
            reasons: vec![HeldReason::Retrying],
            limit: 100,
            max_bytes: usize::MAX,
            ..HeldFilter::default()
        };
        let waits = bus.store().held(&failing).await;
        let is_report = |row: &HeldRow| row.row.key.as_deref() == Some(shop::SHELF);
        if let Some(nats) = nats
            && waits.is_ok_and(|rows| rows.iter().any(is_report))
            && let Ok(client) = async_nats::connect(nats).await
        {
            let jetstream = async_nats::jetstream::new(client);
            let _ = jetstream.update_stream(reports_stream(-1)).await;
        }
        let _ = operator.act(Action::Replay).await;
    }
}

/// The stream of the reports, with a limit on their size.
pub(super) fn reports_stream(max_message_size: i32) -> Config {
    Config {
        name: "REPORTS".to_owned(),
        subjects: vec!["reports.>".to_owned()],
        max_message_size,
        ..Config::default()
    }
}
