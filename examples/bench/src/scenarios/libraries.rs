//! The broker in the database against other libraries with queues in PostgreSQL, nearby and behind a network delay.
//!
//! No other library promises more than the mode of outbox that it is compared with. Each handler inserts one row.

use std::{path::Path, time::Duration};

use Contender::{Bare, LargePool, Ours, Peer};
use outbox::{Bus, Consumer, HandlerError, SeaOrm, State, handler, handlers};
use outbox_tests::{Proxy, connect};
use sea_orm::DatabaseConnection;

use super::{
    consume::{DELAY, round_trip},
    limits::Limit,
};
use crate::{
    Outcome, Plan,
    counter::Counter,
    event::{PLAIN, Placed},
    handling::{Handled, fill_log, fill_queue, insert, insert_effect, reset, run},
    report::{Figure, Report},
    world::World,
};

/// A measurement ends after this time, even if messages are left. The program of the peers has the same limit.
const LONGEST: Duration = Duration::from_millis(1500);

#[handler(consumer = "insert")]
async fn autocommit(
    _: Placed,
    db: State<DatabaseConnection>,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    insert_effect(&*db).await?;
    handled.add(1);
    Ok(())
}

#[derive(Clone, Copy)]
enum Contender {
    /// outbox with its default pool.
    Ours(fn() -> Consumer),
    /// outbox with a connection per handler, and its four other connections.
    LargePool(fn() -> Consumer),
    /// The library's name in the program of the peers.
    Peer(&'static str),
    Bare(Limit),
}

const RUSTSTREAM: &str = "ruststream-sqlx";

/// A name, the contender, and the names that it is compared with. `awa` and `riverqueue` get no ratio: these few workers
/// limit their speed.
const CONTENDERS: [(&str, Contender, &[&str]); 12] = [
    ("outbox", Ours(|| handlers![insert]), &[RUSTSTREAM]),
    (
        "outbox, a connection per handler",
        LargePool(|| handlers![insert]),
        &[RUSTSTREAM],
    ),
    (
        "outbox, 32 per transaction",
        Ours(|| handlers![insert].messages_per_transaction(32)),
        &["apalis"],
    ),
    ("riverqueue, one transaction", Peer("riverqueue-tx"), &[]),
    (RUSTSTREAM, Peer(RUSTSTREAM), &[]),
    (
        "outbox, at least once",
        Ours(|| handlers![autocommit].without_inbox()),
        &["apalis"],
    ),
    ("apalis", Peer("apalis"), &[]),
    ("awa", Peer("awa"), &[]),
    ("riverqueue", Peer("riverqueue"), &[]),
    (
        "limit: the inbox's statements",
        Bare(Limit::Inbox(1)),
        &[RUSTSTREAM],
    ),
    (
        "limit: the same, 32 per transaction",
        Bare(Limit::Inbox(32)),
        &["apalis"],
    ),
    (
        "limit: only the `INSERT`",
        Bare(Limit::Autocommit),
        &["apalis"],
    ),
];

/// The way to the database, and the load.
struct Setup<'a> {
    url: &'a str,
    concurrency: u32,
    messages: usize,
    /// Set behind the network delay.
    counter: Option<&'a Counter>,
}

impl Setup<'_> {
    /// The application's pool has the size that the peers have.
    async fn pool(&self) -> Outcome<DatabaseConnection> {
        Ok(connect(self.url, self.concurrency + 4).await?)
    }
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let Some(program) = &plan.peers else {
        return Err("the scenario `libraries` needs `--peers`".into());
    };
    fill_log(world, plan.rows / 8, PLAIN).await?;
    for (concurrency, messages) in [(1, plan.rows / 16), (16, plan.rows / 8)] {
        let setup = Setup {
            url: &world.url,
            concurrency,
            messages,
            counter: None,
        };
        let scenario = format!("libraries, {concurrency} at once");
        compare(world, plan, program, &setup, &scenario, report).await?;
    }
    let counter = Counter::start(&world.url).await?;
    let proxy = Proxy::start(&counter.url).await;
    proxy.delay(DELAY);
    let url = proxy.through(&counter.url);
    let millis = round_trip(&connect(&url, 1).await?).await?.as_secs_f64() * 1000.0;
    let setup = Setup {
        url: &url,
        concurrency: 16,
        messages: plan.rows / 16,
        counter: Some(&counter),
    };
    let scenario = format!("libraries, 16 at once, behind a round trip of {millis:.1} ms");
    compare(world, plan, program, &setup, &scenario, report).await
}

async fn compare(
    world: &World,
    plan: &Plan,
    program: &Path,
    setup: &Setup<'_>,
    scenario: &str,
    report: &mut Report,
) -> Outcome {
    // Nearby, the processors are the limit and not the connections.
    let contenders = CONTENDERS
        .iter()
        .filter(|(_, contender, _)| setup.counter.is_some() || !matches!(contender, LargePool(_)));
    // Per contender: messages per second, round trips and statements.
    let mut results: Vec<_> = contenders
        .map(|it| (it, [vec![], vec![], vec![]]))
        .collect();
    for _ in 0..plan.rounds {
        for ((_, contender, _), [rates, round_trips, statements]) in &mut results {
            setup.counter.map(Counter::take);
            let (handled, rate) = match *contender {
                Ours(consumer) => ours(world, consumer(), setup, None).await?,
                LargePool(consumer) => {
                    ours(world, consumer(), setup, Some(setup.concurrency + 4)).await?
                }
                Peer(name) => peer(world, program, name, setup).await?,
                Bare(limit) => {
                    reset(world).await?;
                    limit
                        .run(&setup.pool().await?, setup.concurrency, LONGEST / 2)
                        .await?
                }
            };
            rates.push(rate);
            let counts = setup.counter.into_iter().flat_map(Counter::take);
            for (values, count) in [round_trips, statements].into_iter().zip(counts) {
                values.push(count as f64 / handled as f64);
            }
        }
    }
    for ((name, _, peers), [rates, ..]) in &results {
        let figure = Figure::new(world.name(), scenario, name, "/s").of(rates.clone());
        let peers = results
            .iter()
            .filter(|((other, ..), _)| peers.contains(other));
        report.add(peers.fold(figure, |figure, ((peer, ..), [rates, ..])| {
            figure.against(peer, rates)
        }));
    }
    let counted = results.iter().filter(|((_, contender, _), _)| {
        setup.counter.is_some() && matches!(contender, Ours(_) | Peer(_))
    });
    for (place, unit) in [(1, "round trips"), (2, "statements")] {
        for ((name, ..), values) in counted.clone() {
            let scenario = format!("libraries, {unit} per message");
            report.add(Figure::new(world.name(), &scenario, name, "").of(values[place].clone()));
        }
    }
    Ok(())
}

/// The handled messages, and their number per second.
async fn ours(
    world: &World,
    consumer: Consumer,
    setup: &Setup<'_>,
    connections: Option<u32>,
) -> Outcome<(usize, f64)> {
    fill_queue(world, &consumer, setup.messages).await?;
    let db = setup.pool().await?;
    let store = connections
        .into_iter()
        .fold(SeaOrm::builder(db.clone()), |store, most| {
            store.max_connections(most)
        });
    let runtime = Bus::new("shop", store.build()?).runtime().state(db.clone());
    let consumer = consumer.concurrency(setup.concurrency);
    let (handled, rate) = run(runtime, consumer, setup.messages, LONGEST).await?;
    db.close().await?;
    check_effects(world, "outbox", handled).await?;
    Ok((handled, rate))
}

async fn check_effects(world: &World, name: &str, handled: usize) -> Outcome {
    if usize::try_from(world.count("effects").await?)? < handled {
        return Err(format!("{name} has counted messages without an effect").into());
    }
    Ok(())
}

async fn peer(
    world: &World,
    program: &Path,
    name: &str,
    setup: &Setup<'_>,
) -> Outcome<(usize, f64)> {
    world.empty("effects").await?;
    let (concurrency, messages) = (setup.concurrency.to_string(), setup.messages.to_string());
    let mut command = tokio::process::Command::new(program);
    let done = command
        .args([name, &world.url, setup.url, &concurrency, &messages])
        .output()
        .await?;
    let (output, error) = (
        String::from_utf8_lossy(&done.stdout),
        String::from_utf8_lossy(&done.stderr),
    );
    let last = output.lines().last().and_then(|line| line.split_once(' '));
    let (handled, rate) = last.ok_or_else(|| format!("{} {name}: {error}", program.display()))?;
    let handled = handled.parse()?;
    check_effects(world, name, handled).await?;
    Ok((handled, rate.parse()?))
}
