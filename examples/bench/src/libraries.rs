//! The broker in the database against other libraries with queues in PostgreSQL, nearby and behind a network delay.
//!
//! Only equal promises are compared. Each handler inserts one row.

use std::path::Path;

use outbox::{Bus, Consumer, HandlerError, State, handler, handlers};
use outbox_tests::{Proxy, connect};
use sea_orm::{ConnectionTrait, DatabaseConnection};

use crate::{
    Outcome, Plan,
    consume::{Handled, INSERT, fill_log, fill_queue, insert, rate},
    counter::Counter,
    event::{PLAIN, Placed},
    modes::{DELAY, round_trip},
    report::{Figure, Report},
    world::World,
};

/// The pool of the application. outbox has the same number of connections for its handlers.
const CONNECTIONS: u32 = 10;

#[handler(consumer = "insert")]
async fn insert_alone(
    _: Placed,
    db: State<DatabaseConnection>,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    db.execute_unprepared(INSERT).await?;
    handled.add(1);
    Ok(())
}

#[derive(Clone, Copy)]
enum Contender {
    /// The consumer, and the peers that it is compared with.
    Ours(fn() -> Consumer, &'static [&'static str]),
    /// The library's name in the program of the peers.
    Peer(&'static str),
}

use Contender::{Ours, Peer};

/// The first four commit the effect and the completion together. The others can repeat the effect.
const CONTENDERS: [(&str, Contender); 8] = [
    (
        "outbox",
        Ours(
            || handlers![insert],
            &["riverqueue, one transaction", "ruststream-sqlx", "apalis"],
        ),
    ),
    (
        "outbox, 32 per transaction",
        Ours(
            || handlers![insert].messages_per_transaction(32),
            &["apalis"],
        ),
    ),
    ("riverqueue, one transaction", Peer("riverqueue-tx")),
    ("ruststream-sqlx", Peer("ruststream-sqlx")),
    (
        "outbox, at least once",
        Ours(
            || handlers![insert_alone].without_inbox(),
            &["apalis", "awa", "riverqueue"],
        ),
    ),
    ("apalis", Peer("apalis")),
    ("awa", Peer("awa")),
    ("riverqueue", Peer("riverqueue")),
];

/// The way to the database, and the load.
struct Setup<'a> {
    url: &'a str,
    concurrency: u32,
    messages: usize,
    counter: Option<&'a Counter>,
}

pub(crate) async fn measure(
    world: &World,
    plan: &Plan,
    program: &Path,
    report: &mut Report,
) -> Outcome {
    let messages = plan.rows / 16;
    for (concurrency, messages) in [(1, messages / 2), (16, messages)] {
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
        messages: messages / 3,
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
    world.empty("outbox_stream_message").await?;
    fill_log(world, setup.messages, PLAIN).await?;
    // Per contender: messages per second, round trips and statements.
    let mut results = CONTENDERS.map(|_| [vec![], vec![], vec![]]);
    for _ in 0..plan.rounds {
        for ((_, contender), [rates, round_trips, statements]) in
            CONTENDERS.iter().zip(&mut results)
        {
            setup.counter.map(Counter::take);
            let (handled, rate) = match contender {
                Ours(consumer, _) => ours(world, consumer(), setup).await?,
                Peer(name) => peer(world, program, name, setup).await?,
            };
            rates.push(rate);
            let counts = setup.counter.into_iter().flat_map(Counter::take);
            for (values, count) in [round_trips, statements].into_iter().zip(counts) {
                values.push(count as f64 / handled as f64);
            }
        }
    }
    let named = || CONTENDERS.iter().zip(&results);
    for ((name, contender), [rates, ..]) in named() {
        let figure = Figure::new(world.name(), scenario, name, "/s").of(rates.clone());
        let peers = named()
            .filter(|((other, _), _)| matches!(contender, Ours(_, peers) if peers.contains(other)));
        report.add(peers.fold(figure, |figure, ((peer, _), [rates, ..])| {
            figure.against(peer, rates)
        }));
    }
    for (place, unit) in [(1, "round trips"), (2, "statements")] {
        for ((name, _), values) in named().filter(|_| setup.counter.is_some()) {
            let scenario = format!("libraries, {unit} per message");
            report.add(Figure::new(world.name(), &scenario, name, "").of(values[place].clone()));
        }
    }
    Ok(())
}

/// The handled messages, and their number per second.
async fn ours(world: &World, consumer: Consumer, setup: &Setup<'_>) -> Outcome<(usize, f64)> {
    fill_queue(world, &consumer).await?;
    world
        .db
        .execute_unprepared("VACUUM ANALYZE outbox_queue_message")
        .await?;
    let db = connect(setup.url, CONNECTIONS).await?;
    let runtime = Bus::new("shop", db.clone()).runtime().state(db.clone());
    let rate = rate(
        runtime,
        consumer.concurrency(setup.concurrency),
        setup.messages,
    )
    .await?;
    db.close().await?;
    Ok((setup.messages, rate))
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
    let (handled, seconds) =
        last.ok_or_else(|| format!("{} {name}: {error}", program.display()))?;
    let (handled, seconds): (usize, f64) = (handled.parse()?, seconds.parse()?);
    if usize::try_from(world.count("effects").await?)? < handled {
        return Err(format!("{name} has counted messages without an effect").into());
    }
    Ok((handled, handled as f64 / seconds))
}
