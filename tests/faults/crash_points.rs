//! A process dies, or is frozen beyond its lease, between every two effects that the framework has:
//! one crash point at a time, in a shop that takes every path.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt, stream};
use outbox_tests::{
    Child, Database, PgBouncer, eventually,
    history::{
        Handling, KEEP_NONE, KILL_AT, LISTING, PLACED, Plan, Publishing, SQLX, STOP_AT, Settings,
        Transport, World,
    },
    seed, test_on,
};
use url::Url;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_outbox-history-node");
const EVERYTHING: &str = "orders,relay,consumer,operator";
const LONG: Duration = Duration::from_secs(60);
/// Worlds at the same time. `.config/nextest.toml` limits the walks that run together.
const AT_ONCE: usize = 2;
/// The seed for which the fewest orders take every path. Nearly all time goes into them.
const SEED: u64 = 434_891;
const ORDERS: i64 = 13;
/// The environment variable that makes a walk take every crash point. Otherwise the seed chooses every n-th.
const EVERYWHERE: &str = "WALK_EVERYWHERE";
const KILLED_EVERY: usize = 10;
/// A frozen process takes longer.
const FROZEN_EVERY: usize = 15;
/// The walks through the queues have few crash points, so they skip fewer.
const IN_THE_QUEUES_EVERY: usize = 5;

/// Crash points that every database and the broker must have: that none is forgotten when code moves.
const LANDMARKS: [&str; 24] = [
    "begin a transaction: BEGIN",
    "write to the outbox: INSERT",
    "commit a transaction: RELEASE",
    "commit a transaction: COMMIT",
    "roll a transaction back: ROLLBACK",
    "the order's own commit",
    "read the outbox: ",
    "keep confirmed events: ",
    "move rows to the held table: DELETE",
    "move rows to the held table: COMMIT",
    "return held rows to the outbox: INSERT",
    "return held rows to the outbox: COMMIT",
    "look for earlier rows that are held: SELECT",
    "record a message in the inbox: INSERT",
    "open an attempt: ",
    "record an attempt's end: ",
    "forget the attempts at a message: ",
    "take a lease: ",
    "message to shop.orders: sent",
    "message to shop.orders.placed: answered",
    "+ACK: sent",
    "-NAK: sent",
    "+TERM: answered",
    "STREAM.MSG: answered",
];

/// Crash points of the broker in the database. All others are passed with NATS as well.
const QUEUES: [&str; 6] = [
    "store messages in the queues: ",
    "fetch the messages of a queue: ",
    "delete settled messages: ",
    "change when a message is delivered again: ",
    "store a dead letter: ",
    "replay dead letters: ",
];

/// Parts of the crash points at which the library of a handler's transaction matters.
const OF_HANDLERS: [&str; 4] = [
    "transaction",
    "in the inbox",
    "write to the outbox",
    ": RETURN",
];

/// The broker of the events.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Broker {
    Nats,
    Database,
}

/// The library of the handlers' transactions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Library {
    SeaOrm,
    Sqlx,
    /// The nodes reach PostgreSQL through the PgBouncer on this port.
    SqlxBehindPooler(u16),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Killed,
    Frozen,
}

/// Whether the orders of the seed take every path.
fn takes_every_path() -> bool {
    let published = [
        Publishing::Direct,
        Publishing::OwnTransaction,
        Publishing::OwnTransactionWithUndoneSavepoint,
        Publishing::UndoneSavepoint,
        Publishing::Twice,
        Publishing::Scheduled,
        Publishing::RolledBack,
        Publishing::Dropped,
    ];
    let handled = [
        Handling::Ship,
        Handling::Fail(1),
        Handling::FailAfterTheEffect,
        Handling::Reject,
        Handling::Panic,
        Handling::Hang,
        Handling::KillTheConnection,
        Handling::TakeTime,
    ];
    let orders = || (0..ORDERS).map(|number| Plan::new(SEED).of(number));
    let is_published = |way| orders().any(|order| order.publishing == way);
    let is_handled = |way| orders().any(|order| order.handling == way && order.commits());
    published.into_iter().all(is_published) && handled.into_iter().all(is_handled)
}

async fn world(kind: Database, broker: Broker) -> World {
    let settings = Settings {
        program: PROGRAM.into(),
        seed: SEED,
        slots: 1,
        orders: Some(ORDERS),
        pace: 0,
        transport: if broker == Broker::Nats {
            Transport::Nats
        } else {
            Transport::Database
        },
        three_services: false,
    };
    World::open(settings, kind.fresh().await).await
}

/// The servers' own addresses: a node needs no network that breaks here, and is faster without.
fn direct(world: &World) -> Vec<(&str, &str)> {
    let nats = world.nats.as_ref();
    let nats = nats.map(|(server, _)| ("NATS_URL", server.nats().url()));
    std::iter::once(("DATABASE_URL", world.db.url.as_str()))
        .chain(nats)
        .collect()
}

/// A node that does everything.
fn node(world: &World, library: Library, more: Option<(&str, &str)>) -> Child {
    let mut pooled_url;
    let mut envs = direct(world);
    if let Library::SqlxBehindPooler(port) = library {
        pooled_url = Url::parse(&world.db.url).unwrap();
        pooled_url.set_port(Some(port)).unwrap();
        envs.push(("DATABASE_URL", pooled_url.as_str()));
    }
    if library != Library::SeaOrm {
        envs.push((SQLX, "1"));
    }
    // One of the relays deletes what is confirmed at once.
    if world.db.kind == Database::Sqlite {
        envs.push((KEEP_NONE, "1"));
    }
    envs.extend(more);
    world.node(0, EVERYTHING, &envs)
}

/// The crash points that a whole run passes, and how often.
async fn points(kind: Database, broker: Broker, library: Library) -> BTreeMap<String, u32> {
    assert!(takes_every_path(), "choose another SEED, or more ORDERS");
    let world = world(kind, broker).await;
    let node = node(&world, library, Some((LISTING, "1")));
    node.line_with(PLACED, LONG).await;
    let findings = world.come_to_rest(false).await;
    assert!(findings.violations.is_empty(), "{findings}");
    node.terminate();
    node.exit(LONG).await;
    let mut points = BTreeMap::new();
    for line in node.lines() {
        if let Some(point) = line.strip_prefix("point: ") {
            *points.entry(point.to_owned()).or_default() += 1;
        }
    }
    points
}

/// Ends a node at one crash point, lets another go on, and returns what is wrong. Says whether the node passed
/// the crash point: some are passed only by a run in which something took long.
async fn end_at(
    kind: Database,
    broker: Broker,
    library: Library,
    point: &str,
    end: End,
) -> Result<bool, String> {
    let world = world(kind, broker).await;
    let here = format!("1, {point}");
    let variable = if end == End::Killed { KILL_AT } else { STOP_AT };
    let first = node(&world, library, Some((variable, &here)));
    let reached = |node: &Child| {
        node.lines()
            .iter()
            .any(|line| line.starts_with("reached: "))
    };
    // Crash points at the end of a run are passed only when it is asked to stop.
    eventually("the point, or everything placed", LONG, async || {
        reached(&first) || first.lines().iter().any(|line| line == PLACED)
    })
    .await;
    if !reached(&first) {
        let quiet = world.come_to_rest(false);
        tokio::select! {
            findings = quiet => {
                if !findings.violations.is_empty() {
                    return Err(format!("before {here}: {findings}"));
                }
            }
            () = eventually("the point", 2 * LONG, async || reached(&first)) => {}
        }
        if !reached(&first) {
            first.terminate();
            eventually("the point, or the end", LONG, async || {
                reached(&first) || first.has_exited()
            })
            .await;
        }
    }
    if !reached(&first) {
        return Ok(false);
    }
    let second = node(&world, library, None);
    second.line_with("ready", LONG).await;
    if end == End::Frozen {
        // Beyond the lease and the ack wait of one second each.
        tokio::time::sleep(Duration::from_millis(2500)).await;
        first.thaw();
    }
    second.line_with(PLACED, 2 * LONG).await;
    let findings = world.come_to_rest(false).await;
    for node in [&first, &second] {
        if end == End::Frozen || std::ptr::eq(node, &second) {
            node.terminate();
            let status = node.exit(LONG).await;
            if !status.success() {
                return Err(format!(
                    "after {here} a node ended with {status}: {}",
                    node.printed()
                ));
            }
        }
    }
    if findings.violations.is_empty() {
        Ok(true)
    } else {
        Err(format!("after {here}: {findings}"))
    }
}

/// A relay freezes inside the transaction that moves rows, which locks the lease. Another one takes over all the same.
async fn a_relay_that_is_frozen_with_the_lease_keeps_nobody_out(kind: Database) {
    for point in [
        "return held rows to the outbox: INSERT",
        "move rows to the held table: DELETE",
    ] {
        let world = world(kind, Broker::Nats).await;
        let here = format!("1, {point}");
        let envs = [&direct(&world)[..], &[(STOP_AT, here.as_str())]].concat();
        // It only relays: a handler that is frozen keeps its message for as long.
        let first = world.node(0, "relay", &envs);
        first.line_with("ready", LONG).await;
        let second = node(&world, Library::SeaOrm, None);
        first.line_with("reached: ", LONG).await;
        second.line_with(PLACED, 2 * LONG).await;
        let findings = world.come_to_rest(false).await;
        assert!(findings.violations.is_empty(), "{point}: {findings}");
    }
}

test_on!(a_relay_that_is_frozen_with_the_lease_keeps_nobody_out: postgres, mariadb, mysql);

async fn walk(kind: Database, broker: Broker, library: Library, end: End) {
    let mut points = points(kind, broker, library).await;
    if broker == Broker::Database {
        points.retain(|point, _| QUEUES.iter().any(|queues| point.starts_with(queues)));
    }
    let landmarks: &[&str] = match broker {
        Broker::Nats => &LANDMARKS,
        Broker::Database => &QUEUES,
    };
    for &landmark in landmarks {
        let landmark = match (landmark, kind) {
            ("keep confirmed events: ", Database::Sqlite) => "delete published rows: ",
            (landmark, _) => landmark,
        };
        assert!(
            points.keys().any(|point| point.starts_with(landmark)),
            "nothing passes `{landmark}`; points: {points:#?}"
        );
    }
    if library != Library::SeaOrm {
        points.retain(|point, _| OF_HANDLERS.iter().any(|part| point.contains(part)));
    }
    let step = match end {
        _ if std::env::var_os(EVERYWHERE).is_some() => 1,
        _ if broker == Broker::Database => IN_THE_QUEUES_EVERY,
        End::Killed => KILLED_EVERY,
        End::Frozen => FROZEN_EVERY,
    };
    let first = fastrand::Rng::with_seed(seed() as u64).usize(..step);
    let chosen: Vec<&String> = points.keys().skip(first).step_by(step).collect();
    let ended: Vec<_> = stream::iter(&chosen)
        .map(|point| async move { (point, end_at(kind, broker, library, point, end).await) })
        .buffer_unordered(AT_ONCE)
        .collect()
        .await;
    let (mut failures, mut passed_by) = (Vec::new(), Vec::new());
    for (point, result) in ended {
        match result {
            Ok(true) => {}
            Ok(false) => passed_by.push(point.as_str()),
            Err(failure) => failures.push(failure),
        }
    }
    failures.sort();
    println!(
        "{} of {} points, {} failures; not passed this time: {passed_by:?}",
        chosen.len() - passed_by.len(),
        points.len(),
        failures.len()
    );
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    // A slow listing run also passes the points of periodic jobs, which a faster run misses.
    let tolerated = (chosen.len() / 20).max(3);
    assert!(passed_by.len() <= tolerated, "{passed_by:?}");
    assert!(passed_by.len() < chosen.len(), "no point was reached");
}

async fn killed_at_every_crash_point(kind: Database) {
    walk(kind, Broker::Nats, Library::SeaOrm, End::Killed).await;
}

test_on!(killed_at_every_crash_point: postgres, mariadb, mysql, sqlite);

async fn killed_with_sqlx(kind: Database) {
    walk(kind, Broker::Nats, Library::Sqlx, End::Killed).await;
}

test_on!(killed_with_sqlx: postgres, mariadb, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn killed_with_sqlx_behind_pgbouncer() {
    let port = |url: &str| Url::parse(url).unwrap().port().unwrap();
    let pooler = PgBouncer::start(port(outbox_tests::shared_postgres().await.url())).await;
    let library = Library::SqlxBehindPooler(port(pooler.server().url()));
    walk(Database::Postgres, Broker::Nats, library, End::Killed).await;
    assert!(
        pooler.log().contains("login attempt"),
        "no node has used the pooler"
    );
}

async fn frozen_with_sqlx(kind: Database) {
    walk(kind, Broker::Nats, Library::Sqlx, End::Frozen).await;
}

test_on!(frozen_with_sqlx: postgres, mariadb, mysql);

async fn frozen_between_effects(kind: Database) {
    walk(kind, Broker::Nats, Library::SeaOrm, End::Frozen).await;
}

test_on!(frozen_between_effects: postgres, mariadb, mysql);

async fn killed_in_the_queues(kind: Database) {
    walk(kind, Broker::Database, Library::SeaOrm, End::Killed).await;
}

test_on!(killed_in_the_queues: postgres, mariadb, mysql, sqlite);

async fn frozen_in_the_queues(kind: Database) {
    walk(kind, Broker::Database, Library::SeaOrm, End::Frozen).await;
}

test_on!(frozen_in_the_queues: postgres, mysql);
